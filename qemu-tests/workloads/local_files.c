/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Files of a disk that no other host has. One that is written anywhere, one that grows, a sparse one, one that only
 * lies there with an owner, a mode and times, two that are mapped shared (one of them on tmpfs), one mapped private, one
 * deep in directories with modes of their own. dir=PATH is where they are; sparse=MIB is the length of the sparse one,
 * big=MIB that of one that is never written. Whatever happens, each descriptor and its name are one file.
 */
#include "check.h"
#include <sys/mman.h>

enum { DATA = 4 << 20, RECORD = 4096, MAPPED = 1 << 20, LINE = 16, STILL_NS = 123456789 };

static char dir[PATH_MAX];

struct file {
	const char *name;
	int fd;
	char path[PATH_MAX + 64];
};

static void make(struct file *file, const char *name, int flags)
{
	file->name = name;
	snprintf(file->path, sizeof(file->path), name[0] == '/' ? "%.0s%s" : "%s/%s", dir, name);
	file->fd = open(file->path, flags | O_CREAT | O_TRUNC | O_CLOEXEC, 0640);
	CHECK(file->fd >= 0, "open %s: %s", file->path, strerror(errno));
}

static void put(int fd, uint64_t seed, off_t at, size_t length)
{
	uint64_t words[RECORD / 8];

	for (size_t done = 0; done < length; done += sizeof(words)) {
		check_fill(words, sizeof(words), seed);
		CHECK_EQUAL("pwrite", pwrite(fd, words, sizeof(words), at + done), sizeof(words));
	}
}

static void expect(const struct file *file, uint64_t seed, off_t at)
{
	uint64_t words[RECORD / 8];

	CHECK_EQUAL(file->name, pread(file->fd, words, sizeof(words), at), sizeof(words));
	check_filled(file->name, words, sizeof(words), seed);
}

/* The descriptor and the name lead to one file, and the kernel calls it so. */
static void is_one(const struct file *file)
{
	struct stat open_one;
	char link[64], text[PATH_MAX];
	ssize_t length;

	CHECK(check_leads_to(file->path, file->fd), "%s is not the open file", file->path);
	CHECK_CALL("fstat", fstat(file->fd, &open_one));
	CHECK_EQUAL("links", open_one.st_nlink, 1);
	snprintf(link, sizeof(link), "/proc/self/fd/%d", file->fd);
	length = CHECK_CALL("readlink", readlink(link, text, sizeof(text) - 1));
	text[length] = 0;
	CHECK(!strcmp(text, file->path), "%s is called %s", file->path, text);
}

static void check_mode(const char *path, mode_t mode, uid_t uid, gid_t gid)
{
	struct stat st;

	CHECK_CALL(path, stat(path, &st));
	CHECK_EQUAL("mode", st.st_mode & 07777, mode);
	CHECK_EQUAL("owner", st.st_uid, uid);
	CHECK_EQUAL("group", st.st_gid, gid);
}

static void *map(const struct file *file, size_t length, int protection, int flags)
{
	void *start = mmap(NULL, length, protection, flags, file->fd, 0);

	CHECK(start != MAP_FAILED, "mmap %s: %s", file->path, strerror(errno));
	return start;
}

