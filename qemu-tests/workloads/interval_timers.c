/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Interval timers and POSIX timers under numbers with gaps. No expiration is lost or doubled: what a timer has counted is
 * always what the clock says.
 */
#include "timers.h"
#include <sys/time.h>

#define PERIOD (60 * MS)
#define PERIOD_BOOTTIME (90 * MS)
#define PERIOD_THREAD (80 * MS)
#define PERIOD_BLOCKED (130 * MS)
#define PERIOD_REAL (50 * MS)
#define LONG (3600 * SECOND)
/* How far apart the wall clocks of two hosts may be. */
#define SKEW (3000 * MS)
#define GAPS 7

#define HANDLED SIGRTMIN
#define BLOCKED (SIGRTMIN + 1)
#define ONCE (SIGRTMIN + 2)
#define OF_THREAD (SIGRTMIN + 3)
#define UNUSED (SIGRTMIN + 4)
#define OLD (SIGRTMIN + 5)

static timer_number handled, boottime, of_thread, blocked, once, far, far_realtime, span_realtime, none, never_set;
static int64_t first_handled, first_boottime, first_thread, first_blocked, first_none, first_real, far_at,
	far_realtime_at, span_at;
static atomic_ullong sum_handled, sum_boottime, sum_thread, alarms;
static atomic_int ready;
static int last_overrun;

static void on_timer(int signal, siginfo_t *info, void *unused)
{
	(void)signal;
	(void)unused;
	/* One signal number for two timers: the value tells which. */
	CHECK_EQUAL("si_code", info->si_code, SI_TIMER);
	CHECK_EQUAL("si_timerid", info->si_timerid, info->si_int == 11 ? handled : boottime);
	*(info->si_int == 11 ? &sum_handled : &sum_boottime) += 1 + info->si_overrun;
}

static void on_alarm(int signal)
{
	(void)signal;
	alarms++;
}

static void check_sum(const char *what, atomic_ullong *sum, clockid_t clock, int64_t first, int64_t period)
{
	uint64_t before = due(clock, first, period), got;

	/* The signal may come a little after the time of the timer. */
	for (int i = 0; (got = *sum) < before && i < 10000; i++)
		check_sleep(1);
	CHECK(got >= before && got <= due(clock, first, period), "%s: %llu expirations, expected %llu to %llu", what,
	      (unsigned long long)got, (unsigned long long)before, (unsigned long long)due(clock, first, period));
}

static void check_far(const char *what, timer_number number, clockid_t clock, int64_t at, int64_t skew)
{
	int64_t before = at - check_clock(clock), value = left(number, 0), after = at - check_clock(clock);

	CHECK(value <= before + 50 * MS + skew && value >= after - skew, "%s: %lld us left, expected %lld to %lld", what,
	      (long long)value / 1000, (long long)after / 1000, (long long)before / 1000);
}

/*
 * A span never ends early. It is set again for what is left of it, some time after that was reckoned, and ends so much later:
 * on a busy machine that may be long, but not half of all the time since it was set first, as if it began anew.
 */
static void check_span(const char *what, timer_number number, int64_t at)
{
	int64_t before = at - check_clock(CLOCK_MONOTONIC), value = left(number, 0), after = at - check_clock(CLOCK_MONOTONIC);

	CHECK(value <= before + 50 * MS + (LONG - before) / 2 && value >= after, "%s: %lld us left, expected %lld to %lld",
	      what, (long long)value / 1000, (long long)after / 1000, (long long)before / 1000);
}

static void *receiver(void *unused)
{
	siginfo_t info;
	sigset_t mask;

	(void)unused;
	/* A handler in this thread would end its wait. */
	sigfillset(&mask);
	CHECK_EQUAL("pthread_sigmask", pthread_sigmask(SIG_BLOCK, &mask, NULL), 0);
	sigemptyset(&mask);
	sigaddset(&mask, OF_THREAD);
	of_thread = make(CLOCK_MONOTONIC, SIGEV_THREAD_ID, OF_THREAD, 33, syscall(SYS_gettid));
	first_thread = check_clock(CLOCK_MONOTONIC) + PERIOD_THREAD;
	set(of_thread, TIMER_ABSTIME, first_thread, PERIOD_THREAD);
	ready = 1;
	for (;;) {
		CHECK_EQUAL("sigwaitinfo", sigwaitinfo(&mask, &info), OF_THREAD);
		CHECK_EQUAL("value", info.si_int, 33);
		CHECK_EQUAL("si_timerid", info.si_timerid, of_thread);
		sum_thread += 1 + info.si_overrun;
	}
	return NULL;
}

