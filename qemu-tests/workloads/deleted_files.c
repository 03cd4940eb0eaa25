/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Files that are open and have no name. A large one and one with holes, one that was never named, several open files of
 * one with positions and flags of their own, one that only mappings hold, one whose name another file has by now, the
 * program itself. at=DIRECTORY (default: that of the log), megabytes=N of the large one, sparse=N gigabytes of the other.
 */
#include "check.h"
#include <sys/mman.h>
#include <sys/sendfile.h>

enum { PAGE = 4096, MEGABYTE = 1 << 20 };

static char at[PATH_MAX], path[PATH_MAX + 64];

static const char *in(const char *name)
{
	snprintf(path, sizeof(path), "%s/f3-%d-%s", at, check.pid, name);
	return path;
}

static void check_link(int fd, const char *name)
{
	char link[64], text[PATH_MAX + 64] = "", expected[PATH_MAX + 128];

	snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
	snprintf(expected, sizeof(expected), "%s (deleted)", in(name));
	CHECK_CALL("readlink", readlink(link, text, sizeof(text) - 1));
	CHECK(!strcmp(text, expected), "readlink: expected %s, got %s", expected, text);
}

/* Runs a copy of the program that has no name any more. Not from /shared, see `products` in src/qemu.rs. */
static void become_a_deleted_program(int argc, char **argv)
{
	char copy[PATH_MAX];
	int from, to;
	struct stat st;

	if (argc < 2 || getenv("F3_DELETED"))
		return;
	snprintf(copy, sizeof(copy), "/root/f3-%d.exe", getpid());
	from = open("/proc/self/exe", O_RDONLY | O_CLOEXEC);
	to = open(copy, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0700);
	if (from < 0 || to < 0 || fstat(from, &st) || sendfile(to, from, NULL, st.st_size) != st.st_size)
		exit(2);
	close(to);
	setenv("F3_DELETED", copy, 1);
	execv(copy, argv);
	exit(2);
}

