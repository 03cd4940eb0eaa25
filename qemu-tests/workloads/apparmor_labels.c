/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Threads that AppArmor confines, each in another way, with the profiles of apparmor_policy. What is forbidden stays
 * forbidden, also for files that were opened before, and what is allowed works.
 */
#include "check.h"
#include "apparmor.h"
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>

#ifndef SO_PEERSEC
#define SO_PEERSEC 31
#endif

static char secret[PATH_MAX + 32], to_read[PATH_MAX + 32];
static atomic_bool over;
static atomic_ulong turns;

static const char *of_thread(const char *name)
{
	static _Thread_local char path[64];

	snprintf(path, sizeof(path), "/proc/thread-self/attr/apparmor/%s", name);
	return path;
}

/* Empty if there is no such label. */
static void expect_label(const char *name, const char *expected)
{
	char text[256] = "";
	int fd = CHECK_CALL(name, open(of_thread(name), O_RDONLY | O_CLOEXEC));
	ssize_t length = read(fd, text, sizeof(text) - 1);

	close(fd);
	if (length > 0 && text[length - 1] == '\n')
		text[length - 1] = 0;
	CHECK(!strcmp(text, expected), "label %s: expected %s, got %s", name, expected, text);
}

static void expect_open(const char *path, int how, bool allowed)
{
	int fd = open(path, how | O_CLOEXEC);

	if (allowed)
		CHECK(fd >= 0, "open %s: %s", path, strerror(errno));
	else
		CHECK(fd < 0 && errno == EACCES, "open %s with %#x: not forbidden (%d)", path, how, fd);
	if (fd >= 0)
		close(fd);
}

static void *in_hat(void *unused)
{
	(void)unused;
	check_confine("current", "changeprofile pmig-test");
	check_confine("current", "changehat 00000000000012ab^hat");
	turns++;
	while (!over) {
		expect_label("current", "pmig-test//hat (enforce)");
		expect_label("prev", "pmig-test (enforce)");
		expect_open(to_read, O_RDONLY, false);
		expect_open("/etc/passwd", O_RDONLY, true);
		check_sleep(10);
	}
	/* With a wrong word this is fatal. */
	check_confine("current", "changehat 00000000000012ab^");
	expect_label("current", "pmig-test (enforce)");
	expect_open(to_read, O_RDONLY, true);
	turns++;
	return NULL;
}

static void *stacked(void *unused)
{
	(void)unused;
	check_confine("current", "changeprofile pmig-second//&pmig-test");
	turns++;
	do {
		expect_label("current", "pmig-second//&pmig-test (enforce)");
		expect_open(secret, O_RDONLY, false);
		expect_open("/etc/hostname", O_RDONLY, false);
		expect_open(to_read, O_RDONLY, true);
		check_sleep(10);
	} while (!over);
	turns++;
	return NULL;
}

/* Without new privileges it cannot get rid of a profile that it had when that was noticed, but of others. */
static void *bounded(void *unused)
{
	int fd;

	(void)unused;
	check_confine("current", "changeprofile pmig-test");
	CHECK_CALL("PR_SET_NO_NEW_PRIVS", prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
	fd = CHECK_CALL("open", open(of_thread("current"), O_WRONLY | O_CLOEXEC));
	CHECK(write(fd, "changeprofile pmig-free", 23) < 0 && errno == EPERM, "a new label is not forbidden");
	close(fd);
	check_confine("current", "stack pmig-second");
	turns++;
	do {
		expect_label("current", "pmig-second//&pmig-test (enforce)");
		check_sleep(10);
	} while (!over);
	check_confine("current", "changeprofile pmig-test");
	expect_label("current", "pmig-test (enforce)");
	turns++;
	return NULL;
}

static void *complaining(void *unused)
{
	(void)unused;
	check_confine("current", "changeprofile pmig-complain");
	turns++;
	do {
		expect_label("current", "pmig-complain (complain)");
		check_sleep(10);
	} while (!over);
	expect_open(secret, O_RDONLY, true);
	turns++;
	return NULL;
}

static void *only_named(void *unused)
{
	(void)unused;
	check_confine("current", "changeprofile pmig-free");
	turns++;
	do {
		expect_label("current", "pmig-free (unconfined)");
		expect_open(secret, O_RDONLY, true);
		check_sleep(10);
	} while (!over);
	turns++;
	return NULL;
}

/* What it executes is confined, and it is not. */
static void *about_to_execute(void *unused)
{
	char text[64] = "";
	int output[2], status;
	pid_t child;
	int label;

	(void)unused;
	check_confine("exec", "exec pmig-second");
	label = CHECK_CALL("open", open(of_thread("exec"), O_RDONLY | O_CLOEXEC));
	CHECK_CALL("read", read(label, (char[64]){ 0 }, 64));
	turns++;
	do {
		expect_label("current", "unconfined");
		expect_label("exec", "pmig-second (enforce)");
		expect_open("/etc/hostname", O_RDONLY, true);
		check_sleep(10);
	} while (!over);
	CHECK_EQUAL("rest of a label that was read", read(label, text, 1), 0);
	CHECK_CALL("pipe2", pipe2(output, O_CLOEXEC));
	child = CHECK_CALL("fork", fork());
	if (!child) {
		dup2(output[1], 1);
		execl("/bin/cat", "cat", "/proc/self/attr/apparmor/current", NULL);
		_exit(99);
	}
	close(output[1]);
	CHECK_CALL("waitpid", waitpid(child, &status, 0));
	CHECK_EQUAL("status of cat", status, 0);
	CHECK_CALL("read", read(output[0], text, sizeof(text) - 1));
	CHECK(!strcmp(text, "pmig-second (enforce)\n"), "label of a new program: %s", text);
	turns++;
	return NULL;
}

static void make(char *path, size_t size, const char *begin)
{
	const char *name = strrchr(check.log, '/');
	int fd;

	snprintf(path, size, "%s%s", begin, name ? name + 1 : check.log);
	fd = CHECK_CALL(path, open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0644));
	check_write_at(fd, 17, 0, 4096);
	close(fd);
}

