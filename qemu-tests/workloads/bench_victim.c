/* SPDX-License-Identifier: GPL-2.0 */
/*
 * What benchmarks move: size=<MiB> of memory that does not compress, threads=<n>, files=<n>, processes=<n>, whose children have each=<MiB>. A counter
 * in LOG.pulse grows as long as it runs, with pauses of a millisecond; who watches that from outside sees for how long it did not. With
 * pulse=0 there is none. The program also measures that itself, which includes the offset between the clocks of two hosts, and logs GAP <nanoseconds>. At the
 * end it checks all that it has in memory. With sweep=1 it reads a word of each page in every turn. With shared=<n> its memory is
 * shared: 1 anonymous, 2 System V, 3 a memfd, 4 a file on tmpfs. The files are the program, or with distinct=1 in the working directory.
 * With relocated=<MiB> it also fills a private mapping of LOG.data, which its children inherit. With closes_log=1 it has no file
 * open for writing until the end.
 *
 * In each turn it can also write to so many pages (write=<n>), one after the other, compute (steps=<n>), and read a page at random (read=1).
 * It goes before all others then, as if it had a processor of its own, and LOG.turns tells of each turn in nanoseconds when it began, how
 * long writing and computing took and how long reading, 0 if the page was there.
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/shm.h>

enum { MIB = 1 << 20 };

static uint64_t next(uint64_t *state)
{
	*state ^= *state << 13;
	*state ^= *state >> 7;
	return *state ^= *state << 17;
}

enum { PRIVATE, SHARED_ANONYMOUS, SYSTEM_V, MEMFD, TMPFS, PRIVATE_FILE };

static void *map(size_t bytes, int kind)
{
	char path[PATH_MAX + 8];
	void *memory;
	int id;

	switch (kind) {
	case SYSTEM_V:
		id = CHECK_CALL("shmget", shmget(IPC_PRIVATE, bytes, 0600));
		memory = shmat(id, NULL, 0);
		CHECK_CALL("shmctl", shmctl(id, IPC_RMID, NULL));
		return memory;
	case MEMFD:
	case TMPFS:
		id = CHECK_CALL("open", kind == MEMFD ? memfd_create("victim", 0) : open("/dev/shm/victim", O_RDWR | O_CREAT, 0600));
		CHECK_CALL("ftruncate", ftruncate(id, bytes));
		return mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, id, 0);
	case PRIVATE_FILE:
		snprintf(path, sizeof(path), "%s.data", check.log);
		CHECK_CALL("truncate", close(creat(path, 0600)) ?: truncate(path, bytes));
		id = CHECK_CALL("open", open(path, O_RDONLY));
		return mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE, id, 0);
	default:
		return mmap(NULL, bytes, PROT_READ | PROT_WRITE, (kind == PRIVATE ? MAP_PRIVATE : MAP_SHARED) | MAP_ANONYMOUS, -1, 0);
	}
}

static uint64_t *fill(size_t bytes, uint64_t seed, int kind)
{
	uint64_t *memory = map(bytes, kind);

	CHECK(memory != MAP_FAILED, "no memory");
	for (size_t i = 0; i < bytes / sizeof(*memory); i++)
		memory[i] = next(&seed);
	return memory;
}

static void verify(const uint64_t *memory, size_t bytes, uint64_t seed)
{
	for (size_t i = 0; i < bytes / sizeof(*memory); i++)
		CHECK(memory[i] == next(&seed), "the word %zu of %zu MiB is another", i, bytes / MIB);
}

static uint64_t *relocated;
static size_t relocated_bytes;

static void *wait_forever(void *nothing)
{
	for (;;)
		pause();
	return nothing;
}

/* Makes `path` the standard output and error, and the log. */
static void log_to(const char *path)
{
	int fd = CHECK_CALL("open", open(path, O_WRONLY | O_APPEND));

	dup2(fd, STDOUT_FILENO);
	dup2(fd, STDERR_FILENO);
	dup2(fd, check.log_fd);
	close(fd);
}

static void be_child(int number, const int filling[2])
{
	size_t bytes = check_number("each", 1) * MIB;
	uint64_t seed = 100 + number, *memory = fill(bytes, seed, check_number("shared", PRIVATE));
	sigset_t set;
	int signal;

	if (check_number("closes_log", 0))
		log_to("/dev/null");
	close(filling[0]);
	close(filling[1]);
	sigemptyset(&set);
	sigaddset(&set, SIGUSR1);
	sigwait(&set, &signal);
	verify(memory, bytes, seed);
	verify(relocated, relocated_bytes, 9);
	_exit(0);
}

/* What happens in each turn, if anything does. */
static struct {
	uint64_t *memory, state;
	size_t pages, next;
	long long write, steps, read;
	struct {
		int64_t begin, work, wait;
	} *turns;
	size_t count;
} busy;

enum { PAGE = 4096, TURNS = 1 << 17 };

static void busy_begin(uint64_t *memory, size_t bytes)
{
	busy.memory = memory;
	busy.state = 5;
	busy.pages = bytes / PAGE;
	busy.write = check_number("write", 0);
	busy.steps = check_number("steps", 0);
	busy.read = check_number("read", 0);
	if (!busy.write && !busy.steps && !busy.read)
		return;
	busy.turns = calloc(TURNS, sizeof(*busy.turns));
	CHECK_CALL("sched_setscheduler", sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){ .sched_priority = 1 }));
}

