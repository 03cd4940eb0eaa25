/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Memory files. Names, seals of every kind, modes, holes, several open files of one with positions of their own,
 * shared and private mappings in two processes, one that only a mapping holds, POSIX shared memory without its name.
 */
#include "check.h"
#include <sys/mman.h>
#include <sys/prctl.h>

#ifndef F_SEAL_EXEC
#define F_SEAL_EXEC 0x0020
#endif
#ifndef MFD_NOEXEC_SEAL
#define MFD_NOEXEC_SEAL 0x0008U
#endif

enum { PAGE = 4096, SIZE = 1 << 20, HOLE = 64 << 20 };

struct shared {
	atomic_ulong parent, child;
	atomic_bool finish, bad;
};

static const struct sealed {
	const char *name;
	unsigned int flags, seals, expected;
	int mode;
} sealed[] = {
	{ "none", 0, 0, F_SEAL_SEAL, 0777 },
	{ "free", MFD_ALLOW_SEALING, 0, 0, 0700 },
	{ "size", MFD_ALLOW_SEALING, F_SEAL_SHRINK | F_SEAL_GROW, F_SEAL_SHRINK | F_SEAL_GROW, 0640 },
	{ "write", MFD_ALLOW_SEALING, F_SEAL_WRITE | F_SEAL_SEAL, F_SEAL_WRITE | F_SEAL_SEAL, 0644 },
	{ "future", MFD_ALLOW_SEALING, F_SEAL_FUTURE_WRITE, F_SEAL_FUTURE_WRITE, 0604 },
	{ "exec", MFD_NOEXEC_SEAL, F_SEAL_GROW, F_SEAL_EXEC | F_SEAL_GROW, 0600 },
};
enum { SEALED = sizeof(sealed) / sizeof(sealed[0]) };

static int fds[SEALED];
static struct stat seen[SEALED];
static uint64_t *before, *after;

static void check_link(int fd, const char *expected)
{
	char path[64], text[PATH_MAX] = "";

	snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
	CHECK_CALL("readlink", readlink(path, text, sizeof(text) - 1));
	CHECK(!strcmp(text, expected), "readlink: expected %s, got %s", expected, text);
}

static int again(int fd, int flags)
{
	char path[64];

	snprintf(path, sizeof(path), "/proc/self/fd/%d", fd);
	return CHECK_CALL("open again", open(path, flags));
}

static void make_sealed(void)
{
	for (int i = 0; i < SEALED; i++) {
		const struct sealed *one = &sealed[i];
		struct timespec times[2] = { { 1000 + i, 7 }, { 2000000000 + i, 999999999 } };

		fds[i] = CHECK_CALL("memfd_create", memfd_create(one->name, one->flags | MFD_CLOEXEC));
		CHECK_CALL("ftruncate", ftruncate(fds[i], HOLE));
		check_write_at(fds[i], 10 + i, 8 * PAGE, SIZE);
		CHECK_CALL("fchmod", fchmod(fds[i], one->mode));
		CHECK_CALL("fchown", fchown(fds[i], 1000 + i, 2000));
		if (one->seals & F_SEAL_FUTURE_WRITE) {
			before = mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, fds[i], 0);
			CHECK(before != MAP_FAILED, "mmap: %s", strerror(errno));
		}
		if (one->seals)
			CHECK_CALL("F_ADD_SEALS", fcntl(fds[i], F_ADD_SEALS, one->seals));
		if (one->seals & F_SEAL_FUTURE_WRITE) {
			after = mmap(NULL, SIZE, PROT_READ, MAP_SHARED, fds[i], 0);
			CHECK(after != MAP_FAILED, "mmap: %s", strerror(errno));
		}
		CHECK_CALL("futimens", futimens(fds[i], times));
		CHECK_CALL("fstat", fstat(fds[i], &seen[i]));
	}
}

