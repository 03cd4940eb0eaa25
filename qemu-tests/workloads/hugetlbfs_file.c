/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A file of hugetlbfs that has a name, with a hole and a page of zeros, mapped shared and private, and found again by its
 * name. It takes 5 huge pages.
 */
#include "check.h"
#include <sys/mman.h>

enum { SIZE = 2 << 20, PAGES = 4, HOLE = 2, PART = 65536 };

static char *map(int fd, size_t length, int flags)
{
	char *start = mmap(NULL, length, PROT_READ | PROT_WRITE, flags, fd, 0);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	return start;
}

int main(int argc, char **argv)
{
	char path[64], *shared, *copied;
	unsigned long turns = 0;
	struct stat own;
	int fd;

	check_begin(argc, argv, "hugetlbfs_file");
	snprintf(path, sizeof(path), "/dev/hugepages/m7-named-%d", getpid());
	fd = CHECK_CALL(path, open(path, O_RDWR | O_CREAT | O_EXCL, 0640));
	CHECK_CALL("ftruncate", ftruncate(fd, PAGES * SIZE));
	shared = map(fd, PAGES * SIZE, MAP_SHARED);
	check_fill(shared, PART, 1);
	check_fill(shared + SIZE + SIZE / 2, PART, 2);
	shared[3 * SIZE] = 0;
	copied = map(fd, SIZE, MAP_PRIVATE);
	check_fill(copied + PART, PART, 3);
	check_ready();

	do {
		uint64_t word = turns;

		check_filled("the first page", shared, PART, 1);
		check_filled("the second page", shared + SIZE + SIZE / 2, PART, 2);
		check_filled("what the private mapping has not changed", copied, PART, 1);
		check_filled("the private copy", copied + PART, PART, 3);
		check_read_at("the file", fd, 1, 0, PART);
		CHECK(check_leads_to(path, fd), "%s is not the open file", path);
		CHECK_CALL("fstat", fstat(fd, &own));
		CHECK_EQUAL("size", own.st_size, PAGES * SIZE);
		CHECK_EQUAL("mode", own.st_mode, S_IFREG | 0640);
		CHECK_EQUAL("blocks", own.st_blocks, (PAGES - 1) * (SIZE / 512));
		/* What changes all the time leaves no trace in the file's times. */
		memcpy(shared + 3 * SIZE + PART, &word, sizeof(word));
		turns++;
		CHECK(!memcmp(shared + 3 * SIZE + PART, &word, sizeof(word)), "the last page is an old one");
	} while (!check_turn());

	CHECK_EQUAL("the last turn", *(uint64_t *)(shared + 3 * SIZE + PART), turns - 1);
	check_fill(shared + HOLE * SIZE, PART, 4);
	check_read_at("what was a hole", fd, 4, HOLE * SIZE, PART);
	CHECK_CALL("unlink", unlink(path));
	check_done(turns);
}
