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
	guest_workloads_build
	guest_ynl_copy
	cargo_programs "$CARGO_TARGET_DIR/debug" qemu-tests guest-runner -- --workspace
}

guest_workloads_build() {
	"$PMIG_REPO/qemu-tests/workloads/build" "$PMIG_REPO/target/pmig/workloads" >&2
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
