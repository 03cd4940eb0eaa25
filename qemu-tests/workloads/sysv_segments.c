/* SPDX-License-Identifier: GPL-2.0 */
/*
 * System V shared memory of two processes: found by its key, attached twice, read-only, in parts, to be removed, of the
 * child alone. All that the kernel tells of a segment stays as it was.
 */
#include "check.h"
#include <sys/ipc.h>
#include <sys/mman.h>
#include <sys/shm.h>

#define PAGE 4096ul
#define SIZE (64 * PAGE + 100)

struct shared {
	atomic_ulong parent, child;
	atomic_bool finish, bad;
};

static struct {
	int id;
	struct shmid_ds at_first;
} segments[4];

enum { KEYED, DOOMED, PARTS, OF_CHILD };

static key_t key;

/* What the kernel tells of a segment, where nobody has changed it. */
static void check_segment(int which)
{
	const struct shmid_ds *then = &segments[which].at_first;
	struct shmid_ds now;

	CHECK_CALL("shmctl", shmctl(segments[which].id, IPC_STAT, &now));
	CHECK_EQUAL("key", now.shm_perm.__key, then->shm_perm.__key);
	CHECK_EQUAL("mode", now.shm_perm.mode, then->shm_perm.mode);
	CHECK_EQUAL("owner", now.shm_perm.uid, then->shm_perm.uid);
	CHECK_EQUAL("group", now.shm_perm.gid, then->shm_perm.gid);
	CHECK_EQUAL("creator", now.shm_perm.cuid, then->shm_perm.cuid);
	CHECK_EQUAL("creator's group", now.shm_perm.cgid, then->shm_perm.cgid);
	CHECK_EQUAL("size", now.shm_segsz, then->shm_segsz);
	CHECK_EQUAL("PID of the creator", now.shm_cpid, then->shm_cpid);
	CHECK_EQUAL("PID of the last user", now.shm_lpid, then->shm_lpid);
	CHECK_EQUAL("attachments", now.shm_nattch, then->shm_nattch);
	CHECK_EQUAL("time of attaching", now.shm_atime, then->shm_atime);
	CHECK_EQUAL("time of detaching", now.shm_dtime, then->shm_dtime);
	CHECK_EQUAL("time of changing", now.shm_ctime, then->shm_ctime);
}

static void *attach(int id, const void *at, int flags)
{
	void *start = shmat(id, at, flags);

	CHECK(start != (void *)-1, "shmat: %s", strerror(errno));
	return start;
}

/* How a mapping is shown: permissions, offset, name. */
static void check_mapping(const void *at, const char *wanted)
{
	char line[512], start[32], shown[256];
	FILE *file = fopen("/proc/self/maps", "re");
	bool found = false;

	CHECK(file, "maps: %s", strerror(errno));
	snprintf(start, sizeof(start), "%lx-", (unsigned long)at);
	while (fgets(line, sizeof(line), file)) {
		char rights[8], offset[32], device[32], inode[32], name[128];

		if (strncmp(line, start, strlen(start)))
			continue;
		CHECK_EQUAL("fields", sscanf(line, "%*s %7s %31s %31s %31s %127s", rights, offset, device, inode, name), 5);
		snprintf(shown, sizeof(shown), "%s %s %s %s", rights, offset, inode, name);
		CHECK(!strcmp(shown, wanted), "mapping at %p: expected %s, got %s", at, wanted, shown);
		found = true;
	}
	fclose(file);
	CHECK(found, "no mapping begins at %p", at);
}

static void child_works(struct shared *shared, const void *inherited)
{
	uint64_t *own = attach(segments[OF_CHILD].id, NULL, 0);

	check_fill(own, 4 * PAGE, 21);
	shared->child++;
	while (!shared->finish) {
		check_filled("the child's segment", own, 4 * PAGE, 21);
		check_filled("the segment with a key", inherited, 64 * PAGE, 20);
		shared->child++;
		check_sleep(1);
	}
	_exit(0);
}

