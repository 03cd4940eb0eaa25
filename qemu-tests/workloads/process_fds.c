/* SPDX-License-Identifier: GPL-2.0 */
/*
 * pidfds of processes that live, that have ended, and that are gone; of threads; of itself; shared with a child; in
 * epoll sets. Afterwards each is a handle on the same process as before.
 */
#include "check.h"
#include <poll.h>
#include <signal.h>
#include <sys/ioctl.h>
#include <sys/epoll.h>
#include <sys/syscall.h>

#define PIDFD_THREAD_ O_EXCL
#define GET_INFO 0xc058ff0bul
#define INFO_PID 1
#define INFO_EXIT 8
#define NO_STATUS -1
#define KCMP_FILE_ 0
#ifndef P_PIDFD
#define P_PIDFD 3
#endif

struct info {
	uint64_t mask, cgroup;
	uint32_t pid, tgid, ppid, users[8];
	int32_t exit_code;
	uint32_t dump[4];
	uint64_t supported;
};

enum { CHILD, ENDED, SELF, OF_THREAD, WAITING, GONE, GONE_AGAIN, KILLED, THREAD_GONE, COUNT };

static int fds[COUNT], set;
static ino_t numbers[COUNT];
static pid_t child, ended, waiting, thread;
static atomic_bool closing;

static int open_pidfd(pid_t pid, int flags)
{
	return CHECK_CALL("pidfd_open", (int)syscall(SYS_pidfd_open, pid, flags));
}

static int send_signal(int fd, int number)
{
	return syscall(SYS_pidfd_send_signal, fd, number, NULL, 0);
}

static struct info info_of(int fd)
{
	struct info info = { .mask = INFO_EXIT };
	char path[40], line[200];
	FILE *file;

	if (!ioctl(fd, GET_INFO, &info))
		return info;
	/* Linux 6.12 lacks it, and keeps no exit status. */
	CHECK(errno == ENOTTY || errno == EINVAL, "PIDFD_GET_INFO: %s", strerror(errno));
	snprintf(path, sizeof(path), "/proc/self/fdinfo/%d", fd);
	/* The last number is that in the innermost PID namespace. */
	file = fopen(path, "re");
	CHECK(file, "%s: %s", path, strerror(errno));
	while (fgets(line, sizeof(line), file))
		if (!strncmp(line, "NSpid:", 6))
			info.pid = atoi(strrchr(line, '\t'));
	fclose(file);
	info.mask = (int)info.pid > 0 ? INFO_PID : INFO_EXIT;
	info.exit_code = NO_STATUS;
	return info;
}

static void check_alive(const char *what, int fd, pid_t pid)
{
	struct pollfd entry = { .fd = fd, .events = POLLIN };
	struct info info = info_of(fd);

	CHECK_EQUAL(what, poll(&entry, 1, 0), 0);
	CHECK(info.mask & INFO_PID && !(info.mask & INFO_EXIT), "%s: mask %#llx", what, (unsigned long long)info.mask);
	CHECK_EQUAL(what, info.pid, pid);
	CHECK_EQUAL(what, send_signal(fd, 0), 0);
}

static void check_gone(const char *what, int fd, int status)
{
	struct pollfd entry = { .fd = fd, .events = POLLIN };
	struct info info = info_of(fd);

	CHECK_EQUAL(what, poll(&entry, 1, 0), 1);
	CHECK_EQUAL(what, entry.revents, POLLIN | POLLHUP);
	CHECK(info.mask & INFO_EXIT && !(info.mask & INFO_PID), "%s: mask %#llx", what, (unsigned long long)info.mask);
	if (info.exit_code != NO_STATUS)
		CHECK_EQUAL(what, info.exit_code, status);
	CHECK(send_signal(fd, 0) == -1 && errno == ESRCH, "%s: it can be signalled: %s", what, strerror(errno));
}

static void check_ended(void)
{
	struct pollfd entry = { .fd = fds[ENDED], .events = POLLIN };
	siginfo_t info = {};

	CHECK_EQUAL("pidfd of an ended child", poll(&entry, 1, 0), 1);
	CHECK_EQUAL("pidfd of an ended child", entry.revents, POLLIN);
	CHECK_CALL("waitid", waitid(P_PIDFD, fds[ENDED], &info, WEXITED | WNOWAIT));
	CHECK_EQUAL("ended child", info.si_pid, ended);
	CHECK_EQUAL("ended child", info.si_status, 9);
}

