/* SPDX-License-Identifier: GPL-2.0 */
/*
 * NUMA policies of threads, of mappings, and of memory that is shared: every mode, every flag, nodes that are not there.
 * With two=1 there are two nodes, and pages lie where they shall.
 */
#include "check.h"
#include <sys/mman.h>
#include <sys/shm.h>
#include <sys/syscall.h>

#define LENGTH (16 * 4096)
#define NODES 64
#define BY_ADDRESS 2
#define STATIC (1 << 15)
#define RELATIVE (1 << 14)
#define BALANCING (1 << 13)

#ifndef SYS_set_mempolicy_home_node
#define SYS_set_mempolicy_home_node 450
#endif

enum { DEFAULT, PREFERRED, BIND, INTERLEAVE, LOCAL, PREFERRED_MANY, WEIGHTED_INTERLEAVE };

struct policy {
	int mode;
	unsigned long nodes;
	bool home;
};

static const struct policy of_threads[] = {
	{ BIND, 1, false },
	{ PREFERRED | STATIC, 1 | 1ul << 5, false },
	{ INTERLEAVE | RELATIVE, 1 | 1ul << 3, false },
	{ LOCAL, 0, false },
	{ PREFERRED_MANY | BALANCING, 1, false },
	{ WEIGHTED_INTERLEAVE, 1, false },
	{ DEFAULT, 0, false },
};
static const struct policy of_mappings[] = {
	{ BIND, 1, true },
	{ BIND | STATIC | BALANCING, 1 | 1ul << 40, false },
	{ PREFERRED, 1, false },
	{ PREFERRED_MANY | RELATIVE, 1ul << 2, true },
	{ INTERLEAVE, 1, false },
	{ LOCAL, 0, false },
	{ WEIGHTED_INTERLEAVE | STATIC, 1, false },
	{ DEFAULT, 0, false },
};
enum { THREADS = sizeof(of_threads) / sizeof(of_threads[0]), MAPPINGS = sizeof(of_mappings) / sizeof(of_mappings[0]) };

static bool two;
static atomic_int prepared;
static atomic_bool over;

/* With two nodes both, or the second if only one can be preferred. */
static unsigned long nodes_of(const struct policy *policy)
{
	if (!two || policy->nodes != 1 || policy->mode & STATIC)
		return policy->nodes;
	return policy->mode == PREFERRED ? 2 : 3;
}

static void same(const char *what, int which, const struct policy *policy, void *address, int flags)
{
	unsigned long nodes = ~0ul;
	int mode = -1;

	CHECK_CALL("get_mempolicy", syscall(SYS_get_mempolicy, &mode, &nodes, NODES, address, flags));
	CHECK(mode == policy->mode, "%s %d: expected mode %#x, got %#x", what, which, policy->mode, mode);
	CHECK(nodes == nodes_of(policy), "%s %d: expected nodes %#lx, got %#lx", what, which, nodes_of(policy), nodes);
}

static int node_of(char *page)
{
	int node = -1;

	CHECK_CALL("get_mempolicy", syscall(SYS_get_mempolicy, &node, NULL, 0, page, BY_ADDRESS | 1));
	return node;
}

static void take(int which)
{
	unsigned long nodes = nodes_of(&of_threads[which]);

	if (syscall(SYS_set_mempolicy, of_threads[which].mode, nodes ? &nodes : NULL, nodes ? NODES : 0)) {
		check_log("SKIP set_mempolicy: %s", strerror(errno));
		_exit(0);
	}
}

static void *thread(void *argument)
{
	int which = (intptr_t)argument;

	take(which);
	prepared++;
	while (!over) {
		same("thread", which, &of_threads[which], NULL, 0);
		check_sleep(5);
	}
	return NULL;
}

static char *map(int which, int fd)
{
	const struct policy *policy = &of_mappings[which];
	unsigned long nodes = nodes_of(policy);
	int flags = fd < 0 ? MAP_PRIVATE | MAP_ANONYMOUS : MAP_PRIVATE;
	char *start = mmap(NULL, LENGTH, PROT_READ | PROT_WRITE, flags, fd, 0);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	CHECK_CALL("mbind", syscall(SYS_mbind, start, LENGTH, policy->mode, nodes ? &nodes : NULL, nodes ? NODES : 0, 0));
	if (policy->home)
		CHECK_CALL("set_mempolicy_home_node",
			   syscall(SYS_set_mempolicy_home_node, start, LENGTH, two ? 1 : 0, 0));
	check_fill(start, LENGTH, which);
	return start;
}

/* Shared memory has its policies by itself: some of its pages have one, and which, whoever maps them, says the last that was asked. */
static const struct part {
	int first, count, which;
	bool hidden;
} parts[] = { { 0, 4, 0, true }, { 4, 4, 4, false }, { 8, 2, MAPPINGS - 1, false }, { 10, 6, 2, true } };
enum { PARTS = sizeof(parts) / sizeof(parts[0]), SHARED = 3 };