/* Returns a timer that was set again while its signal waited. Linux 6.12 delivers that signal, and later kernels do not. */
static timer_number set_again(int signal, int value)
{
	timer_number number = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, signal, value, 0);

	set(number, 0, 1, 0);
	while (!waits(signal))
		check_sleep(1);
	set(number, 0, LONG, 0);
	return number;
}

static int take_value(int signal)
{
	sigset_t mask;
	siginfo_t info;

	sigemptyset(&mask);
	sigaddset(&mask, signal);
	return sigtimedwait(&mask, &info, &(struct timespec){}) == signal ? info.si_value.sival_int : 0;
}

int main(int argc, char **argv)
{
	struct sigaction action = { .sa_sigaction = on_timer, .sa_flags = SA_SIGINFO | SA_RESTART };
	struct itimerval value;
	timer_number gaps[GAPS], fresh, rearmed, cancelled;
	bool delivers_old;
	unsigned long turns = 0;
	uint64_t sum_blocked, before;
	int64_t cpu_left = LONG;
	sigset_t mask;
	pthread_t id;

	check_begin(argc, argv, "interval_timers");
	CHECK_CALL("sigaction", sigaction(HANDLED, &action, NULL));
	action.sa_handler = on_alarm;
	action.sa_flags = SA_RESTART;
	CHECK_CALL("sigaction", sigaction(SIGALRM, &action, NULL));
	sigemptyset(&mask);
	sigaddset(&mask, BLOCKED);
	sigaddset(&mask, ONCE);
	sigaddset(&mask, OF_THREAD);
	sigaddset(&mask, OLD);
	sigaddset(&mask, OLD + 1);
	CHECK_CALL("sigprocmask", sigprocmask(SIG_BLOCK, &mask, NULL));

	handled = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, HANDLED, 11, 0);
	for (int i = 0; i < GAPS; i++)
		gaps[i] = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, UNUSED, 0, 0);
	boottime = make(CLOCK_BOOTTIME, SIGEV_SIGNAL, HANDLED, 22, 0);
	blocked = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, BLOCKED, 44, 0);
	once = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, ONCE, 55, 0);
	far = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, UNUSED, 0, 0);
	far_realtime = make(CLOCK_REALTIME, SIGEV_SIGNAL, UNUSED, 0, 0);
	span_realtime = make(CLOCK_REALTIME, SIGEV_SIGNAL, UNUSED, 0, 0);
	none = make(CLOCK_MONOTONIC, SIGEV_NONE, 0, 0, 0);
	never_set = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, UNUSED, 0, 0);
	for (int i = 0; i < GAPS; i += 2)
		CHECK_CALL("timer_delete", syscall(SYS_timer_delete, gaps[i]));

	set_again(OLD, 77);
	delivers_old = take_value(OLD) == 77;
	rearmed = set_again(OLD, 88);
	cancelled = set_again(OLD + 1, 99);
	set(cancelled, 0, 0, 0);

	first_blocked = check_clock(CLOCK_MONOTONIC) + PERIOD_BLOCKED;
	set(blocked, TIMER_ABSTIME, first_blocked, PERIOD_BLOCKED);
	set(once, 0, 1, 0);
	far_at = check_clock(CLOCK_MONOTONIC) + LONG;
	set(far, TIMER_ABSTIME, far_at, 0);
	far_realtime_at = check_clock(CLOCK_REALTIME) + LONG;
	set(far_realtime, TIMER_ABSTIME, far_realtime_at, 0);
	span_at = check_clock(CLOCK_MONOTONIC) + LONG;
	set(span_realtime, 0, LONG, 0);
	first_none = check_clock(CLOCK_MONOTONIC) + PERIOD_BLOCKED;
	set(none, TIMER_ABSTIME, first_none, PERIOD_BLOCKED);
	/* Its first signal stands for three expirations or more; timer_getoverrun() says so until the second is taken. */
	check_sleep(3 * PERIOD_BLOCKED / MS + 20);
	sum_blocked = take(BLOCKED, blocked, 44);
	CHECK(sum_blocked >= 3, "only %llu expirations", (unsigned long long)sum_blocked);
	last_overrun = sum_blocked - 1;
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, receiver, NULL), 0);
	while (!ready)
		check_sleep(1);
	first_handled = check_clock(CLOCK_MONOTONIC) + PERIOD;
	set(handled, TIMER_ABSTIME, first_handled, PERIOD);
	first_boottime = check_clock(CLOCK_BOOTTIME) + PERIOD_BOOTTIME;
	set(boottime, TIMER_ABSTIME, first_boottime, PERIOD_BOOTTIME);
	value = (struct itimerval){ { 0, PERIOD_REAL / 1000 }, { 0, PERIOD_REAL / 1000 } };
	first_real = check_clock(CLOCK_MONOTONIC) + PERIOD_REAL;
	CHECK_CALL("setitimer", setitimer(ITIMER_REAL, &value, NULL));
	value = (struct itimerval){ { 7, 5 }, { LONG / 1000000000, 0 } };
	CHECK_CALL("setitimer", setitimer(ITIMER_VIRTUAL, &value, NULL));
	CHECK_CALL("setitimer", setitimer(ITIMER_PROF, &value, NULL));
	check_ready();

	do {
		uint64_t heard = alarms;
		int64_t waited, now;

		check_sum("timer with a handler", &sum_handled, CLOCK_MONOTONIC, first_handled, PERIOD);
		check_sum("timer of the boot clock", &sum_boottime, CLOCK_BOOTTIME, first_boottime, PERIOD_BOOTTIME);
		check_sum("timer of a thread", &sum_thread, CLOCK_MONOTONIC, first_thread, PERIOD_THREAD);
		check_far("far timer", far, CLOCK_MONOTONIC, far_at, 0);
		check_far("far timer of the wall clock", far_realtime, CLOCK_REALTIME, far_realtime_at, SKEW);
		check_span("span of the wall clock", span_realtime, span_at);
		CHECK_EQUAL("timer that is not set", left(never_set, 0), 0);
		CHECK_EQUAL("timer that expires once", left(once, 0), 0);
		waited = left(none, PERIOD_BLOCKED);
		CHECK(waited > 0 && waited <= PERIOD_BLOCKED, "timer without a signal: %lld us left", (long long)waited / 1000);
		CHECK(waits(ONCE), "the signal of the timer that has expired once does not wait");
		CHECK_EQUAL("timer_getoverrun", syscall(SYS_timer_getoverrun, blocked), last_overrun);
		/* Standard signals merge, so only that they go on, at the right times, can be said. */
		for (int i = 0; alarms == heard && i < 10000; i++)
			check_sleep(1);
		CHECK(alarms > heard, "no alarm after %llu", (unsigned long long)heard);
		CHECK(alarms <= due(CLOCK_MONOTONIC, first_real - 2 * MS, PERIOD_REAL), "too many alarms: %llu",
		      (unsigned long long)alarms);
		CHECK_CALL("getitimer", getitimer(ITIMER_VIRTUAL, &value));
		CHECK_EQUAL("period of CPU time", value.it_interval.tv_sec * 1000000ll + value.it_interval.tv_usec, 7000005);
		now = value.it_value.tv_sec * 1000000000ll + value.it_value.tv_usec * 1000;
		/* The kernel counts CPU time in ticks. */
		CHECK(now <= cpu_left + 50 * MS && now > LONG - 600000 * MS, "%lld us of CPU time left, expected %lld",
		      (long long)now / 1000, (long long)cpu_left / 1000);
		cpu_left = now;
		turns++;
	} while (!check_turn());

	CHECK(left(rearmed, 0) > LONG / 2, "a timer that was set again is not armed");
	CHECK_EQUAL("timer that was cancelled", left(cancelled, 0), 0);
	CHECK_EQUAL("signal from before timer_settime", take_value(OLD), delivers_old ? 88 : 0);
	CHECK_EQUAL("signal from before the cancellation", take_value(OLD + 1), delivers_old ? 99 : 0);
	CHECK_EQUAL("timer that expires once", take(ONCE, once, 55), 1);
	CHECK(!waits(ONCE), "a timer that expires once has two signals");
	check_sleep(PERIOD_BLOCKED / MS + 5);
	before = due(CLOCK_MONOTONIC, first_blocked, PERIOD_BLOCKED);
	sum_blocked += take(BLOCKED, blocked, 44);
	CHECK(sum_blocked >= before && sum_blocked <= due(CLOCK_MONOTONIC, first_blocked, PERIOD_BLOCKED),
	      "blocked timer: %llu expirations, expected %llu", (unsigned long long)sum_blocked, (unsigned long long)before);
	before = alarms;
	check_sleep(10 * PERIOD_REAL / MS);
	CHECK(alarms > before, "no more alarms");
	for (int i = 0; i < GAPS; i++)
		CHECK(syscall(SYS_timer_delete, gaps[i]) == (i % 2 ? 0 : -1), "timer %d: %s", gaps[i], strerror(errno));
	fresh = make(CLOCK_MONOTONIC, SIGEV_SIGNAL, ONCE, 66, 0);
	set(fresh, 0, MS, 0);
	/* A handler of another timer would end a wait for the signal itself. */
	while (!waits(ONCE))
		check_sleep(1);
	CHECK_EQUAL("fresh timer", take(ONCE, fresh, 66), 1);
	CHECK_CALL("setitimer", getitimer(ITIMER_PROF, &value));
	CHECK(value.it_value.tv_sec > LONG / 1000000000 - 600, "little CPU time left");
	check_done(turns);
}
