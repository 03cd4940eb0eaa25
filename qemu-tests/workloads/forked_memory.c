/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A child that has memory in common with its parent, and properties of that memory, of threads and of processes that a
 * fork copies and that the two have changed since: guard regions, NUMA policies, protection keys, merging, seccomp filters,
 * and what each has used.
 */
#include "check.h"
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#define PAGE 4096
#define LENGTH (16 * PAGE)
#define GUARD_INSTALL 102
#define GUARD_REMOVE 103
#define BY_ADDRESS 2
#define NODES 1024
/* More CPU time than a turn takes, nanoseconds. While an emulated processor stands still, its program uses time. */
#define LEAP 30000000000ll
#ifndef PR_SET_MEMORY_MERGE
#define PR_SET_MEMORY_MERGE 67
#define PR_GET_MEMORY_MERGE 68
#endif

enum { NO_POLICY, PREFERRED, BIND, INTERLEAVE, LOCAL };

static char *shared, *policied, *keyed, *code;
static bool has_guards, has_keys, has_merging, is_child;
static int ends[2];

static char *map(uint64_t seed)
{
	char *start = mmap(NULL, LENGTH, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	check_fill(start, LENGTH, seed);
	return start;
}

/* Whether the kernel can read a byte for this thread: it obeys guards and keys. */
static bool readable(const char *at)
{
	char byte;

	if (write(ends[1], at, 1) == -1) {
		CHECK_EQUAL("write", errno, EFAULT);
		return false;
	}
	CHECK_EQUAL("read", read(ends[0], &byte, 1), 1);
	return true;
}

static void set_guard(int page, int how)
{
	if (has_guards)
		CHECK_CALL("madvise", madvise(shared + page * PAGE, PAGE, how));
}

static void set_policy(int mode)
{
	unsigned long nodes[NODES / 64] = { 1 };
	bool has_nodes = mode != NO_POLICY && mode != LOCAL;

	CHECK_CALL("mbind", syscall(SYS_mbind, policied, LENGTH, mode, has_nodes ? nodes : NULL, has_nodes ? NODES : 0, 0));
}

static int policy(void *of)
{
	int mode = -1;

	CHECK_CALL("get_mempolicy", syscall(SYS_get_mempolicy, &mode, NULL, 0, of, of ? BY_ADDRESS : 0));
	return mode;
}

/* Lets a call fail with an error number of its own. */
static void forbid(unsigned int call, int error)
{
	struct sock_filter instructions[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, 0),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | error),
		BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
	};
	struct sock_fprog program = { 4, instructions };

	CHECK_CALL("PR_SET_NO_NEW_PRIVS", prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
	CHECK_CALL("seccomp", syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, 0, &program));
}

static void fails(const char *what, long result, int error)
{
	CHECK_EQUAL(what, result, -1);
	CHECK_EQUAL(what, errno, error);
}

static int64_t used(void)
{
	return check_clock(CLOCK_PROCESS_CPUTIME_ID);
}

static void work(long milliseconds)
{
	while (used() < milliseconds * 1000000)
		;
}

/* What both have, and what each has made of it. */
static void look(void)
{
	unsigned char any;

	for (int page = 0; has_guards && page < 16; page++) {
		bool guarded = page == 3 || page == (is_child ? 5 : 7);

		CHECK(readable(shared + page * PAGE) == !guarded, "page %d is %s guarded", page, guarded ? "not" : "");
	}
	for (int page = 8; page < 16; page++)
		check_filled("shared page", shared + page * PAGE, PAGE, is_child && page == 9 ? 99 : 100 + page);
	check_filled("memory with a policy", policied, LENGTH, 2);
	CHECK_EQUAL("policy of the mapping", policy(policied), is_child ? NO_POLICY : PREFERRED);
	CHECK_EQUAL("policy of other memory", policy(shared), NO_POLICY);
	CHECK_EQUAL("policy of the thread", policy(NULL), is_child ? LOCAL : BIND);
	if (has_merging)
		CHECK_EQUAL("merging", prctl(PR_GET_MEMORY_MERGE, 0, 0, 0, 0), !is_child);
	if (has_keys) {
		CHECK_EQUAL("pkey_get", pkey_get(1), PKEY_DISABLE_ACCESS);
		CHECK(readable(keyed) == is_child, "memory with a key can %s read", is_child ? "not be" : "be");
		CHECK(!readable(keyed + LENGTH / 2), "memory with a key can be read");
		CHECK_EQUAL("code", ((int (*)(void))code)(), 42);
		CHECK(!readable(code), "code can be read");
		/* The kernel's own key is 3 in the parent, and 2, which was free, in the child. */
		fails("pkey_free of the kernel's key", pkey_free(is_child ? 2 : 3), EINVAL);
		CHECK_EQUAL("the lowest free key", pkey_alloc(0, 0), is_child ? 3 : 4);
		CHECK_CALL("pkey_free", pkey_free(is_child ? 3 : 4));
	}
	fails("acct", syscall(SYS_acct, NULL), EXDEV);
	if (is_child)
		fails("mincore", syscall(SYS_mincore, shared, PAGE, &any), ENOTTY);
	else
		CHECK_CALL("mincore", mincore(shared, PAGE, &any));
}

