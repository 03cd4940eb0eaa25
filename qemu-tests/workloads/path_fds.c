/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Descriptors that are only a place (O_PATH) of a directory, a file and a symbolic link, also shared with a child.
 * Nothing can be read through them, and what is looked up from them is found.
 */
#include "check.h"
#include <signal.h>
#include <sys/syscall.h>

static char base[PATH_MAX], path[PATH_MAX + 16];
static int directory, file, symbolic, copy;

static const char *in_base(const char *what)
{
	snprintf(path, sizeof(path), "%s/%s", base, what);
	return path;
}

static void check_place(const char *what, int fd, mode_t type, int flags)
{
	char byte;
	struct stat st;

	CHECK(read(fd, &byte, 1) == -1 && errno == EBADF, "%s can be read: %s", what, strerror(errno));
	CHECK_CALL(what, fstat(fd, &st));
	CHECK_EQUAL(what, st.st_mode & S_IFMT, type);
	CHECK_EQUAL(what, fcntl(fd, F_GETFL), O_PATH | flags);
}

static void check_all(void)
{
	char text[64] = "";
	struct stat st;
	int fd;

	check_place("directory", directory, S_IFDIR, O_DIRECTORY);
	check_place("file", file, S_IFREG, 0);
	check_place("symbolic link", symbolic, S_IFLNK, O_NOFOLLOW);
	check_place("copy", copy, S_IFREG, 0);
	CHECK_EQUAL("readlinkat", readlinkat(symbolic, "", text, sizeof(text) - 1), 8);
	CHECK(!strcmp(text, "contents"), "the link leads to %s", text);
	fd = CHECK_CALL("openat", openat(directory, "contents", O_RDONLY | O_CLOEXEC));
	CHECK_EQUAL("read", read(fd, text, 5), 5);
	CHECK(!memcmp(text, "12345", 5), "other contents");
	close(fd);
	CHECK_CALL("fstatat", fstatat(file, "", &st, AT_EMPTY_PATH));
	CHECK_EQUAL("size", st.st_size, 5);
	CHECK_EQUAL("F_GETFD", fcntl(directory, F_GETFD), FD_CLOEXEC);
	CHECK_EQUAL("F_GETFD", fcntl(file, F_GETFD), 0);
	CHECK_EQUAL("one description", syscall(SYS_kcmp, getpid(), getpid(), 0, file, copy), 0);
	CHECK(syscall(SYS_kcmp, getpid(), getpid(), 0, file, directory) > 0, "two places are one");
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	pid_t child;
	int fd;

	check_begin(argc, argv, "path_fds");
	snprintf(base, sizeof(base), "%.3000s.places", check.log);
	mkdir(base, 0755);
	fd = CHECK_CALL("open", open(in_base("contents"), O_WRONLY | O_CREAT | O_TRUNC, 0644));
	CHECK_EQUAL("write", write(fd, "12345", 5), 5);
	close(fd);
	unlink(in_base("link"));
	CHECK_CALL("symlink", symlink("contents", in_base("link")));
	directory = CHECK_CALL("open", open(base, O_PATH | O_DIRECTORY | O_CLOEXEC));
	file = CHECK_CALL("open", open(in_base("contents"), O_PATH));
	symbolic = CHECK_CALL("open", open(in_base("link"), O_PATH | O_NOFOLLOW));
	copy = CHECK_CALL("fcntl", fcntl(file, F_DUPFD, 60));
	child = CHECK_CALL("fork", fork());
	if (!child)
		for (;;) {
			check_all();
			check_sleep(20);
		}
	check_ready();
	do {
		check_all();
		CHECK_EQUAL("child", waitpid(child, NULL, WNOHANG), 0);
		CHECK_EQUAL("one description", syscall(SYS_kcmp, getpid(), child, 0, file, file), 0);
		turns++;
	} while (!check_turn());
	kill(child, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(child, NULL, 0), child);
	check_done(turns);
}
