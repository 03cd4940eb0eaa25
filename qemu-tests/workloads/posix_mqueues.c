/* SPDX-License-Identifier: GPL-2.0 */
/*
 * POSIX message queues: messages of many priorities and sizes, a queue that has lost its name, attributes and owners,
 * descriptors of several kinds, an epoll set, calls that wait for messages and for room, processes that are told of messages,
 * and the user who pays for the memory.
 */
#include "check.h"
#include <mqueue.h>
#include <poll.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/syscall.h>

#define MESSAGES 12
#define LARGEST 70000
#define UID 1234
#define GID 2345
#define POSITION 5

enum { VALUE = 0x1234567, LATE = 77 };

/* With a name, without one, empty and without a name, full, and two of whose messages somebody is told. */
static mqd_t named, nameless, empty, full, telling, silent;
/* More open files of the first one. */
static mqd_t reader, writer;
static int set;
static char name[64];
static struct stat at_first;
static pid_t receiver, patient, sender, listener, sharer;
static volatile sig_atomic_t told;
static siginfo_t last;

static void handler(int number, siginfo_t *info, void *context)
{
	(void)number;
	(void)context;
	last = *info;
	told++;
}

static size_t size_of(int index)
{
	return index == 3 ? LARGEST : index == 4 ? 40000 : index * 8;
}

static unsigned int priority_of(int index)
{
	return index == 5 ? MQ_PRIO_MAX - 1 : index % 3;
}

static mqd_t make(const char *of, long most, long size)
{
	struct mq_attr attributes = { .mq_maxmsg = most, .mq_msgsize = size };

	return CHECK_CALL(of, mq_open(of, O_CREAT | O_EXCL | O_RDWR, 0600, &attributes));
}

static mqd_t make_nameless(long most, long size)
{
	char of[64];
	mqd_t queue;

	snprintf(of, sizeof(of), "/pmig-f18-gone-%d", getpid());
	queue = make(of, most, size);
	CHECK_CALL("mq_unlink", mq_unlink(of));
	return queue;
}

static void put(mqd_t queue, unsigned int priority, size_t size, uint64_t seed)
{
	static uint64_t text[LARGEST / 8];

	check_fill(text, size, seed);
	CHECK_CALL("mq_send", mq_send(queue, (char *)text, size, priority));
}

static void take(const char *what, mqd_t queue, unsigned int priority, size_t size, uint64_t seed)
{
	static uint64_t text[LARGEST / 8];
	unsigned int found;

	CHECK_EQUAL(what, CHECK_CALL(what, mq_receive(queue, (char *)text, sizeof(text), &found)), size);
	CHECK_EQUAL(what, found, priority);
	check_filled(what, text, size, seed);
}

static void check_attributes(mqd_t queue, long flags, long most, long size, long count)
{
	struct mq_attr now;

	CHECK_CALL("mq_getattr", mq_getattr(queue, &now));
	CHECK_EQUAL("flags", now.mq_flags, flags);
	CHECK_EQUAL("most messages", now.mq_maxmsg, most);
	CHECK_EQUAL("largest message", now.mq_msgsize, size);
	CHECK_EQUAL("messages", now.mq_curmsgs, count);
}

static void check_told(mqd_t queue, pid_t whom)
{
	struct sigevent event = { .sigev_notify = SIGEV_NONE };
	char text[128] = "", *number;

	CHECK(mq_notify(queue, &event) == -1 && errno == EBUSY, "nobody is told of messages any more");
	CHECK_CALL("pread", pread(queue, text, sizeof(text) - 1, 0));
	number = strstr(text, "NOTIFY_PID:");
	CHECK(number, "no process in %s", text);
	CHECK_EQUAL("who is told", atoi(number + strlen("NOTIFY_PID:")), whom);
}

static void check_owner(void)
{
	struct stat now;

	CHECK_CALL("fstat", fstat(named, &now));
	CHECK_EQUAL("owner", now.st_uid, UID);
	CHECK_EQUAL("group", now.st_gid, GID);
	CHECK_EQUAL("mode", now.st_mode, S_IFREG | 0640);
	CHECK_EQUAL("time", now.st_mtim.tv_sec, at_first.st_mtim.tv_sec);
	CHECK_EQUAL("nanoseconds", now.st_mtim.tv_nsec, at_first.st_mtim.tv_nsec);
}

static void wait_for(const char *what, pid_t pid)
{
	int status;

	CHECK_EQUAL(what, waitpid(pid, &status, 0), pid);
	CHECK_EQUAL(what, status, 0);
}

/* A queue that counts for a user, of the largest kind that is for everybody. */
static void charge(void)
{
	CHECK_CALL("setresuid", setresuid(UID, -1, -1));
	make_nameless(10, 8192);
	CHECK_CALL("setresuid", setresuid(0, -1, -1));
}

