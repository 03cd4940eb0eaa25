/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Threads with descriptors, or directories, of their own, and threads that share such. Each looks all the time at what
 * it has under the numbers and names that all of them use.
 */
#include "check.h"
#include <sched.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/inotify.h>
#include <sys/socket.h>
#include <sys/syscall.h>

enum {
	/* Numbers that everybody has, for different files. */
	FILE_FD = 100, PIPE_IN, PIPE_OUT, EVENT_FD, SET_FD, SOCKET_FD, PEER_FD, PID_FD, WATCH_FD, STAT_FD,
	LOCK_BYTE = 1000,
};

/* What a thread has in common with others: whoever has the same names has the same things. */
struct way {
	const char *name;
	/* Who makes it; what it parts with then. */
	int maker, parts;
	const char *files, *place;
	mode_t mask;
};

static const struct way ways[] = {
	{ "first", -1, 0, "common", "common", 022 },
	{ "second", 0, 0, "common", "common", 022 },
	{ "own files", 0, CLONE_FILES, "a", "common", 022 },
	{ "the same files", 2, 0, "a", "common", 022 },
	{ "own place", 0, CLONE_FS, "common", "b", 027 },
	{ "the same place", 4, CLONE_FILES, "b", "b", 027 },
	{ "both", 2, CLONE_FILES | CLONE_FS, "d", "d", 077 },
	{ "both again", 6, 0, "d", "d", 077 },
	{ "files of both", 6, CLONE_FS, "d", "e", 0 },
};
enum { THREADS = sizeof(ways) / sizeof(*ways) };

static atomic_int there, checked[THREADS];
static atomic_bool closing;
static int lock_file;

static void path_of(char *path, const char *what, const char *name)
{
	snprintf(path, PATH_MAX + 60, "%s.%s-%s", check.log, what, name);
}

static void put(int from, int to)
{
	CHECK_CALL("dup2", dup2(from, to));
	close(from);
}

/* Opens what belongs to a table: its first thread does so. */
static void open_files(const char *name)
{
	struct epoll_event event = { .events = EPOLLIN, .data.u64 = name[0] };
	struct flock lock = { .l_type = F_WRLCK, .l_start = LOCK_BYTE + name[0], .l_len = 1 };
	char path[PATH_MAX + 60];
	int pair[2];

	/* The starter waits until nobody can write to it any more. */
	if (gettid() != getpid())
		close(check.ready_fd);
	path_of(path, "files", name);
	put(CHECK_CALL("open", open(path, O_RDWR | O_CREAT | O_TRUNC, 0600)), FILE_FD);
	CHECK_EQUAL("write", write(FILE_FD, name, strlen(name)), (ssize_t)strlen(name));
	CHECK_CALL("pipe", pipe(pair));
	put(pair[0], PIPE_IN);
	put(pair[1], PIPE_OUT);
	CHECK_EQUAL("write", write(PIPE_OUT, name, strlen(name)), (ssize_t)strlen(name));
	put(CHECK_CALL("eventfd", eventfd(name[0], EFD_NONBLOCK)), EVENT_FD);
	put(CHECK_CALL("epoll_create", epoll_create1(0)), SET_FD);
	CHECK_CALL("epoll_ctl", epoll_ctl(SET_FD, EPOLL_CTL_ADD, PIPE_IN, &event));
	CHECK_CALL("socketpair", socketpair(AF_UNIX, SOCK_STREAM, 0, pair));
	put(pair[0], SOCKET_FD);
	put(pair[1], PEER_FD);
	CHECK_EQUAL("write", write(PEER_FD, name, 1), 1);
	put(CHECK_CALL("pidfd_open", (int)syscall(SYS_pidfd_open, getpid(), 0)), PID_FD);
	put(CHECK_CALL("inotify_init", inotify_init1(IN_NONBLOCK)), WATCH_FD);
	CHECK_CALL("inotify_add_watch", inotify_add_watch(WATCH_FD, path, IN_DELETE_SELF));
	put(CHECK_CALL("open", open("/proc/self/stat", O_RDONLY)), STAT_FD);
	/* Locks belong to tables, not to processes. */
	CHECK_CALL("F_SETLK", fcntl(lock_file, F_SETLK, &lock));
}

