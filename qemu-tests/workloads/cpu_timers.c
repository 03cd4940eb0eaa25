/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Timers of CPU time. What each has counted is what its clock says, and no CPU time but the program's own counts.
 */
#include "timers.h"
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/time.h>

#define LONG (3600 * SECOND)
/* No whole parts of each other. */
#define PERIOD_PROCESS (30 * MS)
#define PERIOD_THREAD (23 * MS)
#define PERIOD_OTHER (19 * MS)
#define PERIOD_BLOCKED (70 * MS)
#define PERIOD_PROF (41 * MS)
#define PERIOD_VIRTUAL (37 * MS)
#define NAP (90 * MS)
/* What a tick counts at most, and how many may come late. */
#define TICK (10 * MS)
/* CPU time in this many seconds more than when the program is ready. */
#define LIMIT 2

#define OF_PROCESS SIGRTMIN
#define OF_THREAD (SIGRTMIN + 1)
#define OF_OTHER (SIGRTMIN + 2)
#define BLOCKED (SIGRTMIN + 3)
#define ONCE (SIGRTMIN + 4)
#define UNUSED (SIGRTMIN + 5)

#define RESTORE_IDS 77 /* PR_TIMER_CREATE_RESTORE_IDS: 0 off, 1 on, 2 get */
/* Clocks without a name (CPUCLOCK_PROF, CPUCLOCK_VIRT): the ticks of the process. */
#define ALL_TICKS ((clockid_t)-8)
#define USER_TICKS ((clockid_t)-7)

static timer_number of_process, of_thread, of_other, blocked, once, far, far_user, far_thread, none, never_set, own_pid;
static int64_t first_process, first_thread, first_other, first_blocked, first_none, first_prof, first_virtual, far_at,
	far_user_at, far_thread_at, own_pid_at;
static clockid_t clock_of_other;
static atomic_ullong sum_process, sum_thread, sum_other, profs, virtuals, naps, exceeded;
static atomic_llong soft_limit;
static atomic_int ready;
static pid_t main_tid, other_tid;
static int last_overrun;
/* How many signals of the interval timers may have merged, and the ticks when the first thread took signals last. */
static uint64_t merged_profs, merged_virtuals;
static int64_t seen_all, seen_user;

static void on_timer(int signal, siginfo_t *info, void *unused)
{
	(void)unused;
	CHECK_EQUAL("si_code", info->si_code, SI_TIMER);
	if (signal == OF_PROCESS) {
		CHECK_EQUAL("si_timerid", info->si_timerid, of_process);
		CHECK_EQUAL("value", info->si_int, 11);
		sum_process += 1 + info->si_overrun;
	} else if (signal == OF_THREAD) {
		CHECK_EQUAL("si_timerid", info->si_timerid, of_thread);
		CHECK_EQUAL("thread", syscall(SYS_gettid), main_tid);
		sum_thread += 1 + info->si_overrun;
	} else {
		CHECK_EQUAL("si_timerid", info->si_timerid, of_other);
		sum_other += 1 + info->si_overrun;
	}
}

static void on_interval(int signal)
{
	*(signal == SIGPROF ? &profs : &virtuals) += 1;
}

static void on_limit(int signal)
{
	int64_t used = check_clock(ALL_TICKS);

	(void)signal;
	/* The kernel says it once a second from the limit on. */
	CHECK(used >= soft_limit * SECOND, "SIGXCPU after %lld ms, expected %lld s", (long long)(used / MS),
	      (long long)soft_limit);
	soft_limit++;
	exceeded++;
}

static void block_all(void)
{
	sigset_t mask;

	sigfillset(&mask);
	CHECK_EQUAL("pthread_sigmask", pthread_sigmask(SIG_BLOCK, &mask, NULL), 0);
}