int main(int argc, char **argv)
{
	int large, sparse = -1, first, reader, appender, unnamed, named, locked, fd;
	const size_t megabytes = 64;
	size_t size, gigabytes;
	struct timespec times[2] = { { 1111111111, 5 }, { 2222222222, 7 } };
	struct stat st, now;
	unsigned long turns = 0;
	uint64_t *mapped, *own, *only;
	char text[PATH_MAX] = "", *slash, expected[PATH_MAX + 16];
	bool linkable;

	become_a_deleted_program(argc, argv);
	check_begin(argc, argv, "deleted_files");
	snprintf(at, sizeof(at), "%s", check_option("at", check.log));
	if (!strcmp(at, check.log)) {
		slash = strrchr(at, '/');
		*slash = 0;
	}
	CHECK_CALL("unlink", unlink(getenv("F3_DELETED")));
	size = check_number("megabytes", megabytes) * MEGABYTE;
	gigabytes = check_number("sparse", 8);

	large = CHECK_CALL("open", open(in("large"), O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0640));
	CHECK_CALL("unlink", unlink(path));
	for (size_t i = 0; i < size / MEGABYTE; i++)
		check_write_at(large, 100 + i, i * MEGABYTE, MEGABYTE);
	CHECK_CALL("fchown", fchown(large, 1234, 2345));
	CHECK_CALL("fchmod", fchmod(large, 04751));
	CHECK_CALL("futimens", futimens(large, times));
	CHECK_CALL("fstat", fstat(large, &st));
	if (gigabytes) {
		sparse = CHECK_CALL("open", open(in("sparse"), O_RDWR | O_CREAT | O_EXCL, 0600));
		CHECK_CALL("unlink", unlink(path));
		CHECK_CALL("ftruncate", ftruncate(sparse, gigabytes << 30));
		for (size_t i = 0; i < gigabytes; i++)
			check_write_at(sparse, 20 + i, (i << 30) + (i + 1) * 64 * PAGE, 16 * PAGE);
	}
	/* Several open files of one. */
	first = CHECK_CALL("open", open(in("several"), O_RDWR | O_CREAT | O_EXCL, 0600));
	reader = CHECK_CALL("open", open(path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK));
	appender = CHECK_CALL("open", open(path, O_WRONLY | O_APPEND | O_DSYNC));
	CHECK_CALL("unlink", unlink(path));
	check_write_at(first, 30, 0, 16 * PAGE);
	CHECK_EQUAL("lseek", lseek(first, 1000, SEEK_SET), 1000);
	CHECK_EQUAL("lseek", lseek(reader, 2000, SEEK_SET), 2000);
	mapped = mmap(NULL, 16 * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, first, 0);
	own = mmap(NULL, 16 * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE, reader, 0);
	CHECK(mapped != MAP_FAILED && own != MAP_FAILED, "mmap: %s", strerror(errno));
	own[0] = 5;
	/* Held by a mapping only, as a library that was replaced: the name leads to another file. */
	fd = CHECK_CALL("open", open(in("library"), O_RDWR | O_CREAT | O_EXCL, 0755));
	check_write_at(fd, 40, 0, 16 * PAGE);
	close(fd);
	fd = CHECK_CALL("open", open(path, O_RDONLY));
	only = mmap(NULL, 16 * PAGE, PROT_READ | PROT_EXEC, MAP_PRIVATE, fd, 0);
	CHECK(only != MAP_FAILED, "mmap: %s", strerror(errno));
	close(fd);
	CHECK_CALL("unlink", unlink(path));
	close(CHECK_CALL("open", open(path, O_WRONLY | O_CREAT | O_EXCL, 0755)));
	/* Never named; the one may be named later, the other not. */
	unnamed = open(at, O_TMPFILE | O_RDWR | O_EXCL, 0600);
	linkable = unnamed >= 0;
	named = linkable ? CHECK_CALL("O_TMPFILE", open(at, O_TMPFILE | O_RDWR, 0644)) : -1;
	if (linkable) {
		check_write_at(unnamed, 50, 0, PAGE);
		check_write_at(named, 51, 0, PAGE);
	} else {
		check_log("note: no O_TMPFILE in %s: %s", at, strerror(errno));
	}
	locked = CHECK_CALL("open", open(in("locked"), O_RDWR | O_CREAT | O_EXCL, 0600));
	CHECK_CALL("unlink", unlink(path));
	CHECK_CALL("fcntl", fcntl(locked, F_SETLK, &(struct flock){ .l_type = F_WRLCK, .l_start = 5, .l_len = 5 }));
	check_ready();

	do {
		CHECK_CALL("fstat", fstat(large, &now));
		CHECK_EQUAL("mode", now.st_mode, st.st_mode);
		CHECK_EQUAL("owner", now.st_uid, st.st_uid);
		CHECK_EQUAL("group", now.st_gid, st.st_gid);
		CHECK_EQUAL("names", now.st_nlink, 0);
		CHECK_EQUAL("size", now.st_size, size);
		CHECK_EQUAL("mtime", now.st_mtim.tv_sec, 2222222222);
		CHECK_EQUAL("mtime, nanoseconds", now.st_mtim.tv_nsec, st.st_mtim.tv_nsec);
		check_link(large, "large");
		CHECK_EQUAL("flags", fcntl(large, F_GETFL) & (O_ACCMODE | O_NOFOLLOW), O_RDWR | O_NOFOLLOW);
		CHECK_EQUAL("FD_CLOEXEC", fcntl(large, F_GETFD), FD_CLOEXEC);
		if (size)
			check_read_at("the large file", large, 100 + turns % (size / MEGABYTE),
				(turns % (size / MEGABYTE)) * MEGABYTE, MEGABYTE);
		for (size_t i = 0; i < gigabytes; i++)
			check_read_at("the sparse file", sparse, 20 + i, (i << 30) + (i + 1) * 64 * PAGE, 16 * PAGE);
		if (gigabytes) {
			CHECK_CALL("fstat", fstat(sparse, &now));
			CHECK_EQUAL("size", now.st_size, (off_t)gigabytes << 30);
			CHECK(now.st_blocks < (off_t)gigabytes * 2048, "the holes are gone: %ld blocks", (long)now.st_blocks);
		}
		CHECK_EQUAL("position", lseek(first, 0, SEEK_CUR), 1000);
		CHECK_EQUAL("position of the reader", lseek(reader, 0, SEEK_CUR), 2000);
		CHECK_EQUAL("flags of the reader", fcntl(reader, F_GETFL) & (O_ACCMODE | O_NONBLOCK | O_NOFOLLOW),
			    O_NONBLOCK | O_NOFOLLOW);
		CHECK_EQUAL("flags of the appender", fcntl(appender, F_GETFL) & (O_ACCMODE | O_APPEND | O_DSYNC | O_NOFOLLOW),
			    O_WRONLY | O_APPEND | O_DSYNC);
		check_link(appender, "several");
		check_read_at("several", reader, 30, 0, 16 * PAGE);
		check_filled("the shared mapping", mapped, 16 * PAGE, 30);
		CHECK_EQUAL("the copied page", own[0], 5);
		CHECK_EQUAL("the private mapping", own[PAGE / 8], check_word(30, PAGE / 8));
		check_filled("the replaced library", only, 16 * PAGE, 40);
		if (linkable) {
			check_read_at("the file without a name", unnamed, 50, 0, PAGE);
			check_read_at("the file that may get a name", named, 51, 0, PAGE);
			CHECK_EQUAL("O_TMPFILE", fcntl(named, F_GETFL) & O_TMPFILE, O_TMPFILE);
		}
		CHECK_CALL("readlink", readlink("/proc/self/exe", text, sizeof(text) - 1));
		snprintf(expected, sizeof(expected), "%s (deleted)", getenv("F3_DELETED"));
		CHECK(!strcmp(text, expected), "the program is %s, not %s", text, expected);
		turns++;
	} while (!check_turn());

	for (size_t i = 0; i < size / MEGABYTE; i++)
		check_read_at("the large file", large, 100 + i, i * MEGABYTE, MEGABYTE);
	/* One file still. */
	CHECK_EQUAL("write", write(appender, "12345678", 8), 8);
	CHECK_EQUAL("size", lseek(reader, 0, SEEK_END), 16 * PAGE + 8);
	mapped[1] = 77;
	CHECK_EQUAL("read", pread(reader, text, 8, 8), 8);
	CHECK_EQUAL("what was written through the mapping", *(uint64_t *)text, 77);
	if (linkable) {
		char link[64];

		snprintf(link, sizeof(link), "/proc/self/fd/%d", unnamed);
		CHECK(linkat(AT_FDCWD, link, AT_FDCWD, in("linked"), AT_SYMLINK_FOLLOW) == -1 && errno == ENOENT,
		      "a file with O_EXCL was given a name");
		snprintf(link, sizeof(link), "/proc/self/fd/%d", named);
		CHECK_CALL("linkat", linkat(AT_FDCWD, link, AT_FDCWD, in("linked"), AT_SYMLINK_FOLLOW));
		CHECK_CALL("stat", stat(path, &now));
		CHECK_EQUAL("size of the file that has a name now", now.st_size, PAGE);
		unlink(path);
	}
	unlink(in("library"));
	check_done(turns);
}
