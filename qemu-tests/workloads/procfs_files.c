/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Files that the kernel makes up and that programs keep open: of the process, its thread and its child, of the host, also
 * such as are bound to memory or directories when they are opened; read to their end or not at all.
 *
 *   user=UID   as this user: what a file shows only to root stays hidden
 */
#include "check.h"
#include <grp.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

static volatile uint64_t value;
static volatile pid_t thread_id;
static uid_t user;

/* Those that are read to their end each time, and how they begin. */
static struct {
	const char *path, *start;
	int fd;
} texts[] = {
	{ "/proc/self/status", "Name:\tprocfs_files\n", 0 },
	{ "/proc/thread-self/comm", "procfs_files\n", 0 },
	{ "/proc/self/maps", "0", 0 },
	{ "/proc/self/mountinfo", "", 0 },
	{ "/proc/self/net/dev", "Inter-|", 0 },
	{ "/proc/stat", "cpu ", 0 },
	{ "/proc/meminfo", "MemTotal:", 0 },
	{ "/proc/sys/kernel/ostype", "Linux\n", 0 },
	{ "/sys/kernel/mm/ksm/run", "", 0 },
	{ "/sys/fs/cgroup/cgroup.controllers", "", 0 },
};
/* Some tasks wait for memory for so many microseconds within so many. */
#define TRIGGER "some 150000 2000000"

enum { TEXTS = sizeof(texts) / sizeof(texts[0]) };

static int own_memory, child_memory, child_state, thread_state, threads, place, map, mounts, pressure;

static int open_of(pid_t pid, const char *name, int flags)
{
	char path[100];

	snprintf(path, sizeof(path), "/proc/%d/%s", pid, name);
	return CHECK_CALL(path, open(path, flags));
}

/* Whether the position is where the text has ended. */
static bool read_once(int which, char *text, size_t size)
{
	int fd = texts[which].fd;
	ssize_t length, sum = 0;
	char rest[4096];

	CHECK_EQUAL(texts[which].path, lseek(fd, 0, SEEK_SET), 0);
	length = CHECK_CALL(texts[which].path, read(fd, text, size - 1));
	CHECK(length > 0, "%s is empty", texts[which].path);
	text[length] = 0;
	do {
		sum += length;
		length = CHECK_CALL(texts[which].path, read(fd, rest, sizeof(rest)));
	} while (length);
	return lseek(fd, 0, SEEK_CUR) == sum;
}

/* On another host a text has another length: one that was read to its end just before the program was moved is read again. */
static void read_text(int which, char *text, size_t size)
{
	int tries = 0;

	while (!read_once(which, text, size))
		CHECK(++tries < 10, "%s: the position is not at its end", texts[which].path);
}

static void check_texts(void)
{
	char text[4096];

	for (int i = 0; i < TEXTS; i++) {
		CHECK_EQUAL(texts[i].path, read(texts[i].fd, text, sizeof(text)), 0);
		read_text(i, text, sizeof(text));
		CHECK(!strncmp(text, texts[i].start, strlen(texts[i].start)), "%s begins with %.80s", texts[i].path, text);
	}
}

static void check_memory(pid_t child)
{
	uint64_t word, page = 0;
	char text[100] = "";

	CHECK_EQUAL("own memory", pread(own_memory, &word, 8, (off_t)&value), 8);
	CHECK_EQUAL("own value", word, value);
	word++;
	CHECK_EQUAL("own memory", pwrite(own_memory, &word, 8, (off_t)&value), 8);
	CHECK_EQUAL("own value", value, word);
	CHECK_EQUAL("position", lseek(own_memory, 0, SEEK_CUR), (off_t)&value);
	CHECK_EQUAL("child's memory", pread(child_memory, &word, 8, (off_t)&value), 8);
	CHECK_EQUAL("child's value", word, child);
	CHECK_EQUAL("pagemap", pread(map, &page, 8, (off_t)&value / 4096 * 8), 8);
	CHECK(page >> 63, "the page is not there: %llx", (unsigned long long)page);
	CHECK_EQUAL("number of the page", !(page & ((1ull << 55) - 1)), user != 0);
	CHECK_CALL("child's state", pread(child_state, text, sizeof(text) - 1, 0));
	CHECK_EQUAL("child's PID", atoi(text), child);
	CHECK_CALL("thread's state", pread(thread_state, text, sizeof(text) - 1, 0));
	CHECK_EQUAL("thread's TID", atoi(text), thread_id);
}

