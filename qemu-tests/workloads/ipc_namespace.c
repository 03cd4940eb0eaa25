/* SPDX-License-Identifier: GPL-2.0 */
/*
 * An IPC namespace with limits of its own, objects that nobody has used yet, and its message queues in the file system.
 */
#include "check.h"
#include <mqueue.h>
#include <sys/ipc.h>
#include <sys/mount.h>
#include <sys/msg.h>
#include <sys/sem.h>

#define MOST 77
#define PLACE "/run/pmig-queues"
#define QUEUE "/pmig-t19"

static void set(const char *path, int value)
{
	FILE *file = fopen(path, "w");

	CHECK(file && fprintf(file, "%d", value) > 0, "%s: %s", path, strerror(errno));
	CHECK_EQUAL(path, fclose(file), 0);
}

static void check_set(const char *path, int expected)
{
	FILE *file = fopen(path, "r");
	int value = -1;

	CHECK(file && fscanf(file, "%d", &value) == 1, "%s: %s", path, strerror(errno));
	fclose(file);
	CHECK_EQUAL(path, value, expected);
}

int main(int argc, char **argv)
{
	struct mq_attr attributes = { .mq_maxmsg = 3, .mq_msgsize = 64 };
	unsigned long turns = 0;
	int semaphores, queue;
	char text[64];
	mqd_t posix;

	check_begin(argc, argv, "ipc_namespace");
	set("/proc/sys/kernel/msgmni", MOST);
	set("/proc/sys/fs/mqueue/queues_max", MOST);
	CHECK_CALL("unshare", unshare(CLONE_NEWNS));
	CHECK_CALL("mount", mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL));
	CHECK(!mkdir(PLACE, 0755) || errno == EEXIST, "%s: %s", PLACE, strerror(errno));
	CHECK_CALL("mount", mount("mqueue", PLACE, "mqueue", MS_NOSUID | MS_NODEV | MS_NOEXEC, NULL));
	semaphores = CHECK_CALL("semget", semget(7, 2, IPC_CREAT | IPC_EXCL | 0600));
	queue = CHECK_CALL("msgget", msgget(7, IPC_CREAT | IPC_EXCL | 0600));
	posix = CHECK_CALL("mq_open", mq_open(QUEUE, O_CREAT | O_EXCL | O_RDWR, 0600, &attributes));
	CHECK_CALL("mq_send", mq_send(posix, "first", 5, 1));
	check_ready();
	do {
		check_set("/proc/sys/kernel/msgmni", MOST);
		check_set("/proc/sys/fs/mqueue/queues_max", MOST);
		CHECK_EQUAL("semget", semget(7, 2, 0), semaphores);
		CHECK_EQUAL("semaphore", semctl(semaphores, 1, GETVAL), 0);
		CHECK_EQUAL("msgget", msgget(7, 0), queue);
		CHECK_CALL(PLACE QUEUE, access(PLACE QUEUE, F_OK));
		turns++;
	} while (!check_turn());
	CHECK_EQUAL("mq_receive", mq_receive(posix, text, sizeof(text), NULL), 5);
	CHECK(!memcmp(text, "first", 5), "another message: %.5s", text);
	check_done(turns);
}
