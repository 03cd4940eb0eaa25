/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A tracer and what it traces: children that have stopped at the beginning and at the end of a call, before a signal,
 * at a breakpoint, with or without the tracer's knowledge; such as the tracer or job control has stopped; one that spins; one that makes calls all the time, each of which
 * the tracer sees begin and end once. Afterwards each is where it was, and goes on from there. thread=1: the tracer is not
 * the first thread of its process. rounds=N: how often it looks at them in each turn.
 */
#include "trace.h"
#include <sched.h>
#include <sys/mman.h>

#define OPTIONS (PTRACE_O_TRACESYSGOOD | PTRACE_O_TRACECLONE)

enum { ENTRY, EXIT, SIGNAL, BREAKPOINT, OLD_STYLE, THREAD, WANTED, GROUP, STOPPED };
enum { SECRET = STOPPED, LATE_EXIT, LISTENER, OLD_GROUP, COUNT };

static pid_t stopped[COUNT], busy, spinner, napper;
static struct place places[COUNT];
static unsigned long long calls, naps;
static bool inside, naps_inside;
static atomic_int *thread_id;
/* Whether children that have stopped may make calls: the move makes some that the program does not know of. */
static volatile char *forbids;

static void call_once(void)
{
	CHECK_CALL("PR_SET_SYSCALL_USER_DISPATCH", prctl(PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_ON, 0, 0, forbids));
	raise(SIGUSR1);
	CHECK(syscall(NO_CALL, 11, 22, 33, 44, 55, 66) == -1 && errno == ENOSYS, "a call has another result");
	for (;;)
		pause();
}

static void hit_breakpoint(void)
{
	sigset_t set;

	sigemptyset(&set);
	sigaddset(&set, SIGUSR2);
	sigaddset(&set, SIGTERM);
	sigprocmask(SIG_BLOCK, &set, NULL);
	raise(SIGUSR2);
	__asm__ volatile("int3" ::: "memory");
	for (;;)
		pause();
}

static void call_always(void)
{
	for (unsigned long n = 0;; n++)
		syscall(NO_CALL, n);
}

/* Calls that block, for the freeze to interrupt. */
static void nap_always(void)
{
	struct timespec time = { 0, 40000000 };

	for (unsigned long n = 0;; n++) {
		if (syscall(SYS_clock_nanosleep, CLOCK_MONOTONIC, 0, &time, NULL))
			_exit(4);
		syscall(NAP, n);
	}
}

static void spin(void)
{
	for (;;)
		__asm__ volatile("" ::: "memory");
}

static void *threads_call(void *unused)
{
	(void)unused;
	atomic_store(thread_id, (int)syscall(SYS_gettid));
	while (!check.over)
		pause();
	return NULL;
}

static void with_thread(void)
{
	pthread_t thread;

	if (pthread_create(&thread, NULL, threads_call, NULL))
		_exit(5);
	for (;;)
		pause();
}

/* To the stop before SIGUSR1, which call_once() raises. */
static pid_t stopped_by_signal(void)
{
	pid_t pid = traced(call_once, OPTIONS);

	expect_stop("signal", pid, SIGUSR1);
	return pid;
}

static pid_t stopped_in_call(bool at_end)
{
	pid_t pid = stopped_by_signal();
	struct place place;

	/* The call in which it has raised the signal has ended; so calls begin and end from here on. */
	resume(pid, PTRACE_SYSCALL, 0);
	do {
		expect_stop("beginning of a call", pid, SYSCALL_STOP);
		place = place_of(pid);
		if (place.registers.orig_rax == NO_CALL)
			break;
		resume(pid, PTRACE_SYSCALL, 0);
	} while (true);
	CHECK_EQUAL("beginning of a call", place.message, 1);
	if (at_end) {
		resume(pid, PTRACE_SYSCALL, 0);
		expect_stop("end of a call", pid, SYSCALL_STOP);
	}
	return pid;
}

static void wait_always(void)
{
	for (;;)
		pause();
}

