// SPDX-License-Identifier: GPL-2.0
/*
 * Changes its state without pause on the second CPU, and checks the result of every system call. Each kind of change has a child.
 *
 *   movable=0  the kinds whose states are mostly refused, in place of the others
 */
#include "check.h"
#include <linux/aio_abi.h>
#include <linux/io_uring.h>
#include <netinet/in.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/inotify.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>

#define PAGE 4096
#define RIGHTS 200
#define CALL(call) CHECK_CALL(#call, call)

static void pass_descriptors(void)
{
	static int pair[2], files[RIGHTS];
	union {
		struct cmsghdr header;
		char space[CMSG_SPACE(sizeof(files))];
	} control = { .header = { CMSG_LEN(sizeof(files)), SOL_SOCKET, SCM_RIGHTS } };
	char bytes[2] = "xy";
	struct iovec vector = { bytes, sizeof(bytes) };
	struct msghdr message = { .msg_iov = &vector, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof(control) };

	if (!pair[0]) {
		CALL(socketpair(AF_UNIX, SOCK_STREAM, 0, pair));
		for (int i = 0; i < RIGHTS; i++)
			files[i] = CALL(open("/dev/null", O_RDONLY));
	}
	memcpy(CMSG_DATA(&control.header), files, sizeof(files));
	for (int i = 0; i < 3; i++)
		CHECK_EQUAL("sendmsg", sendmsg(pair[0], &message, 0), 2);
	/* The first byte takes the descriptors out of a message that stays in the queue. */
	for (int i = 0; i < 6; i++) {
		CHECK_EQUAL("recv", recv(pair[1], bytes, 1, 0), 1);
		CHECK_EQUAL("the byte", bytes[0], "xy"[i % 2]);
	}
}

static void open_and_close(void)
{
	struct epoll_event event = { .events = EPOLLIN };
	int fds[7];

	CALL(pipe(fds));
	fds[2] = CALL(open("/etc/passwd", O_RDONLY));
	fds[3] = CALL(eventfd(0, 0));
	fds[4] = CALL(memfd_create("races", 0));
	fds[5] = CALL(epoll_create1(0));
	fds[6] = CALL(fcntl(fds[2], F_DUPFD, 300));
	CALL(epoll_ctl(fds[5], EPOLL_CTL_ADD, fds[3], &event));
	CHECK_EQUAL("write", write(fds[1], "x", 1), 1);
	CALL(dup2(fds[4], fds[2]));
	CALL(chdir("/etc"));
	CALL(chdir("/"));
	for (int i = 0; i < 7; i++)
		CALL(close(fds[i]));
}

static void map_and_remap(void)
{
	static uint64_t seed;
	int file = CALL(open("/etc/passwd", O_RDONLY));
	char *text = CALL(mmap(NULL, PAGE, PROT_READ, MAP_PRIVATE, file, 0));
	char *own = CALL(mmap(NULL, 4 * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));

	CALL(close(file));
	check_fill(own, 4 * PAGE, ++seed);
	own = CALL(mremap(own, 4 * PAGE, 64 * PAGE, MREMAP_MAYMOVE));
	CALL(mprotect(own + PAGE, PAGE, PROT_READ));
	check_filled("remapped memory", own, 4 * PAGE, seed);
	CHECK(!memcmp(text, "root:", 5), "the mapped file has other bytes");
	CALL(munmap(own, 64 * PAGE));
	CALL(munmap(text, PAGE));
}

static void reap(pid_t child)
{
	int status;

	CHECK_EQUAL("waitpid", waitpid(child, &status, 0), child);
	CHECK_EQUAL("the status of a child", status, 0);
}

/* A thread that executes a program takes the place of the first one, which is released. */
static void *execute(void *is_wanted)
{
	if (is_wanted)
		CALL(execl("/proc/self/exe", "races", NULL));
	return NULL;
}

static void run_thread(bool executes)
{
	pthread_t thread;

	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, execute, (void *)executes), 0);
	CHECK_EQUAL("pthread_join", pthread_join(thread, NULL), 0);
}

static void fork_and_execute(void)
{
	for (int kind = 0; kind < 3; kind++) {
		pid_t child = CALL(fork());

		if (!child) {
			if (kind == 1)
				execute(&kind);
			run_thread(kind == 2);
			_exit(0);
		}
		reap(child);
	}
	run_thread(false);
}