static void check_files(const struct way *way)
{
	struct ucred peer = { 0 };
	socklen_t length = sizeof(peer);
	struct epoll_event event;
	char text[16] = "", path[PATH_MAX + 60], now[PATH_MAX + 60] = "", link[40];
	struct stat st, own;

	CHECK_EQUAL("pread", pread(FILE_FD, text, sizeof(text), 0), (ssize_t)strlen(way->files));
	CHECK(!strcmp(text, way->files), "%s: its file is that of %s", way->name, text);
	path_of(path, "files", way->files);
	snprintf(link, sizeof(link), "/proc/thread-self/fd/%d", FILE_FD);
	CHECK_CALL("readlink", readlink(link, now, sizeof(now) - 1));
	CHECK(!strcmp(now, path), "%s: expected %s, got %s", way->name, path, now);
	/* Pipes have new numbers after a move, which may come between two looks: then the third has them too. */
	CHECK_CALL("fstat", fstat(PIPE_IN, &st));
	CHECK_CALL("fstat", fstat(PIPE_OUT, &own));
	if (st.st_ino != own.st_ino)
		CHECK_CALL("fstat", fstat(PIPE_IN, &st));
	CHECK_EQUAL("the pipe", st.st_ino, own.st_ino);
	CHECK_EQUAL("epoll_wait", epoll_wait(SET_FD, &event, 1, 0), 1);
	CHECK_EQUAL("epoll data", event.data.u64, way->files[0]);
	CHECK_CALL("SO_PEERCRED", getsockopt(SOCKET_FD, SOL_SOCKET, SO_PEERCRED, &peer, &length));
	CHECK_EQUAL("peer", peer.pid, getpid());
	CHECK_EQUAL("recv", recv(SOCKET_FD, text, 1, MSG_PEEK | MSG_DONTWAIT), 1);
	CHECK_EQUAL("byte", text[0], way->files[0]);
	CHECK_CALL("pidfd_send_signal", syscall(SYS_pidfd_send_signal, PID_FD, 0, NULL, 0));
	CHECK(pread(STAT_FD, text, sizeof(text) - 1, 0) > 0, "stat: %s", strerror(errno));
	CHECK_EQUAL("stat", atoi(text), getpid());
	CHECK_EQUAL("inotify", read(WATCH_FD, now, sizeof(now)), -1);
	CHECK_EQUAL("inotify", errno, EAGAIN);
	for (int i = 0; i < THREADS; i++) {
		struct flock lock = { .l_type = F_WRLCK, .l_start = LOCK_BYTE + ways[i].files[0], .l_len = 1 };
		bool is_own = !strcmp(ways[i].files, way->files);

		CHECK_CALL("F_GETLK", fcntl(lock_file, F_GETLK, &lock));
		CHECK(lock.l_type == (is_own ? F_UNLCK : F_WRLCK), "%s: the lock of %s is %d", way->name, ways[i].name,
		      lock.l_type);
	}
}

static void check_place(const struct way *way)
{
	char path[PATH_MAX + 60], now[PATH_MAX + 60];

	path_of(path, "place", way->place);
	CHECK(getcwd(now, sizeof(now)), "getcwd: %s", strerror(errno));
	CHECK(!strcmp(now, path), "%s: expected %s, got %s", way->name, path, now);
	CHECK(!access(way->place, F_OK), "%s: %s: %s", way->name, way->place, strerror(errno));
	CHECK_EQUAL(way->name, check_status("/proc/thread-self/status", "Umask", 8), way->mask);
}

static void *work(void *argument);

static void begin(int number)
{
	const struct way *way = &ways[number];
	bool has_files = number, has_place = number;
	char path[PATH_MAX + 60];
	pthread_t id;

	CHECK_CALL("unshare", unshare(way->parts));
	for (int i = 0; i < number; i++) {
		has_files = has_files && strcmp(ways[i].files, way->files);
		has_place = has_place && strcmp(ways[i].place, way->place);
	}
	if (!number || has_files)
		open_files(way->files);
	if (!number || has_place) {
		path_of(path, "place", way->place);
		CHECK(!mkdir(path, 0700) || errno == EEXIST, "%s: %s", path, strerror(errno));
		CHECK_CALL("chdir", chdir(path));
		close(CHECK_CALL("open", open(way->place, O_WRONLY | O_CREAT | O_CLOEXEC, 0600)));
		umask(way->mask);
	}
	there++;
	for (int i = 1; i < THREADS; i++)
		if (ways[i].maker == number) {
			CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, work, (void *)(intptr_t)i), 0);
			/* One after the other, so that nobody copies what is half made. */
			while (there <= i)
				check_sleep(1);
		}
}

static void *work(void *argument)
{
	int number = (intptr_t)argument;

	while (there < number)
		check_sleep(1);
	begin(number);
	while (there < THREADS)
		check_sleep(1);
	while (!closing) {
		check_files(&ways[number]);
		check_place(&ways[number]);
		checked[number]++;
		check_sleep(20);
	}
	checked[number] = -1;
	/* With its end its locks would go, which others may still look for. */
	for (;;)
		pause();
	return NULL;
}

int main(int argc, char **argv)
{
	char path[PATH_MAX + 60];
	unsigned long turns = 0;

	check_begin(argc, argv, "unshared_tables");
	path_of(path, "locks", "all");
	lock_file = CHECK_CALL("open", open(path, O_RDWR | O_CREAT, 0600));
	begin(0);
	for (int i = 1; i < THREADS; i++)
		while (!checked[i])
			check_sleep(1);
	check_ready();
	do {
		check_files(&ways[0]);
		check_place(&ways[0]);
		turns++;
	} while (!check_turn());
	for (int i = 1; i < THREADS; i++)
		for (int before = checked[i]; checked[i] == before;)
			check_sleep(1);
	closing = true;
	for (int i = 1; i < THREADS; i++)
		while (checked[i] >= 0)
			check_sleep(1);
	check_done(turns);
}