int main(int argc, char **argv)
{
	uint64_t *keyed, *again, *doomed, *parts;
	char wanted[4][256];
	struct shmid_ds set;
	struct shared *shared;
	unsigned long turns = 0, last = 0;
	int status;
	pid_t child;

	check_begin(argc, argv, "sysv_segments");
	key = 0x50000000 | getpid();
	segments[KEYED].id = CHECK_CALL("shmget", shmget(key, SIZE, IPC_CREAT | IPC_EXCL | 0640));
	segments[DOOMED].id = CHECK_CALL("shmget", shmget(IPC_PRIVATE, 8 * PAGE, IPC_CREAT | 0600));
	segments[PARTS].id = CHECK_CALL("shmget", shmget(IPC_PRIVATE, 8 * PAGE, IPC_CREAT | 0600));
	segments[OF_CHILD].id = CHECK_CALL("shmget", shmget(IPC_PRIVATE, 4 * PAGE, IPC_CREAT | 0600));
	keyed = attach(segments[KEYED].id, NULL, 0);
	again = attach(segments[KEYED].id, NULL, SHM_RDONLY);
	check_fill(keyed, 64 * PAGE, 20);
	CHECK_CALL("shmctl", shmctl(segments[KEYED].id, IPC_STAT, &set));
	set.shm_perm.uid = 1234;
	set.shm_perm.gid = 4321;
	set.shm_perm.mode = 0604;
	CHECK_CALL("shmctl", shmctl(segments[KEYED].id, IPC_SET, &set));
	doomed = attach(segments[DOOMED].id, NULL, 0);
	CHECK_CALL("shmctl", shmctl(segments[DOOMED].id, IPC_RMID, NULL));
	shared = (struct shared *)doomed;
	check_fill(doomed + PAGE / 8, 7 * PAGE, 22);
	/* Pages 0 and 1, a hole, 4 read-only, 5 to 7. */
	parts = attach(segments[PARTS].id, NULL, 0);
	check_fill(parts, 8 * PAGE, 23);
	CHECK_CALL("munmap", munmap(parts + 2 * PAGE / 8, 2 * PAGE));
	CHECK_CALL("mprotect", mprotect(parts + 4 * PAGE / 8, PAGE, PROT_READ));
	CHECK_CALL("shmctl", shmctl(segments[PARTS].id, SHM_LOCK, NULL));
	snprintf(wanted[0], 256, "rw-s 00000000 %d /SYSV%08x", segments[KEYED].id, key);
	snprintf(wanted[1], 256, "r--s 00000000 %d /SYSV%08x", segments[KEYED].id, key);
	snprintf(wanted[2], 256, "r--s 00004000 %d /SYSV00000000", segments[PARTS].id);
	snprintf(wanted[3], 256, "rw-s 00005000 %d /SYSV00000000", segments[PARTS].id);
	child = CHECK_CALL("fork", fork());
	if (!child)
		child_works(shared, again);
	while (!shared->child)
		check_sleep(1);
	for (int i = 0; i < 4; i++)
		CHECK_CALL("shmctl", shmctl(segments[i].id, IPC_STAT, &segments[i].at_first));
	check_ready();

	do {
		for (int i = 0; i < 4; i++)
			check_segment(i);
		CHECK_EQUAL("the key", shmget(key, SIZE, 0), segments[KEYED].id);
		check_filled("the segment with a key", keyed, 64 * PAGE, 20);
		check_filled("the same, attached again", again, 64 * PAGE, 20);
		check_filled("the segment to be removed", doomed + PAGE / 8, 7 * PAGE, 22);
		for (size_t i = 0; i < PAGE; i++)
			if (i < 2 * PAGE / 8 || i >= 4 * PAGE / 8)
				CHECK_EQUAL("the segment in parts", parts[i], check_word(23, i));
		check_mapping(keyed, wanted[0]);
		check_mapping(again, wanted[1]);
		check_mapping(parts + 4 * PAGE / 8, wanted[2]);
		check_mapping(parts + 5 * PAGE / 8, wanted[3]);
		CHECK(mprotect(again, PAGE, PROT_READ | PROT_WRITE) == -1 && errno == EACCES, "what is read-only is not");
		turns++;
		while (shared->child == last)
			check_sleep(1);
		last = shared->child;
	} while (!check_turn());

	shared->finish = true;
	CHECK_EQUAL("waitpid", waitpid(child, &status, 0), child);
	CHECK_EQUAL("the child's end", status, 0);
	CHECK_CALL("shmdt", shmdt(again));
	CHECK_CALL("shmdt", shmdt(parts));
	/* Whoever looks at the child through procfs keeps its memory for a moment longer. */
	do
		CHECK_CALL("shmctl", shmctl(segments[PARTS].id, IPC_STAT, &set));
	while (set.shm_nattch);
	CHECK_CALL("shmdt", shmdt(doomed));
	while (!shmctl(segments[DOOMED].id, IPC_STAT, &set))
		check_sleep(1);
	again = attach(segments[OF_CHILD].id, NULL, 0);
	check_filled("the child's segment", again, 4 * PAGE, 21);
	for (int i = 0; i < 4; i++)
		if (i != DOOMED)
			CHECK_CALL("shmctl", shmctl(segments[i].id, IPC_RMID, NULL));
	check_done(turns);
}
