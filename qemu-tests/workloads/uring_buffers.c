/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Buffers that a program provides for an io_uring to choose from, as servers do: in rings in its memory, in one that the kernel
 * has made and whose buffers are used piece by piece, and in a list. Each turn reads into the next one, and gives it back.
 */
#include "ring.h"

enum { PLAIN = 2, COUNT = 8, SIZE = 500, MAPPED_GROUP = 1000, ENTRIES = 1024, PIECE = 1000, PIECES = 4, LEFT = 200,
       LIST_GROUP = 65535, LISTED = 300 };

/* Not in all headers yet. */
enum { PBUF_STATUS = 26, MADE_BY_KERNEL = 1, INCREMENTAL = 2, BUF_MORE = 1 << 4 };
#define OFF_PBUF_RING 0x80000000ULL

/* `struct io_uring_buf_reg` */
struct registration {
	uint64_t address;
	uint32_t entries;
	uint16_t number, flags;
	uint32_t least, reserved[5];
};

static struct ring ring;
static int ends[2];

/* A ring of buffers, and how often one of them was used up. */
struct group {
	struct io_uring_buf_ring *ring;
	char *buffers;
	unsigned number, entries, size, used;
};

static struct group plain[PLAIN], mapped;
static char *listed;
static unsigned list_used;

static long enroll(unsigned operation, void *argument, unsigned count)
{
	return syscall(SYS_io_uring_register, ring.fd, operation, argument, count);
}

static char *make_memory(size_t size, int flags)
{
	return CHECK_CALL("mmap", mmap(NULL, size, PROT_READ | PROT_WRITE, flags | MAP_ANONYMOUS, -1, 0));
}

/* Puts a buffer behind the others, as the last thing that was done with it. */
static void give(struct group *group, unsigned id)
{
	unsigned tail = group->ring->tail;
	struct io_uring_buf *entry = &group->ring->bufs[tail & (group->entries - 1)];

	entry->addr = (uintptr_t)group->buffers + id * group->size;
	entry->len = group->size;
	entry->bid = id;
	__atomic_store_n(&group->ring->tail, tail + 1, __ATOMIC_RELEASE);
}

static void make_group(struct group *group, unsigned flags, unsigned least)
{
	struct registration how = { .address = (uintptr_t)group->ring, .entries = group->entries, .number = group->number,
				    .flags = flags, .least = least };

	CHECK_EQUAL("ring of buffers", enroll(IORING_REGISTER_PBUF_RING, &how, 1), 0);
	if (!group->ring)
		group->ring = CHECK_CALL("mmap", mmap(NULL, group->entries * sizeof(struct io_uring_buf), PROT_READ | PROT_WRITE,
						      MAP_SHARED | MAP_POPULATE, ring.fd,
						      OFF_PBUF_RING | (uint64_t)group->number << 16));
	group->buffers = make_memory(COUNT * group->size, MAP_PRIVATE);
	for (unsigned id = 0; id < COUNT; id++)
		give(group, id);
}

/* Lets the ring read into a buffer that it chooses. Returns the flags of the result. */
static unsigned receive(unsigned group, const char *to, unsigned size, unsigned long seed)
{
	struct io_uring_cqe *cqes = (void *)(ring.queues + ring.p.cq_off.cqes), *cqe;
	struct io_uring_sqe *sqe;
	char sent[PIECE];

	check_fill(sent, size, seed);
	CHECK_EQUAL("write", write(ends[1], sent, size), size);
	sqe = ring_entry(&ring, IORING_OP_READ, ends[0]);
	sqe->flags = IOSQE_BUFFER_SELECT;
	sqe->buf_group = group;
	sqe->len = size;
	sqe->off = -1;
	CHECK_EQUAL("io_uring_enter", ring_enter(&ring, 1, 1), 1);
	cqe = &cqes[*ring_word(&ring, ring.p.cq_off.head) & (ring.p.cq_entries - 1)];
	ring_expect("read into a buffer that was chosen", &ring, size);
	check_filled("what was read", to, size, seed);
	return cqe->flags;
}

