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

# libraries_save updates the cache if the compiler or a dependency has changed. Call it under the lock `libraries`.
libraries_save() {
	local key
	key=$(rustc -V | cat - "$PMIG_REPO"/Cargo.{toml,lock} | sha256sum)
	if [ -f "$LIBRARIES.tar" ] && grep -qsxF "$key" "$LIBRARIES.key"; then return; fi
	# The POSIX format keeps nanoseconds, which cargo compares.
	(cd "$CARGO_TARGET_DIR" && tar --format=posix -cf "$LIBRARIES.new" --exclude='*pmig[-_]*' --exclude='*qemu[-_]tests*' \
		{debug,release}/{.fingerprint,build,deps/*.*})
	mv "$LIBRARIES.new" "$LIBRARIES.tar"
	echo "$key" >"$LIBRARIES.key"
}
