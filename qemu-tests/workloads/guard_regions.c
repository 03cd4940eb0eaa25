/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Guard regions in memory of every kind, alone and by the hundred, locked, between pages with contents. A touch of one
 * ends in SIGSEGV, here as there; when they are taken away, what is below is as the kernel says: zero, or what the file or the
 * shared memory holds.
 */
#include "check.h"
#include <setjmp.h>
#include <signal.h>
#include <sys/mman.h>

#define PAGE 4096ul
#define MANY 512
#define INSTALL 102
#define REMOVE 103

static sigjmp_buf back;

static void caught(int signal)
{
	(void)signal;
	siglongjmp(back, 1);
}

static bool touches(const char *at)
{
	if (sigsetjmp(back, 0))
		return false;
	(void)*(const volatile char *)at;
	return true;
}

static void install(char *at, size_t pages)
{
	if (!madvise(at, pages * PAGE, INSTALL))
		return;
	if (errno == EINVAL) {
		check_log("SKIP MADV_GUARD_INSTALL: %s", strerror(errno));
		_exit(0);
	}
	check_fail("MADV_GUARD_INSTALL: %s", strerror(errno));
}

static char *map(size_t pages, int protection, int flags, int fd)
{
	char *start = mmap(NULL, pages * PAGE, protection, flags, fd, 0);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	return start;
}

/* Each page of a mapping is a guard if the word has a g at its place. */
struct memory {
	const char *name, *pages;
	char *start;
	bool is_file;
};

static void prepare(struct memory *memory, int protection, int flags, int fd)
{
	size_t pages = strlen(memory->pages);

	memory->start = map(pages, protection, flags, fd);
	for (size_t i = 0; i < pages; i++)
		if (protection & PROT_WRITE)
			check_fill(memory->start + i * PAGE, PAGE, 100 + i);
	for (size_t i = 0; i < pages; i++)
		if (memory->pages[i] == 'g')
			install(memory->start + i * PAGE, 1);
}

static void look(const struct memory *memory)
{
	for (size_t i = 0; memory->pages[i]; i++) {
		char *page = memory->start + i * PAGE;

		if (memory->pages[i] == 'g')
			CHECK(!touches(page) && !touches(page + PAGE - 1), "%s: page %zu is no guard", memory->name, i);
		else
			check_filled(memory->name, page, PAGE, 100 + i);
	}
}

static void take_away(const struct memory *memory)
{
	CHECK_CALL("MADV_GUARD_REMOVE", madvise(memory->start, strlen(memory->pages) * PAGE, REMOVE));
	for (size_t i = 0; memory->pages[i]; i++) {
		char *page = memory->start + i * PAGE;

		if (memory->pages[i] != 'g' || memory->is_file)
			check_filled(memory->name, page, PAGE, 100 + i);
		else
			check_zero(memory->name, page, PAGE);
	}
}

int main(int argc, char **argv)
{
	struct memory alone = { "anonymous memory", "ggdddgddggdddddg", NULL, false };
	struct memory locked = { "locked memory", "ddgdd", NULL, false };
	struct memory private = { "a private file", "dgddggd", NULL, true };
	struct memory shared = { "a shared file", "dgddggd", NULL, true };
	struct memory common = { "shared memory", "gdgddgg", NULL, true };
	struct memory *all[] = { &alone, &locked, &private, &shared, &common };
	const size_t count = sizeof(all) / sizeof(all[0]);
	struct sigaction action = { .sa_handler = caught, .sa_flags = SA_NODEFER };
	unsigned long turns = 0;
	char path[PATH_MAX + 8], *many, *none, *left;
	int fd;

	check_begin(argc, argv, "guard_regions");
	CHECK_CALL("sigaction", sigaction(SIGSEGV, &action, NULL));
	CHECK_CALL("sigaction", sigaction(SIGBUS, &action, NULL));
	snprintf(path, sizeof(path), "%s.data", check.log);
	fd = CHECK_CALL("open", open(path, O_RDWR | O_CREAT | O_TRUNC, 0644));
	for (size_t i = 0; shared.pages[i]; i++) {
		char page[PAGE];

		check_fill(page, PAGE, 100 + i);
		CHECK_EQUAL("write", write(fd, page, PAGE), (ssize_t)PAGE);
	}
	prepare(&alone, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1);
	prepare(&locked, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1);
	/* It fails at the first guard, and locks all the same. */
	CHECK(mlock(locked.start, strlen(locked.pages) * PAGE) == -1 && errno == ENOMEM, "mlock: %s", strerror(errno));
	prepare(&private, PROT_READ | PROT_WRITE, MAP_PRIVATE, fd);
	prepare(&shared, PROT_READ, MAP_SHARED, fd);
	prepare(&common, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1);
	many = map(2 * MANY, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1);
	for (size_t i = 0; i < MANY; i++)
		install(many + 2 * i * PAGE, 1);
	for (size_t i = 0; i < MANY; i += 7)
		check_fill(many + (2 * i + 1) * PAGE, PAGE, i);
	none = map(8, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1);
	install(none, 4);
	left = map(8, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1);
	install(left + 2 * PAGE, 3);
	CHECK_CALL("MADV_GUARD_REMOVE", madvise(left, 8 * PAGE, REMOVE));
	check_fill(left, 8 * PAGE, 9);
	check_ready();
	do {
		for (size_t i = 0; i < count; i++)
			look(all[i]);
		for (size_t i = 0; i < MANY; i++) {
			CHECK(!touches(many + 2 * i * PAGE), "page %zu is no guard", 2 * i);
			if (i % 7 == 0)
				check_filled("memory between guards", many + (2 * i + 1) * PAGE, PAGE, i);
			else
				check_zero("memory between guards", many + (2 * i + 1) * PAGE, PAGE);
		}
		CHECK_CALL("mprotect", mprotect(none, 8 * PAGE, PROT_READ));
		for (size_t i = 0; i < 8; i++)
			CHECK(touches(none + i * PAGE) == (i >= 4), "page %zu without rights", i);
		CHECK_CALL("mprotect", mprotect(none, 8 * PAGE, PROT_NONE));
		check_filled("memory without guards", left, 8 * PAGE, 9);
		turns++;
	} while (!check_turn());
	CHECK(check_status("/proc/self/status", "VmLck", 10) >= (long long)(strlen(locked.pages) * PAGE / 1024),
	      "memory is no longer locked");
	CHECK_CALL("munlock", munlock(locked.start, strlen(locked.pages) * PAGE));
	for (size_t i = 0; i < count; i++)
		take_away(all[i]);
	check_done(turns);
}
