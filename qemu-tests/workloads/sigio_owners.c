/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Whom open files signal (F_SETOWN, F_SETSIG, O_ASYNC), and leases to read and to write. Every turn makes each of them
 * signal; at the end the leases are broken.
 */
#include "check.h"
#include <signal.h>
#include <sys/socket.h>

/* The last was told to signal by a user who may not. */
enum { BY_PROCESS, BY_THREAD, BY_GROUP, BY_NOBODY, PAIRS };
enum { UID = 1000, EUID = 1001 };

#ifndef F_GETOWNER_UIDS
#define F_GETOWNER_UIDS 17
#endif

static struct {
	int reader, writer, signal;
	struct f_owner_ex owner;
	uid_t users[2];
} pairs[PAIRS];
static int quiet;

/* A lease to read, of a file without a name, is against who opens the file for writing, one to write against everybody. */
static struct {
	int fd, kind, breaker;
} leases[] = { { .kind = F_RDLCK, .breaker = O_WRONLY }, { .kind = F_WRLCK, .breaker = O_RDONLY } };
enum { LEASES = sizeof(leases) / sizeof(leases[0]) };

static void own(int which, int signal, int kind, pid_t number)
{
	int fd = pairs[which].reader;
	struct f_owner_ex owner = { .type = kind, .pid = number };

	pairs[which].signal = signal;
	pairs[which].owner = owner;
	CHECK_CALL("F_SETSIG", fcntl(fd, F_SETSIG, signal));
	CHECK_CALL("F_SETOWN_EX", fcntl(fd, F_SETOWN_EX, &owner));
	CHECK_CALL("F_SETFL", fcntl(fd, F_SETFL, CHECK_CALL("F_GETFL", fcntl(fd, F_GETFL)) | O_ASYNC));
}

/* Waits for a signal of descriptor fd; SIGIO by itself does not tell which. */
static void expect(int signal, int fd, int code)
{
	struct timespec patience = { .tv_sec = 20 };
	siginfo_t info;
	sigset_t set;

	sigemptyset(&set);
	sigaddset(&set, signal ? signal : SIGIO);
	CHECK_CALL("sigtimedwait", sigtimedwait(&set, &info, &patience));
	if (!signal)
		return;
	CHECK_EQUAL("si_fd", info.si_fd, fd);
	CHECK_EQUAL("si_code", info.si_code, code);
}

static void owners(void)
{
	sigset_t waiting;

	for (int i = 0; i < PAIRS; i++) {
		int fd = pairs[i].reader;
		struct f_owner_ex owner;
		uid_t users[2];
		char byte = 'x';

		CHECK_CALL("F_GETOWN_EX", fcntl(fd, F_GETOWN_EX, &owner));
		CHECK_EQUAL("type of the owner", owner.type, pairs[i].owner.type);
		CHECK_EQUAL("owner", owner.pid, pairs[i].owner.pid);
		CHECK_EQUAL("F_GETSIG", fcntl(fd, F_GETSIG), pairs[i].signal);
		CHECK(fcntl(fd, F_GETFL) & O_ASYNC, "pair %d signals no more", i);
		CHECK_CALL("F_GETOWNER_UIDS", fcntl(fd, F_GETOWNER_UIDS, users));
		CHECK_EQUAL("user of the owner", users[0], pairs[i].users[0]);
		CHECK_EQUAL("effective user of the owner", users[1], pairs[i].users[1]);
		CHECK_EQUAL("write", write(pairs[i].writer, &byte, 1), 1);
		if (i != BY_NOBODY)
			expect(pairs[i].signal, fd, POLL_IN);
		CHECK_EQUAL("read", read(fd, &byte, 1), 1);
	}
	CHECK_CALL("sigpending", sigpending(&waiting));
	CHECK(!sigismember(&waiting, pairs[BY_NOBODY].signal), "a user who may not signals");
	CHECK_EQUAL("F_GETSIG of a file", fcntl(quiet, F_GETSIG), SIGUSR2);
	CHECK_EQUAL("F_GETOWN of a file", fcntl(quiet, F_GETOWN), 0);
	for (int i = 0; i < LEASES; i++)
		CHECK_EQUAL("lease", fcntl(leases[i].fd, F_GETLEASE), leases[i].kind);
}

static void take_lease(int which)
{
	char path[PATH_MAX + 8];
	int fd;

	snprintf(path, sizeof(path), "/dev/shm/leased-%d", getpid());
	if (which)
		snprintf(path, sizeof(path), "%s.leased", check.log);
	close(CHECK_CALL("creat", open(path, O_CREAT | O_WRONLY | O_CLOEXEC, 0600)));
	leases[which].fd = fd = CHECK_CALL("open", open(path, (which ? O_RDWR : O_RDONLY) | O_CLOEXEC));
	if (!which)
		CHECK_CALL("unlink", unlink(path));
	CHECK_CALL("F_SETSIG", fcntl(fd, F_SETSIG, SIGRTMIN + 5 + which));
	CHECK_CALL("F_SETLEASE", fcntl(fd, F_SETLEASE, leases[which].kind));
}

/* Who opens the file in a way that the lease is against is held up, and the holder hears of it. */
static void break_lease(int which)
{
	int fd = leases[which].fd, how = leases[which].breaker | O_NONBLOCK | O_CLOEXEC;
	char path[80];

	snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
	CHECK_EQUAL("open against a lease", open(path, how), -1);
	CHECK_EQUAL("errno of open", errno, EWOULDBLOCK);
	expect(SIGRTMIN + 5 + which, fd, POLL_MSG);
	CHECK_CALL("F_SETLEASE", fcntl(fd, F_SETLEASE, F_UNLCK));
	close(CHECK_CALL("open", open(path, how)));
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	int ends[2];
	sigset_t set;

	check_begin(argc, argv, "sigio_owners");
	sigfillset(&set);
	sigprocmask(SIG_BLOCK, &set, NULL);
	/* It may lead a session already. */
	(void)setpgid(0, 0);
	for (int i = 0; i < PAIRS; i++) {
		if (i == BY_THREAD) {
			CHECK_CALL("socketpair", socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends));
		} else {
			CHECK_CALL("pipe", pipe2(ends, O_CLOEXEC));
		}
		pairs[i].reader = ends[0];
		pairs[i].writer = ends[1];
	}
	own(BY_PROCESS, 0, F_OWNER_PID, getpid());
	own(BY_THREAD, SIGRTMIN + 3, F_OWNER_TID, gettid());
	own(BY_GROUP, SIGRTMIN + 4, F_OWNER_PGRP, getpgrp());
	/* The kernel keeps who says it. */
	pairs[BY_NOBODY].users[0] = UID;
	pairs[BY_NOBODY].users[1] = EUID;
	CHECK_CALL("setresuid", setresuid(UID, EUID, 0));
	own(BY_NOBODY, SIGRTMIN + 7, F_OWNER_PID, getpid());
	CHECK_CALL("setresuid", setresuid(0, 0, 0));
	quiet = CHECK_CALL("open", open("/etc/passwd", O_RDONLY | O_CLOEXEC));
	CHECK_CALL("F_SETSIG", fcntl(quiet, F_SETSIG, SIGUSR2));
	for (int i = 0; i < LEASES; i++)
		take_lease(i);
	owners();
	check_ready();
	do {
		owners();
		turns++;
	} while (!check_turn());
	owners();
	for (int i = 0; i < LEASES; i++)
		break_lease(i);
	check_done(turns);
}
