/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Memory that pre-copy puts in place. Five kinds of shmem change a little in each turn: through a mapping, by pwrite, by a child that exits
 * at once, and by punched holes. Two children share a large private mapping with their parent, and all three write to it. Another
 * mapping loses and regains its last page, and must stay one VMA. Every process knows what each of its pages must hold.
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/shm.h>

enum { PAGE = 4096, WORDS = PAGE / 8, MIB = 256, SHMEM = 5, CHILDREN = 2, RW = PROT_READ | PROT_WRITE };

struct area {
	uint64_t *memory, *expected;
	size_t pages;
	int fd;
};

static uint64_t state = 7;

static uint64_t next(void)
{
	state ^= state << 13;
	state ^= state >> 7;
	return state ^= state << 17;
}

static void set(struct area *area, size_t page)
{
	area->memory[page * WORDS] = area->expected[page] = next();
}

static struct area filled(void *memory, size_t pages, int fd)
{
	struct area area = { memory, calloc(pages, sizeof(uint64_t)), pages, fd };

	CHECK(memory != MAP_FAILED, "no memory");
	/* Random data, so that the bytes sent are not compressed. */
	for (size_t word = 0; word < pages * WORDS; word++)
		area.memory[word] = next();
	for (size_t page = 0; page < pages; page++)
		set(&area, page);
	return area;
}

static struct area mapped(size_t pages, int flags, int fd)
{
	if (!(flags & MAP_ANONYMOUS))
		CHECK_CALL("ftruncate", ftruncate(fd, pages * PAGE));
	return filled(mmap(NULL, pages * PAGE, RW, flags, fd, 0), pages, fd);
}

static void verify(const struct area *area, int number)
{
	for (size_t page = 0; page < area->pages; page++)
		CHECK(area->memory[page * WORDS] == area->expected[page], "page %zu of area %d is stale", page, number);
}

static void reap(pid_t child)
{
	int status;

	CHECK_EQUAL("waitpid", waitpid(child, &status, 0), child);
	CHECK_EQUAL("status of a child", status, 0);
}

static void change(struct area *area, int how)
{
	size_t page = next() % area->pages;
	uint64_t *word = area->memory + page * WORDS, value = how ? next() : 0;

	area->expected[page] = value;
	if (!how) {
		CHECK_CALL("madvise", madvise(word, PAGE, MADV_REMOVE));
	} else if (how == 1 && area->fd >= 0) {
		CHECK_EQUAL("pwrite", pwrite(area->fd, &value, 8, page * PAGE), 8);
	} else if (how == 2) {
		pid_t child = CHECK_CALL("fork", fork());

		if (!child) {
			*word = value;
			_exit(0);
		}
		reap(child);
	} else {
		/* After a read fault the write takes none. */
		(void)*(volatile uint64_t *)word;
		*word = value;
	}
}

/* Unmaps the last page, or maps it again. mremap grows only a single VMA. */
static void patch(struct area *area)
{
	static size_t hole;
	size_t size = area->pages * PAGE;

	if (hole) {
		void *page = area->memory + hole * WORDS;

		CHECK(mmap(page, PAGE, RW, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED, -1, 0) == page, "mmap");
		set(area, hole);
		hole = 0;
		return;
	}
	verify(area, -3);
	CHECK(mremap(area->memory, size, size + PAGE, 0) == area->memory, "mremap: %m");
	CHECK_CALL("munmap", munmap((char *)area->memory + size, PAGE));
	hole = area->pages - 1;
	CHECK_CALL("munmap", munmap(area->memory + hole * WORDS, PAGE));
}

static void be_child(struct area *inherited, const sigset_t *end)
{
	struct area own = mapped(2 * MIB, MAP_PRIVATE | MAP_ANONYMOUS, -1);

	state += getpid();
	while (sigtimedwait(end, NULL, &(struct timespec){ .tv_nsec = 200000000 }) < 0) {
		set(&own, next() % own.pages);
		set(inherited, next() % MIB);
	}
	verify(&own, -2);
	verify(inherited, -1);
	_exit(0);
}

int main(int argc, char **argv)
{
	const char *name = "/dev/shm/shmem_writes";
	struct area shmem[SHMEM], inherited, patched;
	pid_t children[CHILDREN];
	uint64_t turn = 0;
	sigset_t end;
	int id;

	check_begin(argc, argv, "shmem_writes");
	inherited = mapped(check_number("large", 24) * MIB, MAP_PRIVATE | MAP_ANONYMOUS, -1);
	id = CHECK_CALL("shmget", shmget(IPC_PRIVATE, 4 * MIB * PAGE, 0600));
	shmem[0] = filled(shmat(id, NULL, 0), 4 * MIB, -1);
	shmem[1] = mapped(4 * MIB, MAP_SHARED | MAP_ANONYMOUS, -1);
	shmem[2] = mapped(4 * MIB, MAP_SHARED, memfd_create("shmem_writes", 0));
	shmem[3] = mapped(4 * MIB, MAP_SHARED, open("/dev/shm", O_RDWR | O_TMPFILE, 0600));
	shmem[4] = mapped(MIB, MAP_SHARED, open(name, O_RDWR | O_CREAT, 0600));
	sigemptyset(&end);
	sigaddset(&end, SIGUSR1);
	sigprocmask(SIG_BLOCK, &end, NULL);
	for (int i = 0; i < CHILDREN; i++) {
		children[i] = CHECK_CALL("fork", fork());
		if (!children[i])
			be_child(&inherited, &end);
	}
	patched = filled(mmap((void *)(1ul << 36), MIB * PAGE, RW, MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0), MIB, -1);
	check.pause_ms = 50;
	check_ready();
	do {
		change(&shmem[turn % SHMEM], turn % 4);
		set(&inherited, next() % MIB);
		patch(&patched);
		turn++;
	} while (!check_turn());
	verify(&inherited, -1);
	for (int i = 0; i < SHMEM; i++)
		verify(&shmem[i], i);
	for (int i = 0; i < CHILDREN; i++) {
		kill(children[i], SIGUSR1);
		reap(children[i]);
	}
	CHECK_CALL("shmctl", shmctl(id, IPC_RMID, NULL));
	CHECK_CALL("unlink", unlink(name));
	check_done(turn);
}
