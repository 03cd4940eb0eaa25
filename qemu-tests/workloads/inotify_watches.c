/* SPDX-License-Identifier: GPL-2.0 */
/*
 * inotify instances that watch directories, files and a symbolic link, with gaps in their numbers, shared with a
 * child. Each watch goes on under its number, tells of what it told of, and of nothing that was not done.
 */
#include "watched.h"
#include <poll.h>
#include <signal.h>
#include <sys/inotify.h>

enum { DIRECTORY = 1, REMOVED, FILE_ITSELF, ONCE, LINK, ROOT, NEXT };

static int instance, lazy;
static pid_t child;

/* The next event of an instance is this one. */
static void expect(int fd, int wd, uint32_t mask, const char *of)
{
	static _Alignas(8) char buffer[2][4096];
	static ssize_t left[2], at[2];
	int which = fd == lazy;
	struct inotify_event *event;

	if (at[which] == left[which]) {
		left[which] = read(fd, buffer[which], sizeof(buffer[which]));
		at[which] = 0;
		CHECK(left[which] > 0, "event %#x of watch %d: read: %s", mask, wd, strerror(errno));
	}
	event = (struct inotify_event *)(buffer[which] + at[which]);
	at[which] += sizeof(*event) + event->len;
	CHECK(event->wd == wd && event->mask == mask && !strcmp(event->len ? event->name : "", of),
	      "expected event %#x of watch %d (%s), got %#x of %d (%s)", mask, wd, of, event->mask, event->wd,
	      event->len ? event->name : "");
}

static int add(int fd, const char *path, uint32_t mask)
{
	return CHECK_CALL(path, inotify_add_watch(fd, path, mask));
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	struct stat st;

	check_begin(argc, argv, "inotify_watches");
	make_files();
	touch("removed");
	instance = CHECK_CALL("inotify_init1", inotify_init1(IN_NONBLOCK | IN_CLOEXEC));
	lazy = CHECK_CALL("inotify_init1", inotify_init1(IN_NONBLOCK));
	CHECK_EQUAL("watch", add(instance, base, IN_CREATE | IN_DELETE | IN_MOVE | IN_ONLYDIR | IN_EXCL_UNLINK), DIRECTORY);
	CHECK_EQUAL("watch", add(instance, in_base("removed"), IN_MODIFY), REMOVED);
	CHECK_EQUAL("watch", add(instance, in_base("file"), IN_MODIFY | IN_CLOSE_WRITE), FILE_ITSELF);
	CHECK_EQUAL("watch", add(instance, in_base("once"), IN_ALL_EVENTS | IN_ONESHOT), ONCE);
	CHECK_EQUAL("watch", add(instance, in_base("link"), IN_DELETE_SELF | IN_DONT_FOLLOW), LINK);
	CHECK_EQUAL("watch", add(lazy, "/", IN_CREATE), 1);
	CHECK_CALL("inotify_rm_watch", inotify_rm_watch(instance, REMOVED));
	expect(instance, REMOVED, IN_IGNORED, "");
	/* The number of the next one is not the one behind the last that there is. */
	CHECK_EQUAL("watch", add(instance, "/", IN_CREATE), ROOT);
	CHECK_CALL("inotify_rm_watch", inotify_rm_watch(instance, ROOT));
	expect(instance, ROOT, IN_IGNORED, "");
	child = CHECK_CALL("fork", fork());
	if (!child)
		for (;;)
			pause();
	check_ready();

	do {
		struct pollfd entry = { .fd = instance, .events = POLLIN };

		CHECK_EQUAL("poll", poll(&entry, 1, 0), 0);
		expect_nothing("instance", instance);
		expect_nothing("lazy instance", lazy);
		CHECK_EQUAL("watches", shown(instance, "inotify wd:", ""), 4);
		CHECK_EQUAL("the watch of the directory", shown(instance, "inotify wd:1 ", "mask:40003c0 "), 1);
		CHECK_EQUAL("the watch that ends itself", shown(instance, "inotify wd:4 ", "mask:80000fff "), 1);
		CHECK_CALL("stat", stat(base, &st));
		CHECK_EQUAL("F_GETFD", fcntl(instance, F_GETFD), FD_CLOEXEC);
		CHECK_EQUAL("F_GETFD", fcntl(lazy, F_GETFD), 0);
		turns++;
	} while (!check_turn());

	touch("file");
	expect(instance, FILE_ITSELF, IN_MODIFY, "");
	expect(instance, FILE_ITSELF, IN_CLOSE_WRITE, "");
	touch("new");
	expect(instance, DIRECTORY, IN_CREATE, "new");
	CHECK_CALL("unlink", unlink(in_base("new")));
	expect(instance, DIRECTORY, IN_DELETE, "new");
	touch("once");
	expect(instance, ONCE, IN_OPEN, "");
	expect(instance, ONCE, IN_IGNORED, "");
	touch("once");
	CHECK_CALL("unlink", unlink(in_base("link")));
	expect(instance, LINK, IN_DELETE_SELF, "");
	expect(instance, LINK, IN_IGNORED, "");
	expect(instance, DIRECTORY, IN_DELETE, "link");
	/* The same file gets the same number, another one the next. */
	CHECK_EQUAL("the same file", add(instance, in_base("file"), IN_MODIFY), FILE_ITSELF);
	CHECK_EQUAL("another file", add(instance, in_base("once"), IN_MODIFY), NEXT);
	CHECK_CALL("inotify_rm_watch", inotify_rm_watch(instance, DIRECTORY));
	expect(instance, DIRECTORY, IN_IGNORED, "");
	kill(child, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(child, NULL, 0), child);
	check_done(turns);
}
