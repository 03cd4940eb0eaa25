/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Threads and processes that share, in odd ways, what clone(2) and unshare(2) give and part: memory, descriptors,
 * directories, signal handlers, and what is undone on semaphores, which must happen at the end of the last that has it.
 */
#include "check.h"
#include <linux/kcmp.h>
#include <sched.h>
#include <signal.h>
#include <sys/ipc.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/sem.h>
#include <sys/syscall.h>

enum {
	THREAD = CLONE_VM | CLONE_SIGHAND | CLONE_THREAD,
	ALL = CLONE_FILES | CLONE_FS | CLONE_SYSVSEM,
	/* What is parted with by who executes another program. */
	PROGRAM = CLONE_VM | CLONE_SIGHAND | CLONE_FILES,
};

static const struct {
	const char *name;
	int flag, compare;
} kinds[] = {
	{ "memory", CLONE_VM, KCMP_VM },
	{ "descriptors", CLONE_FILES, KCMP_FILES },
	{ "directories", CLONE_FS, KCMP_FS },
	{ "signal handlers", CLONE_SIGHAND, KCMP_SIGHAND },
	{ "semaphores", CLONE_SYSVSEM, KCMP_SYSVSEM },
};
enum { KINDS = sizeof(kinds) / sizeof(*kinds) };

/* Who makes it, with what; what it parts with when it has made others. Threads come behind the first one of their process. */
static const struct way {
	int maker, flags, parts;
} ways[] = {
	{ 0, 0, 0 },
	/* A thread has descriptors, and something to undo, of its own, and a child of it has the same. */
	{ 0, THREAD | CLONE_FS, 0 },
	{ 1, CLONE_FILES | CLONE_SYSVSEM, 0 },
	/* The same with directories. */
	{ 0, THREAD | CLONE_FILES | CLONE_SYSVSEM, 0 },
	{ 3, CLONE_FS, 0 },
	/* A process has all that the first one has but memory; then only a thread of it. */
	{ 0, ALL, ALL },
	{ 5, THREAD | ALL, 0 },
	{ 6, ALL, CLONE_FS },
	/* Children of the first process have the memory of another one, with more or less of the rest. */
	{ 0, CLONE_SYSVSEM, 0 },
	{ 8, CLONE_PARENT | CLONE_VM | CLONE_FILES, 0 },
	{ 8, CLONE_PARENT | CLONE_VM | CLONE_SIGHAND | CLONE_FS, 0 },
	{ 10, THREAD | CLONE_SYSVSEM, 0 },
	{ 10, CLONE_VM | ALL, CLONE_FILES },
	/* Who has made others with the memory of the first process runs another program; one of them has a thread. */
	{ 0, CLONE_VM | CLONE_SIGHAND, PROGRAM },
	{ 13, CLONE_VM | CLONE_SIGHAND | CLONE_FILES, 0 },
	{ 14, THREAD | ALL, 0 },
	{ 13, CLONE_VM, PROGRAM },
	{ 16, CLONE_VM | CLONE_FS, 0 },
	{ 17, CLONE_VM | CLONE_SIGHAND, 0 },
};
enum { TASKS = sizeof(ways) / sizeof(*ways) };

static struct shared {
	atomic_int tids[TASKS], ready, dumpable[TASKS];
	atomic_bool ends[TASKS];
} *shared;

static char stacks[TASKS][65536] __attribute__((aligned(16)));
static int set;
/* Counted by each task in the memory that it has. */
static atomic_int beats[TASKS];

/* Names what a task is made with, and what it has in the end: two that have the same name have the same thing. */
static int born_with(int task, int flag)
{
	return task && ways[task].flags & flag ? born_with(ways[task].maker, flag) : task;
}

static int name_of(int task, int flag)
{
	return ways[task].parts & flag ? TASKS + task : born_with(task, flag);
}

static void make_others(int own);

static int live(void *argument)
{
	int own = (intptr_t)argument;
	struct sembuf up = { own, 1, SEM_UNDO };

	shared->tids[own] = syscall(SYS_gettid);
	make_others(own);
	CHECK_CALL("unshare", unshare(ways[own].parts & ALL));
	/* The starter waits until nobody can write to it any more. */
	if (name_of(own, CLONE_FILES) % TASKS == own)
		close(check.ready_fd);
	CHECK_CALL("semop", semop(set, &up, 1));
	shared->ready++;
	if (ways[own].parts & CLONE_VM)
		execl("/bin/sleep", "sleep", "1000", NULL);
	while (!shared->ends[own]) {
		shared->dumpable[own] = prctl(PR_GET_DUMPABLE);
		beats[own]++;
		check_sleep(5);
	}
	return 0;
}

