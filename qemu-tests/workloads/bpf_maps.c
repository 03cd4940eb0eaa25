/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Maps of BPF without programs: of all kinds that are plain bytes, empty and full, frozen, open for reading or writing
 * only, open twice, mapped with and without a descriptor, shared with a child. What is in them stays, and goes on to be shared.
 */
#include "check.h"
#include <linux/bpf.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/syscall.h>

enum { HASH, ARRAY, CPU_HASH, CPU_ARRAY, LRU, CPU_LRU, TRIE, MAPS };

static const struct {
	const char *name;
	uint32_t kind, value, most, flags;
} kinds[MAPS] = {
	[HASH] = { "a_hash", BPF_MAP_TYPE_HASH, 5, 3000, BPF_F_NO_PREALLOC },
	[ARRAY] = { "a.array", BPF_MAP_TYPE_ARRAY, 8, 3000, BPF_F_MMAPABLE },
	[CPU_HASH] = { "", BPF_MAP_TYPE_PERCPU_HASH, 12, 20, 0 },
	[CPU_ARRAY] = { "of_each_cpu_now", BPF_MAP_TYPE_PERCPU_ARRAY, 12, 20, BPF_F_RDONLY_PROG },
	[LRU] = { "lru", BPF_MAP_TYPE_LRU_HASH, 100000, 100, 0 },
	[CPU_LRU] = { "lru_of_each", BPF_MAP_TYPE_LRU_PERCPU_HASH, 7, 40, BPF_F_NO_COMMON_LRU },
	[TRIE] = { "trie", BPF_MAP_TYPE_LPM_TRIE, 9, 50, BPF_F_NO_PREALLOC },
};

static int maps[MAPS], frozen, read_only, write_only, again;
static char value[1 << 20], wanted[1 << 20];

static long bpf(int command, union bpf_attr *attr)
{
	return syscall(SYS_bpf, command, attr, sizeof(*attr));
}

static int make(uint32_t kind, uint32_t size, uint32_t most, uint32_t flags, const char *name)
{
	union bpf_attr attr = { .map_type = kind, .key_size = kind == BPF_MAP_TYPE_LPM_TRIE ? 8 : 4, .value_size = size,
				.max_entries = most, .map_flags = flags };

	snprintf(attr.map_name, sizeof(attr.map_name), "%s", name);
	return CHECK_CALL("BPF_MAP_CREATE", bpf(BPF_MAP_CREATE, &attr));
}

static long element(int command, int map, uint32_t number, void *place)
{
	/* The second word is for the trie, whose first one says how many bits of it count. */
	uint32_t key[2] = { number, number };
	union bpf_attr attr = { .map_fd = map, .key = (uintptr_t)key, .value = (uintptr_t)place };

	return bpf(command, &attr);
}

static uint32_t key_of(int which, uint32_t i)
{
	return which == TRIE ? i % 33 : i;
}

/* How many elements a map has. The least recently used may go when it is nearly full. */
static uint32_t count_of(int which)
{
	switch (which) {
	case TRIE: return 33;
	case LRU: return 40;
	case CPU_LRU: return 10;
	default: return kinds[which].most;
	}
}

/* What an element is, for all CPUs. */
static size_t fill(int which, uint32_t i)
{
	bool is_many = which == CPU_HASH || which == CPU_ARRAY || which == CPU_LRU;
	size_t own = kinds[which].value, room = (own + 7) & ~7, cpus = is_many ? sysconf(_SC_NPROCESSORS_CONF) : 1;

	memset(wanted, 0, room * cpus);
	for (size_t cpu = 0; cpu < cpus; cpu++)
		for (size_t at = 0; at < own; at++)
			wanted[cpu * room + at] = check_word(which * 1000 + i, cpu * own + at);
	return is_many ? room * cpus : own;
}

static uint32_t count_keys(int map)
{
	uint32_t key[2], next[2], count = 0;
	union bpf_attr attr = { .map_fd = map, .next_key = (uintptr_t)next };

	while (!bpf(BPF_MAP_GET_NEXT_KEY, &attr)) {
		memcpy(key, next, sizeof(key));
		attr.key = (uintptr_t)key;
		count++;
	}
	return count;
}

static void check_map(int which)
{
	struct bpf_map_info info = {};
	union bpf_attr attr = { .info = { .bpf_fd = maps[which], .info_len = sizeof(info), .info = (uintptr_t)&info } };
	uint32_t count;

	CHECK_CALL("BPF_OBJ_GET_INFO_BY_FD", bpf(BPF_OBJ_GET_INFO_BY_FD, &attr));
	CHECK_EQUAL("kind", info.type, kinds[which].kind);
	CHECK_EQUAL("value", info.value_size, kinds[which].value);
	CHECK_EQUAL("most", info.max_entries, kinds[which].most);
	CHECK_EQUAL("flags", info.map_flags, kinds[which].flags);
	CHECK(!strcmp(info.name, kinds[which].name), "map %d is called %s", which, info.name);
	for (uint32_t i = 0; i < count_of(which); i++) {
		size_t size = fill(which, i);

		memset(value, 0, size);
		CHECK(!element(BPF_MAP_LOOKUP_ELEM, maps[which], key_of(which, i), value), "map %d lacks %u: %s", which, i,
		      strerror(errno));
		CHECK(!memcmp(value, wanted, size), "map %d: element %u is another", which, i);
	}
	count = count_keys(maps[which]);
	/* After a move, which may come while they are counted, hashes have their keys in another order. */
	if (count != count_of(which))
		count = count_keys(maps[which]);
	CHECK_EQUAL("elements", count, count_of(which));
}