static void busy_turn(void)
{
	int64_t begin = check_clock(CLOCK_REALTIME), work, wait = 0;

	if (!busy.turns || busy.count == TURNS)
		return;
	for (long long i = 0; i < busy.write; i++) {
		volatile uint64_t *page = busy.memory + busy.next++ % busy.pages * (PAGE / sizeof(*page));

		for (size_t word = 0; word < PAGE / sizeof(*page); word++)
			page[word] = page[word];
		page[0]++;
	}
	for (long long i = 0; i < busy.steps; i++)
		next(&busy.state);
	work = check_clock(CLOCK_REALTIME) - begin;
	if (busy.read) {
		volatile uint64_t *page = busy.memory + next(&busy.state) % busy.pages * (PAGE / sizeof(*page));
		unsigned char is_there;

		CHECK_CALL("mincore", mincore((void *)page, PAGE, &is_there));
		if (!(is_there & 1)) {
			int64_t since = check_clock(CLOCK_REALTIME);

			(void)*page;
			wait = check_clock(CLOCK_REALTIME) - since;
		}
	}
	busy.turns[busy.count].begin = begin;
	busy.turns[busy.count].work = work;
	busy.turns[busy.count++].wait = wait;
}

static void busy_tell(void)
{
	char path[PATH_MAX + 8];
	FILE *file;

	if (!busy.turns)
		return;
	snprintf(path, sizeof(path), "%s.turns", check.log);
	file = fopen(path, "w");
	CHECK(file, "cannot write %s", path);
	for (size_t i = 0; i < busy.count; i++)
		fprintf(file, "%lld %lld %lld\n", (long long)busy.turns[i].begin, (long long)busy.turns[i].work,
			(long long)busy.turns[i].wait);
	fclose(file);
}

int main(int argc, char **argv)
{
	size_t bytes;
	uint64_t *memory, pulse = 0;
	int64_t last, longest = 0, resumed = 0;
	int threads, processes, sweeps, filling[2], fd = -1;
	char path[PATH_MAX + 8];
	pid_t *children;
	sigset_t set;

	check_begin(argc, argv, "bench_victim");
	bytes = check_number("size", 1) * MIB;
	threads = check_number("threads", 1);
	processes = check_number("processes", 1);
	sweeps = check_number("sweep", 0);
	children = calloc(processes, sizeof(*children));
	memory = fill(bytes, 7, check_number("shared", PRIVATE));
	relocated_bytes = check_number("relocated", 0) * MIB;
	if (relocated_bytes)
		relocated = fill(relocated_bytes, 9, PRIVATE_FILE);
	sigemptyset(&set);
	sigaddset(&set, SIGUSR1);
	sigprocmask(SIG_BLOCK, &set, NULL);
	CHECK_CALL("pipe", pipe(filling));
	for (int i = 1; i < processes; i++) {
		children[i] = CHECK_CALL("fork", fork());
		if (!children[i]) {
			munmap(memory, bytes);
			be_child(i, filling);
		}
	}
	close(filling[1]);
	CHECK_EQUAL("read", read(filling[0], path, 1), 0);
	close(filling[0]);
	for (int i = 1; i < threads; i++) {
		pthread_t thread;

		CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, wait_forever, NULL), 0);
	}
	for (int i = 0; i < check_number("files", 0); i++) {
		snprintf(path, sizeof(path), "victim-%d", i);
		CHECK_CALL("open", check_number("distinct", 0) ? open(path, O_RDONLY | O_CREAT, 0644) : open("/proc/self/exe", O_RDONLY));
	}
	snprintf(path, sizeof(path), "%s.pulse", check.log);
	if (check_number("pulse", 1))
		fd = CHECK_CALL("open", open(path, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0666));
	check.pause_ms = check_number("pause", 1);
	busy_begin(memory, bytes);
	check_ready();
	if (check_number("closes_log", 0))
		log_to("/dev/null");
	last = check_clock(CLOCK_REALTIME);
	do {
		int64_t now = check_clock(CLOCK_REALTIME);

		/* The clock of another host may be behind. */
		if (llabs(now - last) > llabs(longest)) {
			longest = now - last;
			resumed = now;
		}
		last = now;
		busy_turn();
		for (size_t word = 0; sweeps && word < bytes / sizeof(*memory); word += PAGE / sizeof(*memory))
			(void)((volatile uint64_t *)memory)[word];
		if (fd >= 0)
			CHECK_EQUAL("pwrite", pwrite(fd, &(uint64_t){ ++pulse }, sizeof(pulse), 0), (ssize_t)sizeof(pulse));
	} while (!check_turn());
	if (check_number("closes_log", 0))
		log_to(check.log);
	check_log("GAP %lld", (long long)longest);
	check_log("RESUMED %lld", (long long)resumed);
	busy_tell();
	while (busy.next)
		memory[--busy.next % busy.pages * (PAGE / sizeof(*memory))]--;
	verify(memory, bytes, 7);
	for (int i = 1; i < processes; i++) {
		int status;

		kill(children[i], SIGUSR1);
		CHECK_EQUAL("waitpid", waitpid(children[i], &status, 0), children[i]);
		CHECK_EQUAL("status of a child", status, 0);
	}
	verify(relocated, relocated_bytes, 9);
	check_done(pulse);
}
