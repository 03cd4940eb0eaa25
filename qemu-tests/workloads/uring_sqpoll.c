/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Instances of io_uring that are bound to their process: a thread of the kernel submits for them, alone or for two, or their
 * queues are in memory of the program. Files that they make belong to whom the process is.
 */
#include "ring.h"

enum { USER = 1234, IDLE = 30 };

/* Not in all headers yet. */
#define NO_MMAP (1U << 14)

/* Ways to set a ring up. The second one has the thread of the first. */
static const unsigned ways[] = {
	IORING_SETUP_SQPOLL | IORING_SETUP_SQ_AFF, IORING_SETUP_SQPOLL | IORING_SETUP_ATTACH_WQ, IORING_SETUP_SQPOLL | NO_MMAP,
	IORING_SETUP_SQPOLL | IORING_SETUP_SINGLE_ISSUER, NO_MMAP | IORING_SETUP_SUBMIT_ALL, 0,
};
enum { WAYS = sizeof(ways) / sizeof(*ways), PLAIN = WAYS - 1 };

static struct ring rings[WAYS];
static int personality;

/* As ring_make(), with more to say, and memory of the program if that shall be. */
static void make(struct ring *ring, unsigned flags)
{
	struct io_uring_params *p = &ring->p;
	char *memory = NULL;

	*p = (struct io_uring_params){ .flags = flags, .sq_thread_idle = IDLE, .wq_fd = rings[0].fd };
	if (flags & NO_MMAP) {
		memory = CHECK_CALL("mmap", mmap(NULL, 4 * 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
		/* `user_addr` */
		p->cq_off.resv2 = (uintptr_t)memory + 4096;
		p->sq_off.resv2 = (uintptr_t)memory + 2 * 4096;
	}
	ring->fd = CHECK_CALL("io_uring_setup", (int)syscall(SYS_io_uring_setup, 8, p));
	ring->queues = memory ? memory + 4096 : CHECK_CALL("mmap", mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, ring->fd,
								       IORING_OFF_SQ_RING));
	ring->sqes = memory ? (void *)(memory + 2 * 4096) :
			      CHECK_CALL("mmap", mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, ring->fd, IORING_OFF_SQES));
	for (unsigned i = 0; i < p->sq_entries; i++)
		ring_word(ring, p->sq_off.array)[i] = i;
}

/* Tells the kernel of one entry if it has to be told, and waits for the result. */
static void submit(struct ring *ring)
{
	unsigned flags = IORING_ENTER_GETEVENTS;
	bool polled = ring->p.flags & IORING_SETUP_SQPOLL;

	atomic_thread_fence(memory_order_seq_cst);
	if (polled && *ring_word(ring, ring->p.sq_off.flags) & IORING_SQ_NEED_WAKEUP)
		flags |= IORING_ENTER_SQ_WAKEUP;
	CHECK_EQUAL("io_uring_enter", syscall(SYS_io_uring_enter, ring->fd, !polled, 1, flags, NULL, 0), !polled);
}

/* Makes a file, and looks whose it is. */
static void use(struct ring *ring, unsigned personality)
{
	struct io_uring_cqe *cqes = (void *)(ring->queues + ring->p.cq_off.cqes);
	unsigned head = *ring_word(ring, ring->p.cq_off.head);
	struct io_uring_sqe *sqe = ring_entry(ring, IORING_OP_OPENAT, AT_FDCWD);
	struct stat status;
	int fd;

	sqe->addr = (uintptr_t)"/tmp";
	sqe->open_flags = O_TMPFILE | O_RDWR | O_CLOEXEC;
	sqe->len = 0600;
	sqe->personality = personality;
	submit(ring);
	fd = cqes[head & (ring->p.cq_entries - 1)].res;
	CHECK(fd >= 0, "a file by io_uring: %s", strerror(-fd));
	ring_expect("a file by io_uring", ring, fd);
	CHECK_CALL("fstat", fstat(fd, &status));
	CHECK_EQUAL("owner", status.st_uid, USER);
	close(fd);
	/* A thread of the kernel tells of results before it tells that it has taken the entry. */
	while (__atomic_load_n(ring_word(ring, ring->p.sq_off.head), __ATOMIC_ACQUIRE) != (unsigned)ring->sent)
		check_sleep(1);
	ring_stands("ring that is bound", ring, ring->sent, ring->seen);
}

static long long thread_of(int way, const char *key)
{
	char path[64];

	snprintf(path, sizeof(path), "/proc/self/fdinfo/%d", rings[way].fd);
	return ring_told(path, key);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;

	check_begin(argc, argv, "uring_sqpoll");
	CHECK_CALL("setresuid", setresuid(-1, USER, 0));
	if (!ring_make(&rings[PLAIN], 1, 0, 0)) {
		check_log("SKIP io_uring_setup: %s", strerror(errno));
		return 0;
	}
	for (int i = 0; i < PLAIN; i++)
		make(&rings[i], ways[i]);
	personality = CHECK_CALL("io_uring_register", (int)syscall(SYS_io_uring_register, rings[PLAIN].fd,
								   IORING_REGISTER_PERSONALITY, NULL, 0));
	check_ready();

	do {
		for (int i = 0; i < WAYS; i++)
			use(&rings[i], i == PLAIN ? personality : 0);
		CHECK_EQUAL("thread of two rings", thread_of(1, "SqThread"), thread_of(0, "SqThread"));
		CHECK(thread_of(3, "SqThread") != thread_of(0, "SqThread"), "two rings have one thread");
		/* Now and then the threads fall asleep. */
		if (turns++ % 8 == 0)
			check_sleep(3 * IDLE);
	} while (!check_turn());

	CHECK_EQUAL("CPU of a thread", thread_of(0, "SqThreadCpu"), 0);
	CHECK_EQUAL("no credentials", syscall(SYS_io_uring_register, rings[PLAIN].fd, IORING_UNREGISTER_PERSONALITY, NULL,
					      personality), 0);
	check_done(turns);
}
