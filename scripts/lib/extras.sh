# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Debian packages that few cases need. They are unpacked here, since guests decompress slowly, and guests see them in
# /pmig/extras. Remove target/pmig/extras to get later versions. Source common.sh, chroot.sh, debian.sh and base.sh first.

# extras_unpack NAME SUITE PACKAGE… makes target/pmig/extras/NAME unless it is there. Guests must have their dependencies.
extras_unpack() {
	local to=$PMIG_REPO/target/pmig/extras/$1 work=$PMIG_REPO/target/pmig/extras-$1.new suite=$2 mirror package apt
	shift 2
	[ ! -d "$to" ] || return 0
	step "fetching from $suite: $*"
	mirror=$(debian_mirror)
	rm -rf "$work"
	mkdir -p "$work/lists/partial" "${to%/*}"
	printf 'deb [target=Packages] %s %s main\n' "$mirror" "$suite" >"$work/sources.list"
	# With lists of its own, so that the chroot never installs from that suite.
	apt=(
		chroot_run "$(readlink -f "$PMIG_CACHE/tools")" --bind "$work:/mnt" -- env -C /mnt apt-get -q
		-o Dir::Etc::SourceList=/mnt/sources.list -o Dir::State::Lists=/mnt/lists -o Dir::Cache=/mnt
	)
	"${apt[@]}" update >&2
	"${apt[@]}" download "$@" >&2
	for package in "$work"/*.deb; do dpkg-deb --extract "$package" "$work/root"; done
	find "$work/root/usr/share" -mindepth 1 -maxdepth 1 ! -name dbus-1 -exec rm -rf {} +
	mv "$work/root" "$to"
	rm -rf "$work"
}

# The census guests lack the init script of rrdcached, which has no unit.
extras_stable() { extras_unpack stable "$BASE_SUITE" btrfs-progs libinih1 libsystemd-shared rrdcached systemd-container xfsprogs; }

extras_docker() { extras_unpack docker sid containerd docker-cli docker.io runc; }
