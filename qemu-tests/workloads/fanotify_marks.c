/* SPDX-License-Identifier: GPL-2.0 */
/*
 * fanotify groups that watch a directory with the files in it, single files and a symbolic link, and ignore some of what is
 * done. They go on to tell of just that, with open files, and of nothing that was not done.
 */
#include "watched.h"
#include <sys/fanotify.h>

static int group, writer;

static void mark(int fd, unsigned int how, uint64_t mask, const char *what)
{
	CHECK_CALL(what, fanotify_mark(fd, FAN_MARK_ADD | how, mask, AT_FDCWD, in_base(what)));
}

/* The next event of a group is this one, with a file that is open as the group opens them. */
static void expect(int fd, uint64_t mask, const char *of, int access)
{
	struct fanotify_event_metadata event;
	struct stat one, other;
	ssize_t length = read(fd, &event, sizeof(event));

	CHECK_EQUAL("event", length, sizeof(event));
	CHECK_EQUAL("what was done", event.mask, mask);
	CHECK_EQUAL("who has done it", event.pid, getpid());
	CHECK_CALL("fstat", fstat(event.fd, &one));
	CHECK_CALL("stat", stat(in_base(of), &other));
	CHECK_EQUAL(of, one.st_ino, other.st_ino);
	CHECK_EQUAL("F_GETFL", fcntl(event.fd, F_GETFL) & O_ACCMODE, access);
	close(event.fd);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;

	check_begin(argc, argv, "fanotify_marks");
	make_files();
	group = CHECK_CALL("fanotify_init", fanotify_init(FAN_CLOEXEC | FAN_NONBLOCK | FAN_UNLIMITED_QUEUE, O_RDONLY));
	writer = CHECK_CALL("fanotify_init", fanotify_init(FAN_CLASS_NOTIF | FAN_REPORT_TID, O_RDWR));
	CHECK_CALL("F_SETFL", fcntl(writer, F_SETFL, O_NONBLOCK));
	mark(group, FAN_MARK_ONLYDIR, FAN_CLOSE_WRITE | FAN_EVENT_ON_CHILD, ".");
	mark(group, FAN_MARK_IGNORED_MASK | FAN_MARK_IGNORED_SURV_MODIFY, FAN_CLOSE_WRITE, "once");
	mark(group, FAN_MARK_DONT_FOLLOW, FAN_OPEN, "link");
	mark(writer, FAN_MARK_EVICTABLE, FAN_MODIFY, "file");
	mark(writer, FAN_MARK_EVICTABLE | FAN_MARK_IGNORE_SURV, FAN_CLOSE_WRITE, "file");
	check_ready();

	do {
		expect_nothing("the first group", group);
		expect_nothing("the second group", writer);
		CHECK_EQUAL("lines", shown(group, "fanotify ", ""), 4);
		CHECK_EQUAL("the group", shown(group, "fanotify ", "flags:13 event-flags:8000"), 1);
		CHECK_EQUAL("the directory", shown(group, "fanotify ", "mflags:0 mask:8000008 ignored_mask:0 "), 1);
		CHECK_EQUAL("what is ignored", shown(group, "fanotify ", "mflags:40 mask:0 ignored_mask:8 "), 1);
		CHECK_EQUAL("the link", shown(group, "fanotify ", "mflags:0 mask:20 ignored_mask:0 "), 1);
		CHECK_EQUAL("the second group", shown(writer, "fanotify ", "flags:100 event-flags:8002"), 1);
		CHECK_EQUAL("the file", shown(writer, "fanotify ", "mflags:640 mask:2 ignored_mask:8 "), 1);
		CHECK_EQUAL("F_GETFD", fcntl(group, F_GETFD), FD_CLOEXEC);
		CHECK_EQUAL("F_GETFD", fcntl(writer, F_GETFD), 0);
		turns++;
	} while (!check_turn());

	touch("once");
	expect_nothing("what is ignored", group);
	touch("file");
	expect(group, FAN_CLOSE_WRITE, "file", O_RDONLY);
	expect(writer, FAN_MODIFY, "file", O_RDWR);
	touch("new");
	expect(group, FAN_CLOSE_WRITE, "new", O_RDONLY);
	CHECK_CALL("unlink", unlink(in_base("new")));
	expect_nothing("the first group", group);
	expect_nothing("the second group", writer);
	check_done(turns);
}
