/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A tree that outdates its survey. On SIGUSR1 each child changes in its own way, and the root forks another, starts threads=N threads and
 * logs CHANGED. In the end every process checks its memory, mapped file, threads, parent and session.
 */
#include "check.h"
#include <semaphore.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>

enum { SIZE = 2 << 20, PAGE = 4096, HIGH_FD = 300, MAX_THREADS = 1024 };
enum role { STAYS, EXITS, LEADS, REPLACES_THREADS, STARTS_THREADS, REMAPS, ORPHAN, NEW };

static struct worker {
	pthread_t thread;
	sem_t end;
} workers[MAX_THREADS];
static int worker_count, reports[2];
static pid_t *pids;

static void *work(void *argument)
{
	struct worker *self = argument;
	pid_t tid = gettid();

	CHECK_CALL("sem_wait", sem_wait(&self->end));
	CHECK_EQUAL("TID", gettid(), tid);
	CHECK_CALL("the fd table of a thread", fcntl(reports[1], F_GETFD));
	return NULL;
}

static void set_threads(int count)
{
	pthread_attr_t small;

	pthread_attr_init(&small);
	pthread_attr_setstacksize(&small, 64 << 10);
	for (; worker_count < count; worker_count++) {
		struct worker *one = &workers[worker_count];

		sem_init(&one->end, 0, 0);
		CHECK_EQUAL("pthread_create", pthread_create(&one->thread, &small, work, one), 0);
	}
	while (worker_count > count) {
		sem_post(&workers[--worker_count].end);
		pthread_join(workers[worker_count].thread, NULL);
	}
}

/* Maps a new file that has no file descriptor. */
static void *map_file(void *address, uint64_t seed)
{
	char path[PATH_MAX + 32];
	int fd;

	snprintf(path, sizeof(path), "%s.%d", check.log, (int)seed);
	fd = CHECK_CALL("open", open(path, O_WRONLY | O_CREAT, 0600));
	check_write_at(fd, seed, 0, PAGE);
	close(fd);
	fd = CHECK_CALL("open", open(path, O_RDONLY));
	address = mmap(address, PAGE, PROT_READ, MAP_PRIVATE | (address ? MAP_FIXED : 0), fd, 0);
	CHECK(address != MAP_FAILED, "mmap: %m");
	close(fd);
	return address;
}

static bool has_signal(const struct timespec *timeout)
{
	sigset_t set;

	sigemptyset(&set);
	sigaddset(&set, SIGUSR1);
	return sigtimedwait(&set, NULL, timeout) == SIGUSR1;
}

static void report_and_wait(void)
{
	CHECK_EQUAL("write", write(reports[1], "", 1), 1);
	CHECK(has_signal(NULL), "sigtimedwait: %m");
}

static void await_reports(int count)
{
	for (char byte; count; count--)
		CHECK_EQUAL("read", read(reports[0], &byte, 1), 1);
}

static void reap(enum role role)
{
	int status;

	CHECK_EQUAL("waitpid", waitpid(pids[role], &status, 0), pids[role]);
	CHECK_EQUAL("status of a child", status, 0);
}

static void spawn(enum role role)
{
	uint64_t seed = role;
	void *memory, *file;
	pid_t session;

	if (CHECK_CALL("fork", fork()))
		return;
	pids[role] = getpid();
	close(check.ready_fd);
	if (role == EXITS)
		spawn(ORPHAN);
	check_fill(memory = malloc(SIZE), SIZE, role);
	file = map_file(NULL, seed);
	if (role == STAYS || role == ORPHAN || role == REPLACES_THREADS)
		set_threads(6);
	if (role != NEW)
		report_and_wait();
	switch (role) {
	case EXITS:
		_exit(0);
	case LEADS:
		CHECK_CALL("setsid", setsid());
		break;
	case REPLACES_THREADS:
	case STARTS_THREADS:
		set_threads(2);
		set_threads(4);
		break;
	case REMAPS:
		map_file(file, seed = 100);
		CHECK_CALL("dup2", dup2(reports[1], HIGH_FD));
		break;
	default:
		break;
	}
	session = getsid(0);
	report_and_wait();
	check_filled("memory", memory, SIZE, role);
	check_filled("the mapped file", file, PAGE, seed);
	CHECK_EQUAL("parent", getppid(), check.pid);
	CHECK_EQUAL("session", getsid(0), session);
	CHECK_EQUAL("threads", check_status("/proc/self/status", "Threads", 10), worker_count + 1);
	for (int fd = reports[1] + 1; fd < 2 * HIGH_FD; fd++)
		CHECK((fcntl(fd, F_GETFD) >= 0) == (role == REMAPS && fd == HIGH_FD), "fd %d of child %d", fd, role);
	set_threads(0);
	_exit(0);
}

int main(int argc, char **argv)
{
	sigset_t set;

	check_begin(argc, argv, "changing_tree");
	CHECK_CALL("prctl", prctl(PR_SET_CHILD_SUBREAPER, 1));
	CHECK_CALL("pipe", pipe(reports));
	pids = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	sigemptyset(&set);
	sigaddset(&set, SIGUSR1);
	sigprocmask(SIG_BLOCK, &set, NULL);
	for (enum role role = STAYS; role < ORPHAN; role++)
		spawn(role);
	await_reports(NEW);
	check_ready();
	while (!check_turn()) {
		if (!has_signal(&(struct timespec){ 0 }))
			continue;
		for (enum role role = STAYS; role < NEW; role++)
			kill(pids[role], SIGUSR1);
		reap(EXITS);
		spawn(NEW);
		await_reports(NEW);
		set_threads(check_number("threads", 0));
		check_log("CHANGED");
	}
	set_threads(0);
	for (enum role role = STAYS; role <= NEW; role++) {
		if (role != EXITS) {
			kill(pids[role], SIGUSR1);
			reap(role);
		}
	}
	check_done(1);
}