static void check_sealed(bool last)
{
	for (int i = 0; i < SEALED; i++) {
		const struct sealed *one = &sealed[i];
		char link[64];
		struct stat now;

		snprintf(link, sizeof(link), "/memfd:%s (deleted)", one->name);
		check_link(fds[i], link);
		CHECK_EQUAL(one->name, fcntl(fds[i], F_GET_SEALS), one->expected);
		CHECK_EQUAL("FD_CLOEXEC", fcntl(fds[i], F_GETFD), FD_CLOEXEC);
		CHECK_CALL("fstat", fstat(fds[i], &now));
		CHECK_EQUAL("mode", now.st_mode, seen[i].st_mode);
		CHECK_EQUAL("owner", now.st_uid, 1000 + i);
		CHECK_EQUAL("group", now.st_gid, 2000);
		CHECK_EQUAL("size", now.st_size, HOLE);
		/* A write through a mapping may set the mtime to the present (mmap(2)). */
		if (!(one->seals & F_SEAL_FUTURE_WRITE) || labs(now.st_mtime - time(NULL)) > 3600) {
			CHECK_EQUAL("mtime", now.st_mtim.tv_sec, 2000000000 + i);
			CHECK_EQUAL("mtime, nanoseconds", now.st_mtim.tv_nsec, 999999999);
		}
		CHECK(now.st_blocks < 2 * SIZE / 512, "%s: the hole is gone: %ld blocks", one->name, (long)now.st_blocks);
		check_read_at(one->name, fds[i], 10 + i, 8 * PAGE, SIZE);
		if (!last)
			continue;
		if (one->expected & (F_SEAL_WRITE | F_SEAL_FUTURE_WRITE))
			CHECK(pwrite(fds[i], "x", 1, 0) == -1 && errno == EPERM, "%s: written to", one->name);
		else
			CHECK_EQUAL("pwrite", pwrite(fds[i], "x", 1, 0), 1);
		if (one->expected & F_SEAL_GROW)
			CHECK(ftruncate(fds[i], HOLE + 1) == -1 && errno == EPERM, "%s: grown", one->name);
		if (one->expected & F_SEAL_EXEC)
			CHECK(fchmod(fds[i], 0755) == -1 && errno == EPERM, "%s: made executable", one->name);
		if (one->expected & F_SEAL_SEAL)
			CHECK(fcntl(fds[i], F_ADD_SEALS, F_SEAL_SHRINK) == -1 && errno == EPERM, "%s: sealed more", one->name);
		else
			CHECK_CALL("F_ADD_SEALS", fcntl(fds[i], F_ADD_SEALS, F_SEAL_SEAL));
	}
	/* What was mapped before the seal is writable, what was mapped after it never is. */
	before[1]++;
	CHECK_EQUAL("the two mappings", after[1], before[1]);
	CHECK(mprotect(after, SIZE, PROT_READ | PROT_WRITE) == -1 && errno == EACCES, "a sealed mapping is writable");
	CHECK_CALL("mprotect", mprotect(before, SIZE, PROT_READ | PROT_WRITE));
}

static void child_works(struct shared *shared, const uint64_t *own, const uint64_t *copied)
{
	while (!shared->finish && getppid() == check.pid) {
		for (size_t i = 0; i < SIZE / 8; i += 64)
			if (own[i] != check_word(3, i) || copied[i] != check_word(i < PAGE / 8 ? 5 : 3, i))
				shared->bad = true;
		shared->child++;
		check_sleep(1);
	}
	_exit(shared->bad);
}