static void bind_part(char *start, int first, int count, int which)
{
	const struct policy *policy = &of_mappings[which];
	unsigned long nodes = nodes_of(policy);
	char *at = start + first * 4096;

	CHECK_CALL("mbind", syscall(SYS_mbind, at, count * 4096, policy->mode, nodes ? &nodes : NULL, nodes ? NODES : 0, 0));
	if (policy->home)
		CHECK_CALL("set_mempolicy_home_node",
			   syscall(SYS_set_mempolicy_home_node, at, count * 4096, two ? 1 : 0, 0));
}

static char *share(int how)
{
	int fd = -1, id;
	char *start, *other;

	if (how == 0) {
		id = CHECK_CALL("shmget", shmget(IPC_PRIVATE, LENGTH, 0600));
		start = shmat(id, NULL, 0);
		CHECK_CALL("IPC_RMID", shmctl(id, IPC_RMID, NULL));
	} else {
		if (how == 1) {
			fd = CHECK_CALL("memfd_create", memfd_create("numa", 0));
			CHECK_CALL("ftruncate", ftruncate(fd, LENGTH));
		}
		start = mmap(NULL, LENGTH, PROT_READ | PROT_WRITE, fd < 0 ? MAP_SHARED | MAP_ANONYMOUS : MAP_SHARED, fd, 0);
	}
	CHECK(start != MAP_FAILED, "shared memory: %s", strerror(errno));
	other = mremap(start, 0, LENGTH, MREMAP_MAYMOVE);
	CHECK(other != MAP_FAILED, "mremap: %s", strerror(errno));
	/* The mapping that stays remembers this one for itself. */
	bind_part(start, 0, 4, 6);
	for (int i = 0; i < PARTS; i++)
		bind_part(parts[i].hidden ? other : start, parts[i].first, parts[i].count, parts[i].which);
	CHECK_CALL("munmap", munmap(other, LENGTH));
	check_fill(start, LENGTH, 20 + how);
	return start;
}

static void check_shared(int how, char *start)
{
	for (int i = 0; i < PARTS; i++) {
		const struct policy *policy = &of_mappings[parts[i].which];

		for (int page = parts[i].first; page < parts[i].first + parts[i].count; page++) {
			same("page of shared memory", page, policy, start + page * 4096, BY_ADDRESS);
			if (two && policy->mode == PREFERRED)
				CHECK_EQUAL("node of a shared page", node_of(start + page * 4096), 1);
		}
	}
	check_filled("shared memory", start, LENGTH, 20 + how);
}

int main(int argc, char **argv)
{
	char path[PATH_MAX + 8], *mappings[MAPPINGS], *shared[SHARED], *file;
	pthread_t id[THREADS];
	unsigned long turns = 0;
	int fd;

	check_begin(argc, argv, "numa_policies");
	two = check_number("two", 0);
	for (intptr_t i = 1; i < THREADS; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&id[i], NULL, thread, (void *)i), 0);
	while (prepared < THREADS - 1)
		check_sleep(1);
	take(0);
	for (int i = 0; i < MAPPINGS; i++)
		mappings[i] = map(i, -1);
	for (int i = 0; i < SHARED; i++)
		shared[i] = share(i);
	snprintf(path, sizeof(path), "%s.data", check.log);
	fd = CHECK_CALL("open", open(path, O_RDWR | O_CREAT | O_TRUNC, 0644));
	CHECK_CALL("ftruncate", ftruncate(fd, LENGTH));
	file = map(0, fd);
	check_ready();
	do {
		same("thread", 0, &of_threads[0], NULL, 0);
		for (int i = 0; i < MAPPINGS; i++) {
			same("mapping", i, &of_mappings[i], mappings[i] + 4096, BY_ADDRESS);
			check_filled("memory", mappings[i], LENGTH, i);
			if (two && of_mappings[i].mode == PREFERRED)
				CHECK_EQUAL("node of a page", node_of(mappings[i]), 1);
			/* One page here, the next there. */
			if (two && of_mappings[i].mode == INTERLEAVE)
				CHECK(node_of(mappings[i]) != node_of(mappings[i] + 4096), "pages are not interleaved");
		}
		for (int i = 0; i < SHARED; i++)
			check_shared(i, shared[i]);
		same("mapping of a file", 0, &of_mappings[0], file, BY_ADDRESS);
		check_filled("a file", file, LENGTH, 0);
		turns++;
	} while (!check_turn());
	/* The kernel takes a policy away only if the mapping has one as well. */
	for (int i = 0; i < SHARED; i++) {
		bind_part(shared[i], 0, 4, MAPPINGS - 1);
		same("shared memory without a policy", i, &of_mappings[MAPPINGS - 1], shared[i], BY_ADDRESS);
	}
	over = true;
	for (int i = 1; i < THREADS; i++)
		CHECK_EQUAL("pthread_join", pthread_join(id[i], NULL), 0);
	check_done(turns);
}