static void expect(const char *what, long result, int error)
{
	CHECK(result == -1 && errno == error, "%s: %ld, %s", what, result, strerror(errno));
}

int main(int argc, char **argv)
{
	uint64_t *memory, *lonely, word = 5;
	unsigned long turns = 0;
	int closed, to_child[2], to_parent[2];
	union bpf_attr attr;
	uint32_t id = 0;
	pid_t child;

	check_begin(argc, argv, "bpf_maps");
	for (int which = 0; which < MAPS; which++) {
		maps[which] = make(kinds[which].kind, kinds[which].value, kinds[which].most, kinds[which].flags,
				   kinds[which].name);
		for (uint32_t i = 0; i < count_of(which); i++) {
			fill(which, i);
			CHECK_CALL("BPF_MAP_UPDATE_ELEM",
				   element(BPF_MAP_UPDATE_ELEM, maps[which], key_of(which, i), wanted));
		}
	}
	memory = mmap(NULL, 3000 * 8, PROT_READ | PROT_WRITE, MAP_SHARED, maps[ARRAY], 0);
	CHECK(memory != MAP_FAILED, "mmap: %s", strerror(errno));
	closed = make(BPF_MAP_TYPE_ARRAY, 8, 4, BPF_F_MMAPABLE, "closed");
	lonely = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, closed, 0);
	CHECK(lonely != MAP_FAILED, "mmap: %s", strerror(errno));
	lonely[3] = 33;
	close(closed);

	frozen = make(BPF_MAP_TYPE_ARRAY, 8, 1, 0, "frozen");
	CHECK_CALL("update", element(BPF_MAP_UPDATE_ELEM, frozen, 0, &word));
	attr = (union bpf_attr){ .map_fd = frozen };
	CHECK_CALL("BPF_MAP_FREEZE", bpf(BPF_MAP_FREEZE, &attr));
	read_only = make(BPF_MAP_TYPE_HASH, 8, 1, BPF_F_RDONLY, "empty");
	write_only = make(BPF_MAP_TYPE_ARRAY, 8, 1, BPF_F_WRONLY, "written");
	CHECK_CALL("update", element(BPF_MAP_UPDATE_ELEM, write_only, 0, &word));
	while (attr = (union bpf_attr){ .start_id = id }, !bpf(BPF_MAP_GET_NEXT_ID, &attr))
		id = attr.next_id;
	/* The last map that was made. */
	attr = (union bpf_attr){ .map_id = id };
	again = CHECK_CALL("BPF_MAP_GET_FD_BY_ID", bpf(BPF_MAP_GET_FD_BY_ID, &attr));
	CHECK_CALL("F_SETFD", fcntl(again, F_SETFD, 0));

	CHECK_CALL("pipe", pipe(to_child));
	CHECK_CALL("pipe", pipe(to_parent));
	child = CHECK_CALL("fork", fork());
	if (!child) {
		/* Adds one to an element whenever it is told to. */
		while (read(to_child[0], value, 1) == 1) {
			memory[7]++;
			CHECK_EQUAL("write", write(to_parent[1], value, 1), 1);
		}
		_exit(0);
	}
	check_ready();

	do {
		for (int which = 0; which < MAPS; which++)
			check_map(which);
		/* What is written in one way is read in all others. */
		fill(ARRAY, 7);
		memcpy(&word, wanted, sizeof(word));
		CHECK_EQUAL("write", write(to_child[1], "x", 1), 1);
		CHECK_EQUAL("read", read(to_parent[0], value, 1), 1);
		CHECK_CALL("look", element(BPF_MAP_LOOKUP_ELEM, maps[ARRAY], 7, value));
		CHECK_EQUAL("what the child wrote", *(uint64_t *)value, word + 1);
		CHECK_CALL("update", element(BPF_MAP_UPDATE_ELEM, maps[ARRAY], 7, &word));
		CHECK_EQUAL("memory", memory[7], word);
		CHECK_EQUAL("memory without a descriptor", lonely[3], 33 + turns);
		lonely[3]++;
		word = turns + 5;
		expect("a frozen map", element(BPF_MAP_UPDATE_ELEM, frozen, 0, &word), EPERM);
		CHECK_CALL("look", element(BPF_MAP_LOOKUP_ELEM, frozen, 0, value));
		CHECK_EQUAL("the frozen element", *(uint64_t *)value, 5);
		expect("a map for reading", element(BPF_MAP_UPDATE_ELEM, read_only, 0, &word), EPERM);
		expect("an empty map", element(BPF_MAP_LOOKUP_ELEM, read_only, 0, value), ENOENT);
		expect("a map for writing", element(BPF_MAP_LOOKUP_ELEM, write_only, 0, value), EPERM);
		CHECK_CALL("look", element(BPF_MAP_LOOKUP_ELEM, again, 0, value));
		CHECK_EQUAL("the same map", *(uint64_t *)value, word);
		word++;
		CHECK_CALL("update", element(BPF_MAP_UPDATE_ELEM, write_only, 0, &word));
		CHECK_EQUAL("F_GETFD", fcntl(again, F_GETFD), 0);
		CHECK_EQUAL("F_GETFD", fcntl(write_only, F_GETFD), FD_CLOEXEC);
		turns++;
	} while (!check_turn());

	close(to_child[1]);
	CHECK_CALL("kill", kill(child, SIGKILL));
	CHECK_EQUAL("waitpid", waitpid(child, NULL, 0), child);
	check_done(turns);
}
