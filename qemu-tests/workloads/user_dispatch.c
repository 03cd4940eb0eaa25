/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Threads that intercept their own system calls, as wine does for those of Windows: one by a byte that says when, one only
 * the calls of some code, one all but those of some code, from which it sleeps.
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>

#ifndef PR_SYS_DISPATCH_INCLUSIVE_ON
#define PR_SYS_DISPATCH_INCLUSIVE_ON 2
#endif

enum { ALLOW, BLOCK, ANSWER = 4242, PAGE = 4096, THREADS = 3 };

typedef long call_function(long number, long a, long b, long c, long d, long e);

/* A call_function: it moves its arguments to where a call wants them. */
static const unsigned char code[] = { 0x48, 0x89, 0xf8, 0x48, 0x89, 0xf7, 0x48, 0x89, 0xd6, 0x48, 0x89,
				      0xca, 0x4d, 0x89, 0xc2, 0x4d, 0x89, 0xc8, 0x0f, 0x05, 0xc3 };

static _Thread_local volatile char selector = ALLOW;
static _Thread_local volatile int intercepted;
static atomic_int prepared;
static atomic_bool over;

static void on_call(int signal, siginfo_t *info, void *context)
{
	greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;

	selector = ALLOW;
	CHECK_EQUAL("signal", signal, SIGSYS);
	CHECK_EQUAL("si_code", info->si_code, 2); /* SYS_USER_DISPATCH */
	intercepted = info->si_syscall;
	registers[REG_RAX] = ANSWER;
}

static call_function *new_code(void)
{
	void *page = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	CHECK(page != MAP_FAILED, "mmap: %s", strerror(errno));
	memcpy(page, code, sizeof(code));
	CHECK_CALL("mprotect", mprotect(page, PAGE, PROT_READ | PROT_EXEC));
	return (call_function *)page;
}

static void intercept(int mode, const void *start, size_t length, const volatile char *byte)
{
	if (prctl(PR_SET_SYSCALL_USER_DISPATCH, mode, start, length, byte)) {
		check_log("SKIP PR_SET_SYSCALL_USER_DISPATCH: %s", strerror(errno));
		_exit(0);
	}
}

static void expect_intercepted(const char *what, long answer)
{
	CHECK_EQUAL(what, answer, ANSWER);
	CHECK_EQUAL(what, intercepted, SYS_getppid);
	intercepted = 0;
}

static void *by_selector(void *unused)
{
	intercept(PR_SYS_DISPATCH_ON, NULL, 0, &selector);
	prepared++;
	while (!over) {
		selector = BLOCK;
		expect_intercepted("a call that a byte forbids", syscall(SYS_getppid));
		CHECK(syscall(SYS_getppid) != ANSWER, "a call that a byte allows is intercepted");
		check_sleep(5);
	}
	return unused;
}

static void *only_some_code(void *unused)
{
	call_function *call = new_code();

	intercept(PR_SYS_DISPATCH_INCLUSIVE_ON, call, PAGE, NULL);
	prepared++;
	while (!over) {
		expect_intercepted("a call of some code", call(SYS_getppid, 0, 0, 0, 0, 0));
		CHECK(syscall(SYS_getppid) != ANSWER, "a call of other code is intercepted");
		check_sleep(5);
	}
	return unused;
}

/* It cannot even return from a signal. */
static void *all_but_some_code(void *unused)
{
	call_function *call = new_code();
	struct timespec time = { 0, 50000000 };

	intercept(PR_SYS_DISPATCH_ON, call, PAGE, NULL);
	prepared++;
	while (!over)
		if (call(SYS_nanosleep, (long)&time, 0, 0, 0, 0))
			call(SYS_exit_group, 3, 0, 0, 0, 0);
	call(SYS_prctl, PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_OFF, 0, 0, 0);
	return unused;
}

int main(int argc, char **argv)
{
	void *(*const start[THREADS])(void *) = { by_selector, only_some_code, all_but_some_code };
	struct sigaction action = { .sa_sigaction = on_call, .sa_flags = SA_SIGINFO };
	unsigned long long turns = 0;
	pthread_t id[THREADS];

	check_begin(argc, argv, "user_dispatch");
	CHECK_CALL("sigaction", sigaction(SIGSYS, &action, NULL));
	for (int i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&id[i], NULL, start[i], NULL), 0);
	while (prepared < THREADS)
		check_sleep(1);
	check_ready();
	do {
		CHECK(syscall(SYS_getppid) != ANSWER, "a call of the first thread is intercepted");
		turns++;
	} while (!check_turn());
	over = true;
	for (int i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_join", pthread_join(id[i], NULL), 0);
	check_done(turns);
}
