/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Instances of io_uring that have nothing under way when nobody waits for them. One is used as event loops do, one holds
 * entries that the kernel was not told of and results that nobody has taken yet, one is a thread's. Each goes on where it was.
 */
#include "ring.h"
#include <pthread.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>

enum { LEFT = 3, PARTS = 5 };

static struct ring loop, lazy, own, drained;
static atomic_bool over;

static void use(struct ring *ring, unsigned count)
{
	for (unsigned i = 0; i < count; i++)
		ring_entry(ring, IORING_OP_NOP, -1);
	CHECK_EQUAL("io_uring_enter", ring_enter(ring, count, count), count);
	for (unsigned i = 0; i < count; i++)
		ring_expect("no operation", ring, 0);
}

static void *thread(void *unused)
{
	for (unsigned turn = 0; !over; turn++) {
		use(&own, 1 + turn % 7);
		ring_stands("ring of a thread", &own, own.sent, own.seen);
		check_sleep(3);
	}
	return unused;
}

/* Adds an eventfd to an epoll set and removes it, then reads it, all by the ring. */
static void work(int set, int counter)
{
	struct epoll_event event = { .events = EPOLLIN, .data.u64 = loop.sent };
	uint64_t one = 1, got = 0;
	struct io_uring_sqe *sqe;

	CHECK_EQUAL("write", write(counter, &one, sizeof(one)), sizeof(one));
	sqe = ring_entry(&loop, IORING_OP_EPOLL_CTL, set);
	sqe->addr = (uintptr_t)&event;
	sqe->len = EPOLL_CTL_ADD;
	sqe->off = counter;
	CHECK_EQUAL("io_uring_enter", ring_enter(&loop, 1, 1), 1);
	ring_expect("EPOLL_CTL_ADD", &loop, 0);
	CHECK_EQUAL("epoll_wait", epoll_wait(set, &event, 1, 0), 1);
	CHECK_EQUAL("what is ready", event.data.u64, loop.sent - 1);
	sqe = ring_entry(&loop, IORING_OP_EPOLL_CTL, set);
	sqe->addr = (uintptr_t)&event;
	sqe->len = EPOLL_CTL_DEL;
	sqe->off = counter;
	/* While somebody else looks at the set, a worker does it: the second entry waits for that. */
	sqe->flags = IOSQE_IO_LINK;
	sqe = ring_entry(&loop, IORING_OP_READ, counter);
	sqe->addr = (uintptr_t)&got;
	sqe->len = sizeof(got);
	CHECK_EQUAL("io_uring_enter", ring_enter(&loop, 2, 2), 2);
	ring_expect("EPOLL_CTL_DEL", &loop, 0);
	ring_expect("read", &loop, sizeof(got));
	CHECK_EQUAL("what was read", got, 1);
	ring_stands("ring of a loop", &loop, loop.sent, loop.seen);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	struct epoll_event event = { .events = EPOLLIN, .data.u64 = 19 };
	int set, waits, counter, copy;
	unsigned taken, completed;
	char *part;
	pthread_t other;

	check_begin(argc, argv, "uring_idle");
	if (!ring_make(&loop, 256, 0, 0)) {
		check_log("SKIP io_uring_setup: %s", strerror(errno));
		return 0;
	}
	CHECK(ring_make(&lazy, 8, IORING_SETUP_SUBMIT_ALL | IORING_SETUP_NO_SQARRAY | IORING_SETUP_CQE32, 1024),
	      "io_uring_setup: %s", strerror(errno));
	CHECK(ring_make(&own, 16, IORING_SETUP_COOP_TASKRUN | IORING_SETUP_TASKRUN_FLAG, 0), "io_uring_setup: %s",
	      strerror(errno));
	/* A second mapping, of the beginning only, that nobody may write to. */
	part = CHECK_CALL("mmap", mmap(NULL, 4096, PROT_READ, MAP_SHARED, loop.fd, IORING_OFF_CQ_RING));
	CHECK_CALL("madvise", madvise(loop.sqes, loop.sqes_size, MADV_DONTFORK));
	copy = CHECK_CALL("dup", dup(lazy.fd));
	counter = CHECK_CALL("eventfd", eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK));
	set = CHECK_CALL("epoll_create1", epoll_create1(EPOLL_CLOEXEC));
	waits = CHECK_CALL("epoll_create1", epoll_create1(EPOLL_CLOEXEC));
	CHECK_CALL("epoll_ctl", epoll_ctl(waits, EPOLL_CTL_ADD, lazy.fd, &event));
	/* A result without an entry, which IOSQE_IO_DRAIN must not wait to be evened out. */
	CHECK(ring_make(&drained, 4, 0, 0), "io_uring_setup: %s", strerror(errno));
	ring_entry(&loop, IORING_OP_MSG_RING, drained.fd)->off = drained.sent++;
	CHECK_EQUAL("io_uring_enter", ring_enter(&loop, 1, 1), 1);
	ring_expect("sent message", &loop, 0);
	ring_expect("received message", &drained, 0);
	/* The positions begin to differ from the places in the queues. */
	for (int i = 0; i < 300; i++)
		use(&lazy, 1 + i % 8);
	for (int i = 0; i < LEFT; i++)
		ring_entry(&lazy, IORING_OP_NOP, -1);
	CHECK_EQUAL("io_uring_enter", ring_enter(&lazy, LEFT, 0), LEFT);
	taken = lazy.sent;
	completed = lazy.seen + LEFT;
	for (int i = 0; i < PARTS; i++)
		ring_entry(&lazy, IORING_OP_NOP, -1);
	CHECK_EQUAL("pthread_create", pthread_create(&other, NULL, thread, NULL), 0);
	check_ready();

	do {
		work(set, counter);
		use(&loop, 1 + turns % 200);
		CHECK(!memcmp(part, loop.queues, 64), "the second mapping is of something else");
		ring_stands("ring that waits", &lazy, taken, completed);
		CHECK_EQUAL("entries that wait", *ring_word(&lazy, lazy.p.sq_off.tail) - taken, PARTS);
		CHECK_EQUAL("epoll_wait", epoll_wait(waits, &event, 1, 0), 1);
		CHECK_EQUAL("what is ready", event.data.u64, 19);
		CHECK_EQUAL("F_GETFD", fcntl(lazy.fd, F_GETFD), FD_CLOEXEC);
		CHECK_EQUAL("F_GETFD", fcntl(copy, F_GETFD), 0);
		turns++;
	} while (!check_turn());

	over = true;
	CHECK_EQUAL("pthread_join", pthread_join(other, NULL), 0);
	for (int i = 0; i < LEFT; i++)
		ring_expect("result that waited", &lazy, 0);
	close(lazy.fd);
	lazy.fd = copy;
	CHECK_EQUAL("io_uring_enter", ring_enter(&lazy, PARTS, PARTS), PARTS);
	for (int i = 0; i < PARTS; i++)
		ring_expect("entry that waited", &lazy, 0);
	use(&lazy, 8);
	ring_stands("ring that waited", &lazy, lazy.sent, lazy.seen);
	ring_entry(&drained, IORING_OP_NOP, -1)->flags = IOSQE_IO_DRAIN;
	CHECK_EQUAL("io_uring_enter", ring_enter(&drained, 1, 1), 1);
	ring_expect("IOSQE_IO_DRAIN", &drained, 0);
	check_done(turns);
}