/* Uses CPU time, half of it in user mode, for a while by the clock of the thread. */
static void burn(int64_t span)
{
	int64_t until = check_clock(CLOCK_THREAD_CPUTIME_ID) + span;

	while (check_clock(CLOCK_THREAD_CPUTIME_ID) < until)
		for (volatile int i = 0; i < 20000; i++)
			;
}

/*
 * The first thread takes the signals of the interval timers, and these merge. While it waits for a file or for a CPU, others
 * may use the time of several signals.
 */
static void see_ticks(void)
{
	int64_t all = check_clock(ALL_TICKS), user = check_clock(USER_TICKS);

	merged_profs += (all - seen_all + PERIOD_PROF / 2) / PERIOD_PROF;
	merged_virtuals += (user - seen_user + PERIOD_VIRTUAL / 2) / PERIOD_VIRTUAL;
	seen_all = all;
	seen_user = user;
}

static void burn_and_see(int64_t span)
{
	for (; span > 0; span -= MS) {
		burn(MS);
		see_ticks();
	}
}

static void *other(void *unused)
{
	(void)unused;
	block_all();
	other_tid = syscall(SYS_gettid);
	for (;;) {
		burn(2 * MS);
		ready |= 1;
		check_sleep(20);
	}
	return NULL;
}

/* Sleeps by the CPU time of the process. */
static void *sleeper(void *unused)
{
	(void)unused;
	block_all();
	for (bool absolute = false;; absolute = !absolute) {
		int64_t before = check_clock(CLOCK_PROCESS_CPUTIME_ID), slept;
		struct timespec t = span(NAP + (absolute ? before : 0)), rest = { -1, -1 };
		int error;

		ready |= 2;
		error = clock_nanosleep(CLOCK_PROCESS_CPUTIME_ID, absolute ? TIMER_ABSTIME : 0, &t, &rest);
		slept = check_clock(CLOCK_PROCESS_CPUTIME_ID) - before;
		CHECK(!error, "clock_nanosleep of CPU time: %s", strerror(error));
		/* Others use CPU time until this thread has a CPU again. */
		CHECK(slept >= NAP && slept <= NAP + 10 * SECOND, "a sleep of %lld us of CPU time took %lld",
		      (long long)NAP / 1000, (long long)slept / 1000);
		naps++;
	}
	return NULL;
}

/* Waits for expirations that are due; the kernel looks for them with its ticks, so CPU time is needed. */
static void check_sum(const char *what, atomic_ullong *sum, clockid_t clock, int64_t first, int64_t period)
{
	uint64_t before = due(clock, first, period), got;

	for (int i = 0; (got = *sum) < before && i < 10000; i++)
		burn_and_see(MS);
	CHECK(got >= before && got <= due(clock, first, period), "%s: %llu expirations, expected %llu to %llu", what,
	      (unsigned long long)got, (unsigned long long)before, (unsigned long long)due(clock, first, period));
}

static void check_far(const char *what, timer_number number, clockid_t clock, int64_t at)
{
	int64_t before = at - check_clock(clock), value = left(number, 0), after = at - check_clock(clock);

	/* The kernel may look at the sum of its last tick. */
	CHECK(value <= before + TICK && value >= after - TICK, "%s: %lld us left, expected %lld to %lld", what,
	      (long long)value / 1000, (long long)after / 1000, (long long)before / 1000);
}

/* When an interval timer expires first, by the ticks that it counts. */
static int64_t start_interval(int which, clockid_t clock, int64_t period)
{
	struct itimerval t = { { 0, period / 1000 }, { 0, period / 1000 } };
	int64_t before, at;

	/* The kernel adds a tick to what it is told, so what it says itself is what counts. */
	do {
		before = check_clock(clock);
		CHECK_CALL("setitimer", setitimer(which, &t, NULL));
		CHECK_CALL("getitimer", getitimer(which, &t));
		at = before + t.it_value.tv_sec * SECOND + t.it_value.tv_usec * 1000ll;
		t.it_value = t.it_interval;
	} while (check_clock(clock) != before);
	return at;
}

