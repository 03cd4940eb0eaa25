/* SPDX-License-Identifier: GPL-2.0 */
/*
 * What a process chooses for its memory as a whole: barriers, huge pages, merging of equal pages but for a single mapping,
 * no writable code; and sealed memory.
 */
#include "check.h"
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#define LENGTH (64 * 4096)
#define CMD_GLOBAL (1 << 1)
#define REGISTER_GLOBAL (1 << 2)
#define CMD_PRIVATE (1 << 3)
#define REGISTER_PRIVATE (1 << 4)
#define CMD_SYNC_CORE (1 << 5)
#define REGISTER_SYNC_CORE (1 << 6)
#define CMD_RSEQ (1 << 7)
#define REGISTER_RSEQ (1 << 8)
#define GET_REGISTRATIONS (1 << 9)
#define THP_EXCEPT_ADVISED (1 << 1)

#ifndef PR_SET_MEMORY_MERGE
#define PR_SET_MEMORY_MERGE 67
#define PR_GET_MEMORY_MERGE 68
#endif
#ifndef SYS_mseal
#define SYS_mseal 462
#endif

static long membarrier(int command)
{
	return syscall(SYS_membarrier, command, 0, 0);
}

static void *map(int protection)
{
	void *start = mmap(NULL, LENGTH, protection, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

	CHECK(start != MAP_FAILED, "mmap: %s", strerror(errno));
	return start;
}

/* Whether equal pages of the mapping at an address may be merged, as /proc/self/smaps says. */
static bool may_merge(const char *at)
{
	FILE *file = fopen("/proc/self/smaps", "re");
	bool here = false, merges = false;
	char line[4096];

	CHECK(file, "smaps: %s", strerror(errno));
	while (fgets(line, sizeof(line), file)) {
		unsigned long start, end;

		if (sscanf(line, "%lx-%lx ", &start, &end) == 2)
			here = start <= (unsigned long)at && (unsigned long)at < end;
		else if (here && !strncmp(line, "VmFlags:", 8))
			merges = strstr(line, " mg");
	}
	fclose(file);
	return merges;
}

int main(int argc, char **argv)
{
	bool advised, seals, merges;
	const int registered = REGISTER_PRIVATE | REGISTER_SYNC_CORE | REGISTER_RSEQ;
	unsigned long turns = 0;
	void *sealed, *writable, *apart;
	int huge;

	check_begin(argc, argv, "mm_settings");
	advised = check_number("advised", 0);
	CHECK_CALL("membarrier", membarrier(REGISTER_PRIVATE));
	CHECK_CALL("membarrier", membarrier(REGISTER_SYNC_CORE));
	CHECK_CALL("membarrier", membarrier(REGISTER_RSEQ));
	CHECK_EQUAL("registrations", membarrier(GET_REGISTRATIONS), registered);
	CHECK_CALL("PR_SET_THP_DISABLE", prctl(PR_SET_THP_DISABLE, 1, advised ? THP_EXCEPT_ADVISED : 0, 0, 0));
	huge = prctl(PR_GET_THP_DISABLE, 0, 0, 0, 0);
	CHECK_EQUAL("PR_GET_THP_DISABLE", huge, advised ? 3 : 1);
	writable = map(PROT_READ | PROT_WRITE);
	check_fill(writable, LENGTH, 1);
	sealed = map(PROT_READ | PROT_WRITE);
	check_fill(sealed, LENGTH, 2);
	CHECK_CALL("mprotect", mprotect(sealed, LENGTH, PROT_READ));
	seals = !syscall(SYS_mseal, sealed, LENGTH, 0);
	CHECK(seals || errno == ENOSYS, "mseal: %s", strerror(errno));
	apart = map(PROT_READ | PROT_WRITE);
	check_fill(apart, LENGTH, 3);
	merges = !prctl(PR_SET_MEMORY_MERGE, 1, 0, 0, 0);
	CHECK(merges || errno == EINVAL, "PR_SET_MEMORY_MERGE: %s", strerror(errno));
	if (merges)
		CHECK_CALL("MADV_UNMERGEABLE", madvise(apart, LENGTH, MADV_UNMERGEABLE));
	CHECK_CALL("PR_SET_MDWE", prctl(65, 1 | 2, 0, 0, 0));
	check_ready();
	do {
		CHECK_EQUAL("registrations", membarrier(GET_REGISTRATIONS), registered);
		CHECK_CALL("membarrier", membarrier(CMD_PRIVATE));
		CHECK_CALL("membarrier", membarrier(CMD_SYNC_CORE));
		CHECK_CALL("membarrier", membarrier(CMD_RSEQ));
		CHECK_EQUAL("PR_GET_THP_DISABLE", prctl(PR_GET_THP_DISABLE, 0, 0, 0, 0), huge);
		if (merges) {
			CHECK_EQUAL("PR_GET_MEMORY_MERGE", prctl(PR_GET_MEMORY_MERGE, 0, 0, 0, 0), 1);
			CHECK(may_merge(writable), "memory is no longer merged");
			CHECK(!may_merge(apart), "memory is merged that was not");
		}
		check_filled("memory that is not merged", apart, LENGTH, 3);
		CHECK_EQUAL("PR_GET_MDWE", prctl(66, 0, 0, 0, 0), 1 | 2);
		CHECK(mprotect(writable, LENGTH, PROT_READ | PROT_EXEC) == -1 && errno == EACCES,
		      "memory that was writable became executable");
		if (seals) {
			CHECK(munmap(sealed, LENGTH) == -1 && errno == EPERM, "sealed memory was unmapped");
			CHECK(mprotect(sealed, LENGTH, PROT_READ | PROT_WRITE) == -1 && errno == EPERM,
			      "sealed memory became writable");
		}
		check_filled("memory", writable, LENGTH, 1);
		check_filled("sealed memory", sealed, LENGTH, 2);
		turns++;
	} while (!check_turn());
	check_done(turns);
}
