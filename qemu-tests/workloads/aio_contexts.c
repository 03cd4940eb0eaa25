/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Asynchronous I/O as databases and web servers use it. One ring always has results that nobody has taken yet, and is read by
 * the program itself in every other turn; one has as many requests under way as it was made for; threads wait for results of
 * others; children of a fork have rings of their own. Each goes on where it was, under its address.
 */
#include "check.h"
#include <linux/aio_abi.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>

enum { MOST = 62, LEFT = 5, SIZE = 512, GROUP = 3, CHILDREN = 2 };

/* What the program finds at the address of a context (fs/aio.c). */
struct ring {
	unsigned id, nr, head, tail, magic, compat, incompat, length;
	struct io_event events[];
};

static aio_context_t lazy, full, shared, timed;
static unsigned places;
static uint64_t sent, seen;
static atomic_ulong groups, ends;
static char *memory;
static int file, counter;

static aio_context_t make(unsigned requests)
{
	aio_context_t context = 0;

	CHECK_CALL("io_setup", syscall(SYS_io_setup, requests, &context));
	return context;
}

static void submit(aio_context_t context, struct iocb *requests, long count)
{
	struct iocb *list[MOST];

	for (long i = 0; i < count; i++)
		list[i] = requests + i;
	CHECK_EQUAL("io_submit", syscall(SYS_io_submit, context, count, list), count);
}

static long take(aio_context_t context, long least, long most, struct io_event *events, struct timespec *limit)
{
	return CHECK_CALL("io_getevents", syscall(SYS_io_getevents, context, least, most, events, limit));
}

/* Writes what depends on the number, and tells an eventfd. */
static void send_one(void)
{
	struct iocb request = { .aio_data = sent, .aio_lio_opcode = IOCB_CMD_PWRITE, .aio_fildes = file,
				.aio_buf = (uintptr_t)memory, .aio_nbytes = SIZE, .aio_offset = sent % 8 * SIZE,
				.aio_flags = IOCB_FLAG_RESFD, .aio_resfd = counter };

	check_fill(memory, SIZE, sent);
	submit(lazy, &request, 1);
	sent++;
}

static void see(const struct io_event *event)
{
	CHECK_EQUAL("number of a result", event->data, seen);
	CHECK_EQUAL("result", event->res, SIZE);
	check_read_at("what was written", file, seen, seen % 8 * SIZE, SIZE);
	seen++;
}

static void use_lazy(unsigned long turn)
{
	struct ring *ring = (struct ring *)lazy;
	struct io_event event;
	uint64_t told;

	CHECK_EQUAL("magic number of a ring", ring->magic, 0xa10a10a1);
	CHECK_EQUAL("places of a ring", ring->nr, places);
	CHECK_EQUAL("results that wait", (ring->tail + places - ring->head) % places, LEFT);
	send_one();
	CHECK_EQUAL("eventfd", read(counter, &told, sizeof(told)), sizeof(told));
	CHECK_EQUAL("eventfd", told, 1);
	if (turn % 2) {
		see(&ring->events[ring->head]);
		ring->head = (ring->head + 1) % places;
	} else {
		CHECK_EQUAL("io_getevents", take(lazy, 1, 1, &event, NULL), 1);
		see(&event);
	}
}

/* A worker of the kernel does them: some are still under way when the call is back. */
static void use_full(unsigned long turn)
{
	struct iocb requests[MOST] = {};
	struct io_event events[MOST];
	bool done[MOST] = {};

	for (int i = 0; i < MOST; i++)
		requests[i] = (struct iocb){ .aio_data = turn * MOST + i, .aio_lio_opcode = IOCB_CMD_FDSYNC, .aio_fildes = file };
	submit(full, requests, MOST);
	CHECK_EQUAL("io_getevents", take(full, MOST, MOST, events, NULL), MOST);
	for (int i = 0; i < MOST; i++) {
		uint64_t number = events[i].data - turn * MOST;

		CHECK(number < MOST && !done[number], "a result comes twice, or was not asked for: %llu",
		      (unsigned long long)events[i].data);
		done[number] = true;
		CHECK_EQUAL("fdatasync", events[i].res, 0);
	}
}

