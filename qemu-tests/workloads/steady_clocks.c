/* SPDX-License-Identifier: GPL-2.0 */
/*
 * No clock goes backwards, and none goes on by more than what has passed by another clock since the last look. Two threads
 * look, one through the vdso and one by system calls. BOOTTIME minus MONOTONIC stays the same. REALTIME may leap by skew=<ms>
 * (default 3000), by which the clocks of two hosts may differ.
 */
#include "check.h"
#include <sys/syscall.h>

/* Not CLOCK_MONOTONIC_RAW: a time namespace shifts it by the same as CLOCK_MONOTONIC, and every host has its own drift. */
static const clockid_t clocks[] = { CLOCK_MONOTONIC, CLOCK_BOOTTIME, CLOCK_REALTIME, CLOCK_MONOTONIC_COARSE };
static const clockid_t others[] = { CLOCK_REALTIME, CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_MONOTONIC };
static const char *const names[] = { "MONOTONIC", "BOOTTIME", "REALTIME", "MONOTONIC_COARSE" };
enum { CLOCKS = sizeof(clocks) / sizeof(clocks[0]) };
static int64_t skew;
static atomic_bool closing;
static atomic_llong largest[CLOCKS];

/* What a clock says, and another one just before and just after. */
struct view {
	int64_t now, before, after;
};

static int64_t by_call(clockid_t id)
{
	struct timespec t;

	syscall(SYS_clock_gettime, id, &t);
	return t.tv_sec * 1000000000LL + t.tv_nsec;
}

static struct view view(int clock, int64_t (*get)(clockid_t))
{
	int64_t before = get(others[clock]), now = get(clocks[clock]), after = get(others[clock]);

	return (struct view){ now, before, after };
}

static void look(struct view *last, int64_t (*get)(clockid_t), const char *how)
{
	for (int i = 0; i < CLOCKS; i++) {
		struct view now = view(i, get);
		int64_t step = now.now - last[i].now, passed = now.after - last[i].before;

		CHECK(step >= (clocks[i] == CLOCK_REALTIME ? -skew : 0), "CLOCK_%s (%s) went back by %lld us", names[i], how,
		      (long long)-step / 1000);
		/* The coarse clock is as old as the last tick, whenever that was, but never ahead of its fine one. */
		if (clocks[i] == CLOCK_MONOTONIC_COARSE)
			CHECK(now.now <= now.after, "CLOCK_%s (%s) is %lld us ahead", names[i], how,
			      (long long)(now.now - now.after) / 1000);
		else
			CHECK(step <= passed + skew, "CLOCK_%s (%s) went on by %lld ms in %lld ms", names[i], how,
			      (long long)step / 1000000, (long long)passed / 1000000);
		if (step > largest[i])
			largest[i] = step;
		last[i] = now;
	}
}

static void *looker(void *unused)
{
	struct view last[CLOCKS];

	(void)unused;
	for (int i = 0; i < CLOCKS; i++)
		last[i] = view(i, by_call);
	while (!closing) {
		look(last, by_call, "system call");
		usleep(200);
	}
	return NULL;
}

int main(int argc, char **argv)
{
	struct view last[CLOCKS];
	int64_t difference, before;
	unsigned long turns = 0;
	pthread_t id;

	check_begin(argc, argv, "steady_clocks");
	skew = check_number("skew", 3000) * 1000000;
	for (int i = 0; i < CLOCKS; i++)
		last[i] = view(i, check_clock);
	do {
		before = check_clock(CLOCK_MONOTONIC);
		difference = check_clock(CLOCK_BOOTTIME) - before;
	} while (check_clock(CLOCK_MONOTONIC) - before > 500000);
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, looker, NULL), 0);
	check_ready();
	do {
		int64_t boottime, after;

		for (int i = 0; i < 2000; i++)
			look(last, check_clock, "vdso");
		before = check_clock(CLOCK_MONOTONIC);
		boottime = check_clock(CLOCK_BOOTTIME);
		after = check_clock(CLOCK_MONOTONIC);
		CHECK(boottime - after <= difference + 1000000 && boottime - before >= difference - 1000000,
		      "BOOTTIME - MONOTONIC: expected %lld us, got %lld to %lld us", (long long)difference / 1000,
		      (long long)(boottime - after) / 1000, (long long)(boottime - before) / 1000);
		turns++;
	} while (!check_turn());
	closing = true;
	pthread_join(id, NULL);
	for (int i = 0; i < CLOCKS; i++)
		check_log("NOTE largest step of CLOCK_%s: %lld us", names[i], (long long)largest[i] / 1000);
	check_done(turns);
}
