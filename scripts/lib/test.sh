# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# Stages of a test run, and what has come of them. Source common.sh first. Progress goes to stderr; the log of each
# stage is kept in TEST_LOGS.

TEST_LOGS=$PMIG_REPO/target/pmig/logs/test
TEST_PASSED=0
TEST_FAILED=0
# "name: reason" each.
TEST_SKIPS=()
TEST_FAILURES=()
# "seconds<tab>name" of each stage and guest test.
TEST_TIMES=()

pass() { TEST_PASSED=$((TEST_PASSED + ${1:-1})); }

# fail NAME [REASON]
fail() {
	TEST_FAILED=$((TEST_FAILED + 1))
	TEST_FAILURES+=("$1${2:+: $2}")
}

# has_failed NAME… says whether one of these stages has.
has_failed() {
	local name failure
	for name; do
		for failure in "${TEST_FAILURES[@]}"; do [ "${failure%%: *}" != "$name" ] || return 0; done
	done
	return 1
}

# skip NAME REASON
skip() { TEST_SKIPS+=("$1: $2"); }

test_log() { printf '%s/%s.log\n' "$TEST_LOGS" "${1//[^A-Za-z0-9]/-}"; }

# run_stage NAME COMMAND… runs the command and keeps its output; the caller counts.
run_stage() {
	local name=$1 log status begin=$SECONDS
	shift
	log=$(test_log "$name")
	step "[$(printf '%4d' $SECONDS) s] $name"
	mkdir -p "$TEST_LOGS"
	set +e
	(
		set -e
		"$@"
	) 2>&1 | tee "$log" >&2
	status=${PIPESTATUS[0]}
	set -e
	TEST_TIMES+=("$((SECONDS - begin))"$'\t'"stage: $name")
	if [ "$status" = 0 ]; then
		note "$name: $((SECONDS - begin)) s"
	else
		warn "$name has failed after $((SECONDS - begin)) s; its output is in $log"
	fi
	return "$status"
}

# stage NAME COMMAND… is a stage that counts as one test.
stage() {
	if run_stage "$@"; then
		pass
	else
		fail "$1"
		return 1
	fi
}

# beside FUNCTION runs stages in the background, on the core that the others leave idle. Their output and their results come
# with the next `rejoin`.
beside() {
	mkdir -p "$TEST_LOGS"
	rm -f "$TEST_LOGS/beside.results"
	(
		TEST_PASSED=0 TEST_FAILED=0 TEST_SKIPS=() TEST_FAILURES=() TEST_TIMES=()
		"$1"
		declare -p TEST_PASSED TEST_FAILED TEST_SKIPS TEST_FAILURES TEST_TIMES |
			sed -E 's/^(declare -[-a]) TEST_/\1 BESIDE_/' >"$TEST_LOGS/beside.results"
	) >"$TEST_LOGS/beside.log" 2>&1 &
	TEST_BESIDE=$!
}

rejoin() {
	[ -n "${TEST_BESIDE:-}" ] || return 0
	wait "$TEST_BESIDE" || true
	TEST_BESIDE=
	cat "$TEST_LOGS/beside.log" >&2
	if ! . "$TEST_LOGS/beside.results"; then
		fail "the stages in the background" "they have not come to an end"
		return
	fi
	pass "$BESIDE_PASSED"
	TEST_FAILED=$((TEST_FAILED + BESIDE_FAILED))
	TEST_SKIPS+=("${BESIDE_SKIPS[@]}")
	TEST_FAILURES+=("${BESIDE_FAILURES[@]}")
	TEST_TIMES+=("${BESIDE_TIMES[@]}")
}

# unit_test_needs TEST REASON COMMAND… skips a unit test, and says why, unless the command succeeds.
unit_test_needs() {
	if ! "${@:3}"; then
		skip "$1" "$2"
		UNIT_SKIPS+=(--skip "$1")
	fi
}

# Unit tests that take a minute or more, and so belong to the full tier.
SLOW_UNIT_TESTS=(traffic_is_flat_no_host_is_swamped)

UNIT_STAGE="unit and property tests"
UNIT_PENDING=$TEST_LOGS/unit-tests.pending

expect_unit_tests() {
	mkdir -p "$TEST_LOGS"
	rm -f "$(test_log "$UNIT_STAGE")"
	touch "$UNIT_PENDING"
}

end_unit_tests() { rm -f "$UNIT_PENDING"; }

# wait_for_unit_tests returns once they have begun to run, or will not.
wait_for_unit_tests() {
	while [ -e "$UNIT_PENDING" ] && kill -0 $$ && ! grep -qsE '^ *(Starting|Running) ' "$(test_log "$UNIT_STAGE")"; do sleep 1; done
}

# unit_tests runs the other tests of all host crates and counts them, by nextest where that is installed.
unit_tests() {
	local name=$UNIT_STAGE UNIT_SKIPS=() slow
	cd "$PMIG_REPO"
	for slow in "${SLOW_UNIT_TESTS[@]}"; do UNIT_SKIPS+=(--skip "$slow"); done
	# Tests that need root are marked as ignored, for those who run cargo by hand. Some need more than that.
	unit_test_needs rings_belong_to_their_process "io_uring is disabled" grep -qsx 0 /proc/sys/kernel/io_uring_disabled
	unit_test_needs clocks_continue_in_a_time_namespace "the kernel has no time namespaces" test -e /proc/self/ns/time
	unit_test_needs ten_thousand_threads_have_their_tids "kernel.threads-max is below 20000" \
		test "$(cat /proc/sys/kernel/threads-max)" -ge 20000
	if cargo nextest --version >/dev/null 2>&1; then
		run_stage "$name" cargo nextest run --locked --workspace --no-fail-fast --color never --status-level pass -- \
			--include-ignored "${UNIT_SKIPS[@]}" || true
		count_nextest "$name"
	else
		run_stage "$name" cargo test --locked --workspace --tests --no-fail-fast --color never -- \
			--include-ignored "${UNIT_SKIPS[@]}" || true
		count_cargo_test "$name"
	fi
}

