/* SPDX-License-Identifier: GPL-2.0 */
/* Every thread keeps its nice value, scheduling class, priority, deadline and timer slack. */
#include "check.h"
#include <sched.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>

static const struct {
	int policy, priority, nice;
	unsigned long slack;
} wanted[] = {
	{ SCHED_OTHER, 0, 5, 50000 },
	{ SCHED_OTHER, 0, -7, 123456 },
	{ SCHED_BATCH, 0, 10, 50000 },
	{ SCHED_IDLE, 0, 3, 50000 },
	{ SCHED_FIFO, 10, 0, 50000 },
	{ SCHED_RR, 20, 0, 50000 },
	{ SCHED_OTHER | SCHED_RESET_ON_FORK, 0, 1, 1000000 },
	{ SCHED_FIFO | SCHED_RESET_ON_FORK, 99, 0, 50000 },
};
enum { THREADS = sizeof(wanted) / sizeof(wanted[0]) };
static atomic_bool closing;
static pthread_barrier_t prepared;

static void *work(void *argument)
{
	int me = (intptr_t)argument;
	pid_t tid = syscall(SYS_gettid);
	struct sched_param parameter = { wanted[me].priority };
	bool timed;

	CHECK_CALL("sched_setscheduler", sched_setscheduler(tid, wanted[me].policy, &parameter));
	if (wanted[me].nice)
		CHECK_CALL("setpriority", setpriority(PRIO_PROCESS, tid, wanted[me].nice));
	CHECK_CALL("PR_SET_TIMERSLACK", prctl(PR_SET_TIMERSLACK, wanted[me].slack));
	/* Real-time threads have no slack, whatever they ask for. */
	timed = wanted[me].priority == 0;
	pthread_barrier_wait(&prepared);
	while (!closing) {
		CHECK_EQUAL("policy", sched_getscheduler(tid), wanted[me].policy);
		CHECK_CALL("sched_getparam", sched_getparam(tid, &parameter));
		CHECK_EQUAL("priority", parameter.sched_priority, wanted[me].priority);
		errno = 0;
		CHECK_EQUAL("nice", getpriority(PRIO_PROCESS, tid), wanted[me].nice);
		if (timed)
			CHECK_EQUAL("timer slack", prctl(PR_GET_TIMERSLACK), wanted[me].slack);
		check_sleep(20);
	}
	return NULL;
}

/* As the kernel has it (include/uapi/linux/sched/types.h). */
struct attributes {
	uint32_t size, policy;
	uint64_t flags;
	int32_t nice;
	uint32_t priority;
	uint64_t runtime, deadline, period;
};

/* SCHED_DEADLINE, SCHED_FLAG_RESET_ON_FORK | SCHED_FLAG_RECLAIM | SCHED_FLAG_DL_OVERRUN. */
static const struct attributes punctual = { sizeof(punctual), 6, 7, 0, 0, 5000000, 70000000, 100000000 };

static void *work_in_time(void *unused)
{
	(void)unused;
	CHECK_CALL("sched_setattr", syscall(SYS_sched_setattr, 0, &punctual, 0));
	pthread_barrier_wait(&prepared);
	while (!closing) {
		struct attributes now;

		CHECK_CALL("sched_getattr", syscall(SYS_sched_getattr, 0, &now, sizeof(now), 0));
		CHECK_EQUAL("class", now.policy, punctual.policy);
		CHECK_EQUAL("flags", now.flags, punctual.flags);
		CHECK_EQUAL("runtime", now.runtime, punctual.runtime);
		CHECK_EQUAL("deadline", now.deadline, punctual.deadline);
		CHECK_EQUAL("period", now.period, punctual.period);
		check_sleep(20);
	}
	return NULL;
}

int main(int argc, char **argv)
{
	pthread_t id[THREADS + 1];
	unsigned long turns = 0;

	check_begin(argc, argv, "sched_policies");
	CHECK_CALL("setpriority", setpriority(PRIO_PROCESS, 0, 0));
	pthread_barrier_init(&prepared, NULL, THREADS + 2);
	/* Whoever has used more than its time is told so. */
	signal(SIGXCPU, SIG_IGN);
	for (intptr_t i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&id[i], NULL, work, (void *)i), 0);
	CHECK_EQUAL("pthread_create", pthread_create(&id[THREADS], NULL, work_in_time, NULL), 0);
	pthread_barrier_wait(&prepared);
	check_ready();
	do
		turns++;
	while (!check_turn());
	closing = true;
	for (int i = 0; i <= THREADS; i++)
		pthread_join(id[i], NULL);
	check_done(turns);
}
