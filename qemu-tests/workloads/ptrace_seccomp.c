/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A tracer that seccomp filters ask about some calls, as strace --seccomp-bpf and proot have it: children that wait for
 * its answer, with or without its knowledge, one of them in a call that it has changed; others that sleep in calls which it
 * has let pass, and which it must not be asked about again, whether it wants to know of their ends or not; and one whose
 * filters it has suspended.
 */
#include "trace.h"
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>

#define OPTIONS (PTRACE_O_TRACESYSGOOD | PTRACE_O_TRACESECCOMP)
#define QUESTION (SIGTRAP | PTRACE_EVENT_SECCOMP << 8)
#define FORBIDDEN SYS_getpriority

#define ON(call, action) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), BPF_STMT(BPF_RET | BPF_K, action)

enum { ABOUT_CALL = 5, ABOUT_END, ABOUT_NAP, ABOUT_SLEEP, STATUS = 42 };
enum { TOLD, CHANGED, PLACES, SECRET = PLACES, STOPPED };

static struct sock_filter filter[] = {
	BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
	ON(NO_CALL, SECCOMP_RET_TRACE | ABOUT_CALL),
	ON(SYS_exit_group, SECCOMP_RET_TRACE | ABOUT_END),
	ON(NAP, SECCOMP_RET_TRACE | ABOUT_NAP),
	ON(SYS_clock_nanosleep, SECCOMP_RET_TRACE | ABOUT_SLEEP),
	ON(FORBIDDEN, SECCOMP_RET_ERRNO | 77),
	BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
};

static pid_t stopped[STOPPED], suspended;
static struct place places[PLACES];

/* One that sleeps, then says which time it was. */
static struct sleeper {
	pid_t pid;
	/* Whether the tracer wants to know of the ends of calls, and is about to hear of one. */
	bool to_end, inside;
	bool slept;
	unsigned long long naps;
} sleepers[] = { { .to_end = false }, { .to_end = true } };

static void restrict_calls(void)
{
	struct sock_fprog program = { sizeof(filter) / sizeof(filter[0]), filter };

	if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program))
		_exit(4);
}

static void call_once(void)
{
	restrict_calls();
	syscall(NO_CALL, 11, 22, 33, 44, 55, 66);
	for (;;)
		pause();
}

static void end_at_once(void)
{
	restrict_calls();
	_exit(7);
}

/* The kernel begins an absolute sleep anew, and goes on with a relative one by another call. */
static void sleep_always(void)
{
	restrict_calls();
	for (unsigned long n = 0;; n++) {
		struct timespec time = { 0, 40000000 };
		int how = n % 2 ? TIMER_ABSTIME : 0;

		if (how) {
			clock_gettime(CLOCK_MONOTONIC, &time);
			time.tv_nsec += 40000000;
			time.tv_sec += time.tv_nsec / 1000000000;
			time.tv_nsec %= 1000000000;
		}
		if (syscall(SYS_clock_nanosleep, CLOCK_MONOTONIC, how, &time, NULL))
			_exit(4);
		syscall(NAP, n);
	}
}

static void do_what_is_forbidden(void)
{
	restrict_calls();
	while (syscall(FORBIDDEN, 0, 0) >= 0)
		usleep(10000);
	/* The filter would ask about the end. */
	syscall(SYS_exit, errno);
}

static void expect_question(const char *what, pid_t pid, int about)
{
	expect_stop(what, pid, QUESTION);
	CHECK_EQUAL(what, place_of(pid).message, about);
}

static void prepare(void)
{
	struct user_regs_struct registers;

	stopped[TOLD] = traced(call_once, OPTIONS);
	expect_question("call", stopped[TOLD], ABOUT_CALL);
	stopped[CHANGED] = traced(end_at_once, OPTIONS);
	expect_question("end", stopped[CHANGED], ABOUT_END);
	request("registers", PTRACE_GETREGS, stopped[CHANGED], 0, &registers);
	registers.rdi = STATUS;
	request("registers", PTRACE_SETREGS, stopped[CHANGED], 0, &registers);
	for (int i = 0; i < PLACES; i++)
		places[i] = place_of(stopped[i]);
	stopped[SECRET] = traced(call_once, OPTIONS);
	while (secret_stop(stopped[SECRET]) != QUESTION)
		check_sleep(1);
	for (int i = 0; i < 2; i++)
		sleepers[i].pid = traced(sleep_always, OPTIONS);
	suspended = traced(do_what_is_forbidden, OPTIONS | PTRACE_O_SUSPEND_SECCOMP);
}

