/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Rings as liburing makes them: for one thread, with registered buffers, files, an eventfd, limits, and themselves. What is
 * registered is used in each turn, by its number alone. One thread waits for results when nothing is under way, as those of
 * databases do.
 */
#include "ring.h"
#include <linux/capability.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/uio.h>

enum { PLACES = 1000, FIRST = 7, LAST = PLACES - 1, BUFFERS = 4, SIZE = 3 * 4096 + 100, HANDLE = 5, TAG = 4711 };

/* Not in all headers yet. */
#define CQE_MIXED (1U << 18)
#define SQE_MIXED (1U << 19)
enum { REGISTER_NAPI = 27, REGISTER_CLOCK = 29 };

/* Ways to set a ring up. Those that the kernel does not know are left out. */
static const unsigned ways[] = {
	IORING_SETUP_SINGLE_ISSUER, IORING_SETUP_IOPOLL, CQE_MIXED, SQE_MIXED, IORING_SETUP_R_DISABLED,
	IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_R_DISABLED,
};
enum { WAYS = sizeof(ways) / sizeof(*ways) };

static struct ring own, shared, limited, others[WAYS];
static atomic_ulong answered;
static char *memory;
static int counter;

static long enroll(struct ring *ring, unsigned operation, void *argument, unsigned count)
{
	return syscall(SYS_io_uring_register, ring->fd, operation, argument, count);
}

/* By the number of the ring that is registered for the calls of this thread. */
static void enter(unsigned count)
{
	unsigned flags = IORING_ENTER_GETEVENTS | IORING_ENTER_REGISTERED_RING;

	CHECK_EQUAL("io_uring_enter", syscall(SYS_io_uring_enter, HANDLE, count, count, flags, NULL, 0), count);
}

/* Reads or writes a registered buffer from or to the file at a registered place. */
static void transfer(unsigned operation, int place, int buffer, uint64_t offset)
{
	struct io_uring_sqe *sqe = ring_entry(&own, operation, place);

	sqe->flags = IOSQE_FIXED_FILE;
	sqe->buf_index = buffer;
	sqe->addr = (uintptr_t)memory + buffer * 4 * 4096 + 50;
	sqe->len = SIZE;
	sqe->off = offset;
	enter(1);
	ring_expect(operation == IORING_OP_READ_FIXED ? "read" : "write", &own, SIZE);
}

static void use_registered(unsigned long turn)
{
	char *from = memory + 50, *to = memory + (BUFFERS - 1) * 4 * 4096 + 50;
	struct io_uring_sqe *sqe;
	uint64_t told;

	check_fill(from, SIZE, turn);
	memset(to, 0, SIZE);
	transfer(IORING_OP_WRITE_FIXED, FIRST, 0, turn % 9 * SIZE);
	transfer(IORING_OP_READ_FIXED, LAST, BUFFERS - 1, turn % 9 * SIZE);
	check_filled("what came by the file", to, SIZE, turn);
	CHECK_EQUAL("eventfd", read(counter, &told, sizeof(told)), sizeof(told));
	CHECK(told >= 2, "the eventfd was told only %llu times", (unsigned long long)told);
	/* By a worker, which then has nothing to do. */
	sqe = ring_entry(&own, IORING_OP_FSYNC, FIRST);
	sqe->flags = IOSQE_FIXED_FILE | IOSQE_ASYNC;
	enter(1);
	ring_expect("fsync", &own, 0);
	CHECK_EQUAL("eventfd", read(counter, &told, sizeof(told)), sizeof(told));
	/* A place that nothing was registered at. */
	ring_entry(&own, IORING_OP_FSYNC, FIRST + 1)->flags = IOSQE_FIXED_FILE;
	enter(1);
	ring_expect("fsync of nothing", &own, -EBADF);
	CHECK_EQUAL("eventfd", read(counter, &told, sizeof(told)), sizeof(told));
	ring_stands("ring of one thread", &own, own.sent, own.seen);
}

/* Waits for results that come from another thread, and from nobody else. */
static void *waiter(void *unused)
{
	for (;;) {
		CHECK_EQUAL("wait for a result", ring_enter(&shared, 0, 1), 0);
		ring_expect("result of another thread", &shared, 0);
		answered++;
	}
	return unused;
}

static void *stranger(void *unused)
{
	CHECK_EQUAL("ring of another thread", ring_enter(&own, 1, 0), -1);
	CHECK_EQUAL("ring of another thread", errno, EEXIST);
	return unused;
}

static void run_stranger(void)
{
	pthread_t thread;

	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, stranger, NULL), 0);
	CHECK_EQUAL("pthread_join", pthread_join(thread, NULL), 0);
}