static void use_plain(struct group *group, unsigned long seed)
{
	/* `struct io_uring_buf_status` */
	uint32_t status[10] = { group->number };
	unsigned id = group->used % COUNT;

	CHECK_EQUAL("status", enroll(PBUF_STATUS, status, 1), 0);
	CHECK_EQUAL("buffers that were used", status[1], group->used % 65536);
	CHECK_EQUAL("flags", receive(group->number, group->buffers + id * SIZE, SIZE, seed),
		    IORING_CQE_F_BUFFER | id << IORING_CQE_BUFFER_SHIFT);
	group->used++;
	give(group, id);
}

/* One piece more of a buffer, which is used up when too little is left of it. */
static void use_mapped(unsigned long turn)
{
	unsigned id = mapped.used % COUNT, piece = turn % PIECES;
	unsigned more = piece < PIECES - 1 ? BUF_MORE : 0;

	CHECK_EQUAL("flags", receive(MAPPED_GROUP, mapped.buffers + id * mapped.size + piece * PIECE, PIECE, turn),
		    IORING_CQE_F_BUFFER | more | id << IORING_CQE_BUFFER_SHIFT);
	if (!more) {
		mapped.used++;
		give(&mapped, id);
	}
}

static void list(uint8_t operation, unsigned first, unsigned count, int result)
{
	struct io_uring_sqe *sqe = ring_entry(&ring, operation, count);

	sqe->buf_group = LIST_GROUP;
	if (operation == IORING_OP_PROVIDE_BUFFERS) {
		sqe->addr = (uintptr_t)listed + first * SIZE;
		sqe->len = SIZE;
		sqe->off = first;
	}
	CHECK_EQUAL("io_uring_enter", ring_enter(&ring, 1, 1), 1);
	ring_expect("list of buffers", &ring, result);
}

static void use_list(unsigned long seed)
{
	unsigned id = list_used++ % LISTED;

	CHECK_EQUAL("flags", receive(LIST_GROUP, listed + id * SIZE, SIZE, seed),
		    IORING_CQE_F_BUFFER | id << IORING_CQE_BUFFER_SHIFT);
	list(IORING_OP_PROVIDE_BUFFERS, id, 1, 0);
}

static void take_back(unsigned number)
{
	struct registration which = { .number = number };

	CHECK_EQUAL("no ring of buffers", enroll(IORING_UNREGISTER_PBUF_RING, &which, 1), 0);
	CHECK_EQUAL("no ring of buffers", enroll(IORING_UNREGISTER_PBUF_RING, &which, 1), -1);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;

	check_begin(argc, argv, "uring_buffers");
	if (!ring_make(&ring, 8, 0, 0)) {
		check_log("SKIP io_uring_setup: %s", strerror(errno));
		return 0;
	}
	CHECK_CALL("pipe", pipe(ends));
	/* In the middle of a mapping, and in memory that could be shared. */
	plain[0] = (struct group){ .ring = (void *)(make_memory(5 * 4096, MAP_PRIVATE) + 3 * 4096), .number = 3 };
	plain[1] = (struct group){ .ring = (void *)make_memory(4096, MAP_SHARED), .number = 40000 };
	for (int i = 0; i < PLAIN; i++) {
		plain[i].entries = COUNT;
		plain[i].size = SIZE;
		make_group(&plain[i], 0, 0);
	}
	mapped = (struct group){ .number = MAPPED_GROUP, .entries = ENTRIES, .size = PIECE * PIECES + LEFT / 2 };
	make_group(&mapped, MADE_BY_KERNEL | INCREMENTAL, LEFT);
	listed = make_memory(LISTED * SIZE, MAP_PRIVATE);
	list(IORING_OP_PROVIDE_BUFFERS, 0, LISTED, 0);
	check_ready();

	do {
		for (int i = 0; i < PLAIN; i++)
			use_plain(&plain[i], turns + i);
		use_mapped(turns);
		use_list(turns);
		turns++;
	} while (!check_turn());

	for (int i = 0; i < PLAIN; i++)
		take_back(plain[i].number);
	take_back(MAPPED_GROUP);
	list(IORING_OP_REMOVE_BUFFERS, 0, LISTED + 1, LISTED);
	check_done(turns);
}
