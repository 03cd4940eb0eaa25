# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Builds what the guest tests need into target/pmig/. Source common.sh first.
#
#   guest-runner      runs inside guests
#   workloads/        programs to be migrated
#   ynl/, pmig.yaml   the kernel source's netlink tool, and the specification for it
#   qemu-tests, demo  the harness's programs
#
# To run the tests: target/pmig/qemu-tests [--list] [--summary-file FILE] [FILTER…]

guest_tests_build() {
	local program
	guest_workloads_build
	guest_ynl_copy
	# With the whole workspace, libraries have the same features as for the unit tests, and are not built again.
	(cd "$PMIG_REPO" && cargo build --workspace --bin qemu-tests --bin demo --bin guest-runner) >&2
	for program in qemu-tests demo guest-runner; do
		guest_tests_install "$PMIG_REPO/target/debug/$program" "$program"
	done
}

# guest_tests_install FILE NAME puts a new file in place of an old one that may be in use.
guest_tests_install() {
	mkdir -p "$PMIG_REPO/target/pmig"
	cp -p "$1" "$PMIG_REPO/target/pmig/$2.new"
	mv "$PMIG_REPO/target/pmig/$2.new" "$PMIG_REPO/target/pmig/$2"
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
	guest_tests_install "$PMIG_REPO/kmod/pmig.yaml" pmig.yaml
}