static void make_others(int own)
{
	for (int i = 1; i < TASKS; i++) {
		if (ways[i].maker != own)
			continue;
		CHECK_CALL("clone", clone(live, stacks[i] + sizeof(stacks[i]),
					  ways[i].flags | (ways[i].flags & CLONE_THREAD ? 0 : SIGCHLD), (void *)(intptr_t)i));
		while (!shared->tids[i])
			check_sleep(1);
	}
}

static void check_pair(int one, int other)
{
	for (int i = 0; i < KINDS; i++) {
		int order = CHECK_CALL("kcmp", syscall(SYS_kcmp, shared->tids[one], shared->tids[other], kinds[i].compare, 0, 0));
		bool is_same = name_of(one, kinds[i].flag) == name_of(other, kinds[i].flag);

		CHECK(!order == is_same, "%d and %d: the %s are %s", one, other, kinds[i].name, order ? "different" : "the same");
	}
}

/* What others write is seen by the first process if they have the same memory, and they see whether that may be dumped. */
static void check_memory(bool dumpable)
{
	CHECK_CALL("PR_SET_DUMPABLE", prctl(PR_SET_DUMPABLE, dumpable));
	for (int i = 1; i < TASKS; i++) {
		bool is_same = name_of(i, CLONE_VM) == 0;
		int before = beats[i];

		for (int j = 0; is_same && beats[i] - before < 2; j++) {
			CHECK(j < 10000, "the memory of %d is not that of the first process", i);
			check_sleep(1);
		}
		CHECK(is_same || beats[i] == 0, "%d writes to the memory of the first process", i);
		if (!(ways[i].parts & CLONE_VM))
			CHECK_EQUAL("PR_GET_DUMPABLE", shared->dumpable[i], is_same ? dumpable : true);
	}
}

/* Each has raised a semaphore of its own, which falls when all are gone that undo the same. */
static void check_semaphores(int living)
{
	for (int i = 0; i < TASKS; i++) {
		bool is_up = false;

		for (int j = 0; j < living; j++)
			is_up |= name_of(i, CLONE_SYSVSEM) == name_of(j, CLONE_SYSVSEM);
		CHECK(CHECK_CALL("GETVAL", semctl(set, i, GETVAL)) == is_up, "%d of %d live: semaphore %d is %s", living, TASKS, i,
		      is_up ? "down" : "up");
	}
}

int main(int argc, char **argv)
{
	struct sembuf up = { 0, 1, SEM_UNDO };
	unsigned long turns = 0;

	check_begin(argc, argv, "clone_sharing");
	shared = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	CHECK(shared != MAP_FAILED, "mmap: %s", strerror(errno));
	set = CHECK_CALL("semget", semget(IPC_PRIVATE, TASKS, IPC_CREAT | 0600));
	/* Nobody waits for those that end. */
	signal(SIGCHLD, SIG_IGN);
	shared->tids[0] = getpid();
	CHECK_CALL("semop", semop(set, &up, 1));
	make_others(0);
	while (shared->ready < TASKS - 1)
		check_sleep(1);
	for (int i = 1; i < TASKS; i++)
		while (ways[i].parts & CLONE_VM && !syscall(SYS_kcmp, shared->tids[0], shared->tids[i], KCMP_VM, 0, 0))
			check_sleep(1);
	check_ready();
	do {
		for (int i = 0; i < TASKS; i++)
			for (int j = 0; j < i; j++)
				check_pair(i, j);
		check_memory(turns % 2);
		check_semaphores(TASKS);
		turns++;
	} while (!check_turn());
	for (int i = TASKS - 1; i; i--) {
		shared->ends[i] = true;
		if (ways[i].parts & CLONE_VM)
			kill(shared->tids[i], SIGKILL);
		while (!kill(shared->tids[i], 0))
			check_sleep(1);
		check_semaphores(i);
	}
	CHECK_CALL("IPC_RMID", semctl(set, 0, IPC_RMID));
	check_done(turns);
}
