/* SPDX-License-Identifier: GPL-2.0 */
/*
 * System calls that fail on VMAs which are registered with a userfaultfd, and changes of memory that soft-dirty bits do not show.
 * SIGUSR1 makes the program use a userfaultfd and clear_refs itself, and log "meddled <n>".
 */
#include "check.h"
#include <linux/userfaultfd.h>
#include <signal.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/syscall.h>

enum { PAGE = 4096, TABLE = 2 << 20, LARGE = 24 << 20, TABLES = 3, TABLE_PAGES = 16, SLOW_PAGES = 256 };

/* Far from all other mappings, and from each other. */
#define AREA(n) ((char *)0x200000000000 + (n) * (1L << 30))
static char *const large = AREA(0), *const tables = AREA(1), *const guarded = AREA(2);
static uint64_t large_seed, guarded_seeds[SLOW_PAGES];
static volatile sig_atomic_t must_meddle;

static void map(char *start, size_t length)
{
	int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE;

	CHECK(mmap(start, length, PROT_READ | PROT_WRITE, flags, -1, 0) == start, "mmap: %s", strerror(errno));
}

static void move(const char *what, char *from, size_t length, char *to)
{
	CHECK(mremap(from, length, length, MREMAP_MAYMOVE | MREMAP_FIXED, to) == to, "%s: %s", what, strerror(errno));
}

static void resize(const char *what, char *start, size_t length, size_t wanted)
{
	CHECK(mremap(start, length, wanted, 0) == start, "%s: %s", what, strerror(errno));
}

/* The new mapping must merge with the old one. That makes every page of both look soft-dirty. */
static void remap_across_two_mappings(void)
{
	map(large + LARGE, PAGE);
	large[LARGE] = 1;
	resize("mremap across two mappings", large, LARGE + PAGE, LARGE + 2 * PAGE);
	CHECK_CALL("munmap", munmap(large + LARGE, 2 * PAGE));
}

static bool moves_several;

/* Linux 6.12 moves one VMA at a time. */
static void probe_several(void)
{
	map(AREA(3), 2 * PAGE);
	CHECK_CALL("madvise", madvise(AREA(3), PAGE, MADV_DONTDUMP));
	moves_several = mremap(AREA(3), 2 * PAGE, 2 * PAGE, MREMAP_MAYMOVE | MREMAP_FIXED, AREA(3) + 4 * PAGE) != MAP_FAILED;
	CHECK_CALL("munmap", munmap(AREA(3), 6 * PAGE));
}

static void move_two(char *from, char *to)
{
	move("mremap of two VMAs", from, moves_several ? 2 * TABLE : TABLE, to);
	if (!moves_several)
		move("mremap of the second VMA", from + TABLE, TABLE, to + TABLE);
}

/* Whole page tables move, and their entries stay soft-dirty clean. The mappings differ in their advice, so one call moves two VMAs. */
static void rotate_tables(void)
{
	move("mremap of a page table", tables, TABLE, AREA(3));
	move_two(tables + TABLE, AREA(3) + 2 * TABLE);
	move_two(AREA(3) + 2 * TABLE, tables);
	move("mremap of a page table", AREA(3), TABLE, tables + 2 * TABLE);
}

/* In a VMA that has grown mprotect() makes clean pages writable, so the write causes no fault. */
static void write_between_mprotects(uint64_t turn)
{
	size_t length = SLOW_PAGES * PAGE, page = turn % SLOW_PAGES;

	resize("mremap to grow", guarded, length, length + PAGE);
	resize("mremap to shrink", guarded, length + PAGE, length);
	CHECK_CALL("mprotect", mprotect(guarded, length, PROT_READ | PROT_WRITE));
	check_fill(guarded + page * PAGE, PAGE, guarded_seeds[page] = turn);
	CHECK_CALL("mprotect", mprotect(guarded, length, PROT_READ));
}

static void meddle(void)
{
	struct uffdio_api api = { .api = UFFD_API };
	struct uffdio_register range = { .range = { (uintptr_t)large, LARGE }, .mode = UFFDIO_REGISTER_MODE_MISSING };
	int fd = CHECK_CALL("userfaultfd", syscall(SYS_userfaultfd, O_CLOEXEC));

	CHECK_CALL("UFFDIO_API", ioctl(fd, UFFDIO_API, &api));
	CHECK_CALL("UFFDIO_REGISTER", ioctl(fd, UFFDIO_REGISTER, &range));
	close(fd);
	check_fill(large, LARGE, ++large_seed);
	fd = CHECK_CALL("clear_refs", open("/proc/self/clear_refs", O_WRONLY));
	CHECK_EQUAL("clear_refs", write(fd, "4", 1), 1);
	close(fd);
	check_log("meddled %llu", (unsigned long long)large_seed);
}

static void check_first_words(uint64_t turn)
{
	for (int i = 0; i < TABLES; i++)
		check_filled("rotated", tables + i * TABLE, 8, (i + turn) % TABLES);
	for (int i = 0; i < SLOW_PAGES; i++)
		check_filled("guarded", guarded + i * PAGE, 8, guarded_seeds[i]);
	for (size_t at = 0; at < LARGE; at += TABLE)
		CHECK_EQUAL("large", *(uint64_t *)(large + at), check_word(large_seed, at / 8));
}

static void on_signal(int number)
{
	must_meddle = number;
}

int main(int argc, char **argv)
{
	static const int advice[TABLES] = { MADV_NORMAL, MADV_RANDOM, MADV_SEQUENTIAL };
	uint64_t turn = 0;

	check_begin(argc, argv, "remaps");
	signal(SIGUSR1, on_signal);
	map(large, LARGE);
	check_fill(large, LARGE, large_seed);
	map(tables, TABLES * TABLE);
	CHECK(!madvise(tables, TABLES * TABLE, MADV_NOHUGEPAGE) || access("/sys/kernel/mm/transparent_hugepage", F_OK), "madvise");
	for (int i = 0; i < TABLES; i++) {
		CHECK_CALL("madvise", madvise(tables + i * TABLE, TABLE, advice[i]));
		check_fill(tables + i * TABLE, TABLE_PAGES * PAGE, i);
	}
	map(guarded, SLOW_PAGES * PAGE);
	for (int i = 0; i < SLOW_PAGES; i++)
		check_fill(guarded + i * PAGE, PAGE, 0);
	probe_several();
	check_ready();
	do {
		if (must_meddle) {
			must_meddle = 0;
			meddle();
		}
		remap_across_two_mappings();
		rotate_tables();
		write_between_mprotects(++turn);
		check_first_words(turn);
	} while (!check_turn());
	check_filled("large", large, LARGE, large_seed);
	check_done(turn);
}