int main(int argc, char **argv)
{
	static uint64_t seeds[DATA / RECORD];
	struct file data, log, sparse, still, mapped, memory, private, deep, big = { .fd = -1 };
	char path[PATH_MAX + 64], name[64], text[PATH_MAX], line[LINE + 1];
	unsigned char *shared, *volatile_, *code;
	unsigned long long turns = 0, lines = 0;
	off_t length, big_length;
	struct timespec times[2] = { { 1600000000, 5 }, { 1500000000, STILL_NS } };
	struct stat st;
	uint64_t random = 1;
	int writer;

	check_begin(argc, argv, "local_files");
	snprintf(dir, sizeof(dir), "%s", check_option("dir", "/root/f2"));
	length = check_number("sparse", 1024) << 20;
	big_length = check_number("big", 0) << 20;
	CHECK(!mkdir(dir, 0755) || errno == EEXIST, "mkdir %s: %s", dir, strerror(errno));
	snprintf(path, sizeof(path), "%s/deep", dir);
	mkdir(path, 0700);
	CHECK_CALL("chown", chown(path, 33, 34));
	CHECK_CALL("chmod", chmod(path, 0711));
	snprintf(path, sizeof(path), "%s/deep/er", dir);
	mkdir(path, 0700);
	CHECK_CALL("chmod", chmod(path, 02750));

	make(&data, "data", O_RDWR);
	for (int i = 0; i < DATA / RECORD; i++)
		put(data.fd, seeds[i] = random++, (off_t)i * RECORD, RECORD);
	make(&log, "log", O_RDWR | O_APPEND);
	make(&sparse, "sparse", O_RDWR);
	CHECK_CALL("ftruncate", ftruncate(sparse.fd, length));
	put(sparse.fd, 77, length / 2, RECORD);
	put(sparse.fd, 78, length - RECORD, RECORD);
	make(&still, "still", O_RDWR);
	put(still.fd, 99, 0, 5 * RECORD);
	CHECK_CALL("fchown", fchown(still.fd, 33, 34));
	CHECK_CALL("fchmod", fchmod(still.fd, 04440));
	CHECK_CALL("futimens", futimens(still.fd, times));
	writer = still.fd;
	still.fd = CHECK_CALL("open", open(still.path, O_RDONLY));
	close(writer);
	make(&deep, "deep/er/inside", O_RDWR);
	put(deep.fd, 55, 0, RECORD);
	make(&mapped, "mapped", O_RDWR);
	put(mapped.fd, 0, 0, MAPPED);
	shared = map(&mapped, MAPPED, PROT_READ | PROT_WRITE, MAP_SHARED);
	snprintf(name, sizeof(name), "/dev/shm/f2-%d", check.pid);
	make(&memory, name, O_RDWR);
	put(memory.fd, 0, 0, MAPPED);
	volatile_ = map(&memory, MAPPED, PROT_READ | PROT_WRITE, MAP_SHARED);
	make(&private, "private", O_RDWR);
	put(private.fd, 44, 0, 4 * RECORD);
	code = map(&private, 4 * RECORD, PROT_READ | PROT_WRITE, MAP_PRIVATE);
	check_fill(code + RECORD, RECORD, 45);
	if (big_length) {
		make(&big, "big", O_RDWR);
		for (off_t at = 0; at < big_length; at += RECORD)
			put(big.fd, 1000 + at / RECORD, at, RECORD);
	}
	CHECK_CALL("chdir", chdir(dir));
	for (int i = 0; i < MAPPED; i++)
		shared[i] = volatile_[i] = i * 7;
	check_ready();

	while (!check_turn()) {
		int at = check_word(random, turns) % (DATA / RECORD);

		put(data.fd, seeds[at] = random++, (off_t)at * RECORD, RECORD);
		snprintf(line, sizeof(line), "%015llu\n", lines);
		CHECK_EQUAL("log", write(log.fd, line, LINE), LINE);
		lines++;
		CHECK_CALL("fstat", fstat(log.fd, &st));
		CHECK_EQUAL("length of the log", st.st_size, lines * LINE);
		/* Pages that are dirty all the time, and one that is touched now and then. */
		shared[turns % MAPPED]++, volatile_[(turns * 4099) % MAPPED]++;
		if (turns++ % 20)
			continue;
		for (int i = 0; i < DATA / RECORD; i++)
			expect(&data, seeds[i], (off_t)i * RECORD);
		is_one(&data), is_one(&log), is_one(&sparse), is_one(&still), is_one(&deep), is_one(&mapped);
		is_one(&memory), is_one(&private);
		expect(&still, 99, 4 * RECORD);
		check_mode(still.path, 04440, 33, 34);
		CHECK_CALL("stat", stat(still.path, &st));
		CHECK_EQUAL("mtime", st.st_mtim.tv_sec, 1500000000);
		CHECK_EQUAL("mtime", st.st_mtim.tv_nsec, STILL_NS);
		snprintf(path, sizeof(path), "%s/deep", dir);
		check_mode(path, 0711, 33, 34);
		snprintf(path, sizeof(path), "%s/deep/er", dir);
		check_mode(path, 02750, 0, 0);
		expect(&deep, 55, 0);
		CHECK_CALL("fstat", fstat(sparse.fd, &st));
		CHECK_EQUAL("length", st.st_size, length);
		CHECK(st.st_blocks * 512LL <= 1 << 20, "the sparse file takes %lld bytes", st.st_blocks * 512LL);
		expect(&sparse, 77, length / 2);
		expect(&sparse, 78, length - RECORD);
		CHECK_EQUAL("hole", pread(sparse.fd, text, RECORD, length / 4), RECORD);
		check_zero("hole", text, RECORD);
		check_filled("private", code, RECORD, 44);
		check_filled("private", code + RECORD, RECORD, 45);
		CHECK_EQUAL("pread", pread(mapped.fd, text, RECORD, 0), RECORD);
		CHECK(!memcmp(text, shared, RECORD), "the mapping and the file differ");
		CHECK_EQUAL("pread", pread(memory.fd, text, RECORD, 0), RECORD);
		CHECK(!memcmp(text, volatile_, RECORD), "the mapping and the file of tmpfs differ");
		CHECK(getcwd(text, sizeof(text)) && !strcmp(text, dir), "the directory is %s", text);
		if (big_length)
			expect(&big, 1000 + turns % (big_length / RECORD), turns % (big_length / RECORD) * RECORD);
	}
	for (unsigned long long i = 0; i < lines; i++) {
		CHECK_EQUAL("log", pread(log.fd, text, LINE, i * LINE), LINE);
		CHECK_EQUAL("line", strtoull(text, NULL, 10), i);
	}
	{
		unsigned char *copy = calloc(2, MAPPED);

		for (int i = 0; i < MAPPED; i++)
			copy[i] = copy[MAPPED + i] = i * 7;
		for (unsigned long long i = 0; i < turns; i++)
			copy[i % MAPPED]++, copy[MAPPED + i * 4099 % MAPPED]++;
		CHECK(!memcmp(copy, shared, MAPPED), "the mapped file has changed");
		CHECK(!memcmp(copy + MAPPED, volatile_, MAPPED), "the file of tmpfs has changed");
	}
	unlink(memory.path);
	check_done(turns);
}
