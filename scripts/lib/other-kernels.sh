# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Kernels other than the one that scripts/setup has chosen. Source common.sh, chroot.sh, kernel.sh, guest.sh and source-kernels.sh first.
#
# A kernel's NAME is its release, or VERSION-FLAVOUR for the newest such: 7.2-cloud, 7.3-plain, 7.3.4-rt.
#
#   PMIG_CACHE/kernels/RELEASE@KEY/   a cache of its own, with `tools`, `kernel` and `image`, and the files that guests boot
#   target/pmig/kernels/NAME/     pmig.ko and packages/ for it, and `boot`, a link to that cache

# other_kernel_find NAME prints "RELEASE VERSION SERIES", and "source" if that has no headers, or says why there can be no module for it.
other_kernel_find() {
	local name=$1 series release version origin flavour tools
	tools=$(readlink -f "$PMIG_CACHE/tools")
	[[ $name =~ ^([0-9]+\.[0-9]+)[.+-] ]] || die "$name is no kernel release, and no name such as 7.3-cloud"
	series=${BASH_REMATCH[1]}
	grep -qxF "$series" "$PMIG_REPO/kmod/audit/series" ||
		die "pmig cannot work on Linux $name: it supports the series $(paste -sd ' ' "$PMIG_REPO/kmod/audit/series") (docs/kernels.md)"
	while read -r release version series origin; do
		flavour=${release#*-}
		flavour=${flavour%amd64}
		if [[ $release = "$name" || ($release = "${name%-*}"[.+]* && ${flavour:-plain-} = "${name##*-}-") ]]; then
			printf '%s %s %s %s\n' "$release" "$version" "$series" "$origin"
			return
		fi
	done < <(kernel_candidates "$tools" amd64 && source_kernel_candidates "$tools")
	die "Debian's archive has no image and source of Linux $name; if it is new, run scripts/setup --update"
}

# other_kernel_fetch RELEASE VERSION SERIES [source] makes its cache.
other_kernel_fetch() {
	local release=$1 tools cache
	cache=$PMIG_CACHE/kernels/$1@$(kernel_key)
	tools=$(readlink -f "$PMIG_CACHE/tools")
	if [ ! -d "$cache" ]; then
		step "preparing the kernel $release"
		rm -rf "$cache.new"
		mkdir -p "$cache.new"/{image,"kernel-$release"}
		ln -s ../../tools "$cache.new/tools"
		ln -s "kernel-$release" "$cache.new/kernel"
		if [ -n "${4:-}" ]; then
			source_kernel_fetch "$release" "$2" "$3" "$cache.new"
		else
			kernel_tree "$tools" "$release" "$2" "$3" "$cache.new/kernel-$release"
			kernel_image "$tools" "$release" "$2" "$cache.new/image"
		fi
		mv "$cache.new" "$cache"
	fi
}

# other_kernel_module NAME builds pmig.ko for it.
other_kernel_module() {
	local found release version series origin to=$PMIG_REPO/target/pmig/kernels/$1
	need_setup
	found=$(other_kernel_find "$1") || exit
	read -r release version series origin <<<"$found"
	with_lock "kernel-$release" other_kernel_fetch "$release" "$version" "$series" "$origin"
	found=$PMIG_CACHE/kernels/$release@$(kernel_key)
	local PMIG_CACHE=$found
	step "building pmig.ko for $release"
	with_lock build module_build "kbuild-$release" KRUSTFLAGS=-Cdebuginfo=0
	mkdir -p "$to"
	module_install "kbuild-$release" "$to"
	ln -sfnT "$PMIG_CACHE" "$to/boot"
}

# other_kernel_boot_files makes the initramfs and a disk with the modules of the kernel in PMIG_CACHE.
other_kernel_boot_files() {
	[ ! -f "$PMIG_CACHE/modules.ext4" ] || return 0
	[ -d "$PMIG_CACHE/image/lib/modules/$(cache_release)" ] || die "Debian's archive has no modules of Linux $(cache_release), so it cannot boot"
	ln -sfnT image "$PMIG_CACHE/root"
	install -D -t "$PMIG_CACHE/root/bin" "$PMIG_CACHE/tools/bin/busybox"
	guest_initramfs "$PMIG_CACHE"
	tools_run --bind "$PMIG_CACHE:/mnt" -- mke2fs -qF -t ext4 -d "/pmig/image/usr/lib/modules/$(cache_release)" /mnt/modules.new 512M >&2
	mv "$PMIG_CACHE/modules.new" "$PMIG_CACHE/modules.ext4"
}

# other_kernel_build NAME makes what a guest needs to run it, and to load the module.
other_kernel_build() {
	local to=$PMIG_REPO/target/pmig/kernels/$1
	other_kernel_module "$1"
	PMIG_CACHE=$(readlink "$to/boot") with_lock boot other_kernel_boot_files
}

# test_packages NAME packs this build for the guests that run the kernel NAME, or `newest`. The packages stay out of
# target/pmig/packages, since their programs may be unoptimized, and uncompressed, since guests unpack slowly.
test_packages() {
	local to=$PMIG_REPO/target/pmig/kernels/$1
	mkdir -p "$to"
	ln -sf ../../{pmigctl,pmig-relay} "$to/"
	[ "$1" != newest ] || ln -sf ../../pmig.ko "$to/"
	DPKG_DEB_COMPRESSOR_TYPE=none PMIG_PRODUCTS=$to "$PMIG_REPO/scripts/package" --no-build
}

# without_options_build compiles the module with the optional parts of the kernel switched off. The kernel's own crates keep them, so
# the result must not be loaded.
without_options_build() {
	local own=$PMIG_CACHE
	local PMIG_CACHE=$own/without-options
	rm -rf "$PMIG_CACHE"
	mkdir "$PMIG_CACHE"
	ln -s ../tools ../image "$PMIG_CACHE"
	cp -al "$own/kernel/" "$PMIG_CACHE/kernel"
	sed -i -E '/CONFIG_(AIO|IO_URING|SCHED_CACHE|SECURITY_APPARMOR|SECURITY_LANDLOCK)\b/d' \
		"$PMIG_CACHE"/kernel/include/generated/{rustc_cfg,autoconf.h}
	module_build kbuild-without KRUSTFLAGS=-Dwarnings
	rm -rf "$PMIG_CACHE"
}