static void check_places(void)
{
	static const char *const names[] = { "told", "changed" };
	int status;

	for (int i = 0; i < PLACES; i++)
		expect_place(names[i], stopped[i], &places[i]);
	CHECK_EQUAL("a question nobody knows of", secret_stop(stopped[SECRET]), QUESTION);
	CHECK_EQUAL("suspended filters", CHECK_CALL("waitpid", waitpid(suspended, &status, __WALL | WNOHANG)), 0);
}

/* Each call is asked about once, and if the tracer wants to know, it ends once. */
static void watch(struct sleeper *one)
{
	struct user_regs_struct registers;
	int status;

	if (!CHECK_CALL("waitpid", waitpid(one->pid, &status, __WALL | WNOHANG)))
		return;
	request("registers", PTRACE_GETREGS, one->pid, 0, &registers);
	if (one->inside) {
		CHECK_EQUAL("end of a call", status >> 8, SYSCALL_STOP);
		CHECK_EQUAL("result of a call", (long)registers.rax, one->slept ? 0 : -ENOSYS);
		one->inside = false;
		resume(one->pid, PTRACE_CONT, 0);
		return;
	}
	CHECK_EQUAL("question", status >> 8, QUESTION);
	if (registers.orig_rax == SYS_clock_nanosleep) {
		CHECK(!one->slept, "sleep %llu is asked about twice", one->naps);
		one->slept = true;
	} else {
		CHECK_EQUAL("call", registers.orig_rax, NAP);
		CHECK(one->slept, "sleep %llu is missing", one->naps);
		CHECK_EQUAL("number of a call", registers.rdi, one->naps);
		one->slept = false;
		one->naps++;
	}
	one->inside = one->to_end;
	resume(one->pid, one->to_end ? PTRACE_SYSCALL : PTRACE_CONT, 0);
}

static void go_on(void)
{
	int status;

	check_places();
	resume(stopped[TOLD], PTRACE_SYSCALL, 0);
	expect_stop("end of a call", stopped[TOLD], SYSCALL_STOP);
	CHECK_EQUAL("result", (long)place_of(stopped[TOLD]).registers.rax, -ENOSYS);
	resume(stopped[CHANGED], PTRACE_CONT, 0);
	status = wait_for(stopped[CHANGED]);
	CHECK(WIFEXITED(status) && WEXITSTATUS(status) == STATUS, "a changed call: status %#x", status);
	expect_question("a question nobody knows of", stopped[SECRET], ABOUT_CALL);
	request("interrupt", INTERRUPT, suspended, 0, NULL);
	expect_stop("interrupt", suspended, TRAP_BY(SIGTRAP));
	request("options", PTRACE_SETOPTIONS, suspended, 0, NULL);
	resume(suspended, PTRACE_CONT, 0);
	status = wait_for(suspended);
	CHECK(WIFEXITED(status) && WEXITSTATUS(status) == 77, "filters in force again: status %#x", status);
	/* All others end with their parent. */
}

int main(int argc, char **argv)
{
	check_begin(argc, argv, "ptrace_seccomp");
	prepare();
	check_ready();
	do {
		for (int i = 0; i < 100; i++)
			watch(&sleepers[i % 2]);
		check_places();
	} while (!check_turn());
	for (unsigned long long last = sleepers[0].naps + 4; sleepers[0].naps < last || sleepers[1].naps < last;)
		for (int i = 0; i < 2; i++)
			watch(&sleepers[i]);
	go_on();
	check_done(sleepers[0].naps);
}