static void prepare_code(void)
{
	static const unsigned char forty_two[] = { 0xb8, 42, 0, 0, 0, 0xc3 }; /* mov $42, %eax; ret */

	CHECK_CALL("mprotect", mprotect(code, PAGE, PROT_READ | PROT_WRITE));
	memcpy(code, forty_two, sizeof(forty_two));
	if (has_keys)
		CHECK_CALL("mprotect", mprotect(code, PAGE, PROT_EXEC));
}

static void child(void)
{
	int64_t before;

	is_child = true;
	CHECK_CALL("pipe", pipe(ends));
	set_guard(5, GUARD_INSTALL);
	check_fill(shared + 9 * PAGE, PAGE, 99);
	set_policy(NO_POLICY);
	CHECK_CALL("set_mempolicy", syscall(SYS_set_mempolicy, LOCAL, NULL, 0));
	if (has_merging)
		CHECK_CALL("PR_SET_MEMORY_MERGE", prctl(PR_SET_MEMORY_MERGE, 0, 0, 0, 0));
	if (has_keys) {
		CHECK_CALL("pkey_free", pkey_free(2));
		CHECK_CALL("pkey_mprotect", pkey_mprotect(keyed, LENGTH / 2, PROT_READ | PROT_WRITE, 0));
	}
	prepare_code();
	forbid(SYS_mincore, ENOTTY);
	work(700);
	before = used();
	for (;;) {
		int64_t now = used();

		look();
		CHECK(now >= before && now < before + LEAP, "CPU time went from %lld to %lld", (long long)before,
		      (long long)now);
		before = now;
		check_sleep(20);
	}
}

int main(int argc, char **argv)
{
	unsigned long nodes[NODES / 64] = { 1 }, turns = 0;
	int64_t before;
	pid_t pid;

	check_begin(argc, argv, "forked_memory");
	if (syscall(SYS_get_mempolicy, NULL, NULL, 0, NULL, 0) && errno == ENOSYS) {
		check_log("SKIP get_mempolicy: %s", strerror(errno));
		_exit(0);
	}
	shared = map(1);
	for (int page = 0; page < 16; page++)
		check_fill(shared + page * PAGE, PAGE, 100 + page);
	policied = map(2);
	keyed = map(3);
	code = map(4);
	has_guards = madvise(shared + 3 * PAGE, PAGE, GUARD_INSTALL) == 0;
	CHECK(has_guards || errno == EINVAL, "MADV_GUARD_INSTALL: %s", strerror(errno));
	set_policy(PREFERRED);
	CHECK_CALL("set_mempolicy", syscall(SYS_set_mempolicy, BIND, nodes, NODES));
	has_merging = prctl(PR_SET_MEMORY_MERGE, 1, 0, 0, 0) == 0;
	CHECK(has_merging || errno == EINVAL, "PR_SET_MEMORY_MERGE: %s", strerror(errno));
	has_keys = pkey_alloc(0, PKEY_DISABLE_ACCESS) == 1;
	if (has_keys) {
		CHECK_EQUAL("pkey_alloc", pkey_alloc(0, 0), 2);
		CHECK_CALL("pkey_mprotect", pkey_mprotect(keyed, LENGTH, PROT_READ | PROT_WRITE, 1));
	}
	forbid(SYS_acct, EXDEV);
	pid = CHECK_CALL("fork", fork());
	if (!pid)
		child();
	CHECK_CALL("pipe", pipe(ends));
	set_guard(7, GUARD_INSTALL);
	prepare_code();
	work(300);
	check_sleep(1500);
	check_ready();
	before = used();
	do {
		int64_t now = used();

		look();
		CHECK(now >= before && now < before + LEAP, "CPU time went from %lld to %lld", (long long)before,
		      (long long)now);
		before = now;
		CHECK_EQUAL("the child", waitpid(pid, NULL, WNOHANG), 0);
		turns++;
	} while (!check_turn());
	kill(pid, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(pid, NULL, 0), pid);
	check_done(turns);
}
