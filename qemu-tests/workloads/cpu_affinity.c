/* SPDX-License-Identifier: GPL-2.0 */
/*
 * The CPUs that each thread may run on, its priority for input and output, its timer slack. A thread and a process have the
 * priority of the first thread (CLONE_IO).
 */
#include "check.h"
#include <sched.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#define REALTIME (1 << 13 | 3)
#define BEST_EFFORT (2 << 13 | 6)
#define IDLE (3 << 13)

static atomic_int prepared;
static atomic_bool over;

struct place {
	int cpu; /* -1 for all */
	int priority;
	unsigned long slack;
};

static struct place places[] = { { 0, BEST_EFFORT, 70000 }, { 1, REALTIME, 50000 }, { -1, IDLE, 1 }, { -1, 0, 50000 } };

static int io_priority(void)
{
	return CHECK_CALL("ioprio_get", syscall(SYS_ioprio_get, 1, 0));
}

static void take(const struct place *place)
{
	cpu_set_t set;

	CPU_ZERO(&set);
	CPU_SET(place->cpu, &set);
	if (place->cpu >= 0)
		CHECK_CALL("sched_setaffinity", sched_setaffinity(0, sizeof(set), &set));
	if (place->priority)
		CHECK_CALL("ioprio_set", syscall(SYS_ioprio_set, 1, 0, place->priority));
	CHECK_CALL("PR_SET_TIMERSLACK", prctl(PR_SET_TIMERSLACK, place->slack));
}

static void look(const struct place *place)
{
	cpu_set_t set;

	CPU_ZERO(&set);
	CHECK_CALL("sched_getaffinity", sched_getaffinity(0, sizeof(set), &set));
	CHECK_EQUAL("CPUs", CPU_COUNT(&set), place->cpu >= 0 ? 1 : 2);
	if (place->cpu >= 0) {
		CHECK(CPU_ISSET(place->cpu, &set), "not on CPU %d", place->cpu);
		CHECK_EQUAL("CPU", sched_getcpu(), place->cpu);
	}
	if (place->priority)
		CHECK_EQUAL("priority", io_priority(), place->priority);
	else
		CHECK_EQUAL("class of the priority", io_priority() >> 13, 0);
	CHECK_EQUAL("timer slack", prctl(PR_GET_TIMERSLACK), place->slack);
}

static void *thread(void *place)
{
	take(place);
	prepared++;
	while (!over) {
		look(place);
		check_sleep(5);
	}
	return NULL;
}

static int waits(void *unused)
{
	for (;;)
		syscall(SYS_pause);
	return unused != NULL;
}

enum { THREAD, PROCESS, SHARERS };

static void share(pid_t *sharers)
{
	int flags = CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | CLONE_THREAD | CLONE_SYSVSEM | CLONE_IO;
	char *stack = malloc(65536);

	CHECK(stack, "no memory");
	sharers[THREAD] = CHECK_CALL("clone", clone(waits, stack + 65536, flags, NULL));
	sharers[PROCESS] = CHECK_CALL("clone", syscall(SYS_clone, CLONE_IO | SIGCHLD, 0, 0, 0, 0));
	if (!sharers[PROCESS]) {
		prctl(PR_SET_PDEATHSIG, SIGKILL);
		waits(NULL);
	}
}

/* Who changes it changes it for all. */
static void look_at_sharers(const pid_t *sharers)
{
	for (int i = 0; i < SHARERS; i++) {
		int priority = i ? REALTIME : BEST_EFFORT;

		CHECK_CALL("ioprio_set", syscall(SYS_ioprio_set, 1, sharers[i], priority));
		CHECK_EQUAL("priority of a sharer", syscall(SYS_ioprio_get, 1, sharers[!i]), priority);
		CHECK_EQUAL("shared priority", io_priority(), priority);
	}
	CHECK_CALL("ioprio_set", syscall(SYS_ioprio_set, 1, 0, places[0].priority));
}

int main(int argc, char **argv)
{
	enum { THREADS = sizeof(places) / sizeof(places[0]) - 1 };
	pthread_t id[THREADS];
	unsigned long turns = 0;
	pid_t sharers[SHARERS];

	check_begin(argc, argv, "cpu_affinity");
	/* Threads take over what their maker has, so the last one is made first, and the first place is taken in the end. */
	for (int i = THREADS; i > 0; i--)
		CHECK_EQUAL("pthread_create", pthread_create(&id[i - 1], NULL, thread, &places[i]), 0);
	while (prepared < THREADS)
		check_sleep(1);
	take(&places[0]);
	share(sharers);
	check_ready();
	do {
		look(&places[0]);
		look_at_sharers(sharers);
		turns++;
	} while (!check_turn());
	CHECK_CALL("kill", kill(sharers[PROCESS], SIGKILL));
	CHECK_EQUAL("waitpid", waitpid(sharers[PROCESS], NULL, 0), sharers[PROCESS]);
	over = true;
	for (int i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_join", pthread_join(id[i], NULL), 0);
	check_done(turns);
}
