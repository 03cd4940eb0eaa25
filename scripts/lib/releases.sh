# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Other builds of pmig that guest tests try. Source common.sh, chroot.sh, kernel.sh, guest.sh and libraries.sh first.
#
#   target/pmig/kernels/NAME/previous/   the programs of the previous release, and its module for that kernel
#   target/pmig/dkms/                    the module as DKMS builds it from the package, its key, and what Secure Boot needs

# The release that hosts are upgraded from.
PREVIOUS_RELEASE=0d72eeecc1bd6b70979ae2823e0d11ba049b9e6f

# previous_build KERNEL
previous_build() {
	local to=$PMIG_REPO/target/pmig/kernels/$1 cache=$PMIG_CACHE
	[ "$1" = newest ] || cache=$(readlink "$to/boot")
	release_build "$PREVIOUS_RELEASE" "$cache" "$to/previous"
}

# release_build COMMIT CACHE TO puts the programs of that commit, and its module for the kernel of CACHE, into TO. Each is built once.
release_build() {
	local built=$PMIG_CACHE/release-$1 module tree program
	module=$built/$(PMIG_CACHE=$2 cache_release)/pmig.ko
	tree=$built/tree
	if [ ! -d "$built/programs" ] || [ ! -f "$module" ]; then
		need_commit "$1"
		rm -rf "$tree"
		mkdir -p "$tree"/{target,programs}
		git -C "$PMIG_REPO" archive "$1" | tar -xm -C "$tree"
	fi
	if [ ! -d "$built/programs" ]; then
		# With this tree's profiles, versions and features, the compiled libraries fit.
		(cd "$PMIG_REPO" && cp -a --parents .cargo Cargo.lock scripts/features "$tree/")
		sed -i '/^\[profile\./,$d' "$tree/Cargo.toml"
		sed -n '/^\[profile\./,$p' "$PMIG_REPO/Cargo.toml" >>"$tree/Cargo.toml"
		libraries_pack - debug | tar -x -C "$tree/target"
		(cd "$tree" && CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0 cargo build -p pmig-ctl -p pmig-features --bins) >&2
		for program in "$tree"/target/debug/{pmigctl,pmig-relay}; do
			strip -o "$tree/programs/${program##*/}" "$program"
		done
		mv "$tree/programs" "$built/"
	fi
	if [ ! -f "$module" ]; then
		PMIG_CACHE=$2 "$tree/scripts/build" module
		mkdir -p "${module%/*}"
		mv "$tree/target/pmig/pmig.ko" "$module"
	fi
	rm -rf "$tree"
	install -D -t "$3" "$built"/programs/* "$module"
}

# dkms_build installs the package in a copy of the tools chroot, then a kernel's headers as an upgrade does, and removes it.
# A guest would compile for an hour.
dkms_build() {
	local root=$PMIG_CACHE/dkms-root to=$PMIG_REPO/target/pmig/dkms
	rm -rf "$root" "$to"
	cp -a "$PMIG_CACHE/tools/" "$root"
	# shellcheck disable=SC2016 # the inner shell expands
	chroot_run "$root" --bind "$PMIG_REPO/target/pmig:/pmig/target" -- sh -euc '
		apt-get -q install -y --no-install-recommends /pmig/target/kernels/newest/packages/dkms/*.deb
		# DKMS does not sign in a chroot by default.
		echo try_sign_modules=true >/etc/dkms/framework.conf.d/chroot.conf
		apt-get -q install -y --no-install-recommends "linux-headers-$1"
		# The hook never fails, and leaves a log if the build has.
		if cat /var/lib/pmig-dkms/*.log 2>/dev/null; then exit 1; fi
		install -D -t /pmig/target/dkms "/lib/modules/$1"/updates/dkms/pmig.ko* /var/lib/dkms/mok.pub
		dpkg --remove pmig-dkms
		! find /lib/modules /var/lib/dkms /usr/src -maxdepth 4 -name "pmig*" | grep .
	' dkms_build "$(cache_release)" >&2
	rm -rf "$root"
	secure_boot_fetch
}

# secure_boot_fetch gets mokutil, OVMF with Microsoft's keys, and an EFI system partition with Debian's shim and GRUB.
secure_boot_fetch() {
	# shellcheck disable=SC2016 # the inner shell expands
	tools_run -- sh -euc '
		to=/pmig/target/dkms work=$(mktemp -d)
		mkdir -p $to && cd $to && apt-get -q download mokutil libefivar1t64
		cd "$work" && apt-get -q download ovmf shim-signed shim-helpers-amd64-signed grub-efi-amd64-signed
		for deb in *.deb; do dpkg-deb -x "$deb" .; done
		cp usr/share/OVMF/OVMF_CODE_4M.secboot.fd usr/share/OVMF/OVMF_VARS_4M.ms.fd $to
		install -D usr/lib/shim/shimx64.efi.signed $to/esp/EFI/boot/bootx64.efi
		cp usr/lib/shim/mmx64.efi.signed $to/esp/EFI/boot/mmx64.efi
		cp usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed $to/esp/EFI/boot/grubx64.efi
		rm -rf "$work"
	' >&2
}
