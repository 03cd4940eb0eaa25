/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A daemon without files that knows what each of its pages must hold, while the kernel merges, collapses, swaps and migrates them.
 *
 *   churned_memory idle|churn MIB   prints its PID; it has MIB of further memory, and with `churn` it writes all the time
 *   churned_memory shuffle          migrates the pages of the process named in /run/churned.pid between two NUMA nodes
 *
 * SIGUSR1 makes it check all pages, and SIGUSR2 write in ways that leave no soft-dirty bit. It then names itself "ok <signals so far>",
 * or "bad <mask of the areas that have lost a write>".
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

enum { PAGE = 4096, WORDS = PAGE / 8, SMALL = 64, HUGE_PAGES = 512, RW = PROT_READ | PROT_WRITE };
/* In the order of their addresses, in which pre-copy sends them. */
enum { MERGED, UNMERGED, PROTECTED, SWAPPED, REJOINED, PLAIN, HUGE, SHARED, BALLAST, AREAS };

static size_t sizes[AREAS] = { 4 * SMALL, SMALL, SMALL, SMALL, SMALL, 4 * SMALL, HUGE_PAGES, SMALL };
static uint32_t *versions[AREAS];
static unsigned damaged;

static uint64_t *page(int area, size_t index)
{
	return (uint64_t *)(0x200000000000 + area * (1L << 30) + index * PAGE);
}

/* Version 0 is a page of zeros. Pages for KSM are equal within a version; others do not compress. */
static uint64_t expected(int area, size_t index, size_t word)
{
	uint64_t version = versions[area][index];

	return !version || area <= UNMERGED ? version : check_word(version, (uintptr_t)(page(area, index) + word));
}

static void verify(int area, size_t index)
{
	for (size_t word = 0; word < WORDS; word++)
		if (page(area, index)[word] != expected(area, index, word))
			damaged |= 1 << area;
}

static void fill(int area, size_t index, uint32_t version)
{
	versions[area][index] = version;
	for (size_t word = 0; word < WORDS; word++)
		page(area, index)[word] = expected(area, index, word);
}

static void rewrite(int area, size_t first, size_t end)
{
	for (size_t index = first; index < end; index++) {
		verify(area, index);
		fill(area, index, versions[area][index] + 1);
	}
}

static void advise(int area, size_t first, size_t count, int advice)
{
	CHECK_CALL("madvise", madvise(page(area, first), count * PAGE, advice));
}

static void protect(int area, size_t first, size_t count, int prot)
{
	CHECK_CALL("mprotect", mprotect(page(area, first), count * PAGE, prot));
}

static void map(int area, size_t first, size_t count)
{
	int flags = (area == SHARED ? MAP_SHARED : MAP_PRIVATE) | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE;

	CHECK_CALL("mmap", mmap(page(area, first), count * PAGE, RW, flags, -1, 0));
}

/* Gives the last VMA of a small area VM_SOFTDIRTY. */
static void grow_and_shrink(int area)
{
	map(area, SMALL, 1);
	CHECK_CALL("munmap", munmap(page(area, SMALL), PAGE));
}

static void write_unnoticed(void)
{
	for (int area = MERGED; area <= UNMERGED; area++) {
		rewrite(area, 0, sizes[area]);
		advise(area, 0, sizes[area], MADV_MERGEABLE);
	}
	while (check_status("/proc/self/smaps_rollup", "KSM", 10) < (long long)(sizes[MERGED] + sizes[UNMERGED]) * 4)
		check_sleep(20);
	advise(UNMERGED, 0, SMALL, MADV_UNMERGEABLE);

	/* Under VM_SOFTDIRTY, mprotect and a swap-in make pages writable. The first page then merges with them, and its flags win. */
	protect(PROTECTED, 0, 1, PROT_READ);
	grow_and_shrink(PROTECTED);
	protect(PROTECTED, 1, SMALL - 1, PROT_NONE);
	protect(PROTECTED, 1, SMALL - 1, RW);
	rewrite(PROTECTED, 1, SMALL);
	protect(PROTECTED, 0, 1, RW);

	/* The second area is split only now, and so ends with the bounds that it had. */
	advise(REJOINED, 0, 1, MADV_DONTDUMP);
	for (int area = SWAPPED; area <= REJOINED; area++) {
		grow_and_shrink(area);
		advise(area, 1, SMALL - 1, MADV_PAGEOUT);
		rewrite(area, 1, SMALL);
		advise(area, 0, 1, MADV_DODUMP);
	}
}

static void churn(void)
{
	size_t index = random() % (sizes[PLAIN] - 8);

	for (int area = 0; area < BALLAST; area++) {
		size_t chosen = random() % sizes[area];

		verify(area, chosen);
		fill(area, chosen, random() % (area <= UNMERGED ? 4 : 1000));
	}
	verify(PLAIN, index);
	switch (random() % 8) {
	case 0:
		advise(PLAIN, index, 1, MADV_DONTNEED);
		versions[PLAIN][index] = 0;
		break;
	case 1:
		fill(PLAIN, index, 0);
		advise(PLAIN, index, 1, MADV_FREE);
		break;
	case 2:
		advise(PLAIN, index, 8, MADV_PAGEOUT);
		advise(MERGED, index, 1, MADV_PAGEOUT);
		/* This splits the huge page, for khugepaged to collapse. */
		if (index % 4 == 0)
			advise(HUGE, index, 1, MADV_PAGEOUT);
	}
}

static void shuffle(void)
{
	for (;; check_sleep(10)) {
		long pid = check_status("/run/churned.pid", "pid", 10);

		for (unsigned long from = 1, to = 2; from <= 2; from++, to--)
			if (pid <= 0 || syscall(SYS_migrate_pages, pid, 3, &from, &to) < 0)
				check_sleep(100);
	}
}

int main(int argc, char **argv)
{
	bool churns = argc == 3 && !strcmp(argv[1], "churn");
	struct timespec pause = { .tv_nsec = 50000000 };
	sigset_t requests;
	char name[32];

	if (argc == 2)
		shuffle();
	if (argc != 3 || daemon(0, 1))
		return 2;
	sizes[BALLAST] = atoi(argv[2]) * 256 + 1;
	for (int area = 0; area < AREAS; area++) {
		versions[area] = calloc(sizes[area], sizeof(uint32_t));
		map(area, 0, sizes[area]);
		if (area == HUGE)
			advise(area, 0, sizes[area], MADV_HUGEPAGE);
		for (size_t index = 0; index < sizes[area]; index++)
			fill(area, index, 1);
	}
	advise(SWAPPED, 0, 1, MADV_DONTDUMP);
	if (churns)
		advise(MERGED, 0, sizes[MERGED], MADV_MERGEABLE);
	sigemptyset(&requests);
	sigaddset(&requests, SIGUSR1);
	sigaddset(&requests, SIGUSR2);
	sigprocmask(SIG_BLOCK, &requests, NULL);
	dprintf(1, "%d\n", getpid());
	closefrom(0);
	for (unsigned count = 0;;) {
		int request = sigtimedwait(&requests, NULL, churns ? &pause : NULL);

		if (request < 0) {
			if (churns)
				churn();
			continue;
		}
		if (request == SIGUSR2)
			write_unnoticed();
		for (int area = 0; area < AREAS && request == SIGUSR1; area++)
			for (size_t index = 0; index < sizes[area]; index++)
				verify(area, index);
		snprintf(name, sizeof(name), damaged ? "bad %#x" : "ok %u", damaged ?: ++count);
		prctl(PR_SET_NAME, name);
	}
}
