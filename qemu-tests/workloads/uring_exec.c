/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A child executes its program again and again, each time with much to say to the next one, and while an io_uring of it has a
 * request under way: the kernel calls that off in the middle of execve(2). None of these calls returns.
 */
#include "ring.h"
#include <signal.h>
#include <sys/prctl.h>
#include <sys/resource.h>

enum { WORDS = 40, LENGTH = 128 * 1024 - 1 };

static void child(char *log)
{
	static char word[LENGTH + 1];
	char *const arguments[] = { "uring_exec", log, "child=1", NULL };
	char *environment[WORDS + 1] = { NULL };
	struct ring ring;
	int ends[2];

	check_paths(log);
	check.log_fd = CHECK_CALL(log, open(log, O_WRONLY | O_APPEND | O_CLOEXEC));
	check.name = "uring_exec";
	check_sleep(5);
	memset(word, 'x', LENGTH);
	for (int i = 0; i < WORDS; i++)
		environment[i] = word;
	CHECK_CALL("pipe2", pipe2(ends, O_CLOEXEC));
	CHECK(ring_make(&ring, 4, 0, 0), "io_uring_setup: %s", strerror(errno));
	ring_entry(&ring, IORING_OP_POLL_ADD, ends[0])->poll32_events = 1;
	CHECK_EQUAL("io_uring_enter", ring_enter(&ring, 1, 0), 1);
	execve("/proc/self/exe", arguments, environment);
	check_fail("execve: %s", strerror(errno));
}

int main(int argc, char **argv)
{
	struct rlimit room = { 32 << 20, 32 << 20 };
	unsigned long turns = 0;
	struct ring ring;
	pid_t pid;

	if (argc > 2 && !strcmp(argv[2], "child=1"))
		child(argv[1]);
	check_begin(argc, argv, "uring_exec");
	if (!ring_make(&ring, 4, 0, 0)) {
		check_log("SKIP io_uring_setup: %s", strerror(errno));
		return 0;
	}
	close(ring.fd);
	munmap(ring.queues, ring.queues_size);
	munmap(ring.sqes, ring.sqes_size);
	/* What a program may be told has a quarter of that. */
	CHECK_CALL("setrlimit", setrlimit(RLIMIT_STACK, &room));
	pid = CHECK_CALL("fork", fork());
	if (!pid) {
		prctl(PR_SET_PDEATHSIG, SIGKILL);
		child(argv[1]);
	}
	check_ready();
	do
		CHECK_EQUAL("waitpid", waitpid(pid, NULL, WNOHANG), 0);
	while (turns++, !check_turn());
	CHECK_CALL("kill", kill(pid, SIGKILL));
	CHECK_EQUAL("waitpid", waitpid(pid, NULL, 0), pid);
	check_done(turns);
}
