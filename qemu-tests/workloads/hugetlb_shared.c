/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Huge pages that three processes share: without a name, in memory files with seals, in a System V segment, in a deleted
 * file of hugetlbfs. There are holes, pages of zeros, parts that only some have mapped, private copies. It takes 13 of them.
 * shift= is their size, 21 for 2 MiB. With alone=1 there is one page only, without a name.
 */
#include "check.h"
#include <sys/ipc.h>
#include <sys/mman.h>
#include <sys/shm.h>

#ifndef MAP_HUGE_SHIFT
#define MAP_HUGE_SHIFT 26
#endif

enum { PART = 65536, CHILDREN = 2 };

/* At the end of a page that all have. */
struct shared {
	atomic_ulong turns[CHILDREN];
	atomic_bool finish;
};

static size_t size;
static int of_size;

static char *map(int fd, size_t offset, size_t length, int prot, int flags)
{
	char *start = mmap(NULL, length, prot, flags, fd, offset);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	return start;
}

static char *anonymous(size_t pages, int flags)
{
	flags |= MAP_SHARED | MAP_ANONYMOUS | MAP_HUGETLB | of_size;
	return map(-1, 0, pages * size, PROT_READ | PROT_WRITE, flags);
}

static int memory_file(const char *name, size_t pages)
{
	int fd = CHECK_CALL("memfd_create", memfd_create(name, MFD_HUGETLB | MFD_ALLOW_SEALING | of_size));

	CHECK_CALL("ftruncate", ftruncate(fd, pages * size));
	return fd;
}

/* Checks a number and the name of the mapping at an address, in /proc/self/smaps. */
static void check_mapping(const char *at, const char *name)
{
	FILE *file = fopen("/proc/self/smaps", "re");
	char line[4096];
	bool here = false, found = false;

	CHECK(file, "smaps: %s", strerror(errno));
	while (fgets(line, sizeof(line), file)) {
		unsigned long start, end;

		if (sscanf(line, "%lx-%lx ", &start, &end) == 2) {
			here = start <= (unsigned long)at && (unsigned long)at < end;
			CHECK(!here || strstr(line, name), "%s is called %s", name, line);
		} else if (here && !strncmp(line, "KernelPageSize:", 15)) {
			CHECK_EQUAL("size of pages", strtol(line + 15, NULL, 10), (long)(size >> 10));
			found = true;
		}
	}
	fclose(file);
	CHECK(found, "%s is not mapped", name);
}

/* How many huge pages a file has. */
static void check_pages(const char *what, int fd, size_t expected)
{
	struct stat now;

	CHECK_CALL("fstat", fstat(fd, &now));
	CHECK_EQUAL(what, now.st_blocks, expected * size / 512);
}

__attribute__((noreturn)) static void child_works(struct shared *shared, int index, const char *memory, int seed)
{
	while (!shared->finish) {
		check_filled("what a child sees", memory, PART, seed);
		shared->turns[index]++;
		check_sleep(1);
	}
	_exit(0);
}

static void wait_for_turns(struct shared *shared)
{
	for (int i = 0; i < CHILDREN; i++) {
		unsigned long last = shared->turns[i];

		while (shared->turns[i] == last)
			check_sleep(1);
	}
}

static void end(struct shared *shared, const pid_t *children)
{
	int status;

	shared->finish = true;
	for (int i = 0; i < CHILDREN; i++) {
		CHECK_EQUAL("waitpid", waitpid(children[i], &status, 0), children[i]);
		CHECK_EQUAL("a child's end", status, 0);
	}
}

__attribute__((noreturn)) static void alone(void)
{
	char *page = anonymous(1, 0);
	struct shared *shared = (struct shared *)(page + size - 4096);
	unsigned long turns = 0;
	pid_t children[CHILDREN];

	check_fill(page, PART, 1);
	check_fill(page + size / 2, PART, 2);
	for (int i = 0; i < CHILDREN; i++) {
		children[i] = CHECK_CALL("fork", fork());
		if (!children[i])
			child_works(shared, i, page + i * (size / 2), i + 1);
	}
	check_ready();
	do {
		check_filled("the beginning", page, PART, 1);
		check_zero("what is between", page + PART, PART);
		check_filled("the middle", page + size / 2, PART, 2);
		wait_for_turns(shared);
		turns++;
	} while (!check_turn());
	/* Whoever has a file of procfs open stays where he is, so this comes last. */
	check_mapping(page, "/anon_hugepage (deleted)");
	end(shared, children);
	check_done(turns);
}