/* Listens on a free name, connects, accepts one of two connections and stops listening. */
static void connect_once(int family, int protocol)
{
	struct sockaddr_storage name = { .ss_family = family };
	socklen_t length = family == AF_UNIX ? sizeof(sa_family_t) : sizeof(struct sockaddr_in);
	struct linger reset = { .l_onoff = 1 };
	int fds[4];

	if (family == AF_INET)
		((struct sockaddr_in *)&name)->sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	fds[0] = CALL(socket(family, SOCK_STREAM, protocol));
	CALL(bind(fds[0], (void *)&name, length));
	length = sizeof(name);
	CALL(getsockname(fds[0], (void *)&name, &length));
	CALL(listen(fds[0], 4));
	for (int i = 1; i < 3; i++) {
		fds[i] = CALL(socket(family, SOCK_STREAM, 0));
		/* No port stays in TIME_WAIT. */
		CALL(setsockopt(fds[i], SOL_SOCKET, SO_LINGER, &reset, sizeof(reset)));
		CALL(connect(fds[i], (void *)&name, length));
		CHECK_EQUAL("send", send(fds[i], "x", 1, 0), 1);
	}
	fds[3] = CALL(accept(fds[0], NULL, NULL));
	CALL(shutdown(fds[0], SHUT_RDWR));
	for (int i = 0; i < 4; i++)
		CALL(close(fds[i]));
}

static void connect_and_accept(void)
{
	connect_once(AF_UNIX, 0);
	connect_once(AF_INET, 0);
	/* The debug kernel is built without MPTCP. */
	if (!access("/proc/sys/net/mptcp", F_OK))
		connect_once(AF_INET, IPPROTO_MPTCP);
}

static void make_objects(void)
{
	struct sigevent silent = { .sigev_notify = SIGEV_NONE };
	struct io_uring_params parameters = {};
	int master = CALL(open("/dev/ptmx", O_RDWR | O_NOCTTY)), slave, ring;
	timer_t timer;

	CALL(unlockpt(master));
	slave = CALL(ioctl(master, TIOCGPTPEER, O_RDWR | O_NOCTTY));
	CALL(timer_create(CLOCK_MONOTONIC, &silent, &timer));
	ring = CALL(syscall(SYS_io_uring_setup, 4, &parameters));
	CALL(syscall(SYS_io_uring_register, ring, IORING_REGISTER_FILES, &slave, 1));
	CALL(syscall(SYS_io_uring_register, ring, IORING_UNREGISTER_FILES, NULL, 0));
	CALL(timer_delete(timer));
	CALL(close(ring));
	CALL(close(master));
	CALL(close(slave));
}

/* These are freed after a grace period, which their owner waits for. */
static void make_slow_objects(void)
{
	int watcher = CALL(inotify_init());
	aio_context_t context = 0;

	CALL(inotify_add_watch(watcher, "/etc", IN_CREATE));
	CALL(syscall(SYS_io_setup, 4, &context));
	CALL(syscall(SYS_io_destroy, context));
	CALL(close(watcher));
}

static const struct {
	void (*change)(void);
	bool is_movable;
} kinds[] = {
	{ pass_descriptors, true },    { open_and_close, true }, { map_and_remap, true },      { fork_and_execute, true },
	{ connect_and_accept, false }, { make_objects, false },	 { make_slow_objects, false },
};

#define KINDS (sizeof(kinds) / sizeof(*kinds))

int main(int argc, char **argv)
{
	sigset_t ending, pending;
	pid_t children[KINDS];
	unsigned count = 0;
	cpu_set_t second;

	/* As the program that execute() runs. */
	if (argc == 1)
		return 0;
	check_begin(argc, argv, "races");
	/* Not by shared memory, for which each child alone would be refused. */
	sigemptyset(&ending);
	sigaddset(&ending, SIGURG);
	CALL(sigprocmask(SIG_BLOCK, &ending, NULL));
	CPU_ZERO(&second);
	CPU_SET(1, &second);
	for (unsigned i = 0; i < KINDS; i++) {
		if (kinds[i].is_movable != check_number("movable", 1))
			continue;
		children[count] = CALL(fork());
		if (children[count]) {
			check_log("CHILD %d", children[count++]);
			continue;
		}
		close(check.ready_fd);
		CALL(sched_setaffinity(0, sizeof(second), &second));
		do {
			kinds[i].change();
			CALL(sigpending(&pending));
		} while (!sigismember(&pending, SIGURG));
		_exit(0);
	}
	check_ready();
	while (!check_turn())
		;
	for (unsigned i = 0; i < count; i++) {
		CALL(kill(children[i], SIGURG));
		reap(children[i]);
	}
	check_done(count);
}
