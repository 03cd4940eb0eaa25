# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Keeps the compiled third-party crates in the cache, so that a new clone does not build them again. Source common.sh first.
#
# Cargo's fingerprints decide which of them still fit. The workspace's own crates are left out: cargo judges those by
# modification times, and would take another clone's for current.

LIBRARIES=$PMIG_CACHE/libraries

# libraries_restore fills the target directory of a clone that has not been built yet.
libraries_restore() {
	[ ! -e "$CARGO_TARGET_DIR" ] && [ -f "$LIBRARIES.tar" ] || return 0
	mkdir "$CARGO_TARGET_DIR"
	if ! tar -C "$CARGO_TARGET_DIR" -xf "$LIBRARIES.tar"; then
		warn "the cached libraries are damaged, and are built again"
		rm -rf "$CARGO_TARGET_DIR" "$LIBRARIES.tar"
	fi
}

# libraries_pack FILE PROFILE… writes their archive.
libraries_pack() {
	local file=$1 profiles=("${@:2}")
	# All that cargo makes of a package is in PROFILE/build/PACKAGE. The POSIX format keeps nanoseconds, which cargo compares.
	tar -C "$CARGO_TARGET_DIR" --format=posix -cf "$file" --exclude='build/pmig-*' --exclude=build/qemu-tests \
		"${profiles[@]/%//build}"
}

# libraries_save updates the cache if the compiler, a dependency or the set of built profiles has changed. Call it under the
# lock `libraries`.
libraries_save() {
	local key profiles=(debug)
	[ ! -d "$CARGO_TARGET_DIR/release" ] || profiles+=(release)
	key=$({ rustc -V && echo "${profiles[@]}"; } | cat - "$PMIG_REPO"/Cargo.{toml,lock} | sha256sum)
	if [ -f "$LIBRARIES.tar" ] && grep -qsxF "$key" "$LIBRARIES.key"; then return; fi
	libraries_pack "$LIBRARIES.new" "${profiles[@]}"
	mv "$LIBRARIES.new" "$LIBRARIES.tar"
	echo "$key" >"$LIBRARIES.key"
}
