/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A process whose first thread has ended while others run, and two children like it. The others have all that belongs to
 * the process. The first thread is still to be seen as it has ended. One child ends with its last thread, the other executes a
 * program. exit=<code>: it has ended by the plain system call, and not by pthread_exit().
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/sem.h>
#include <sys/syscall.h>

enum { TABLE_FD = 100, SIZE = 1 << 20, CHILDREN = 2, CHILD_CODE = 5, LAST_CODE = 7, PROGRAM_CODE = 9, VALUE = 3 };

/* What /proc/self/stat says of the process, which is what it says of the first thread. */
struct view {
	char name[17], state;
	unsigned long long used, start, status;
};

static pthread_t first;
static pid_t children[CHILDREN];
static int told[CHILDREN][2];
static atomic_int *there;
static atomic_long apart;
static atomic_bool closing;

static struct view look(void)
{
	struct view view = { 0 };
	char text[2048] = "", *rest;
	int fd = CHECK_CALL("open", open("/proc/self/stat", O_RDONLY | O_CLOEXEC));

	CHECK_CALL("read", read(fd, text, sizeof(text) - 1));
	close(fd);
	rest = strrchr(text, ')');
	CHECK(rest && sscanf(text, "%*d (%16[^)]", view.name) == 1, "stat: %s", text);
	view.state = rest[2];
	rest += 3;
	for (int field = 4; field <= 52; field++) {
		unsigned long long value = strtoull(rest, &rest, 10);

		if (field == 14 || field == 15)
			view.used += value;
		else if (field == 22)
			view.start = value;
		else if (field == 52)
			view.status = value;
	}
	return view;
}

/* A thread with a table of descriptors and a directory of its own. */
static void *stays_apart(void *unused)
{
	char now[PATH_MAX] = "", byte;
	int fd;

	CHECK_CALL("unshare", unshare(CLONE_FILES | CLONE_FS));
	/* The starter waits until nobody can write to it any more. */
	close(check.ready_fd);
	CHECK_CALL("chdir", chdir("/"));
	fd = CHECK_CALL("open", open("/dev/zero", O_RDONLY));
	CHECK_CALL("dup2", dup2(fd, TABLE_FD));
	close(fd);
	while (!closing) {
		CHECK_EQUAL("read of its own descriptor", read(TABLE_FD, &byte, 1), 1);
		CHECK(getcwd(now, sizeof(now)) && !strcmp(now, "/"), "its own directory: %s", now);
		apart++;
		check_sleep(20);
	}
	return unused;
}

/* The last thread of a child. */
static void *outlives(void *argument)
{
	int number = (intptr_t)argument;
	char byte, script[80];

	/* Sent at the end of a thread of the parent: none ends any more. */
	CHECK_CALL("PR_SET_PDEATHSIG", prctl(PR_SET_PDEATHSIG, SIGKILL));
	while (look().state != 'Z')
		check_sleep(1);
	atomic_fetch_add(there, 1);
	CHECK_EQUAL("read", read(told[number][0], &byte, 1), 1);
	if (!number)
		syscall(SYS_exit, LAST_CODE);
	snprintf(script, sizeof(script), "[ $$ = %d ] && exit %d", getpid(), PROGRAM_CODE);
	execl("/bin/sh", "sh", "-c", script, NULL);
	_exit(1);
}

static void make_child(int number)
{
	pthread_t id;

	CHECK_CALL("pipe", pipe(told[number]));
	children[number] = CHECK_CALL("fork", fork());
	if (!children[number]) {
		close(check.ready_fd);
		CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, outlives, (void *)(intptr_t)number), 0);
		syscall(SYS_exit, CHILD_CODE);
	}
	while (*there <= number)
		check_sleep(1);
}

static void check_first(const struct view *before, unsigned long long *used)
{
	struct view now = look();
	long long later = now.start - before->start;

	CHECK(now.state == 'Z', "the first thread: %c", now.state);
	CHECK(!strcmp(now.name, "ended"), "name of the first thread: %s", now.name);
	CHECK_EQUAL("status of the first thread", now.status, before->status);
	/* Ticks, rounded on each host. */
	CHECK(later >= -1 && later <= 1, "start time: %llu, then %llu", before->start, now.start);
	CHECK(now.used >= *used, "CPU time: %llu, then %llu", *used, now.used);
	*used = now.used;
}

