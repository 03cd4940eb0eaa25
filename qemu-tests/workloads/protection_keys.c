/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Memory protection keys: which are allocated, which mappings have them, also one that was freed, what each thread may
 * do with them, and the kernel's own key for what can only be executed.
 */
#include "check.h"
#include <setjmp.h>
#include <signal.h>
#include <sys/mman.h>

#define LENGTH (4 * 4096)
#define KEY_FAULT 4 /* SEGV_PKUERR */
#define KEYS 16

static __thread sigjmp_buf back;
static __thread int fault_code, fault_key;
static __thread unsigned int rights;
static atomic_bool over, prepared;
static char *closed, *read_only, *freed, *code;

/* A handler begins with the rights of a fresh program, and a jump out of it keeps those. */
static void save_rights(void)
{
	unsigned int high;

	asm volatile("rdpkru" : "=a"(rights), "=d"(high) : "c"(0));
}

static void restore_rights(void)
{
	asm volatile("wrpkru" : : "a"(rights), "c"(0), "d"(0) : "memory");
}

static void caught(int signal, siginfo_t *info, void *context)
{
	(void)signal;
	(void)context;
	fault_code = info->si_code;
	fault_key = info->si_code == KEY_FAULT ? (int)info->si_pkey : -1;
	siglongjmp(back, 1);
}

static bool reads(char *at)
{
	save_rights();
	if (sigsetjmp(back, 1)) {
		restore_rights();
		return false;
	}
	(void)*(volatile char *)at;
	return true;
}

static bool writes(char *at)
{
	save_rights();
	if (sigsetjmp(back, 1)) {
		restore_rights();
		return false;
	}
	*(volatile char *)at = *(volatile char *)at;
	return true;
}

static char *map(int key, uint64_t seed)
{
	char *start = mmap(NULL, LENGTH, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	check_fill(start, LENGTH, seed);
	CHECK_CALL("pkey_mprotect", pkey_mprotect(start, LENGTH, PROT_READ | PROT_WRITE, key));
	return start;
}

static void by_key(const char *what, bool done, int key)
{
	CHECK(!done, "%s: the key does not protect", what);
	CHECK_EQUAL(what, fault_code, KEY_FAULT);
	CHECK_EQUAL(what, fault_key, key);
}

/* The second thread may read what the first may not, and the other way round. */
static void *thread(void *argument)
{
	pkey_set(1, PKEY_DISABLE_ACCESS);
	pkey_set(3, 0);
	prepared = true;
	while (!over) {
		by_key("a thread reads what it may not", reads(read_only), 1);
		CHECK(reads(closed) && writes(closed), "a thread may not what it may");
		CHECK_EQUAL("pkey_get", pkey_get(1), PKEY_DISABLE_ACCESS);
		CHECK_EQUAL("pkey_get", pkey_get(3), 0);
		check_sleep(5);
	}
	return argument;
}

int main(int argc, char **argv)
{
	static const unsigned char forty_two[] = { 0xb8, 42, 0, 0, 0, 0xc3 }; /* mov $42, %eax; ret */
	struct sigaction action = { .sa_sigaction = caught, .sa_flags = SA_SIGINFO };
	unsigned long turns = 0;
	pthread_t id;

	check_begin(argc, argv, "protection_keys");
	CHECK_CALL("sigaction", sigaction(SIGSEGV, &action, NULL));
	for (int key = 1; key <= 6; key++) {
		int got = pkey_alloc(0, 0);

		if (got < 0 && key == 1) {
			check_log("SKIP pkey_alloc: %s", strerror(errno));
			_exit(0);
		}
		CHECK_EQUAL("pkey_alloc", got, key);
	}
	read_only = map(1, 1);
	closed = map(3, 3);
	freed = map(4, 4);
	CHECK_CALL("pkey_free", pkey_free(4));
	CHECK_CALL("pkey_free", pkey_free(2));
	CHECK_CALL("pkey_free", pkey_free(6));
	/* The lowest that is free, 2, becomes the kernel's own. */
	code = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	CHECK(code != MAP_FAILED, "mmap: %s", strerror(errno));
	memcpy(code, forty_two, sizeof(forty_two));
	CHECK_CALL("mprotect", mprotect(code, 4096, PROT_EXEC));
	pkey_set(1, PKEY_DISABLE_WRITE);
	pkey_set(3, PKEY_DISABLE_ACCESS);
	pkey_set(4, PKEY_DISABLE_WRITE);
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, thread, NULL), 0);
	while (!prepared)
		check_sleep(1);
	check_ready();
	do {
		by_key("write", writes(read_only), 1);
		check_filled("read-only memory", read_only, LENGTH, 1);
		by_key("read", reads(closed), 3);
		by_key("write", writes(freed), 4);
		check_filled("memory of a freed key", freed, LENGTH, 4);
		CHECK_EQUAL("pkey_get", pkey_get(1), PKEY_DISABLE_WRITE);
		CHECK_EQUAL("pkey_get", pkey_get(3), PKEY_DISABLE_ACCESS);
		CHECK_EQUAL("code", ((int (*)(void))code)(), 42);
		by_key("read of code", reads(code), 2);
		CHECK(pkey_free(2) == -1 && errno == EINVAL, "the kernel's key is free");
		CHECK_EQUAL("the lowest free key", pkey_alloc(0, PKEY_DISABLE_WRITE), 4);
		CHECK_CALL("pkey_free", pkey_free(4));
		turns++;
	} while (!check_turn());
	over = true;
	CHECK_EQUAL("pthread_join", pthread_join(id, NULL), 0);
	CHECK_EQUAL("pkey_alloc", pkey_alloc(0, 0), 4);
	for (int key = 6; key < KEYS; key++)
		CHECK_EQUAL("pkey_alloc", pkey_alloc(0, 0), key);
	CHECK(pkey_alloc(0, 0) == -1 && errno == ENOSPC, "there are more keys than there were");
	pkey_set(3, 0);
	check_filled("closed memory", closed, LENGTH, 3);
	check_done(turns);
}