static void expect_peer(int fd)
{
	char text[64] = "";
	socklen_t length = sizeof(text) - 1;

	CHECK_CALL("SO_PEERSEC", getsockopt(fd, SOL_SOCKET, SO_PEERSEC, text, &length));
	CHECK(!strcmp(text, "pmig-test (enforce)"), "SO_PEERSEC: %s", text);
}

int main(int argc, char **argv)
{
	static void *(*const others[])(void *) = { in_hat, stacked, bounded, complaining, only_named, about_to_execute };
	enum { OTHERS = sizeof(others) / sizeof(others[0]) };
	int delegated, opened, mapped, pair[2];
	unsigned long count = 0;
	pthread_t ids[OTHERS];
	bool has_peer_labels;
	char *memory, byte;

	check_begin(argc, argv, "apparmor_labels");
	make(secret, sizeof(secret), SECRET);
	make(to_read, sizeof(to_read), TO_READ);
	/* Who is not confined may give a file to who is. */
	delegated = CHECK_CALL("open", open(secret, O_RDONLY | O_CLOEXEC));
	for (int i = 0; i < OTHERS; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&ids[i], NULL, others[i], NULL), 0);
	while (turns < OTHERS)
		check_sleep(10);
	check_confine("current", "changeprofile pmig-test");
	opened = CHECK_CALL("open", open(to_read, O_RDONLY | O_CLOEXEC));
	mapped = CHECK_CALL("open", open(to_read, O_RDONLY | O_CLOEXEC));
	memory = CHECK_CALL("mmap", mmap(NULL, 4096, PROT_READ, MAP_PRIVATE, mapped, 0));
	close(mapped);
	CHECK_CALL("socketpair", socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, pair));
	/* AppArmor labels unix sockets since 6.17. */
	has_peer_labels = !getsockopt(pair[0], SOL_SOCKET, SO_PEERSEC, NULL, &(socklen_t){ 0 }) || errno != ENOPROTOOPT;
	check_ready();

	do {
		expect_label("current", "pmig-test (enforce)");
		expect_label("prev", "");
		expect_label("exec", "");
		expect_open(secret, O_RDONLY, false);
		expect_open(to_read, O_RDWR, false);
		expect_open(to_read, O_RDONLY, true);
		expect_open("/etc/passwd", O_RDONLY, true);
		/* The profile allows neither locks nor code, and a file that was opened to be read does not change that. */
		check_read_at("a file to read", opened, 17, 0, 4096);
		CHECK(flock(opened, LOCK_SH | LOCK_NB) && errno == EACCES, "a lock is not forbidden");
		CHECK(mmap(NULL, 4096, PROT_READ | PROT_EXEC, MAP_PRIVATE, opened, 0) == MAP_FAILED && errno == EACCES,
		      "code is not forbidden");
		check_filled("mapped file", memory, 4096, 17);
		CHECK(mprotect(memory, 4096, PROT_READ | PROT_EXEC) && errno == EACCES, "mapped code is not forbidden");
		check_read_at("a file that was given", delegated, 17, 0, 4096);
		CHECK(!flock(delegated, LOCK_SH | LOCK_NB), "a file that was given cannot be locked: %s", strerror(errno));
		if (has_peer_labels) {
			expect_peer(pair[0]);
			expect_peer(pair[1]);
		}
		CHECK_EQUAL("write", write(pair[0], "x", 1), 1);
		CHECK_EQUAL("read", read(pair[1], &byte, 1), 1);
		count++;
	} while (!check_turn());
	over = true;
	for (int i = 0; i < OTHERS; i++)
		CHECK_EQUAL("pthread_join", pthread_join(ids[i], NULL), 0);
	CHECK_EQUAL("threads that are done", turns, 2 * OTHERS);
	check_done(count);
}
