# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Kernels whose headers Debian's archive no longer has, only their source package and cloud image. Source common.sh, chroot.sh,
# base.sh and debug.sh first.
#
#   6.18   the image and its modules; the headers are made from its configuration and symbols
#   7.1    the same, but the archive has no modules, so no guest boots it
#   7.0    built from the source, with the options that guests need, and with Rust and MODVERSIONS as Ubuntu has them

# source_kernel_candidates ROOT prints "RELEASE VERSION SERIES source" for every cloud image, the newest first.
source_kernel_candidates() {
	chroot_run "$1" -- apt-cache show --no-all-versions '?name(^linux-image-[0-9].*-cloud-amd64$)' |
		awk '$1 == "Package:" { release = substr($2, 13); split(release, v, /[.+-]/) } $1 == "Version:" { print release, $2, v[1] "." v[2], "source" }' |
		sort -k2,2Vr
}

# source_kernel_run WORK SCRIPT ARGUMENT… runs SCRIPT in WORK, which is /mnt in the tools chroot.
source_kernel_run() {
	local work=$1 script=$2
	shift 2
	chroot_run "$(readlink -f "$PMIG_CACHE/tools")" --bind "$work:/mnt" --bind-ro "$PMIG_REPO:/pmig/repo" -- \
		bash -euo pipefail -c "cd /mnt; $script" source_kernel "$@" >&2
}

# source_kernel_unpack WORK RELEASE VERSION makes WORK/source with Debian's patches, and WORK/headers/.config.
source_kernel_unpack() {
	# shellcheck disable=SC2016 # the inner shell expands
	source_kernel_run "$1" '
		mkdir -p download/lists/partial headers image
		cd download
		sed -n "s/^deb \(.*-backports .*\)/deb-src \1/p" /etc/apt/sources.list >sources.list
		apt=(apt-get -q -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD")
		"${apt[@]}" update
		"${apt[@]}" source --download-only "linux=$2"
		dpkg-source -q --no-check --no-copy -x linux_*.dsc ../source >/dev/null
		apt-get -q download "linux-binary-$1=$2" 2>/dev/null || apt-get -q download "linux-image-$1=$2"
		dpkg-deb -x linux-*.deb ../image
		cd ..
		rm -r download
		cp "image/boot/config-$1" headers/.config 2>/dev/null ||
			cat source/debian/config/{config,amd64/config,config.cloud,amd64/config.cloud-amd64} >headers/.config
	' "$2" "$3"
}

# source_kernel_headers WORK RELEASE completes WORK/headers for the image.
source_kernel_headers() {
	# shellcheck disable=SC2016 # the inner shell expands
	source_kernel_run "$1" '
		make -s -C source O=/mnt/headers CC=gcc-14 HOSTCC=gcc-14 HOSTCFLAGS=-O0 KERNELRELEASE="$1" \
			olddefconfig syncconfig include/generated/{utsrelease.h,uapi/linux/version.h} 2>&1 | { grep -v "warning: override" || true; }
		sh source/scripts/extract-vmlinux "image/boot/vmlinuz-$1" >headers/vmlinux
		python3 /pmig/repo/scripts/lib/symvers.py headers/vmlinux >headers/Module.symvers
	' "$2"
}

# source_kernel_compile WORK RELEASE replaces the image by a small one, whose build tree is WORK/headers. Nothing is modular.
source_kernel_compile() {
	local arguments=() option
	for option in "${DEBUG_DROPS[@]}"; do arguments+=(--disable "$option"); done
	for option in "${DEBUG_NEEDS[@]}" MODVERSIONS GENDWARFKSYMS EXTENDED_MODVERSIONS NUMA; do arguments+=(--enable "$option"); done
	step "building Linux $2 (this takes a while, and happens once)"
	# shellcheck disable=SC2016 # the inner shell expands
	source_kernel_run "$1" '
		release=$1
		shift
		make=(nice make -s -j"$(nproc)" -C source O=/mnt/headers CC=gcc-14 HOSTCC=gcc-14 KERNELRELEASE="$release")
		"${make[@]}" olddefconfig >/dev/null 2>&1
		sed -i "s/^\(CONFIG_[A-Z0-9_]*\)=m$/# \1 is not set/" headers/.config
		bash source/scripts/config --file headers/.config "$@" --set-val NR_CPUS 8 --set-str LSM landlock,yama,apparmor,bpf
		"${make[@]}" olddefconfig
		sed -i "s/^\(CONFIG_[A-Z0-9_]*\)=m$/\1=y/" headers/.config
		"${make[@]}" olddefconfig
		for option in RUST MODVERSIONS; do grep -x "CONFIG_$option=y" headers/.config; done
		"${make[@]}" bzImage modules
		install -D headers/arch/x86/boot/bzImage "image/boot/vmlinuz-$release"
		install -D -t "image/usr/lib/modules/$release" headers/modules.{builtin,builtin.modinfo,order}
	' "$2" "${arguments[@]}"
}

# source_kernel_fetch RELEASE VERSION SERIES WORK makes WORK/image and WORK/kernel-RELEASE.
source_kernel_fetch() {
	local release=$1 work=$4
	with_lock setup tools_packages dpkg-dev file libdw-dev
	source_kernel_unpack "$work" "$release" "$2"
	if [ "$3" = 7.0 ]; then source_kernel_compile "$work" "$release"; else source_kernel_headers "$work" "$release"; fi
	# shellcheck disable=SC2016 # the inner shell expands
	source_kernel_run "$work" '
		/pmig/repo/kmod/build/prepare-kernel headers source "kernel-$1"
		rm -r headers source
		ln -s "boot/vmlinuz-$1" image/vmlinuz
		ln -s usr/lib image/lib
		if [ -d "image/lib/modules/$1" ]; then depmod -b image "$1"; fi
	' "$release"
}