int main(int argc, char **argv)
{
	char *all, *few, *file, *copied, *sealed, *segment, *deleted, path[128];
	int fd, sealed_fd, deleted_fd, id, shift;
	unsigned long turns = 0;
	pid_t children[CHILDREN];
	struct shared *shared;
	struct shmid_ds told;

	check_begin(argc, argv, "hugetlb_shared");
	shift = check_number("shift", 21);
	size = 1ul << shift;
	of_size = shift << MAP_HUGE_SHIFT;
	if (check_number("alone", 0))
		alone();

	/* Contents, a hole, a page of zeros, contents in the middle. */
	all = anonymous(4, 0);
	check_fill(all, PART, 1);
	*(volatile char *)(all + 2 * size) = 0;
	check_fill(all + 3 * size + size / 2, PART, 2);
	shared = (struct shared *)(all + 4 * size - 4096);
	/* Of these two, only one is set aside. */
	few = anonymous(2, MAP_NORESERVE);
	check_fill(few + size, PART, 3);

	/* Contents, a hole, a page of zeros. */
	fd = memory_file("huge", 3);
	file = map(fd, 0, 3 * size, PROT_READ | PROT_WRITE, MAP_SHARED);
	check_fill(file, size, 4);
	*(volatile char *)(file + 2 * size) = 0;
	CHECK_CALL("F_ADD_SEALS", fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW));
	CHECK_EQUAL("lseek", lseek(fd, 4096, SEEK_SET), 4096);
	copied = map(fd, 0, size, PROT_READ | PROT_WRITE, MAP_PRIVATE);
	CHECK_CALL("MADV_DONTFORK", madvise(copied, size, MADV_DONTFORK));
	check_fill(copied, PART, 5);
	memset(copied + PART, 0, PART);
	CHECK_CALL("mprotect", mprotect(copied, size, PROT_READ));

	sealed_fd = memory_file("sealed", 1);
	sealed = map(sealed_fd, 0, size, PROT_READ | PROT_WRITE, MAP_SHARED);
	check_fill(sealed, PART, 6);
	CHECK_CALL("munmap", munmap(sealed, size));
	CHECK_CALL("F_ADD_SEALS", fcntl(sealed_fd, F_ADD_SEALS, F_SEAL_WRITE | F_SEAL_SEAL));
	sealed = map(sealed_fd, 0, size, PROT_READ, MAP_SHARED);

	/* Of the segment, this process has the second page only. */
	id = CHECK_CALL("shmget", shmget(IPC_PRIVATE, 2 * size - 100, SHM_HUGETLB | of_size | IPC_CREAT | 0600));
	segment = shmat(id, NULL, 0);
	CHECK(segment != (void *)-1, "shmat: %s", strerror(errno));
	check_fill(segment, PART, 7);
	check_fill(segment + size, PART, 8);

	snprintf(path, sizeof(path), "/dev/hugepages/m7-%d", getpid());
	deleted_fd = CHECK_CALL(path, open(path, O_RDWR | O_CREAT | O_EXCL, 0600));
	CHECK_CALL("unlink", unlink(path));
	CHECK_CALL("ftruncate", ftruncate(deleted_fd, size));
	deleted = map(deleted_fd, 0, size, PROT_READ | PROT_WRITE, MAP_SHARED);
	check_fill(deleted, PART, 9);

	for (int i = 0; i < CHILDREN; i++) {
		children[i] = CHECK_CALL("fork", fork());
		if (children[i])
			continue;
		/* One has everything, the other the last page of the first mapping, and the file. */
		if (i == 0)
			child_works(shared, i, segment, 7);
		CHECK_CALL("munmap", munmap(all, 3 * size));
		CHECK_CALL("shmdt", shmdt(segment));
		child_works(shared, i, file, 4);
	}
	CHECK_CALL("munmap", munmap(segment, size));
	wait_for_turns(shared);
	check_ready();

	do {
		check_filled("shared memory", all, PART, 1);
		check_zero("the rest of it", all + PART, size - PART);
		check_zero("a page of zeros", all + 2 * size, size);
		check_filled("the middle of a page", all + 3 * size + size / 2, PART, 2);
		check_filled("memory that is not set aside", few + size, PART, 3);
		check_filled("the memory file", file, size, 4);
		check_read_at("the memory file", fd, 4, 0, size);
		check_pages("pages of the memory file", fd, 2);
		CHECK_EQUAL("position", lseek(fd, 0, SEEK_CUR), 4096);
		CHECK_EQUAL("seals", fcntl(fd, F_GET_SEALS), F_SEAL_SHRINK | F_SEAL_GROW);
		check_filled("the private copy", copied, PART, 5);
		check_zero("zeros of the private copy", copied + PART, PART);
		CHECK(!memcmp(copied + 2 * PART, file + 2 * PART, size - 2 * PART), "the rest of the private copy is another");
		check_filled("what is sealed", sealed, PART, 6);
		CHECK_EQUAL("seals", fcntl(sealed_fd, F_GET_SEALS), F_SEAL_WRITE | F_SEAL_SEAL);
		CHECK(mprotect(sealed, size, PROT_READ | PROT_WRITE) == -1 && errno == EACCES, "what is sealed is writable");
		check_filled("the segment", segment + size, PART, 8);
		CHECK_CALL("IPC_STAT", shmctl(id, IPC_STAT, &told));
		CHECK_EQUAL("size of the segment", told.shm_segsz, 2 * size - 100);
		CHECK_EQUAL("attachments", told.shm_nattch, 2);
		check_filled("the deleted file", deleted, PART, 9);
		check_read_at("the deleted file", deleted_fd, 9, 0, PART);
		wait_for_turns(shared);
		turns++;
	} while (!check_turn());

	/* Whoever has a file of procfs open stays where he is, so this comes last. */
	check_mapping(all, "/anon_hugepage (deleted)");
	check_mapping(file, "/memfd:huge (deleted)");
	check_mapping(segment + size, "/SYSV00000000 (deleted)");
	check_mapping(deleted, " (deleted)");
	/* What was set aside is there when it is wanted, and it is one file still. */
	check_fill(all + size, size, 10);
	check_fill(file + size, PART, 11);
	check_read_at("what was a hole", fd, 11, size, PART);
	CHECK(ftruncate(fd, 4 * size) == -1 && errno == EPERM, "a sealed file has grown");
	end(shared, children);
	CHECK_CALL("shmdt", shmdt(segment));
	/* Whoever looks at a child through procfs keeps its memory for a moment longer. */
	do
		CHECK_CALL("IPC_STAT", shmctl(id, IPC_STAT, &told));
	while (told.shm_nattch);
	CHECK_CALL("IPC_RMID", shmctl(id, IPC_RMID, NULL));
	check_done(turns);
}
