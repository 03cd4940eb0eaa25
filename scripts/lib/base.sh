# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# The small Debian system that the tools chroot and the guests are copies of, so that debootstrap runs once. Source common.sh,
# chroot.sh and debian.sh first.

BASE_SUITE=trixie
# What all of them have. That is enough for the guests of the demonstration.
BASE_PACKAGES=(busybox-static ca-certificates e2fsprogs iproute2 kmod procps python3)

# base_key prints what it is made from. Raise the number when the way of making it changes.
base_key() { printf '%s\n' 1 "$BASE_SUITE" "${BASE_PACKAGES[@]}" | sha256sum | cut -c 1-12; }

# chroot_install ROOT PACKAGE… installs packages in a copy of it.
chroot_install() {
	local root=$1
	shift
	chroot_run "$root" -- apt-get -q install -y --no-install-recommends "$@" >&2
}

base_make() {
	local root=$1.new mirror
	mirror=$(debian_mirror)
	step "making a Debian base system ($BASE_SUITE)"
	rm -rf "$root"
	mkdir -p "$root/etc/dpkg/dpkg.cfg.d"
	{
		echo force-unsafe-io
		printf 'path-exclude=/usr/share/%s/*\n' doc man locale info lintian
	} >"$root/etc/dpkg/dpkg.cfg.d/pmig"
	unshare --mount --propagation private debootstrap --variant=minbase "$BASE_SUITE" "$root" "$mirror" >&2
	rm -f "$root"/var/cache/apt/archives/*.deb
	printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
	chmod +x "$root/usr/sbin/policy-rc.d"
	printf 'deb %s %s main\n' "$mirror" "$BASE_SUITE" "$mirror" "$BASE_SUITE-backports" >"$root/etc/apt/sources.list"
	chroot_update "$root"
	chroot_install "$root" "${BASE_PACKAGES[@]}"
	mv "$root" "$1"
}

# chroot_update ROOT gives it this machine's way to the archive, and current package lists.
chroot_update() {
	apt_settings "$1"
	chroot_run "$1" -- apt-get -q update >&2
}

# base_copy ROOT [PACKAGE…] makes ROOT a copy of it with these packages too. Call it under the setup lock.
base_copy() {
	local root=$1 base
	shift
	base=$PMIG_CACHE/base-$(base_key)
	[ -d "$base" ] || base_make "$base"
	rm -rf "$root"
	cp -a "$base" "$root"
	[ $# != 0 ] || return 0
	chroot_update "$root"
	chroot_install "$root" "$@"
}

# tools_packages PACKAGE… installs those in the tools chroot, unless it has them.
tools_packages() {
	local tools package
	tools=$(readlink -f "$PMIG_CACHE/tools")
	for package; do
		[ ! -f "$tools/var/lib/dpkg/info/$package.list" ] || continue
		step "installing in the tools chroot: $*"
		chroot_update "$tools"
		chroot_install "$tools" "$@"
		return
	done
}