static void use_others(void)
{
	for (int i = 0; i < WAYS; i++) {
		if (others[i].fd < 0)
			continue;
		ring_entry(&others[i], IORING_OP_NOP, -1);
		if (ways[i] & IORING_SETUP_R_DISABLED) {
			CHECK_EQUAL("ring that is not enabled", ring_enter(&others[i], 1, 1), -1);
			CHECK_EQUAL("ring that is not enabled", errno, EBADFD);
			/* It is not submitted. */
			others[i].sent--;
			--*ring_word(&others[i], others[i].p.sq_off.tail);
			continue;
		}
		CHECK_EQUAL("io_uring_enter", ring_enter(&others[i], 1, 1), 1);
		ring_expect("no operation", &others[i], 0);
		ring_stands("another way", &others[i], others[i].sent, others[i].seen);
	}
}

static void submit_limited(uint8_t operation, unsigned flags, int result)
{
	ring_entry(&limited, operation, -1)->flags = flags;
	CHECK_EQUAL("io_uring_enter", ring_enter(&limited, 1, 1), 1);
	ring_expect("ring with few operations", &limited, result);
}

/* Allows one operation, with one flag, and polls network devices for 50 microseconds. */
static void make_limited(void)
{
	struct io_uring_restriction all[] = {
		{ .opcode = IORING_RESTRICTION_SQE_OP, .sqe_op = IORING_OP_NOP },
		{ .opcode = IORING_RESTRICTION_SQE_FLAGS_ALLOWED, .sqe_flags = IOSQE_ASYNC },
		{ .opcode = IORING_RESTRICTION_REGISTER_OP, .register_op = IORING_REGISTER_PROBE },
	};
	/* `struct io_uring_napi`, `struct io_uring_clock_register` */
	uint32_t polling[4] = { 50, 1 }, clock[4] = { CLOCK_BOOTTIME };

	CHECK(ring_make(&limited, 4, IORING_SETUP_R_DISABLED, 0), "io_uring_setup: %s", strerror(errno));
	CHECK_EQUAL("restrictions", enroll(&limited, IORING_REGISTER_RESTRICTIONS, all, 3), 0);
	CHECK_EQUAL("polling", enroll(&limited, REGISTER_NAPI, polling, 1), 0);
	CHECK_EQUAL("clock", enroll(&limited, REGISTER_CLOCK, clock, 0), 0);
	CHECK_EQUAL("enable a ring", enroll(&limited, IORING_REGISTER_ENABLE_RINGS, NULL, 0), 0);
}

static void use_limited(void)
{
	char path[64];

	submit_limited(IORING_OP_NOP, 0, 0);
	submit_limited(IORING_OP_NOP, IOSQE_ASYNC, 0);
	submit_limited(IORING_OP_NOP, IOSQE_IO_LINK, -EACCES);
	submit_limited(IORING_OP_FSYNC, 0, -EACCES);
	CHECK_EQUAL("eventfd of a limited ring", enroll(&limited, IORING_REGISTER_EVENTFD, &counter, 1), -1);
	CHECK_EQUAL("eventfd of a limited ring", errno, EACCES);
	snprintf(path, sizeof(path), "/proc/self/fdinfo/%d", limited.fd);
	CHECK_EQUAL("polling, nanoseconds", ring_told(path, "napi_busy_poll_dt"), 50000);
}

static void enroll_files(void)
{
	int pair[2], files[PLACES - FIRST];
	uint64_t tags[PLACES - FIRST] = { TAG };
	struct io_uring_rsrc_register table = { .nr = PLACES, .flags = IORING_RSRC_REGISTER_SPARSE };
	struct io_uring_rsrc_update2 update = { .offset = FIRST, .data = (uintptr_t)files, .tags = (uintptr_t)tags,
						.nr = PLACES - FIRST };
	char path[PATH_MAX + 20];

	snprintf(path, sizeof(path), "%s.registered", check.log);
	/* One is registered and closed, the other has a descriptor. */
	pair[0] = CHECK_CALL("open", open(path, O_RDWR | O_CREAT | O_TRUNC, 0600));
	pair[1] = CHECK_CALL("open", open(path, O_RDONLY));
	memset(files, -1, sizeof(files));
	files[0] = pair[0];
	files[LAST - FIRST] = pair[1];
	CHECK_EQUAL("places for files", enroll(&own, IORING_REGISTER_FILES2, &table, sizeof(table)), 0);
	CHECK_EQUAL("files", enroll(&own, IORING_REGISTER_FILES_UPDATE2, &update, sizeof(update)), PLACES - FIRST);
	close(pair[1]);
}