/* One whole period and a little may be missing: getitimer() rounds, and the kernel sends one signal with each tick. */
static void check_interval(const char *what, atomic_ullong *count, const uint64_t *merged, clockid_t clock, int64_t first,
			   int64_t period)
{
	uint64_t before = due(clock, first + MS, period), got;

	for (int i = 0; (got = *count) + *merged < before && i < 10000; i++)
		burn_and_see(MS);
	CHECK(got + *merged >= before && got <= due(clock, first - MS, period), "%s: %llu signals, expected %llu to %llu", what,
	      (unsigned long long)got, (unsigned long long)before,
	      (unsigned long long)due(clock, first - MS, period));
}

static void handle(int signal, void (*on_info)(int, siginfo_t *, void *), void (*on)(int))
{
	struct sigaction action = { .sa_flags = SA_RESTART };

	/* One at a time. */
	sigfillset(&action.sa_mask);
	if (on_info) {
		action.sa_sigaction = on_info;
		action.sa_flags |= SA_SIGINFO;
	} else {
		action.sa_handler = on;
	}
	CHECK_CALL("sigaction", sigaction(signal, &action, NULL));
}

int main(int argc, char **argv)
{
	struct rlimit limit;
	unsigned long turns = 0;
	uint64_t sum_blocked, before, napped;
	timer_number chosen = 4242;
	struct sigevent event = { .sigev_notify = SIGEV_NONE };
	sigset_t mask;
	pthread_t id;

	check_begin(argc, argv, "cpu_timers");
	main_tid = syscall(SYS_gettid);
	handle(OF_PROCESS, on_timer, NULL);
	handle(OF_THREAD, on_timer, NULL);
	handle(OF_OTHER, on_timer, NULL);
	handle(SIGPROF, NULL, on_interval);
	handle(SIGVTALRM, NULL, on_interval);
	handle(SIGXCPU, NULL, on_limit);
	sigemptyset(&mask);
	sigaddset(&mask, BLOCKED);
	sigaddset(&mask, ONCE);
	CHECK_CALL("sigprocmask", sigprocmask(SIG_BLOCK, &mask, NULL));
	/* More than a vessel uses, so that a clock that begins anew is noticed. */
	burn(300 * MS);
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, other, NULL), 0);
	CHECK_EQUAL("pthread_getcpuclockid", pthread_getcpuclockid(id, &clock_of_other), 0);
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, sleeper, NULL), 0);
	while (ready != 3)
		check_sleep(1);

	of_process = make(CLOCK_PROCESS_CPUTIME_ID, SIGEV_SIGNAL, OF_PROCESS, 11, 0);
	CHECK_CALL("timer_delete", syscall(SYS_timer_delete, make(CLOCK_PROCESS_CPUTIME_ID, SIGEV_NONE, 0, 0, 0)));
	of_thread = make(CLOCK_THREAD_CPUTIME_ID, SIGEV_THREAD_ID, OF_THREAD, 22, main_tid);
	of_other = make(clock_of_other, SIGEV_SIGNAL, OF_OTHER, 33, 0);
	blocked = make(CLOCK_PROCESS_CPUTIME_ID, SIGEV_SIGNAL, BLOCKED, 44, 0);
	once = make(CLOCK_PROCESS_CPUTIME_ID, SIGEV_SIGNAL, ONCE, 55, 0);
	far = make(CLOCK_PROCESS_CPUTIME_ID, SIGEV_SIGNAL, UNUSED, 0, 0);
	far_user = make(USER_TICKS, SIGEV_SIGNAL, UNUSED, 0, 0);
	far_thread = make(CLOCK_THREAD_CPUTIME_ID, SIGEV_SIGNAL, UNUSED, 0, 0);
	none = make(CLOCK_PROCESS_CPUTIME_ID, SIGEV_NONE, 0, 0, 0);
	never_set = make(CLOCK_THREAD_CPUTIME_ID, SIGEV_SIGNAL, UNUSED, 0, 0);
	own_pid = make((clockid_t)(~(unsigned int)getpid() << 3 | 2), SIGEV_SIGNAL, UNUSED, 0, 0);

	far_at = check_clock(CLOCK_PROCESS_CPUTIME_ID) + LONG;
	set(far, TIMER_ABSTIME, far_at, 0);
	own_pid_at = check_clock(CLOCK_PROCESS_CPUTIME_ID) + LONG;
	set(own_pid, TIMER_ABSTIME, own_pid_at, 0);
	far_user_at = check_clock(USER_TICKS) + LONG;
	set(far_user, TIMER_ABSTIME, far_user_at, 0);
	far_thread_at = check_clock(CLOCK_THREAD_CPUTIME_ID) + LONG;
	set(far_thread, TIMER_ABSTIME, far_thread_at, 0);
	first_none = check_clock(CLOCK_PROCESS_CPUTIME_ID) + PERIOD_BLOCKED;
	set(none, TIMER_ABSTIME, first_none, PERIOD_BLOCKED);
	set(once, 0, 1, 0);
	first_blocked = check_clock(CLOCK_PROCESS_CPUTIME_ID) + PERIOD_BLOCKED;
	set(blocked, TIMER_ABSTIME, first_blocked, PERIOD_BLOCKED);
	burn(4 * PERIOD_BLOCKED);
	/* timer_getoverrun() says what the first signal stood for until the second is taken. */
	sum_blocked = take(BLOCKED, blocked, 44);
	CHECK(sum_blocked >= 3, "only %llu expirations", (unsigned long long)sum_blocked);
	last_overrun = sum_blocked - 1;
	/* The second waits too. */
	burn(2 * PERIOD_BLOCKED);
	for (int i = 0; i < 1000 && !waits(BLOCKED); i++)
		burn(MS);
	CHECK(waits(BLOCKED), "no second signal of the blocked timer");

	first_process = check_clock(CLOCK_PROCESS_CPUTIME_ID) + PERIOD_PROCESS;
	set(of_process, TIMER_ABSTIME, first_process, PERIOD_PROCESS);
	first_thread = check_clock(CLOCK_THREAD_CPUTIME_ID) + PERIOD_THREAD;
	set(of_thread, TIMER_ABSTIME, first_thread, PERIOD_THREAD);
	first_other = check_clock(clock_of_other) + PERIOD_OTHER;
	set(of_other, TIMER_ABSTIME, first_other, PERIOD_OTHER);
	first_prof = start_interval(ITIMER_PROF, ALL_TICKS, PERIOD_PROF);
	first_virtual = start_interval(ITIMER_VIRTUAL, USER_TICKS, PERIOD_VIRTUAL);
	profs = virtuals = 0;
	seen_all = check_clock(ALL_TICKS);
	seen_user = check_clock(USER_TICKS);
	CHECK_CALL("getrlimit", getrlimit(RLIMIT_CPU, &limit));
	soft_limit = check_clock(ALL_TICKS) / SECOND + LIMIT;
	limit.rlim_cur = soft_limit;
	CHECK_CALL("setrlimit", setrlimit(RLIMIT_CPU, &limit));
	/* Linux 6.12 lacks it. */
	const bool restores_ids = !prctl(RESTORE_IDS, 1, 0, 0, 0);

	CHECK(restores_ids || errno == EINVAL, "PR_TIMER_CREATE_RESTORE_IDS: %s", strerror(errno));
	check_ready();

	do {
		int64_t value;

		see_ticks();
		burn_and_see(5 * MS);
		check_sum("timer of the process", &sum_process, CLOCK_PROCESS_CPUTIME_ID, first_process, PERIOD_PROCESS);
		check_sum("timer of the thread", &sum_thread, CLOCK_THREAD_CPUTIME_ID, first_thread, PERIOD_THREAD);
		check_far("far timer", far, CLOCK_PROCESS_CPUTIME_ID, far_at);
		check_far("far timer of the own PID", own_pid, CLOCK_PROCESS_CPUTIME_ID, own_pid_at);
		check_far("far timer of user mode", far_user, USER_TICKS, far_user_at);
		check_far("far timer of the thread", far_thread, CLOCK_THREAD_CPUTIME_ID, far_thread_at);
		CHECK_EQUAL("timer that is not set", left(never_set, 0), 0);
		value = left(none, PERIOD_BLOCKED);
		CHECK(value > 0 && value <= PERIOD_BLOCKED, "timer without a signal: %lld us left", (long long)value / 1000);
		CHECK_EQUAL("timer that expires once", left(once, 0), 0);
		CHECK(waits(ONCE) && waits(BLOCKED), "a signal does not wait any more");
		CHECK_EQUAL("timer_getoverrun", syscall(SYS_timer_getoverrun, blocked), last_overrun);
		check_interval("ITIMER_PROF", &profs, &merged_profs, ALL_TICKS, first_prof, PERIOD_PROF);
		check_interval("ITIMER_VIRTUAL", &virtuals, &merged_virtuals, USER_TICKS, first_virtual, PERIOD_VIRTUAL);
		/* The handler looks at the time; that it is called is seen here. */
		CHECK(check_clock(ALL_TICKS) < (soft_limit + 1) * SECOND, "no SIGXCPU after %lld ms, expected at %lld s",
		      (long long)(check_clock(ALL_TICKS) / MS), (long long)soft_limit);
		CHECK_CALL("getrlimit", getrlimit(RLIMIT_CPU, &limit));
		CHECK(limit.rlim_cur <= (rlim_t)soft_limit + 1 && limit.rlim_cur >= (rlim_t)soft_limit,
		      "RLIMIT_CPU is %llu", (unsigned long long)limit.rlim_cur);
		CHECK_EQUAL("PR_TIMER_CREATE_RESTORE_IDS", prctl(RESTORE_IDS, 2, 0, 0, 0) == 1, restores_ids);
		turns++;
	} while (!check_turn());

	CHECK_EQUAL("timer that expires once", take(ONCE, once, 55), 1);
	CHECK(!waits(ONCE), "a timer that expires once has two signals");
	burn(PERIOD_BLOCKED);
	before = due(CLOCK_PROCESS_CPUTIME_ID, first_blocked, PERIOD_BLOCKED);
	sum_blocked += take(BLOCKED, blocked, 44);
	CHECK(sum_blocked >= before && sum_blocked <= due(CLOCK_PROCESS_CPUTIME_ID, first_blocked, PERIOD_BLOCKED),
	      "blocked timer: %llu expirations, expected %llu", (unsigned long long)sum_blocked,
	      (unsigned long long)before);
	/* A timer of a thread is looked at while that thread runs. */
	check_sleep(200);
	before = due(clock_of_other, first_other, PERIOD_OTHER);
	for (int i = 0; i < 3000 && sum_other < before; i++)
		check_sleep(20);
	CHECK(sum_other >= before && sum_other <= due(clock_of_other, first_other, PERIOD_OTHER),
	      "timer of another thread: %llu expirations, expected %llu", (unsigned long long)sum_other,
	      (unsigned long long)before);
	napped = naps;
	for (int i = 0; i < 1000 && naps == napped; i++)
		burn(NAP / 10);
	CHECK(naps > napped, "the thread that sleeps by CPU time does not wake");
	for (int i = 0; i < 2000 && !exceeded; i++)
		burn(10 * MS);
	CHECK(exceeded, "no SIGXCPU");
	event.sigev_signo = UNUSED;
	CHECK_CALL("timer_create", syscall(SYS_timer_create, CLOCK_MONOTONIC, &event, &chosen));
	CHECK_EQUAL("number of a timer that was chosen", chosen == 4242, restores_ids);
	check_done(turns);
}
