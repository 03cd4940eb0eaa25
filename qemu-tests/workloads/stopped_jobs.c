/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Children that job control has stopped, as a shell has them: one whose stop the parent has seen, one whose stop it has
 * not, one with a second thread, one that was continued. After a move the stopped ones stand still, the parent is told of
 * what it has not seen, once and with the right signal, and gets no SIGCHLD for what is not new.
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/syscall.h>

enum { SEEN, UNSEEN, THREADS, CONTINUED, CHILDREN };

static const int stops[CHILDREN] = { SIGTSTP, SIGTTIN, SIGSTOP, SIGTTOU };

static struct child {
	pid_t pid;
	unsigned long stood;
	_Atomic unsigned long *counters;
} children[CHILDREN];

static volatile sig_atomic_t told;

static void on_child(int signal)
{
	(void)signal;
	told++;
}

static void *count(void *argument)
{
	_Atomic unsigned long *counter = argument;

	for (;;) {
		check_sleep(1);
		++*counter;
	}
	return NULL;
}

static void work(int index)
{
	pthread_t thread;

	/* A process group whose parent is outside is not stopped by the signals of a terminal. */
	if (setpgid(0, 0))
		_exit(3);
	if (index == THREADS && pthread_create(&thread, NULL, count, (void *)&children[index].counters[1]))
		_exit(3);
	count((void *)&children[index].counters[0]);
}

/* What the parent would be told of a child; 0 if nothing. */
static int news(int index, int which, int keep)
{
	siginfo_t info = { 0 };

	CHECK_CALL("waitid", waitid(P_PID, children[index].pid, &info, which | keep | WNOHANG));
	if (!info.si_pid)
		return 0;
	CHECK_EQUAL("PID", info.si_pid, children[index].pid);
	CHECK_EQUAL("code", info.si_code, which == WSTOPPED ? CLD_STOPPED : CLD_CONTINUED);
	return info.si_status;
}

static void await(int index, int which, int keep)
{
	siginfo_t info;
	int result;

	do
		result = waitid(P_PID, children[index].pid, &info, which | keep);
	while (result && errno == EINTR);
	CHECK_CALL("waitid", result);
}

static unsigned long counted(int index)
{
	return children[index].counters[0] + children[index].counters[1];
}

static void prepare(void)
{
	_Atomic unsigned long *counters = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);

	CHECK(counters != MAP_FAILED, "mmap: %s", strerror(errno));
	for (int i = 0; i < CHILDREN; i++) {
		children[i].counters = counters + 2 * i;
		children[i].pid = CHECK_CALL("fork", fork());
		if (!children[i].pid)
			work(i);
		while (!children[i].counters[0] || (i == THREADS && !children[i].counters[1]))
			check_sleep(1);
		CHECK_CALL("kill", kill(children[i].pid, stops[i]));
		await(i, WSTOPPED, i == UNSEEN ? WNOWAIT : 0);
		children[i].stood = counted(i);
	}
	CHECK_CALL("kill", kill(children[CONTINUED].pid, SIGCONT));
	await(CONTINUED, WCONTINUED, WNOWAIT);
	/* The signal comes when the child runs, after it counts as continued. */
	while (told < CHILDREN + 1)
		check_sleep(1);
}

static void verify(void)
{
	for (int i = 0; i < CHILDREN; i++) {
		CHECK_EQUAL("stopped", news(i, WSTOPPED, WNOWAIT), i == UNSEEN ? SIGTTIN : 0);
		CHECK_EQUAL("continued", news(i, WCONTINUED, WNOWAIT), i == CONTINUED ? SIGCONT : 0);
		if (i != CONTINUED)
			CHECK_EQUAL("counted while it was stopped", counted(i), children[i].stood);
	}
	CHECK_EQUAL("SIGCHLD", told, CHILDREN + 1);
}

/* Lets all go on. */
static void resume(void)
{
	CHECK_EQUAL("stopped", news(UNSEEN, WSTOPPED, 0), SIGTTIN);
	CHECK_EQUAL("stopped once more", news(UNSEEN, WSTOPPED, 0), 0);
	CHECK_EQUAL("continued", news(CONTINUED, WCONTINUED, 0), SIGCONT);
	CHECK_EQUAL("continued once more", news(CONTINUED, WCONTINUED, 0), 0);
	for (int i = 0; i < CHILDREN; i++) {
		unsigned long first = children[i].counters[0], second = children[i].counters[1];
		int status;

		if (i != CONTINUED) {
			CHECK_CALL("kill", kill(children[i].pid, SIGCONT));
			await(i, WCONTINUED, 0);
		}
		while (children[i].counters[0] == first || (i == THREADS && children[i].counters[1] == second))
			check_sleep(1);
		CHECK_CALL("kill", kill(children[i].pid, SIGKILL));
		CHECK_CALL("waitpid", waitpid(children[i].pid, &status, 0));
		CHECK(WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL, "the child ended with status %#x", status);
	}
}

int main(int argc, char **argv)
{
	struct sigaction action = { .sa_handler = on_child, .sa_flags = SA_RESTART };
	unsigned long turns = 0;

	check_begin(argc, argv, "stopped_jobs");
	CHECK_CALL("sigaction", sigaction(SIGCHLD, &action, NULL));
	prepare();
	check_ready();
	do {
		verify();
		turns++;
	} while (!check_turn());
	verify();
	resume();
	check_done(turns);
}