/* With a limit that is enough for one of that kind, the user can have no second one. */
static void check_charged(void)
{
	struct mq_attr attributes = { .mq_maxmsg = 10, .mq_msgsize = 8192 };
	struct rlimit limit = { 120000, 120000 };
	pid_t child = CHECK_CALL("fork", fork());

	if (!child) {
		CHECK_CALL("setrlimit", setrlimit(RLIMIT_MSGQUEUE, &limit));
		CHECK_CALL("setresuid", setresuid(UID, UID, UID));
		CHECK(mq_open("/pmig-f18-more", O_CREAT | O_EXCL | O_RDWR, 0600, &attributes) == -1 && errno == EMFILE,
		      "the queue does not count for the user: %s", strerror(errno));
		_exit(0);
	}
	wait_for("the user", child);
}

static void start_children(void)
{
	struct timespec end;

	CHECK_CALL("clock_gettime", clock_gettime(CLOCK_REALTIME, &end));
	end.tv_sec += 3600;
	receiver = CHECK_CALL("fork", fork());
	if (!receiver) {
		take("what comes late", empty, 7, 40, LATE);
		_exit(0);
	}
	patient = CHECK_CALL("fork", fork());
	if (!patient) {
		uint64_t text[8];

		CHECK_EQUAL("mq_timedreceive", mq_timedreceive(empty, (char *)text, sizeof(text), NULL, &end), 16);
		check_filled("what comes in time", text, 16, LATE + 1);
		_exit(0);
	}
	sender = CHECK_CALL("fork", fork());
	if (!sender) {
		put(full, 9, 32, 6);
		_exit(0);
	}
	listener = CHECK_CALL("fork", fork());
	if (!listener) {
		struct sigevent event = { .sigev_notify = SIGEV_NONE };

		CHECK_CALL("mq_notify", mq_notify(silent, &event));
		for (;;)
			pause();
	}
	/* Has the same open file of the first queue. */
	sharer = CHECK_CALL("fork", fork());
	if (!sharer) {
		struct mq_attr wanted = { .mq_flags = O_NONBLOCK };
		sigset_t set;
		int number;

		sigemptyset(&set);
		sigaddset(&set, SIGUSR1);
		sigwait(&set, &number);
		CHECK_CALL("mq_setattr", mq_setattr(named, &wanted, NULL));
		_exit(0);
	}
}

/* Until each child waits as it is to, and one is told of messages. */
static void await_children(void)
{
	char text[128];

	do {
		check_sleep(1);
		memset(text, 0, sizeof(text));
		CHECK_CALL("pread", pread(silent, text, sizeof(text) - 1, 0));
	} while (!check_sleeps_in(receiver, SYS_mq_timedreceive) || !check_sleeps_in(patient, SYS_mq_timedreceive) ||
		 !check_sleeps_in(sender, SYS_mq_timedsend) || strstr(text, "NOTIFY_PID:0"));
}