static ino_t number_of(int fd)
{
	struct stat st;

	CHECK_CALL("fstat", fstat(fd, &st));
	return st.st_ino;
}

/* Service managers know processes again by the numbers of their pidfds. */
static void check_numbers(void)
{
	int fresh = open_pidfd(child, 0);

	for (int i = 0; i < COUNT; i++)
		CHECK_EQUAL("number of a pidfd", number_of(fds[i]), numbers[i]);
	CHECK_EQUAL("number of a new pidfd", number_of(fresh), numbers[CHILD]);
	close(fresh);
	CHECK_EQUAL("two pidfds of one process", numbers[GONE], numbers[GONE_AGAIN]);
	CHECK(numbers[GONE] != numbers[KILLED], "two pidfds of different processes do not differ");
}

static void watch(int fd, uint32_t events, uint64_t data)
{
	struct epoll_event event = { .events = events, .data.u64 = data };

	CHECK_CALL("epoll_ctl", epoll_ctl(set, EPOLL_CTL_ADD, fd, &event));
}

static uint64_t events_of(void)
{
	struct epoll_event event[16];
	int count = CHECK_CALL("epoll_wait", epoll_wait(set, event, 16, 0));
	uint64_t bits = 0;

	for (int i = 0; i < count; i++)
		bits |= 1ull << event[i].data.u64;
	return bits;
}

static void *run(void *unused)
{
	(void)unused;
	thread = syscall(SYS_gettid);
	while (!closing)
		check_sleep(5);
	return NULL;
}

static void *run_shortly(void *fd)
{
	*(int *)fd = open_pidfd(syscall(SYS_gettid), PIDFD_THREAD_);
	return NULL;
}

static void check_all(void)
{
	siginfo_t info = {};

	check_alive("pidfd of a child", fds[CHILD], child);
	check_alive("pidfd of itself", fds[SELF], getpid());
	check_alive("pidfd of a thread", fds[OF_THREAD], thread);
	check_alive("pidfd that does not block", fds[WAITING], waiting);
	CHECK(waitid(P_PIDFD, fds[WAITING], &info, WEXITED) == -1 && errno == EAGAIN, "waitid: %s", strerror(errno));
	check_ended();
	check_gone("pidfd of one that has exited", fds[GONE], 7 << 8);
	check_gone("another one", fds[GONE_AGAIN], 7 << 8);
	check_gone("pidfd of one that was killed", fds[KILLED], SIGTERM);
	check_gone("pidfd of a thread that has ended", fds[THREAD_GONE], 0);
	check_numbers();
	CHECK_EQUAL("F_GETFL", fcntl(fds[WAITING], F_GETFL) & (O_NONBLOCK | O_EXCL), O_NONBLOCK);
	CHECK_EQUAL("F_GETFL", fcntl(fds[OF_THREAD], F_GETFL) & (O_NONBLOCK | O_EXCL), O_EXCL);
	CHECK_EQUAL("F_GETFL", fcntl(fds[SELF], F_GETFL) & (O_NONBLOCK | O_EXCL), 0);
	CHECK_EQUAL("F_GETFD", fcntl(fds[SELF], F_GETFD), FD_CLOEXEC);
	CHECK_EQUAL("one description in both processes",
		    syscall(SYS_kcmp, getpid(), child, KCMP_FILE_, fds[SELF], fds[SELF]), 0);
	/* Level-triggered: those that have ended, each time; nobody else. */
	CHECK_EQUAL("events", events_of(), 1 << ENDED | 1 << GONE | 1 << KILLED);
}