/* Waits for results that come one by one from another thread. */
static void *waiter(void *unused)
{
	struct io_event events[GROUP];

	for (uint64_t next = 0;;) {
		CHECK_EQUAL("io_getevents", take(shared, GROUP, GROUP, events, NULL), GROUP);
		for (int i = 0; i < GROUP; i++)
			CHECK_EQUAL("result of another thread", events[i].data, next++);
		groups++;
	}
	return unused;
}

static void *sleeper(void *unused)
{
	struct timespec limit = { .tv_nsec = 700000000 };
	struct io_event event;

	for (;;) {
		int64_t start = check_clock(CLOCK_MONOTONIC);

		CHECK_EQUAL("io_getevents", take(timed, 1, 1, &event, &limit), 0);
		CHECK(check_clock(CLOCK_MONOTONIC) - start >= limit.tv_nsec - 1000000, "io_getevents ended early");
		ends++;
	}
	return unused;
}

static void feed(uint64_t number)
{
	struct iocb request = { .aio_data = number, .aio_lio_opcode = IOCB_CMD_FDSYNC, .aio_fildes = file };

	submit(shared, &request, 1);
}

/* One that comes and goes, between others that stay. */
static void use_new(void)
{
	aio_context_t context = make(1);
	struct io_event event;
	struct iocb request = { .aio_data = 4, .aio_lio_opcode = IOCB_CMD_FDSYNC, .aio_fildes = file };

	submit(context, &request, 1);
	CHECK_EQUAL("io_getevents", take(context, 1, 1, &event, NULL), 1);
	CHECK_CALL("io_destroy", syscall(SYS_io_destroy, context));
	CHECK_EQUAL("a context that is gone", syscall(SYS_io_destroy, context), -1);
}

/* It does not inherit the rings of its parent, and its own may have the same addresses. */
static void child(void)
{
	struct io_event event;

	lazy = make(MOST);
	places = ((struct ring *)lazy)->nr;
	sent = seen = 0;
	file = CHECK_CALL("memfd_create", memfd_create("aio", MFD_CLOEXEC));
	counter = CHECK_CALL("eventfd", eventfd(0, EFD_CLOEXEC));
	while (sent < LEFT)
		send_one();
	CHECK_EQUAL("eventfd", read(counter, &event, 8), 8);
	use_lazy(0);
	/* There is no room for another ring. */
	CHECK_CALL("setrlimit", setrlimit(RLIMIT_AS, &(struct rlimit){}));
	for (unsigned long turn = 1;; turn++) {
		use_lazy(turn);
		check_sleep(20);
		if (getppid() != check.pid)
			_exit(0);
	}
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	char path[PATH_MAX + 20];
	aio_context_t hole;
	struct ring *moved;
	pthread_t thread;
	uint64_t told;

	check_begin(argc, argv, "aio_contexts");
	memory = CHECK_CALL("mmap", mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
	snprintf(path, sizeof(path), "%s.aio", check.log);
	file = CHECK_CALL("open", open(path, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0600));
	counter = CHECK_CALL("eventfd", eventfd(0, EFD_CLOEXEC));
	for (int i = 0; i < CHILDREN; i++)
		if (!CHECK_CALL("fork", fork()))
			child();
	hole = make(1000);
	full = make(MOST);
	lazy = make(MOST);
	shared = make(8);
	timed = make(1);
	CHECK_CALL("io_destroy", syscall(SYS_io_destroy, hole));
	/* The program may move a ring, which then has another name. */
	moved = (struct ring *)lazy;
	places = moved->nr;
	moved = mremap(moved, (places + 1) * 32, (places + 1) * 32, MREMAP_MAYMOVE | MREMAP_FIXED, 0x123450000000);
	CHECK(moved != MAP_FAILED, "mremap: %s", strerror(errno));
	lazy = (aio_context_t)moved;
	while (sent < LEFT)
		send_one();
	CHECK_EQUAL("eventfd", read(counter, &told, sizeof(told)), sizeof(told));
	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, waiter, NULL), 0);
	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, sleeper, NULL), 0);
	check_ready();

	do {
		use_lazy(turns);
		use_full(turns);
		use_new();
		feed(turns++);
		while (groups < turns / GROUP)
			check_sleep(1);
	} while (!check_turn());

	while (!ends)
		check_sleep(10);
	check_done(turns);
}