int main(int argc, char **argv)
{
	int file, reader, writer, appender, gone, shm, status;
	struct shared *shared;
	uint64_t *own, *copied, *mapped, *only;
	unsigned long turns = 0, last = 0;
	char name[64];
	pid_t child;

	check_begin(argc, argv, "memfd_seals");
	make_sealed();
	file = CHECK_CALL("memfd_create", memfd_create("with / and (deleted)", 0));
	CHECK_CALL("ftruncate", ftruncate(file, SIZE));
	check_write_at(file, 3, 0, SIZE);
	reader = again(file, O_RDONLY | O_NONBLOCK);
	writer = again(file, O_WRONLY);
	appender = again(file, O_RDWR | O_APPEND);
	CHECK_EQUAL("lseek", lseek(file, 111, SEEK_SET), 111);
	CHECK_EQUAL("lseek", lseek(reader, 222, SEEK_SET), 222);
	CHECK_EQUAL("lseek", lseek(writer, 1 << 21, SEEK_SET), 1 << 21);
	own = mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
	copied = mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE, reader, 0);
	CHECK(own != MAP_FAILED && copied != MAP_FAILED, "mmap: %s", strerror(errno));
	check_fill(copied, PAGE, 5);
	/* Held by mappings only, of two processes. */
	gone = CHECK_CALL("memfd_create", memfd_create("", 0));
	CHECK_CALL("ftruncate", ftruncate(gone, 2 * PAGE));
	shared = mmap(NULL, 2 * PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, gone, 0);
	CHECK(shared != MAP_FAILED, "mmap: %s", strerror(errno));
	close(gone);
	gone = CHECK_CALL("memfd_create", memfd_create("only mapped", 0));
	CHECK_CALL("ftruncate", ftruncate(gone, SIZE));
	check_write_at(gone, 7, 0, SIZE);
	only = mmap(NULL, SIZE, PROT_READ, MAP_PRIVATE, gone, 0);
	CHECK(only != MAP_FAILED, "mmap: %s", strerror(errno));
	close(gone);
	/* POSIX shared memory whose name is gone. */
	snprintf(name, sizeof(name), "/m6-%d", getpid());
	shm = CHECK_CALL("shm_open", shm_open(name, O_RDWR | O_CREAT | O_EXCL, 0600));
	CHECK_CALL("ftruncate", ftruncate(shm, SIZE));
	mapped = mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_SHARED, shm, 0);
	CHECK(mapped != MAP_FAILED, "mmap: %s", strerror(errno));
	check_fill(mapped, SIZE, 8);
	CHECK_CALL("shm_unlink", shm_unlink(name));
	child = CHECK_CALL("fork", fork());
	if (!child)
		child_works(shared, own, copied);
	check_ready();

	do {
		check_sealed(false);
		check_link(file, "/memfd:with / and (deleted) (deleted)");
		CHECK_EQUAL("position", lseek(file, 0, SEEK_CUR), 111);
		CHECK_EQUAL("position of the reader", lseek(reader, 0, SEEK_CUR), 222);
		CHECK_EQUAL("position of the writer", lseek(writer, 0, SEEK_CUR), 1 << 21);
		CHECK_EQUAL("flags of the reader", fcntl(reader, F_GETFL) & (O_ACCMODE | O_NONBLOCK), O_NONBLOCK);
		CHECK_EQUAL("flags of the writer", fcntl(writer, F_GETFL) & (O_ACCMODE | O_NONBLOCK), O_WRONLY);
		CHECK_EQUAL("flags of the appender", fcntl(appender, F_GETFL) & (O_ACCMODE | O_APPEND), O_RDWR | O_APPEND);
		CHECK(pwrite(reader, "x", 1, 0) == -1 && errno == EBADF, "the reader has written");
		check_read_at("the file", appender, 3, 0, SIZE);
		check_filled("the shared mapping", own, SIZE, 3);
		check_filled("the copied page", copied, PAGE, 5);
		CHECK_EQUAL("the private mapping", copied[PAGE / 8], check_word(3, PAGE / 8));
		check_filled("the mapping without a descriptor", only, SIZE, 7);
		check_filled("POSIX shared memory", mapped, SIZE, 8);
		check_read_at("POSIX shared memory", shm, 8, 0, SIZE);
		CHECK(!shared->bad, "the child has found something else");
		turns++;
		shared->parent = turns;
		while (shared->child == last)
			check_sleep(1);
		last = shared->child;
	} while (!check_turn());

	shared->finish = true;
	CHECK_EQUAL("waitpid", waitpid(child, &status, 0), child);
	CHECK_EQUAL("the child's end", status, 0);
	check_sealed(true);
	/* All of it is one file still. */
	CHECK_EQUAL("write", write(writer, "12345678", 8), 8);
	CHECK_EQUAL("size", lseek(reader, 0, SEEK_END), (1 << 21) + 8);
	own[0] = 42;
	CHECK_EQUAL("read", pread(reader, name, 8, 0), 8);
	CHECK_EQUAL("what was written through the mapping", *(uint64_t *)name, 42);
	mapped[1] = 43;
	CHECK_EQUAL("read", pread(shm, name, 8, 8), 8);
	CHECK_EQUAL("what was written through the mapping", *(uint64_t *)name, 43);
	check_done(turns);
}