int main(int argc, char **argv)
{
	struct rlimit unlimited = { RLIM_INFINITY, RLIM_INFINITY };
	struct sigaction action = { .sa_sigaction = handler, .sa_flags = SA_SIGINFO | SA_RESTART };
	struct sigevent event = { .sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGRTMIN + 3, .sigev_value.sival_int = VALUE };
	unsigned long turns = 0;
	struct epoll_event ready;
	char silent_name[64];
	sigset_t blocked;
	struct stat st;

	check_begin(argc, argv, "posix_mqueues");
	CHECK_CALL("setrlimit", setrlimit(RLIMIT_MSGQUEUE, &unlimited));
	CHECK_CALL("sigaction", sigaction(SIGRTMIN + 3, &action, NULL));
	sigemptyset(&blocked);
	sigaddset(&blocked, SIGUSR1);
	sigprocmask(SIG_BLOCK, &blocked, NULL);
	/* Larger than the limits that there are for others than root. */
	snprintf(name, sizeof(name), "/pmig-f18-%d", getpid());
	snprintf(silent_name, sizeof(silent_name), "/pmig-f18 silent\n-%d", getpid());
	named = make(name, 20, LARGEST);
	nameless = make_nameless(3, 100);
	empty = make_nameless(10, 64);
	full = make_nameless(1, 64);
	telling = make_nameless(2, 8);
	silent = make(silent_name, 2, 8);
	for (int i = 0; i < MESSAGES; i++)
		put(named, priority_of(i), size_of(i), i);
	put(nameless, 4, 96, 96);
	put(full, 1, 64, 5);
	reader = CHECK_CALL("mq_open", mq_open(name, O_RDONLY | O_NONBLOCK));
	writer = CHECK_CALL("mq_open", mq_open(name, O_WRONLY));
	CHECK_CALL("F_SETFD", fcntl(writer, F_SETFD, 0));
	CHECK_EQUAL("lseek", lseek(reader, POSITION, SEEK_SET), POSITION);
	CHECK_CALL("fchown", fchown(named, UID, GID));
	CHECK_CALL("fchmod", fchmod(named, 0640));
	CHECK_CALL("fstat", fstat(named, &at_first));
	charge();
	check_charged();
	set = CHECK_CALL("epoll_create1", epoll_create1(0));
	CHECK_CALL("epoll_ctl", epoll_ctl(set, EPOLL_CTL_ADD, reader, &(struct epoll_event){ .events = EPOLLIN }));
	start_children();
	CHECK_CALL("mq_notify", mq_notify(telling, &event));
	await_children();
	check_ready();

	do {
		struct pollfd entries[] = { { .fd = reader, .events = POLLIN }, { .fd = empty, .events = POLLIN } };

		check_attributes(named, 0, 20, LARGEST, MESSAGES);
		check_attributes(reader, O_NONBLOCK, 20, LARGEST, MESSAGES);
		check_attributes(nameless, 0, 3, 100, 1);
		check_attributes(empty, 0, 10, 64, 0);
		check_attributes(full, 0, 1, 64, 1);
		check_owner();
		CHECK_EQUAL("position", lseek(reader, 0, SEEK_CUR), POSITION);
		CHECK_EQUAL("F_GETFD", fcntl(reader, F_GETFD), FD_CLOEXEC);
		CHECK_EQUAL("F_GETFD", fcntl(writer, F_GETFD), 0);
		CHECK_EQUAL("F_GETFL", fcntl(writer, F_GETFL) & O_ACCMODE, O_WRONLY);
		CHECK_EQUAL("poll", poll(entries, 2, 0), 1);
		CHECK_EQUAL("epoll_wait", epoll_wait(set, &ready, 1, 0), 1);
		check_told(telling, getpid());
		check_told(silent, listener);
		CHECK_EQUAL("signals", told, 0);
		CHECK_EQUAL("children", waitpid(-1, NULL, WNOHANG), 0);
		turns++;
	} while (!check_turn());

	CHECK_CALL("fstat", fstat(reader, &at_first));
	CHECK_CALL("mq_open", close(CHECK_CALL("mq_open", mq_open(name, O_RDONLY))));
	CHECK_EQUAL("a reader", mq_send(reader, "x", 1, 0), -1);
	CHECK_EQUAL("a writer", mq_receive(writer, (char *)&st, LARGEST, NULL), -1);
	put(writer, 1, 24, 99);
	take("the most urgent", reader, MQ_PRIO_MAX - 1, size_of(5), 5);
	for (unsigned int priority = 3; priority-- > 0;) {
		for (int i = 0; i < MESSAGES; i++)
			if (i != 5 && priority_of(i) == priority)
				take("a message in order", named, priority, size_of(i), i);
		if (priority == 1)
			take("the last of its priority", named, 1, 24, 99);
	}
	CHECK(mq_receive(reader, (char *)&st, LARGEST, NULL) == -1 && errno == EAGAIN, "the reader waits");
	CHECK_EQUAL("epoll_wait", epoll_wait(set, &ready, 1, 0), 0);
	check_charged();
	kill(sharer, SIGUSR1);
	wait_for("the sharer", sharer);
	check_attributes(named, O_NONBLOCK, 20, LARGEST, 0);
	take("the queue without a name", nameless, 4, 96, 96);
	take("the full queue", full, 1, 64, 5);
	take("the one that waited for room", full, 9, 32, 6);
	wait_for("the sender", sender);
	/* Who has waited longer gets the first one: nobody knows who that is. */
	kill(patient, SIGSTOP);
	CHECK_EQUAL("waitpid", waitpid(patient, NULL, WUNTRACED), patient);
	put(empty, 7, 40, LATE);
	wait_for("the receiver", receiver);
	kill(patient, SIGCONT);
	put(empty, 0, 16, LATE + 1);
	wait_for("the patient receiver", patient);
	put(telling, 0, 8, 1);
	CHECK_EQUAL("signals", told, 1);
	CHECK_EQUAL("signal", last.si_signo, SIGRTMIN + 3);
	CHECK_EQUAL("code", last.si_code, SI_MESGQ);
	CHECK_EQUAL("value", last.si_value.sival_int, VALUE);
	CHECK_CALL("mq_notify", mq_notify(telling, &event));
	kill(listener, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(listener, NULL, 0), listener);
	CHECK_CALL("mq_notify", mq_notify(silent, &event));
	CHECK_CALL("mq_unlink", mq_unlink(name));
	CHECK_CALL("mq_unlink", mq_unlink(silent_name));
	check_done(turns);
}
