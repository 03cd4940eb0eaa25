/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Private anonymous memory of huge pages, of every protection: full, with a hole, of zeros, without a reservation. It
 * takes seven of them. shift= is their size, 21 for 2 MiB. With alone=1 there is one page only, with contents here and there.
 */
#include "check.h"
#include <sys/mman.h>

#ifndef MAP_HUGE_SHIFT
#define MAP_HUGE_SHIFT 26
#endif

static size_t size;

static char *map(size_t pages, int flags)
{
	int all = MAP_PRIVATE | MAP_ANONYMOUS | MAP_HUGETLB | flags;
	char *start = mmap(NULL, pages * size, PROT_READ | PROT_WRITE, all, -1, 0);

	if (start != MAP_FAILED)
		return start;
	check_log("SKIP MAP_HUGETLB: %s", strerror(errno));
	_exit(0);
}

/* Whether the first byte of a huge page is in memory. */
static bool present(char *at)
{
	unsigned char is = 0;

	CHECK_CALL("mincore", mincore(at, 4096, &is));
	return is & 1;
}

/* A number of the mapping at an address, in /proc/self/smaps. */
static long of_mapping(const char *at, const char *key)
{
	FILE *file = fopen("/proc/self/smaps", "re");
	char line[4096];
	bool here = false;
	long value = -1;

	CHECK(file, "smaps: %s", strerror(errno));
	while (fgets(line, sizeof(line), file)) {
		unsigned long start, end;

		if (sscanf(line, "%lx-%lx ", &start, &end) == 2)
			here = start <= (unsigned long)at && (unsigned long)at < end;
		else if (here && !strncmp(line, key, strlen(key)))
			value = strtol(line + strlen(key), NULL, 10);
	}
	fclose(file);
	return value;
}

__attribute__((noreturn)) static void alone(int of_size)
{
	const size_t part = 65536;
	const size_t places[] = { 0, size / 2 - part, size - part };
	char *page = map(1, of_size);
	unsigned long turns = 0;

	for (int i = 0; i < 3; i++)
		check_fill(page + places[i], part, i);
	check_ready();
	do {
		for (int i = 0; i < 3; i++)
			check_filled("memory", page + places[i], part, i);
		check_zero("memory between", page + part, part);
		check_zero("memory between", page + size / 2, part);
		CHECK_EQUAL("size of the page", of_mapping(page, "KernelPageSize:"), (long)(size >> 10));
		turns++;
	} while (!check_turn());
	check_done(turns);
}

int main(int argc, char **argv)
{
	char *some, *fixed, *closed, *spare;
	unsigned long turns = 0;
	int shift, of_size;

	check_begin(argc, argv, "hugetlb_private");
	shift = check_number("shift", 21);
	size = 1ul << shift;
	of_size = shift << MAP_HUGE_SHIFT;
	if (check_number("alone", 0))
		alone(of_size);
	some = map(3, of_size);
	check_fill(some, size, 1);
	/* The second is a hole, the third is there and zero. */
	*(volatile char *)(some + 2 * size) = 0;
	fixed = map(1, of_size);
	check_fill(fixed, size, 2);
	CHECK_CALL("mprotect", mprotect(fixed, size, PROT_READ));
	CHECK_CALL("MADV_DONTFORK", madvise(fixed, size, MADV_DONTFORK));
	closed = map(1, of_size);
	check_fill(closed, size, 3);
	CHECK_CALL("mprotect", mprotect(closed, size, PROT_NONE));
	spare = map(2, MAP_NORESERVE | of_size);
	check_fill(spare + size, 8192, 4);
	CHECK_CALL("mlock", mlock(some, 3 * size));
	CHECK(present(some + 2 * size), "a page of zeros is not there");
	check_ready();
	do {
		CHECK_EQUAL("size of pages", of_mapping(some, "KernelPageSize:"), (long)(size >> 10));
		CHECK_EQUAL("size of pages", of_mapping(spare, "KernelPageSize:"), (long)(size >> 10));
		CHECK(of_mapping(some, "Private_Hugetlb:") >= 2 * (long)(size >> 10), "huge pages are missing");
		CHECK(present(some + 2 * size), "the page of zeros has gone");
		CHECK(!present(spare), "a page has appeared where nothing was");
		check_filled("memory", some, size, 1);
		check_zero("the page of zeros", some + 2 * size, size);
		check_filled("read-only memory", fixed, size, 2);
		check_filled("memory without a reservation", spare + size, 8192, 4);
		check_zero("the rest of it", spare + size + 8192, size - 8192);
		CHECK_CALL("mprotect", mprotect(closed, size, PROT_READ));
		check_filled("memory without rights", closed, size, 3);
		CHECK_CALL("mprotect", mprotect(closed, size, PROT_NONE));
		turns++;
	} while (!check_turn());
	/* What was reserved is there when it is wanted. */
	check_zero("the hole", some + size, size);
	check_fill(some + size, size, 5);
	CHECK_CALL("mprotect", mprotect(fixed, size, PROT_READ | PROT_WRITE));
	check_fill(fixed, size, 6);
	check_filled("memory that was a hole", some + size, size, 5);
	check_filled("memory that was read-only", fixed, size, 6);
	check_done(turns);
}
