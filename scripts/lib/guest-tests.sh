# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Builds what the guest tests need into target/pmig/. Source common.sh first.
#
#   guest-runner      runs inside guests
#   workloads/        programs to be migrated
#   ynl/, pmig.yaml   the kernel source's netlink tool, and the specification for it
#   qemu-tests        the harness
#
# To run the tests: target/pmig/qemu-tests [--list] [--summary-file FILE] [FILTER…]

guest_tests_build() {
	guest_files_build
	guest_programs_build
}

# guest_programs_build [PROGRAM…] builds the harness, and these programs with it, unoptimized.
# shellcheck disable=SC2120 # scripts/test names some
guest_programs_build() {
	cargo_programs "$CARGO_TARGET_DIR/debug" qemu-tests guest-runner servers "$@" -- --workspace
}

guest_files_build() {
	with_lock workloads guest_workloads_build
	guest_ynl_copy
}

# guest_workloads_build compiles those that have changed. A new clone gets them from the cache if no source has.
guest_workloads_build() {
	local from=$PMIG_REPO/qemu-tests/workloads to=$PMIG_REPO/target/pmig/workloads cached
	cached=$PMIG_CACHE/workloads-$({ "${CC:-cc}" --version && cat "$from"/{build,*.[ch]}; } | sha256sum | cut -c 1-12)
	if [ ! -d "$to" ] && [ -d "$cached" ]; then
		mkdir -p "$to"
		cp "$cached"/* "$to/"
	fi
	"$from/build" "$to" >&2
	[ ! -d "$cached" ] || return 0
	rm -rf "$PMIG_CACHE"/workloads-*
	mkdir "$cached.new"
	find "$to" -type f ! -name '*.*' -exec cp -t "$cached.new" {} +
	mv "$cached.new" "$cached"
}

# guest_ynl_copy puts the kernel source's own netlink tool, which is Python, where guests see it.
guest_ynl_copy() {
	local to=$PMIG_REPO/target/pmig/ynl
	if [ ! -d "$to" ]; then
		rm -rf "$to.new"
		mkdir -p "$to.new"
		cp -r "$PMIG_CACHE/kernel/tools/net/ynl/pyynl/." "$to.new/"
		mv "$to.new" "$to"
	fi
	cp -p "$PMIG_REPO/kmod/pmig.yaml" "$PMIG_REPO/target/pmig/"
}
