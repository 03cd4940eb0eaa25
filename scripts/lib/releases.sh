# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Other builds of pmig that guest tests try. Source common.sh, chroot.sh, kernel.sh and guest.sh first.
#
#   target/pmig/previous/       pmigctl and pmig.ko of the previous release
#   target/pmig/dkms/           the module as DKMS builds it from the package
#   target/pmig/other-kernel/   vmlinuz, initramfs.cpio, modules/ and pmig.ko of another release of the kernel

# The release that processes have to move to and from.
PREVIOUS_RELEASE=ffbccd01e965db16a3b8ddb3f07e99667d986d6a

# previous_build builds that commit, once for each kernel.
previous_build() {
	local built tree
	built=$PMIG_CACHE/previous-$PREVIOUS_RELEASE-$(cache_release)
	tree=$built.new
	if [ ! -d "$built" ]; then
		need_commit "$PREVIOUS_RELEASE"
		rm -rf "$tree"
		mkdir -p "$tree/target"
		git -C "$PMIG_REPO" archive "$PREVIOUS_RELEASE" | tar -xm -C "$tree"
		# With this tree's libraries and profile, and its own code unoptimised, it builds in a fraction of the time.
		cp -a "$PMIG_REPO"/{.cargo,Cargo.lock} "$tree/"
		sed -i '/^\[profile\./,$d' "$tree/Cargo.toml"
		sed -n '/^\[profile\./,$p' "$PMIG_REPO/Cargo.toml" >>"$tree/Cargo.toml"
		cp -a "$PMIG_REPO/target/release" "$tree/target/"
		(cd "$tree" && CARGO_TARGET_DIR=target cargo build --release -p pmig-ctl --bin pmigctl \
			--config profile.release.package.pmig-ctl.opt-level=0) >&2
		"$tree/scripts/build" module
		install -D -t "$tree/built" "$tree"/target/{release/pmigctl,pmig/pmig.ko}
		mv "$tree/built" "$built"
		rm -rf "$tree"
	fi
	install -D -t "$PMIG_REPO/target/pmig/previous" "$built"/*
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

# other_kernel_build builds the module for another kernel of the same series, if the archive has one. Updates are there unsigned first.
other_kernel_build() {
	local tools own release version series to=$PMIG_REPO/target/pmig/other-kernel
	tools=$(readlink -f "$PMIG_CACHE/tools") own=$(cache_release)
	rm -rf "$to"
	read -r release version series < <(kernel_candidates "$tools" linux-binary-unsigned- |
		awk -v own="$own" '$1 != own && index(own, $3 ".") == 1') || return 0
	# A cache of its own, for the functions that look there.
	local cache=$PMIG_CACHE/other-$release
	local PMIG_CACHE=$cache
	if [ ! -f "$cache/initramfs.cpio" ]; then
		rm -rf "$cache"
		mkdir -p "$cache"/{image/bin,"kernel-$release"}
		ln -s "$tools" "$cache/tools"
		ln -s "kernel-$release" "$cache/kernel"
		ln -s image "$cache/root"
		kernel_image "$tools" "$release" "$version" "$cache/image" "linux-binary-unsigned-$release linux-modules-$release"
		kernel_tree "$tools" "$release" "$version" "$series" "$cache/kernel-$release"
		cp "$tools/bin/busybox" "$cache/root/bin/"
		guest_initramfs "$cache"
	fi
	module_build kbuild-other
	install -D -t "$to" "$cache/image/vmlinuz" "$cache/initramfs.cpio"
	module_install kbuild-other "$to"
	cp -a "$cache/image/usr/lib/modules" "$to/"
}
