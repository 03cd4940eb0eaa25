/* SPDX-License-Identifier: GPL-2.0 */
/*
 * The leader of a session was below a process that adopted from the session and adopts no more: so the leader has left it for
 * the first process when its own parent ended. Each looks for its parent, its session and its children all the time.
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/wait.h>

enum { FIRST, REAPER, LEADER, ORPHAN, COUNT };

static struct shared {
	atomic_int pids[COUNT], ready;
	atomic_bool stop, is_adopted, adopts_no_more;
} *shared;

/* Whose child each is, who leads its session if that moves along, and how many children it has. */
static const struct {
	int parent, leader, children;
} ways[COUNT] = { { -1, -1, 2 }, { FIRST, -1, 1 }, { FIRST, LEADER, 0 }, { REAPER, LEADER, 0 } };

static void look(int own)
{
	int found = waitpid(-1, NULL, WNOHANG);

	if (shared->stop)
		return;
	CHECK(ways[own].children ? !found : found < 0 && errno == ECHILD, "process %d of the tree waits: %d", own, found);
	if (own != FIRST)
		CHECK_EQUAL("getppid", getppid(), shared->pids[ways[own].parent]);
	if (ways[own].leader >= 0)
		CHECK_EQUAL("getsid", getsid(0), shared->pids[ways[own].leader]);
}

static void live(int own)
{
	shared->pids[own] = getpid();
	/* The starter waits until nobody can write to it any more. */
	close(check.ready_fd);
	while (own == REAPER ? !shared->is_adopted : getppid() != shared->pids[ways[own].parent])
		check_sleep(1);
	if (own == REAPER) {
		int status;

		prctl(PR_SET_CHILD_SUBREAPER, 0);
		shared->adopts_no_more = true;
		/* The one between it and the leader ends now. */
		CHECK(wait(&status) > 0, "nobody has ended");
	}
	shared->ready++;
	while (!shared->stop) {
		if (shared->ready == COUNT - 1)
			look(own);
		check_sleep(5);
	}
	_exit(0);
}

/* Makes the leader, which makes the orphan by way of another child, and ends when nobody below the first process adopts. */
static void make_leader(void)
{
	pid_t between;

	if (CHECK_CALL("fork", fork())) {
		while (!shared->adopts_no_more)
			check_sleep(1);
		_exit(0);
	}
	CHECK_CALL("setsid", setsid());
	shared->pids[LEADER] = getpid();
	between = CHECK_CALL("fork", fork());
	if (!between) {
		if (!CHECK_CALL("fork", fork()))
			live(ORPHAN);
		_exit(0);
	}
	CHECK_EQUAL("waitpid", waitpid(between, NULL, 0), between);
	shared->is_adopted = true;
	live(LEADER);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;

	check_begin(argc, argv, "child_subreaper");
	shared = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	CHECK(shared != MAP_FAILED, "mmap: %s", strerror(errno));
	prctl(PR_SET_CHILD_SUBREAPER, 1);
	shared->pids[FIRST] = getpid();
	if (!CHECK_CALL("fork", fork())) {
		shared->pids[REAPER] = getpid();
		prctl(PR_SET_CHILD_SUBREAPER, 1);
		if (!CHECK_CALL("fork", fork()))
			make_leader();
		live(REAPER);
	}
	while (shared->ready < COUNT - 1)
		check_sleep(1);
	check_ready();
	do {
		look(FIRST);
		turns++;
	} while (!check_turn());
	shared->stop = true;
	for (int i = 0; i < 2; i++)
		CHECK(wait(NULL) > 0, "a child is missing");
	check_done(turns);
}