static void stop_itself(void)
{
	raise(SIGSTOP);
	wait_always();
}

/* Stopped by job control, as the tracer lets it. */
static pid_t stopped_with_process(unsigned long options)
{
	pid_t pid = traced(stop_itself, options);

	expect_stop("signal to stop", pid, SIGSTOP);
	resume(pid, PTRACE_CONT, SIGSTOP);
	expect_stop("stop of the process", pid, options ? TRAP_BY(SIGSTOP) : SIGSTOP);
	return pid;
}

static void prepare(void)
{
	stopped[ENTRY] = stopped_in_call(false);
	stopped[EXIT] = stopped_in_call(true);
	stopped[SIGNAL] = stopped_by_signal();
	stopped[BREAKPOINT] = traced(hit_breakpoint, OPTIONS);
	expect_stop("breakpoint", stopped[BREAKPOINT], SIGTRAP);
	stopped[OLD_STYLE] = traced(call_once, 0);
	expect_stop("a child that asked for it", stopped[OLD_STYLE], SIGUSR1);
	/* A thread of its own. The tracer is told of it by events. */
	stopped[THREAD] = traced(with_thread, OPTIONS);
	for (;;) {
		int status, signal;
		pid_t pid = CHECK_CALL("waitpid", waitpid(-1, &status, __WALL));

		CHECK(WIFSTOPPED(status), "%d has ended: %#x", pid, status);
		signal = status >> 8;
		if (signal == SIGUSR1)
			break;
		if (pid != stopped[THREAD] && signal == TRAP_BY(SIGTRAP)) {
			resume(pid, PTRACE_CONT, 0);
			while (!atomic_load(thread_id))
				check_sleep(1);
			CHECK_CALL("tgkill", (int)syscall(SYS_tgkill, stopped[THREAD], pid, SIGUSR1));
			stopped[THREAD] = pid;
			continue;
		}
		resume(pid, PTRACE_CONT, 0);
	}
	CHECK_EQUAL("thread", stopped[THREAD], atomic_load(thread_id));
	stopped[SECRET] = traced(call_once, OPTIONS);
	while (secret_stop(stopped[SECRET]) != SIGUSR1)
		check_sleep(1);
	stopped[LATE_EXIT] = stopped_in_call(false);
	resume(stopped[LATE_EXIT], PTRACE_SYSCALL, 0);
	while (secret_stop(stopped[LATE_EXIT]) != SYSCALL_STOP)
		check_sleep(1);
	stopped[WANTED] = traced(wait_always, OPTIONS);
	while (!check_sleeps_in(stopped[WANTED], SYS_pause))
		check_sleep(1);
	request("interrupt", INTERRUPT, stopped[WANTED], 0, NULL);
	expect_stop("interrupt", stopped[WANTED], TRAP_BY(SIGTRAP));
	stopped[GROUP] = stopped_with_process(OPTIONS);
	stopped[LISTENER] = stopped_with_process(OPTIONS);
	request("listen", LISTEN, stopped[LISTENER], 0, NULL);
	stopped[OLD_GROUP] = stopped_with_process(0);
	for (int i = 0; i < STOPPED; i++)
		places[i] = place_of(stopped[i]);
	spinner = traced(spin, OPTIONS);
	busy = traced(call_always, OPTIONS);
	napper = traced(nap_always, OPTIONS);
	request("interrupt", INTERRUPT, busy, 0, NULL);
	expect_stop("interrupt", busy, TRAP_BY(SIGTRAP));
	resume(busy, PTRACE_SYSCALL, 0);
	request("interrupt", INTERRUPT, napper, 0, NULL);
	expect_stop("interrupt", napper, TRAP_BY(SIGTRAP));
	resume(napper, PTRACE_SYSCALL, 0);
}

