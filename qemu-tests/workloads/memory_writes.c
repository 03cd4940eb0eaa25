/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Memory that is written to all the time, while mappings come, go, move, change their protection, lose their content, and forks see
 * what was there. Whoever writes to a page checks first that it is as it was left. large=<MiB> (default 24) is written to by each of the
 * writers, who pause after rest=<n> pages (default 64) on the average, for sleep=<ms> (default 1); another thread does after about a quarter as
 * many changes of mappings. With piece=<bytes> a page repeats what it begins with, so that it can be compressed. With drops=1 a
 * writer drops half of the pages that it comes to, which must be zero until it fills them again. A further thread does
 * likewise in a private mapping of the program's file.
 */
#include "check.h"
#include <sys/mman.h>

enum { PAGE = 4096, WRITERS = 2, SPANS = 24, MOST = 16 };

struct span {
	char *start;
	unsigned int pages;
	uint64_t seed;
};

static atomic_bool ends;

static uint64_t next(uint64_t *state)
{
	*state ^= *state << 13;
	*state ^= *state >> 7;
	*state ^= *state << 17;
	return *state;
}

static char *map(size_t length)
{
	char *start = mmap(NULL, length, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	return start;
}

static void fill_page(char *page, size_t piece, uint64_t seed)
{
	for (size_t at = 0; at < PAGE; at += piece)
		check_fill(page + at, piece, seed);
}

static void check_page(const char *what, const char *page, size_t piece, uint64_t seed)
{
	for (size_t at = 0; at < PAGE; at += piece)
		check_filled(what, page + at, piece, seed);
}

/* Each page is filled by a seed of its own, which is counted up. */
static void *write_pages(void *argument)
{
	uint64_t writer = (uintptr_t)argument, state = 77 + writer;
	size_t count = (check_number("large", 24) << 20) / PAGE, rest = check_number("rest", 64);
	size_t piece = check_number("piece", PAGE);
	uint64_t *seeds = calloc(count, sizeof(*seeds));
	char *pages = map(count * PAGE), *dropped = calloc(count, 1);
	bool drops = check_number("drops", 0);

	CHECK(seeds && dropped, "no memory");
	if (drops)
		CHECK_CALL("madvise", madvise(pages, count * PAGE, MADV_NOHUGEPAGE));
	for (size_t i = 0; i < count; i++) {
		seeds[i] = writer << 60 | i << 32;
		dropped[i] = drops && i % 5 == 0;
		if (!dropped[i])
			fill_page(pages + i * PAGE, piece, seeds[i]);
	}
	while (!ends) {
		size_t one = next(&state) % count;

		if (dropped[one])
			check_zero("dropped", pages + one * PAGE, PAGE);
		else
			check_page("written", pages + one * PAGE, piece, seeds[one]);
		dropped[one] = drops && next(&state) % 2;
		if (dropped[one])
			CHECK_CALL("madvise", madvise(pages + one * PAGE, PAGE, MADV_DONTNEED));
		else
			fill_page(pages + one * PAGE, piece, ++seeds[one]);
		if (one % rest == 0)
			check_sleep(check_number("sleep", 1));
	}
	for (size_t i = 0; i < count; i++) {
		if (dropped[i])
			check_zero("dropped, at the end", pages + i * PAGE, PAGE);
		else
			check_page("written, at the end", pages + i * PAGE, piece, seeds[i]);
	}
	return NULL;
}

/* A page of a private file mapping is the file's, all zeros, or filled by its seed. */
enum { OF_FILE, ZEROED, FIRST_SEED, FILE_PAGES = 128 };

static void check_file_page(const char *page, const char *original, uint64_t seed)
{
	if (seed == OF_FILE)
		CHECK(!memcmp(page, original, PAGE), "the page at %p is not the file's", page);
	else if (seed == ZEROED)
		check_zero("zeroed in a file mapping", page, PAGE);
	else
		check_filled("written in a file mapping", page, PAGE, seed);
}

static void *write_file_pages(void *unused)
{
	enum { LENGTH = FILE_PAGES * PAGE };
	uint64_t state = 1234, seeds[FILE_PAGES];
	int fd = CHECK_CALL("open", open("/proc/self/exe", O_RDONLY));
	char *pages = mmap(NULL, LENGTH, PROT_READ | PROT_WRITE, MAP_PRIVATE, fd, 0);
	const char *original = mmap(NULL, LENGTH, PROT_READ, MAP_PRIVATE, fd, 0);

	CHECK(pages != MAP_FAILED && original != MAP_FAILED, "mmap: %s", strerror(errno));
	CHECK(lseek(fd, 0, SEEK_END) >= LENGTH, "the program is too small");
	for (size_t i = 0; i < FILE_PAGES; i++)
		check_fill(pages + i * PAGE, PAGE, seeds[i] = FIRST_SEED + i);
	while (!ends) {
		/* Low pages change often and high ones seldom, so that some stay clean for each number of rounds. */
		size_t index = next(&state) % FILE_PAGES >> next(&state) % 6;
		char *page = pages + index * PAGE;

		check_file_page(page, original + index * PAGE, seeds[index]);
		switch (next(&state) % 6) {
		case 0:
			CHECK_CALL("madvise", madvise(page, PAGE, MADV_DONTNEED));
			seeds[index] = OF_FILE;
			break;
		case 1:
			CHECK(mmap(page, PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_FIXED, fd, index * PAGE) == page, "mmap: %s", strerror(errno));
			seeds[index] = OF_FILE;
			break;
		case 2:
			CHECK_CALL("mprotect", mprotect(page, PAGE, PROT_READ));
			CHECK_CALL("mprotect", mprotect(page, PAGE, PROT_READ | PROT_WRITE));
			break;
		case 3:
			memset(page, 0, PAGE);
			seeds[index] = ZEROED;
			break;
		default:
			check_fill(page, PAGE, seeds[index] = FIRST_SEED + next(&state) / 2);
		}
		/* This maps the file's page in place of a dropped one. */
		if (next(&state) % 2)
			check_file_page(page, original + index * PAGE, seeds[index]);
		check_sleep(10);
	}
	for (size_t i = 0; i < FILE_PAGES; i++)
		check_file_page(pages + i * PAGE, original + i * PAGE, seeds[i]);
	return unused;
}

/* Does something else with a mapping. */
static void change(struct span *span, uint64_t choice)
{
	size_t length = span->pages * PAGE;
	unsigned int pages = 1 + choice / 8 % MOST;
	char *other;

	switch (choice % 8) {
	case 0:
		CHECK_CALL("munmap", munmap(span->start, length));
		*span = (struct span){ map(pages * PAGE), pages, choice };
		check_fill(span->start, pages * PAGE, choice);
		break;
	case 1:
		/* To where another one was a moment ago, perhaps. */
		other = map(length);
		other = mremap(span->start, length, length, MREMAP_MAYMOVE | MREMAP_FIXED, other);
		CHECK(other != MAP_FAILED, "mremap: %s", strerror(errno));
		span->start = other;
		break;
	case 2:
		CHECK_CALL("madvise", madvise(span->start, length, MADV_DONTNEED));
		check_zero("given up", span->start, length);
		check_fill(span->start, length, span->seed);
		break;
	case 3:
		CHECK_CALL("mprotect", mprotect(span->start, length, PROT_READ));
		check_filled("protected", span->start, length, span->seed);
		CHECK_CALL("mprotect", mprotect(span->start, length, PROT_READ | PROT_WRITE));
		break;
	case 4:
		other = mremap(span->start, length, pages * PAGE, MREMAP_MAYMOVE);
		CHECK(other != MAP_FAILED, "mremap: %s", strerror(errno));
		if (pages > span->pages)
			check_zero("grown", other + length, (pages - span->pages) * PAGE);
		*span = (struct span){ other, pages, choice };
		check_fill(other, pages * PAGE, choice);
		break;
	default:
		span->seed = choice;
		check_fill(span->start, length, choice);
	}
}

static void *change_mappings(void *unused)
{
	struct span spans[SPANS];
	uint64_t state = 4711, rest = check_number("rest", 64) / 4 + 1;

	for (int i = 0; i < SPANS; i++) {
		spans[i] = (struct span){ map(PAGE), 1, i };
		check_fill(spans[i].start, PAGE, i);
	}
	while (!ends) {
		struct span *span = &spans[next(&state) % SPANS];

		check_filled("mapped", span->start, span->pages * PAGE, span->seed);
		change(span, next(&state));
		if (state % rest == 0)
			check_sleep(check_number("sleep", 1));
	}
	for (int i = 0; i < SPANS; i++)
		check_filled("mapped, at the end", spans[i].start, spans[i].pages * PAGE, spans[i].seed);
	return unused;
}

/* Parent and child write to the same pages, each to its own copy. */
static void fork_and_write(char *pages, size_t length, uint64_t turn)
{
	int status;
	pid_t child = CHECK_CALL("fork", fork());

	if (!child) {
		check_filled("inherited", pages, length, turn);
		check_fill(pages, length, ~turn);
		check_sleep(turn % 50);
		check_filled("the child's", pages, length, ~turn);
		_exit(0);
	}
	check_filled("before the fork", pages, length, turn);
	check_fill(pages, length, turn + 1);
	CHECK_EQUAL("waitpid", waitpid(child, &status, 0), child);
	CHECK_EQUAL("status of the child", status, 0);
}

int main(int argc, char **argv)
{
	enum { SHARED = 64 * PAGE };
	pthread_t threads[WRITERS + 2];
	uint64_t turn = 0;
	char *pages;

	check_begin(argc, argv, "memory_writes");
	pages = map(SHARED);
	check_fill(pages, SHARED, turn);
	for (uintptr_t i = 0; i < WRITERS; i++)
		CHECK(!pthread_create(&threads[i], NULL, write_pages, (void *)i), "no thread");
	CHECK(!pthread_create(&threads[WRITERS], NULL, change_mappings, NULL), "no thread");
	CHECK(!pthread_create(&threads[WRITERS + 1], NULL, write_file_pages, NULL), "no thread");
	check_ready();
	do {
		if (check_number("forks", 1))
			fork_and_write(pages, SHARED, turn);
		turn++;
	} while (!check_turn());
	ends = true;
	for (int i = 0; i < WRITERS + 2; i++)
		pthread_join(threads[i], NULL);
	check_done(turn);
}