static void enroll_all(void)
{
	struct io_uring_rsrc_update handle = { .offset = HANDLE, .data = own.fd };
	struct iovec buffers[BUFFERS] = {};
	unsigned workers[2] = { 3, 5 };

	memory = CHECK_CALL("mmap", mmap(NULL, BUFFERS * 4 * 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
	for (int i = 0; i < BUFFERS; i += BUFFERS - 1)
		buffers[i] = (struct iovec){ memory + i * 4 * 4096 + 50, SIZE };
	CHECK_EQUAL("buffers", enroll(&own, IORING_REGISTER_BUFFERS, buffers, BUFFERS), 0);
	enroll_files();
	counter = CHECK_CALL("eventfd", eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK));
	CHECK_EQUAL("eventfd", enroll(&own, IORING_REGISTER_EVENTFD, &counter, 1), 0);
	CHECK_EQUAL("limits", enroll(&own, IORING_REGISTER_IOWQ_MAX_WORKERS, workers, 2), 0);
	CHECK_EQUAL("the ring itself", enroll(&own, IORING_REGISTER_RING_FDS, &handle, 1), 1);
}

/* What is registered can be taken back, and is told by its tag. */
static void take_back(void)
{
	int none = -1;
	struct io_uring_rsrc_update2 update = { .offset = FIRST, .data = (uintptr_t)&none, .nr = 1 };
	unsigned head = *ring_word(&own, own.p.cq_off.head), workers[2] = {};
	struct io_uring_cqe *cqes = (void *)(own.queues + own.p.cq_off.cqes);

	CHECK_EQUAL("limits", enroll(&own, IORING_REGISTER_IOWQ_MAX_WORKERS, workers, 2), 0);
	CHECK_EQUAL("workers that are bound", workers[0], 3);
	CHECK_EQUAL("workers that are not", workers[1], 5);
	CHECK_EQUAL("no file", enroll(&own, IORING_REGISTER_FILES_UPDATE2, &update, sizeof(update)), 1);
	/* The file is given up with the last request that used it, which a worker may still have. */
	CHECK_EQUAL("wait for the tag", ring_enter(&own, 0, 1), 0);
	CHECK_EQUAL("results", *ring_word(&own, own.p.cq_off.tail) - head, 1);
	CHECK_EQUAL("tag", cqes[head & (own.p.cq_entries - 1)].user_data, TAG);
	CHECK_EQUAL("buffers", enroll(&own, IORING_UNREGISTER_BUFFERS, NULL, 0), 0);
	CHECK_EQUAL("files", enroll(&own, IORING_UNREGISTER_FILES, NULL, 0), 0);
	CHECK_EQUAL("eventfd", enroll(&own, IORING_UNREGISTER_EVENTFD, NULL, 0), 0);
	for (int i = 0; i < WAYS; i++)
		if (others[i].fd >= 0 && ways[i] & IORING_SETUP_R_DISABLED)
			CHECK_EQUAL("enable a ring", enroll(&others[i], IORING_REGISTER_ENABLE_RINGS, NULL, 0), 0);
}

/* What rings pin is charged to a user, which is another one than that of the process. */
static void let_user_pay(void)
{
	struct __user_cap_header_struct header = { _LINUX_CAPABILITY_VERSION_3, 0 };
	struct __user_cap_data_struct sets[_LINUX_CAPABILITY_U32S_3];

	CHECK_CALL("capget", syscall(SYS_capget, &header, sets));
	sets[0].effective &= ~(1u << CAP_IPC_LOCK);
	CHECK_CALL("capset", syscall(SYS_capset, &header, sets));
	CHECK_CALL("setresuid", setresuid(1234, -1, -1));
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	pthread_t other;
	long long pinned;

	check_begin(argc, argv, "uring_resources");
	let_user_pay();
	if (!ring_make(&own, 8, IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN, 0)) {
		check_log("SKIP io_uring_setup: %s", strerror(errno));
		return 0;
	}
	CHECK(ring_make(&shared, 8, 0, 0), "io_uring_setup: %s", strerror(errno));
	for (int i = 0; i < WAYS; i++)
		ring_make(&others[i], 4, ways[i], 0);
	enroll_all();
	make_limited();
	CHECK_CALL("setresuid", setresuid(0, -1, -1));
	pinned = check_status("/proc/self/status", "VmPin", 10);
	CHECK(pinned > 0, "nothing is pinned");
	CHECK_EQUAL("pthread_create", pthread_create(&other, NULL, waiter, NULL), 0);
	check_ready();

	do {
		use_registered(turns);
		use_others();
		use_limited();
		run_stranger();
		/* What a ring has given up is no longer pinned when a worker of the kernel has got to it. */
		for (int i = 0; i < 10000 && check_status("/proc/self/status", "VmPin", 10) != pinned; i++)
			check_sleep(1);
		CHECK_EQUAL("VmPin", check_status("/proc/self/status", "VmPin", 10), pinned);
		ring_entry(&shared, IORING_OP_NOP, -1);
		CHECK_EQUAL("io_uring_enter", ring_enter(&shared, 1, 0), 1);
		turns++;
		while (answered < turns)
			check_sleep(1);
	} while (!check_turn());

	take_back();
	check_done(turns);
}