static void check_places(void)
{
	static const char *const names[] = { "entry", "exit", "signal", "breakpoint", "old style", "thread",
					     "wanted", "with its process" };
	unsigned long status;
	siginfo_t info;

	for (int i = 0; i < STOPPED; i++)
		expect_place(names[i], stopped[i], &places[i]);
	CHECK_EQUAL("a stop nobody knows of", secret_stop(stopped[SECRET]), SIGUSR1);
	CHECK_EQUAL("the end of a call nobody knows of", secret_stop(stopped[LATE_EXIT]), SYSCALL_STOP);
	CHECK_EQUAL("one that spins", secret_stop(spinner), 0);
	CHECK_EQUAL("one that listens", secret_stop(stopped[LISTENER]), 0);
	CHECK(syscall(SYS_ptrace, PTRACE_GETEVENTMSG, stopped[LISTENER], 0, &status) == -1, "it does not listen");
	CHECK_EQUAL("one that was not seized", secret_stop(stopped[OLD_GROUP]), 0);
	CHECK(syscall(SYS_ptrace, PTRACE_GETSIGINFO, stopped[OLD_GROUP], 0, &info) == -1 && errno == EINVAL,
	      "another stop than that of a process: %s", strerror(errno));
}

/* Every call begins and ends, and none is missing. */
static void watch(pid_t pid, bool *is_inside, unsigned long long *count, int number)
{
	struct user_regs_struct registers;
	int status;
	pid_t found = CHECK_CALL("waitpid", waitpid(pid, &status, __WALL | WNOHANG));
	bool is_own;

	if (!found)
		return;
	CHECK(WIFSTOPPED(status) && status >> 8 == SYSCALL_STOP, "%d: status %#x", pid, status);
	*is_inside = !*is_inside;
	CHECK_EQUAL("beginnings and ends", place_of(pid).message, *is_inside ? 1 : 2);
	request("registers", PTRACE_GETREGS, pid, 0, &registers);
	is_own = (int)registers.orig_rax == number;
	if (*is_inside && is_own) {
		CHECK_EQUAL("number of a call", registers.rdi, *count);
		*count += 1;
	}
	if (!*is_inside) {
		/* A sleep that was interrupted is continued as restart_syscall. */
		long expected = is_own ? -ENOSYS : 0;

		CHECK_EQUAL("result of a call", (long)registers.rax, expected);
	}
	resume(pid, PTRACE_SYSCALL, 0);
}

/* The first call of each is that in which it was interrupted. */
static void begin(pid_t pid, int number)
{
	struct user_regs_struct registers;

	for (;;) {
		struct place place;

		expect_stop("call", pid, SYSCALL_STOP);
		place = place_of(pid);
		registers = place.registers;
		if (place.message == 2 && (int)registers.orig_rax == number)
			break;
		resume(pid, PTRACE_SYSCALL, 0);
	}
	*(pid == busy ? &calls : &naps) = registers.rdi + 1;
	resume(pid, PTRACE_SYSCALL, 0);
}