static void check_places(pid_t child)
{
	char name[20];
	struct stat st;

	snprintf(name, sizeof(name), "%d", thread_id);
	CHECK_CALL("thread in the list", fstatat(threads, name, &st, 0));
	CHECK_EQUAL("F_GETFL", fcntl(place, F_GETFL), O_PATH);
	CHECK_CALL("from a place", faccessat(place, "stat", R_OK, 0));
	CHECK_EQUAL("F_GETFL", fcntl(child_state, F_GETFL) & ~0100000, O_RDONLY | O_NONBLOCK);
	CHECK_EQUAL("F_GETFD", fcntl(child_memory, F_GETFD), FD_CLOEXEC);
	CHECK_EQUAL("waitpid", waitpid(child, NULL, WNOHANG), 0);
}

/* That mounts have changed is told once; nothing changes them all the time. */
static void check_mounts(int set)
{
	struct pollfd one = { .fd = mounts, .events = POLLPRI };
	struct epoll_event event;

	for (int i = 0; i < 100 && CHECK_CALL("poll", poll(&one, 1, 0)); i++)
		check_sleep(1);
	CHECK_EQUAL("poll", poll(&one, 1, 0), 0);
	while (CHECK_CALL("epoll_wait", epoll_wait(set, &event, 1, 0)))
		CHECK_EQUAL("data", event.data.u64, 5);
}

/* A trigger waits for pressure; without one there is an error. */
static void check_pressure(void)
{
	struct pollfd one = { .fd = pressure, .events = POLLPRI };

	CHECK_CALL("poll", poll(&one, 1, 0));
	CHECK(!(one.revents & ~POLLPRI), "the trigger of pressure is gone: %#x", one.revents);
}

static void *wait_in_thread(void *unused)
{
	thread_id = syscall(SYS_gettid);
	for (;;)
		pause();
	return unused;
}

int main(int argc, char **argv)
{
	struct epoll_event event = { .events = EPOLLPRI | EPOLLET, .data.u64 = 5 };
	unsigned long turns = 0;
	pthread_t thread;
	char name[60], text[4096];
	pid_t child;
	int set;

	check_begin(argc, argv, "procfs_files");
	user = check_number("user", 0);
	if (user) {
		CHECK_CALL("setgroups", setgroups(0, NULL));
		CHECK_CALL("setresgid", setresgid(user, user, user));
		CHECK_CALL("setresuid", setresuid(user, user, user));
		CHECK_CALL("prctl", prctl(PR_SET_DUMPABLE, 1));
	}
	child = CHECK_CALL("fork", fork());
	if (!child) {
		prctl(PR_SET_PDEATHSIG, SIGKILL);
		value = getpid();
		for (;;)
			pause();
	}
	pthread_create(&thread, NULL, wait_in_thread, NULL);
	while (!thread_id)
		check_sleep(1);
	for (int i = 0; i < TEXTS; i++) {
		texts[i].fd = CHECK_CALL(texts[i].path, open(texts[i].path, O_RDONLY));
		read_text(i, text, sizeof(text));
	}
	own_memory = open_of(getpid(), "mem", O_RDWR);
	CHECK_EQUAL("lseek", lseek(own_memory, (off_t)&value, SEEK_SET), (off_t)&value);
	child_memory = open_of(child, "mem", O_RDWR | O_CLOEXEC);
	child_state = open_of(child, "stat", O_RDONLY | O_NONBLOCK);
	snprintf(name, sizeof(name), "task/%d/stat", thread_id);
	thread_state = open_of(getpid(), name, O_RDONLY);
	threads = open_of(getpid(), "task", O_RDONLY | O_DIRECTORY);
	place = open_of(child, "", O_PATH);
	map = open_of(getpid(), "pagemap", O_RDONLY);
	mounts = open_of(getpid(), "mountinfo", O_RDONLY);
	pressure = CHECK_CALL("pressure", open("/proc/pressure/memory", O_RDWR | O_NONBLOCK));
	CHECK_CALL("make a trigger", write(pressure, TRIGGER, sizeof(TRIGGER)));
	set = CHECK_CALL("epoll_create1", epoll_create1(0));
	CHECK_CALL("epoll_ctl", epoll_ctl(set, EPOLL_CTL_ADD, mounts, &event));
	for (uint64_t word = 0; word != (uint64_t)child;)
		CHECK_CALL("child's memory", pread(child_memory, &word, 8, (off_t)&value));
	check_ready();
	do {
		check_texts();
		check_memory(child);
		check_places(child);
		check_mounts(set);
		check_pressure();
		turns++;
	} while (!check_turn());
	kill(child, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(child, NULL, 0), child);
	/* Whoever looks at the process just now still holds its memory. */
	for (int i = 0; i < 10000 && pread(child_memory, text, 1, (off_t)&value); i++)
		check_sleep(1);
	CHECK_EQUAL("memory of the dead", pread(child_memory, text, 1, (off_t)&value), 0);
	check_done(turns);
}
