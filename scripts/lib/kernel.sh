# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Finding the kernel to build for, preparing its tree, and building the module against that. ROOT is a chroot.

# kernel_candidates ROOT [FLAVOUR] prints "RELEASE VERSION SERIES" for every kernel whose image, headers and source packages
# exist in one Debian version, the newest first. Its release ends in FLAVOUR, by default cloud-amd64.
kernel_candidates() {
	# shellcheck disable=SC2016 # the inner shell and awk expand
	chroot_run "$1" -- sh -c '
		apt-get indextargets --format "\$(FILENAME)" "Created-By: Packages" |
			while read -r list; do /usr/lib/apt/apt-helper cat-file "$list"; done' |
		awk '
			$1 == "Package:" { package = $2 }
			$1 == "Version:" && package ~ /^linux-/ { print package, $2 }' |
		awk -v flavour="${2:-cloud-amd64}" -v prefix=linux-image- '
			{ have[$1, $2] = 1 }
			$1 ~ "^" prefix "[0-9].*-" flavour "$" { image[$0] = 1 }
			END {
				for (line in image) {
					split(line, f, " ")
					release = substr(f[1], length(prefix) + 1)
					split(release, v, /[.+-]/)
					series = v[1] "." v[2]
					if ((("linux-headers-" release), f[2]) in have && (("linux-source-" series), f[2]) in have)
						print release, f[2], series
				}
			}' | sort -k2,2Vr
}

# kernel_key prints what a prepared tree is made by.
kernel_key() { cat "$PMIG_REPO"/kmod/build/{prepare-kernel,bindings.h} | sha256sum | cut -c 1-12; }

# kernel_choose ROOT prints the first candidate of an audited series that the rustc of ROOT has built. The modules of earlier
# releases, which the tests load, need that.
kernel_choose() {
	local root=$1 release version series work config rustc want count=0
	rustc=$(chroot_run "$root" -- rustc --version)
	while read -r release version series; do
		grep -qxF "$series" "$PMIG_REPO/kmod/audit/series" || continue
		count=$((count + 1))
		work=/tmp/pmig-headers
		chroot_run "$root" -- sh -c "rm -rf $work && mkdir -p $work && cd $work &&
			apt-get -q download linux-headers-$release=$version >&2 && dpkg-deb -x linux-headers-*.deb . && rm linux-headers-*.deb" </dev/null
		config=$root$work/usr/src/linux-headers-$release/.config
		if ! grep -qx 'CONFIG_RUST=y' "$config"; then
			note "$release: no Rust support"
			continue
		fi
		want=$(sed -n 's/^CONFIG_RUSTC_VERSION_TEXT="\(.*\)"$/\1/p' "$config")
		if [ "$want" != "$rustc" ]; then
			note "$release: built with \"$want\", but the chroot has \"$rustc\""
			continue
		fi
		printf '%s %s %s\n' "$release" "$version" "$series"
		return
	done < <(kernel_candidates "$root")
	die "none of $count kernels in the archive (image, headers and source of one version) was built with Rust support for this compiler"
}

# kernel_image ROOT RELEASE VERSION DEST unpacks the signed kernel into DEST: vmlinuz, config,
# System.map, and the modules below lib/modules.
kernel_image() {
	# shellcheck disable=SC2016 # the inner shell expands
	chroot_run "$1" --bind "$4:/pmig/out" -- sh -euc '
		work=$(mktemp -d) && cd "$work"
		seen=" "
		todo=$3
		# The image package may be a mere list of the packages that hold its parts.
		while [ -n "$todo" ]; do
			next=
			for package in $todo; do
				case $seen in *" $package "*) continue ;; esac
				seen="$seen$package "
				apt-get -q download "$package=$2" >&2
				next="$next $(apt-cache show "$package=$2" | sed -n "s/^Depends: //p" | tr ",|" "\n\n" |
					sed "s/^ *//; s/ .*//" | grep -F -- "-$1" | tr "\n" " " || true)"
			done
			todo=$(echo $next)
		done
		for deb in *.deb; do dpkg-deb -x "$deb" /pmig/out; done
		rm -rf "$work"
		cd /pmig/out
		if [ ! -e lib ]; then ln -s usr/lib lib; fi
		# Newer packages keep everything below usr/lib/modules. One name for both:
		mkdir -p boot
		for file in vmlinuz config System.map; do
			if [ ! -e "boot/$file-$1" ]; then ln -s "../usr/lib/modules/$1/$file" "boot/$file-$1"; fi
			ln -s "boot/$file-$1" "$file"
		done
		depmod -b /pmig/out "$1"
	' kernel_image "$2" "$3" "linux-image-$2"
	[ -f "$4/vmlinuz" ] || die "the packages of linux-image-$2 hold no vmlinuz"
}