static void go_on(void)
{
	struct user_regs_struct registers;

	check_places();
	*forbids = SYSCALL_DISPATCH_FILTER_ALLOW;
	/* The call itself, its end, what comes after. */
	resume(stopped[ENTRY], PTRACE_SYSCALL, 0);
	expect_stop("end of a call", stopped[ENTRY], SYSCALL_STOP);
	request("registers", PTRACE_GETREGS, stopped[ENTRY], 0, &registers);
	CHECK_EQUAL("result", (long)registers.rax, -ENOSYS);
	CHECK_EQUAL("message", place_of(stopped[ENTRY]).message, 2);
	for (int i = ENTRY; i <= EXIT; i++) {
		resume(stopped[i], PTRACE_SYSCALL, 0);
		expect_stop("pause", stopped[i], SYSCALL_STOP);
		request("registers", PTRACE_GETREGS, stopped[i], 0, &registers);
		CHECK_EQUAL("next call", registers.orig_rax, SYS_pause);
		CHECK_EQUAL("message", place_of(stopped[i]).message, 1);
	}
	/* The signal is not delivered; the call after it is made. */
	resume(stopped[SIGNAL], PTRACE_SYSCALL, 0);
	expect_stop("call after a signal", stopped[SIGNAL], SYSCALL_STOP);
	resume(stopped[OLD_STYLE], PTRACE_SYSCALL, SIGTERM);
	CHECK_EQUAL("killed by another signal", wait_for(stopped[OLD_STYLE]), SIGTERM);
	/* SIGUSR2 is pending still. */
	request("registers", PTRACE_GETREGS, stopped[BREAKPOINT], 0, &registers);
	CHECK_EQUAL("breakpoint", ptrace(PTRACE_PEEKTEXT, stopped[BREAKPOINT], registers.rip - 1, 0) & 0xff, 0xcc);
	resume(stopped[BREAKPOINT], PTRACE_SINGLESTEP, 0);
	expect_stop("step", stopped[BREAKPOINT], SIGTRAP);
	CHECK(place_of(stopped[BREAKPOINT]).registers.rip != registers.rip, "no step was made");
	resume(stopped[THREAD], PTRACE_CONT, 0);
	expect_stop("a stop nobody knows of", stopped[SECRET], SIGUSR1);
	expect_stop("the end of a call nobody knows of", stopped[LATE_EXIT], SYSCALL_STOP);
	CHECK_EQUAL("message", place_of(stopped[LATE_EXIT]).message, 2);
	CHECK_EQUAL("result", (long)place_of(stopped[LATE_EXIT]).registers.rax, -ENOSYS);
	resume(stopped[WANTED], PTRACE_SYSCALL, 0);
	expect_stop("call that goes on", stopped[WANTED], SYSCALL_STOP);
	CHECK_EQUAL("call that goes on", place_of(stopped[WANTED]).registers.orig_rax, SYS_pause);
	/* The process is stopped still, whatever its tracer lets it do. */
	resume(stopped[GROUP], PTRACE_CONT, 0);
	request("interrupt", INTERRUPT, stopped[GROUP], 0, NULL);
	expect_stop("interrupt", stopped[GROUP], TRAP_BY(SIGSTOP));
	CHECK_CALL("kill", kill(stopped[LISTENER], SIGCONT));
	expect_stop("end of a stop", stopped[LISTENER], TRAP_BY(SIGTRAP));
	resume(stopped[LISTENER], PTRACE_CONT, 0);
	expect_stop("signal to continue", stopped[LISTENER], SIGCONT);
	resume(stopped[OLD_GROUP], PTRACE_CONT, SIGTERM);
	request("interrupt", INTERRUPT, spinner, 0, NULL);
	expect_stop("interrupt", spinner, TRAP_BY(SIGTRAP));
	/* All others end with their parent. */
}

static void *trace(void *unused)
{
	int rounds = check_number("rounds", 50);

	(void)unused;
	thread_id = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	CHECK(thread_id != MAP_FAILED, "mmap: %s", strerror(errno));
	forbids = (char *)(thread_id + 1);
	prepare();
	*forbids = SYSCALL_DISPATCH_FILTER_BLOCK;
	begin(busy, NO_CALL);
	begin(napper, NAP);
	check_ready();
	do {
		for (int i = 0; i < rounds; i++) {
			watch(busy, &inside, &calls, NO_CALL);
			watch(napper, &naps_inside, &naps, NAP);
		}
		check_places();
	} while (!check_turn());
	/* Both go on. */
	for (unsigned long long last = naps + 3, least = calls + 20; naps < last || calls < least;) {
		watch(busy, &inside, &calls, NO_CALL);
		watch(napper, &naps_inside, &naps, NAP);
	}
	go_on();
	check_done(calls);
}

int main(int argc, char **argv)
{
	pthread_t id;

	check_begin(argc, argv, "ptrace_stops");
	if (!check_number("thread", 0))
		trace(NULL);
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, trace, NULL), 0);
	CHECK_EQUAL("pthread_join", pthread_join(id, NULL), 0);
}