static void end_children(void)
{
	static const int codes[CHILDREN] = { LAST_CODE, PROGRAM_CODE };
	int status;

	for (int i = 0; i < CHILDREN; i++) {
		CHECK_EQUAL("write", write(told[i][1], "e", 1), 1);
		CHECK_EQUAL("waitpid", waitpid(children[i], &status, 0), children[i]);
		CHECK(WIFEXITED(status) && WEXITSTATUS(status) == codes[i], "child %d: status %#x", i, status);
	}
}

static void *goes_on(void *argument)
{
	struct sembuf more = { .sem_op = VALUE, .sem_flg = SEM_UNDO };
	struct timespec none = { 0 };
	char place[PATH_MAX], now[PATH_MAX], byte;
	void *memory = malloc(SIZE), *result;
	unsigned long long used = 0;
	unsigned long turns = 0;
	struct view before;
	sigset_t signals;
	siginfo_t info;
	pthread_t other;
	int set;

	while (look().state != 'Z')
		check_sleep(1);
	before = look();
	CHECK_EQUAL("status of the first thread", before.status, check_number("exit", 0) << 8);
	CHECK_EQUAL("pthread_create", pthread_create(&other, NULL, stays_apart, NULL), 0);
	while (!apart)
		check_sleep(1);
	for (int i = 0; i < CHILDREN; i++)
		make_child(i);
	check_fill(memory, SIZE, 1);
	CHECK(getcwd(place, sizeof(place)), "getcwd: %s", strerror(errno));
	set = CHECK_CALL("semget", semget(IPC_PRIVATE, 1, 0600));
	CHECK_CALL("semop", semop(set, &more, 1));
	sigemptyset(&signals);
	sigaddset(&signals, SIGRTMIN);
	CHECK_CALL("sigqueue", sigqueue(check.pid, SIGRTMIN, (union sigval){ .sival_int = 0 }));
	check_ready();
	do {
		check_first(&before, &used);
		check_filled("memory", memory, SIZE, 1);
		CHECK_EQUAL("read of the common descriptor", read(TABLE_FD, &byte, 1), 0);
		CHECK(getcwd(now, sizeof(now)) && !strcmp(now, place), "directory: %s", now);
		CHECK_EQUAL("semaphore", semctl(set, 0, GETVAL), VALUE);
		for (int i = 0; i < CHILDREN; i++)
			CHECK_EQUAL("a child that runs", waitpid(children[i], NULL, WNOHANG), 0);
		/* One signal for the process always waits. */
		CHECK_EQUAL("sigtimedwait", sigtimedwait(&signals, &info, &none), SIGRTMIN);
		CHECK_EQUAL("value of the signal", info.si_value.sival_int, turns);
		turns++;
		CHECK_CALL("sigqueue", sigqueue(check.pid, SIGRTMIN, (union sigval){ .sival_int = turns }));
	} while (!check_turn());
	closing = true;
	CHECK_EQUAL("pthread_join", pthread_join(other, NULL), 0);
	CHECK_EQUAL("pthread_join of the first thread", pthread_join(first, &result), 0);
	CHECK(check_number("exit", 0) || result == argument, "the first thread has left %p", result);
	end_children();
	CHECK_CALL("semctl", semctl(set, 0, IPC_RMID));
	check_done(turns);
}

int main(int argc, char **argv)
{
	sigset_t signals;
	pthread_t id;
	int fd;

	check_begin(argc, argv, "zombie_leader");
	there = mmap(NULL, sizeof(*there), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	fd = CHECK_CALL("open", open("/dev/null", O_RDONLY));
	CHECK_CALL("dup2", dup2(fd, TABLE_FD));
	close(fd);
	CHECK_CALL("PR_SET_NAME", prctl(PR_SET_NAME, "ended"));
	sigemptyset(&signals);
	sigaddset(&signals, SIGRTMIN);
	pthread_sigmask(SIG_BLOCK, &signals, NULL);
	first = pthread_self();
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, goes_on, &first), 0);
	if (check_number("exit", 0))
		syscall(SYS_exit, (int)check_number("exit", 0));
	pthread_exit(&first);
}