# slow_unit_tests runs those, and the examples in the documentation.
slow_unit_tests() {
	local name="slow unit tests"
	cd "$PMIG_REPO"
	run_stage "$name" cargo test --locked --workspace --tests --no-fail-fast --color never -- "${SLOW_UNIT_TESTS[@]}" || true
	count_cargo_test "$name"
	name="documentation examples"
	run_stage "$name" cargo test --locked --workspace --doc --no-fail-fast --color never || true
	count_cargo_test "$name"
}

# count_nextest NAME counts from the log's line "Summary [  1.2s] 12 tests run: 11 passed (1 slow), 1 failed, 2 skipped".
count_nextest() {
	local log summary run passed line failed=0
	log=$(test_log "$1")
	summary=$(grep -E '^ *Summary \[' "$log" | tail -n 1 || true)
	if [ -z "$summary" ]; then
		fail "$1" "they could not be built or run"
		return
	fi
	run=$(sed -nE 's/.*\] +([0-9]+)(\/[0-9]+)? tests? run.*/\1/p' <<<"$summary")
	passed=$(sed -nE 's/.* ([0-9]+) passed.*/\1/p' <<<"$summary")
	pass "${passed:-0}"
	while read -r line; do
		fail "$1" "$line"
		failed=$((failed + 1))
	done < <(grep -E '^ *(FAIL|TIMEOUT|SIG[A-Z]+|ABORT|LEAK-FAIL) \[' "$log" | sed -E 's/^ *[A-Z-]+ \[[^]]*\] *(\([^)]*\) *)?//' | sort -u)
	if [ "$failed" = 0 ] && [ "${passed:-0}" -lt "${run:-0}" ]; then fail "$1" "$summary"; fi
}

# count_cargo_test NAME counts from the log's lines "test result: ok. 12 passed; 0 failed; 1 ignored; …" and
# "test some::name ... ignored, reason".
count_cargo_test() {
	local log results line reason count
	log=$(test_log "$1")
	results=$(grep -E '^test result:' "$log" || true)
	if [ -z "$results" ]; then
		fail "$1" "they could not be built or run"
		return
	fi
	pass "$(sed -nE 's/.* ([0-9]+) passed.*/\1/p' <<<"$results" | awk '{ sum += $1 } END { print sum + 0 }')"
	while read -r line; do
		fail "$1" "$line"
	done < <(sed -nE 's/^test (.*) \.\.\. FAILED$/\1/p' "$log")
	count=$(sed -nE 's/.*; ([0-9]+) failed.*/\1/p' <<<"$results" | awk '{ sum += $1 } END { print sum + 0 }')
	if [ "$count" = 0 ] && grep -qE '^error(\[|:)' "$log"; then fail "$1" "not all could be built or run"; fi
	while IFS=$'\t' read -r line reason; do
		skip "$line" "${reason:-marked as ignored}"
	done < <(sed -nE 's/^test (.*) \.\.\. ignored(, (.*))?$/\1\t\3/p' "$log")
}

# guest_tests NAME [ARGUMENT…] runs the guest tests and counts them. The arguments go to the harness.
guest_tests() {
	local name=$1 summary result line seconds reason
	summary=$TEST_LOGS/guest-tests.summary
	shift
	rm -f "$summary"
	cd "$PMIG_REPO"
	run_stage "$name" "$PMIG_REPO/target/pmig/qemu-tests" --summary-file "$summary" "$@" || true
	if [ ! -e "$summary" ]; then
		fail "$name" "the harness has not come to an end"
		return
	fi
	while IFS=$'\t' read -r result line seconds reason; do
		TEST_TIMES+=("${seconds%.*}"$'\t'"case: $line")
		case $result in
		PASS) pass ;;
		FAIL) fail "$line" "$reason" ;;
		SKIP) skip "$line" "$reason" ;;
		esac
	done <"$summary"
}

# slowest stage|case prints the ten that took longest.
slowest() {
	printf '%s\n' "${TEST_TIMES[@]}" | sort -rn | awk -F '\t' -v kind="$1" '
		sub("^" kind ": ", "", $2) && ++count <= 10 {
			if (count == 1) print "==> the slowest " kind "s"
			printf "%6d s  %s\n", $1, $2
		}' >&2
}

# against_budget SECONDS CACHE notes how long the merge tier has taken. A slow machine is no failure.
against_budget() {
	TEST_BUDGET="the merge tier took $SECONDS s of its budget of $1 s from $2 cache"
	[ "$SECONDS" -le "$1" ] || TEST_BUDGET+=": OVER BUDGET by $((SECONDS - $1)) s"
	step "$TEST_BUDGET"
}

# test_end prints where the time went, what has failed and what was skipped, and the totals; fails if anything has.
test_end() {
	local line
	slowest stage
	slowest case
	step "all stages took $SECONDS s"
	[ -z "${TEST_BUDGET:-}" ] || printf '%s\n' "$TEST_BUDGET"
	for line in ${TEST_FAILURES[@]+"${TEST_FAILURES[@]}"}; do printf 'failed: %s\n' "$line"; done
	for line in ${TEST_SKIPS[@]+"${TEST_SKIPS[@]}"}; do printf 'skipped: %s\n' "$line"; done
	printf '%d passed, %d failed, %d skipped\n' "$TEST_PASSED" "$TEST_FAILED" ${#TEST_SKIPS[@]}
	[ "$TEST_FAILED" = 0 ]
}
