/* SPDX-License-Identifier: GPL-2.0 */
/*
 * The init of a PID namespace (own_pids=1). It adopts orphans, has a child that has ended and that it does not wait for, is
 * immune to signals from inside, and the kernel gives new PIDs behind those that were given.
 */
#include "check.h"
#include <signal.h>
#include <sys/prctl.h>

static pid_t fork_child(void)
{
	return CHECK_CALL("fork", fork());
}

/* A process that lives as long as its namespace and answers who its parent is. */
static void live(int pipe_fd)
{
	pid_t parent;

	for (;;) {
		parent = getppid();
		if (write(pipe_fd, &parent, sizeof(parent)) != sizeof(parent))
			_exit(1);
	}
}

/* The parent of the process that writes to a pipe. What it had written before is of no interest. */
static pid_t parent_of(int pipe_fd)
{
	pid_t parent = 0;

	for (int i = 0; i < 65536 / (int)sizeof(parent) + 1; i++)
		CHECK_EQUAL("read", read(pipe_fd, &parent, sizeof(parent)), sizeof(parent));
	return parent;
}

int main(int argc, char **argv)
{
	int child_pipe[2], orphan_pipe[2], status;
	pid_t child, middle, ended, last, next;
	unsigned long turns = 0;
	siginfo_t info;
	char text[16];

	check_begin(argc, argv, "pid_namespace");
	CHECK_EQUAL("getpid", getpid(), 1);
	CHECK_CALL("pipe", pipe(child_pipe));
	CHECK_CALL("pipe", pipe(orphan_pipe));
	child = fork_child();
	if (!child)
		live(child_pipe[1]);
	CHECK_EQUAL("PID of the first child", child, 2);
	middle = fork_child();
	if (!middle) {
		setsid();
		if (!fork_child())
			live(orphan_pipe[1]);
		_exit(0);
	}
	CHECK_EQUAL("waitpid", waitpid(middle, NULL, 0), middle);
	ended = fork_child();
	if (!ended)
		_exit(7);
	CHECK_CALL("waitid", waitid(P_PID, ended, &info, WEXITED | WNOWAIT));
	last = ended;
	check_ready();
	do {
		CHECK_EQUAL("parent of a child", parent_of(child_pipe[0]), 1);
		CHECK_EQUAL("parent of an orphan", parent_of(orphan_pipe[0]), 1);
		CHECK_EQUAL("length of /proc/self", readlink("/proc/self", text, sizeof(text)), 1);
		CHECK(text[0] == '1', "/proc/self: %c", text[0]);
		next = fork_child();
		if (!next)
			_exit(kill(1, SIGTERM) || kill(1, SIGKILL));
		CHECK(next > last, "PID %d comes after %d", next, last);
		last = next;
		CHECK_EQUAL("waitpid", waitpid(next, &status, 0), next);
		CHECK_EQUAL("status of a child that kills its init", status, 0);
		turns++;
	} while (!check_turn());
	CHECK_EQUAL("waitpid", waitpid(ended, &status, WNOHANG), ended);
	CHECK_EQUAL("status", WEXITSTATUS(status), 7);
	CHECK_EQUAL("other children that have ended", waitpid(-1, &status, WNOHANG), 0);
	check_done(turns);
}