/* Checks its parent, and ends when its parent says so by its pidfd. */
static void be_child(void)
{
	pid_t parent = getppid();
	sigset_t mask;
	siginfo_t info;

	sigemptyset(&mask);
	sigaddset(&mask, SIGUSR1);
	for (;;) {
		struct timespec wait = { 0, 20000000 };

		check_alive("pidfd of the parent", fds[SELF], parent);
		check_gone("pidfd of one that has exited", fds[GONE], 7 << 8);
		if (sigtimedwait(&mask, &info, &wait) == SIGUSR1)
			_exit(33);
	}
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	siginfo_t info = {};
	pthread_t id, other;
	sigset_t mask;
	pid_t gone, killed;
	uint64_t found;

	check_begin(argc, argv, "process_fds");
	sigemptyset(&mask);
	sigaddset(&mask, SIGUSR1);
	CHECK_CALL("sigprocmask", sigprocmask(SIG_BLOCK, &mask, NULL));
	gone = CHECK_CALL("fork", fork());
	if (!gone)
		_exit(7);
	fds[GONE] = open_pidfd(gone, 0);
	fds[GONE_AGAIN] = open_pidfd(gone, O_NONBLOCK);
	CHECK_EQUAL("waitpid", waitpid(gone, NULL, 0), gone);
	killed = CHECK_CALL("fork", fork());
	if (!killed)
		for (;;)
			pause();
	fds[KILLED] = open_pidfd(killed, 0);
	CHECK_CALL("pidfd_send_signal", send_signal(fds[KILLED], SIGTERM));
	CHECK_EQUAL("waitpid", waitpid(killed, NULL, 0), killed);
	fds[SELF] = open_pidfd(getpid(), 0);
	child = CHECK_CALL("fork", fork());
	if (!child)
		be_child();
	fds[CHILD] = open_pidfd(child, 0);
	waiting = CHECK_CALL("fork", fork());
	if (!waiting)
		for (;;)
			pause();
	fds[WAITING] = open_pidfd(waiting, O_NONBLOCK);
	ended = CHECK_CALL("fork", fork());
	if (!ended)
		_exit(9);
	fds[ENDED] = open_pidfd(ended, 0);
	CHECK_CALL("waitid", waitid(P_PID, ended, &info, WEXITED | WNOWAIT));
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, run, NULL), 0);
	while (!*(volatile pid_t *)&thread)
		check_sleep(1);
	fds[OF_THREAD] = open_pidfd(thread, PIDFD_THREAD_);
	CHECK_EQUAL("pthread_create", pthread_create(&other, NULL, run_shortly, &fds[THREAD_GONE]), 0);
	CHECK_EQUAL("pthread_join", pthread_join(other, NULL), 0);
	while (info_of(fds[THREAD_GONE]).mask & INFO_PID)
		check_sleep(1);

	set = CHECK_CALL("epoll_create1", epoll_create1(EPOLL_CLOEXEC));
	watch(fds[CHILD], EPOLLIN | EPOLLET, CHILD);
	watch(fds[WAITING], EPOLLIN, WAITING);
	watch(fds[ENDED], EPOLLIN, ENDED);
	watch(fds[GONE], EPOLLIN, GONE);
	watch(fds[KILLED], EPOLLIN, KILLED);
	for (int i = 0; i < COUNT; i++)
		numbers[i] = number_of(fds[i]);
	check_ready();

	do {
		check_all();
		turns++;
	} while (!check_turn());

	CHECK_CALL("pidfd_send_signal", send_signal(fds[CHILD], SIGUSR1));
	for (int i = 0; !((found = events_of()) & 1 << CHILD) && i < 5000; i++)
		check_sleep(2);
	CHECK(found & 1 << CHILD, "the end of a child is not told");
	CHECK_CALL("waitid", waitid(P_PIDFD, fds[CHILD], &info, WEXITED));
	CHECK_EQUAL("status of the child", info.si_status, 33);
	check_gone("pidfd of the child", fds[CHILD], 33 << 8);
	CHECK_CALL("pidfd_send_signal", send_signal(fds[WAITING], SIGKILL));
	CHECK_EQUAL("waitpid", waitpid(waiting, NULL, 0), waiting);
	check_gone("pidfd of one that was killed now", fds[WAITING], SIGKILL);
	CHECK_CALL("waitid", waitid(P_PIDFD, fds[ENDED], &info, WEXITED));
	check_gone("pidfd of the ended child", fds[ENDED], 9 << 8);
	closing = true;
	pthread_join(id, NULL);
	check_done(turns);
}
