/* SPDX-License-Identifier: GPL-2.0 */
/*
 * System V semaphores: values, who changed them last and when, changes that processes and threads undo at their end,
 * calls that wait for semaphores.
 */
#include "check.h"
#include <signal.h>
#include <sys/ipc.h>
#include <sys/sem.h>

enum { VALUE, UP, DOWN, LARGE, WAIT, DONE, COUNT };

static int keyed, private;
static key_t key;
static struct semid_ds at_first[2];
static pid_t child, other;

static int operate(int set, int number, int change, int flags)
{
	struct sembuf operation = { number, change, flags };

	return semop(set, &operation, 1);
}

static int value_of(int set, int number)
{
	return CHECK_CALL("GETVAL", semctl(set, number, GETVAL));
}

static void check_value(const char *what, int number, int value, pid_t pid)
{
	CHECK_EQUAL(what, value_of(keyed, number), value);
	CHECK_EQUAL(what, CHECK_CALL("GETPID", semctl(keyed, number, GETPID)), pid);
}

static void check_set(int set, const struct semid_ds *then)
{
	struct semid_ds now;

	CHECK_CALL("IPC_STAT", semctl(set, 0, IPC_STAT, &now));
	CHECK_EQUAL("key", now.sem_perm.__key, then->sem_perm.__key);
	CHECK_EQUAL("mode", now.sem_perm.mode, then->sem_perm.mode);
	CHECK_EQUAL("owner", now.sem_perm.uid, then->sem_perm.uid);
	CHECK_EQUAL("creator", now.sem_perm.cuid, then->sem_perm.cuid);
	CHECK_EQUAL("semaphores", now.sem_nsems, then->sem_nsems);
	CHECK_EQUAL("time of operation", now.sem_otime, then->sem_otime);
	CHECK_EQUAL("time of change", now.sem_ctime, then->sem_ctime);
}

static void *thread_works(void *argument)
{
	(void)argument;
	/* Its changes are the process's to undo. */
	CHECK_CALL("semop", operate(keyed, UP, 2, SEM_UNDO));
	for (;;)
		pause();
	return NULL;
}

static void other_works(void)
{
	pthread_t thread;

	CHECK_CALL("semop", operate(keyed, LARGE, -32767, SEM_UNDO));
	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, thread_works, NULL), 0);
	for (;;)
		pause();
}

static void child_works(void)
{
	struct timespec long_time = { 1000, 0 };
	struct sembuf wait = { WAIT, -1, 0 };

	CHECK_CALL("semop", operate(keyed, VALUE, 4, 0));
	CHECK_CALL("semop", operate(keyed, DOWN, -3, SEM_UNDO));
	CHECK_CALL("semop", operate(private, 0, 7, SEM_UNDO));
	CHECK_CALL("semop", operate(keyed, DONE, 1, 0));
	/* Until the end. */
	CHECK_CALL("semtimedop", semtimedop(keyed, &wait, 1, &long_time));
	_exit(0);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	int status;

	check_begin(argc, argv, "sysv_semaphores");
	key = 0x51000000 | getpid();
	keyed = CHECK_CALL("semget", semget(key, COUNT, IPC_CREAT | IPC_EXCL | 0640));
	private = CHECK_CALL("semget", semget(IPC_PRIVATE, 3, IPC_CREAT | 0600));
	CHECK_CALL("SETVAL", semctl(keyed, VALUE, SETVAL, 5));
	CHECK_CALL("SETVAL", semctl(keyed, DOWN, SETVAL, 10));
	CHECK_CALL("SETVAL", semctl(keyed, LARGE, SETVAL, 32767));
	other = CHECK_CALL("fork", fork());
	if (!other)
		other_works();
	while (value_of(keyed, UP) != 2)
		check_sleep(1);
	child = CHECK_CALL("fork", fork());
	if (!child)
		child_works();
	CHECK_CALL("semop", operate(keyed, DONE, -1, 0));
	while (semctl(keyed, WAIT, GETNCNT) != 1)
		check_sleep(1);
	CHECK_CALL("IPC_STAT", semctl(keyed, 0, IPC_STAT, &at_first[0]));
	CHECK_CALL("IPC_STAT", semctl(private, 0, IPC_STAT, &at_first[1]));
	check_ready();

	do {
		CHECK_EQUAL("the key", semget(key, COUNT, 0), keyed);
		check_set(keyed, &at_first[0]);
		check_set(private, &at_first[1]);
		check_value("changed by the child", VALUE, 9, child);
		check_value("undone by a thread", UP, 2, other);
		check_value("undone by the child", DOWN, 7, child);
		check_value("undone by much", LARGE, 0, other);
		check_value("of others", DONE, 0, getpid());
		CHECK_EQUAL("private set", value_of(private, 0), 7);
		CHECK_EQUAL("never used", CHECK_CALL("GETPID", semctl(private, 2, GETPID)), 0);
		turns++;
	} while (!check_turn());

	/* It waits again when it has had its turn after a move. */
	while (semctl(keyed, WAIT, GETNCNT) != 1)
		check_sleep(1);
	CHECK_CALL("semop", operate(keyed, WAIT, 1, 0));
	CHECK_EQUAL("waitpid", waitpid(child, &status, 0), child);
	CHECK_EQUAL("the child's end", status, 0);
	/* What it changed is undone; what it did otherwise is not. */
	CHECK_EQUAL("undone at the child's end", value_of(keyed, DOWN), 10);
	CHECK_EQUAL("left at the child's end", value_of(keyed, VALUE), 9);
	CHECK_EQUAL("undone in the private set", value_of(private, 0), 0);
	kill(other, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(other, &status, 0), other);
	CHECK_EQUAL("undone of a thread", value_of(keyed, UP), 0);
	CHECK_EQUAL("much undone", value_of(keyed, LARGE), 32767);
	CHECK_CALL("IPC_RMID", semctl(keyed, 0, IPC_RMID));
	CHECK_CALL("IPC_RMID", semctl(private, 0, IPC_RMID));
	check_done(turns);
}
