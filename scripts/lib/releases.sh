# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Other builds of pmig that guest tests try. Source common.sh and chroot.sh first.
#
#   target/pmig/previous/   pmigctl and pmig.ko of the previous release
#   target/pmig/dkms/       the module as DKMS builds it from the package

# previous_build builds the last commit that had another version.
previous_build() {
	local commit tree to=$PMIG_REPO/target/pmig/previous
	commit=$(git -C "$PMIG_REPO" log -1 --format=%P -G '^version = ' -- ctl/Cargo.toml)
	[ -n "$commit" ] || die "this clone has no history back to the previous release"
	tree=$PMIG_CACHE/release-$commit
	if [ ! -d "$tree" ]; then
		rm -rf "$tree.new"
		mkdir -p "$tree.new/target"
		git -C "$PMIG_REPO" archive "$commit" | tar -xm -C "$tree.new"
		# Libraries need not be built again.
		cp -a "$PMIG_REPO/Cargo.lock" "$tree.new/"
		cp -a "$PMIG_REPO"/target/{release,x86_64-unknown-linux-gnu} "$tree.new/target/"
		mv "$tree.new" "$tree"
	fi
	"$tree/scripts/build"
	install -D -t "$to" "$tree"/target/pmig/{pmigctl,pmig.ko}
}

# dkms_build installs and removes the package in a copy of the tools chroot. A guest would compile for an hour.
dkms_build() {
	local root=$PMIG_CACHE/dkms-root to=$PMIG_REPO/target/pmig/dkms
	rm -rf "$root" "$to"
	cp -a "$PMIG_CACHE/tools/" "$root"
	# shellcheck disable=SC2016 # the inner shell expands
	chroot_run "$root" --bind "$PMIG_REPO/target/pmig:/pmig/target" -- sh -euc '
		version=$(apt-cache show "linux-headers-$1" | sed -n "s/^Version: //p" | head -n 1)
		apt-get -q install -y --no-install-recommends "linux-headers-$1" "linux-source-$(echo "$1" | cut -d . -f 1,2)=$version"
		apt-get -q install -y --no-install-recommends /pmig/target/packages/dkms/*.deb || { cat /var/lib/dkms/pmig/*/build/make.log; exit 1; }
		install -D -t /pmig/target/dkms "/lib/modules/$1"/updates/dkms/pmig.ko*
		dpkg --remove pmig-dkms
		! find /lib/modules /var/lib/dkms /usr/src -maxdepth 4 -name "pmig*" | grep .
	' dkms_build "$(cache_release)" >&2
	rm -rf "$root"
}