# kernel_tree ROOT RELEASE VERSION SERIES DEST makes DEST a tree that modules for RELEASE can be built against.
kernel_tree() {
	# shellcheck disable=SC2016 # the inner shell expands
	PMIG_PASS="" chroot_run "$1" --bind "$5:/pmig/kernel" --bind-ro "$PMIG_REPO:/pmig/repo" -- sh -euc '
		release=$1 version=$2 series=$3
		work=$(mktemp -d) && cd "$work"
		echo "    downloading the source of $release ($version)" >&2
		apt-get -q download "linux-source-$series=$version" "linux-headers-$release=$version" >&2
		mkdir source headers
		dpkg-deb --fsys-tarfile linux-source-*.deb | tar -x -C source --wildcards "./usr/src/linux-source-$series.tar.*"
		dpkg-deb -x linux-headers-*.deb headers
		rm ./*.deb
		echo "    unpacking, configuring and preparing it" >&2
		/pmig/repo/kmod/build/prepare-kernel "$work/headers/usr/src/linux-headers-$release" \
			source/usr/src/linux-source-"$series".tar.* /pmig/kernel >&2
		rm -rf "$work"
	' kernel_tree "$2" "$3" "$4"
}

# module_key prints what the module's objects are made from. Kbuild itself notices other flags.
module_key() {
	(cd "$PMIG_REPO" && stat -L -c '%i %Y' "$PMIG_CACHE"/{kernel/.config,tools/usr/bin/rustc} &&
		find Kbuild kmod target/pmig/crates -type f ! -name '*.pyc' -exec sha256sum {} + | sort) | sha256sum | cut -c 1-12
}

# module_build DIR [MAKE-ARGUMENT…] builds the module, or only MODULE_GOAL, with its objects in target/pmig/DIR.
# A new clone gets them from the cache if no source has changed.
module_build() {
	local dir=$1 objects=$PMIG_REPO/target/pmig/$1 quiet version cached
	shift
	need_setup
	version=$("$PMIG_REPO/scripts/version")
	python3 "$PMIG_REPO/kmod/build/copy_crates.py" "$PMIG_REPO/target/pmig/crates"
	cached=$PMIG_CACHE/objects-$dir@$(module_key)
	if [ ! -d "$objects" ] && [ -d "$cached" ]; then
		cp -a "$cached" "$objects"
		find "$objects" -type f -exec touch -d "$(date -Ins)" {} +
	fi
	[ "${V:-}" = 1 ] && quiet=(V=1) || quiet=(-s)
	tools_run -- /pmig/repo/kmod/build/make-module /pmig/kernel /pmig/target/{crates,"$dir"} "${quiet[@]}" -j"$(nproc)" \
		PMIG_VERSION="$version" "$@" "${MODULE_GOAL:-modules}" >&2 || return
	[ ! -d "$cached" ] && [ "${cached##*@}" = "$(module_key)" ] || return 0
	rm -rf "$PMIG_CACHE/objects-$dir@"*
	cp -a "$objects" "$cached.new"
	mv "$cached.new" "$cached"
}

# module_install DIR TO puts the module that was built in target/pmig/DIR into the directory TO.
module_install() {
	# A new file, so that a guest which still has the old one open is not disturbed. What debuggers need stays behind: it is
	# most of the file, and all of that is read whenever the module is loaded.
	strip --strip-debug -o "$2/pmig.ko.new" "$PMIG_REPO/target/pmig/$1/pmig.ko"
	mv "$2/pmig.ko.new" "$2/pmig.ko"
}
