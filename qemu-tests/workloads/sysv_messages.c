/* SPDX-License-Identifier: GPL-2.0 */
/*
 * System V message queues: messages of many types and sizes in their order, limits, who used a queue last and when, calls
 * that wait for messages and for room.
 */
#include "check.h"
#include <sys/ipc.h>
#include <sys/msg.h>
#include <sys/syscall.h>

#define MESSAGES 50
#define LARGEST 8192

struct message {
	long type;
	uint64_t text[LARGEST / 8];
};

static int keyed, small, empty;
static key_t key;
static struct msqid_ds at_first[2];
static pid_t receiver, sender;

static size_t size_of(int index)
{
	return index == 7 ? LARGEST / 8 : index * 8 % 250 / 8 * 8;
}

static int queue(key_t of, size_t most)
{
	int id = CHECK_CALL("msgget", msgget(of, IPC_CREAT | IPC_EXCL | 0640));
	struct msqid_ds set;

	CHECK_CALL("IPC_STAT", msgctl(id, IPC_STAT, &set));
	set.msg_qbytes = most;
	CHECK_CALL("IPC_SET", msgctl(id, IPC_SET, &set));
	return id;
}

static void check_queue(int id, const struct msqid_ds *then)
{
	struct msqid_ds now;

	CHECK_CALL("IPC_STAT", msgctl(id, IPC_STAT, &now));
	CHECK_EQUAL("key", now.msg_perm.__key, then->msg_perm.__key);
	CHECK_EQUAL("mode", now.msg_perm.mode, then->msg_perm.mode);
	CHECK_EQUAL("owner", now.msg_perm.uid, then->msg_perm.uid);
	CHECK_EQUAL("creator", now.msg_perm.cuid, then->msg_perm.cuid);
	CHECK_EQUAL("messages", now.msg_qnum, then->msg_qnum);
	CHECK_EQUAL("bytes", now.__msg_cbytes, then->__msg_cbytes);
	CHECK_EQUAL("limit", now.msg_qbytes, then->msg_qbytes);
	CHECK_EQUAL("last sender", now.msg_lspid, then->msg_lspid);
	CHECK_EQUAL("last receiver", now.msg_lrpid, then->msg_lrpid);
	CHECK_EQUAL("time of sending", now.msg_stime, then->msg_stime);
	CHECK_EQUAL("time of receiving", now.msg_rtime, then->msg_rtime);
	CHECK_EQUAL("time of change", now.msg_ctime, then->msg_ctime);
}

static void send(int id, long type, size_t size, uint64_t seed)
{
	static struct message message;

	message.type = type;
	check_fill(message.text, size, seed);
	CHECK_CALL("msgsnd", msgsnd(id, &message, size, 0));
}

static void take(const char *what, int id, long wanted, long type, size_t size, uint64_t seed)
{
	static struct message message;

	CHECK_EQUAL(what, CHECK_CALL("msgrcv", msgrcv(id, &message, LARGEST, wanted, 0)), size);
	CHECK_EQUAL(what, message.type, type);
	check_filled(what, message.text, size, seed);
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	int status;

	check_begin(argc, argv, "sysv_messages");
	key = 0x52000000 | getpid();
	keyed = queue(key, 100000);
	small = queue(IPC_PRIVATE, 64);
	/* Used by nobody but one who waits. */
	empty = queue(IPC_PRIVATE, 1000);
	for (int i = 0; i < MESSAGES; i++)
		send(keyed, i % 5 + 1, size_of(i), i);
	send(keyed, 1L << 40, 16, 99);
	/* Of a later type, out of order. */
	take("the first of type 3", keyed, 3, 3, size_of(2), 2);
	send(small, 1, 64, 5);
	receiver = CHECK_CALL("fork", fork());
	if (!receiver) {
		take("what comes late", empty, 0, 77, 40, 77);
		_exit(0);
	}
	sender = CHECK_CALL("fork", fork());
	if (!sender) {
		send(small, 2, 32, 6);
		_exit(0);
	}
	while (!check_sleeps_in(receiver, SYS_msgrcv) || !check_sleeps_in(sender, SYS_msgsnd))
		check_sleep(1);
	CHECK_CALL("IPC_STAT", msgctl(keyed, IPC_STAT, &at_first[0]));
	CHECK_CALL("IPC_STAT", msgctl(small, IPC_STAT, &at_first[1]));
	check_ready();

	do {
		CHECK_EQUAL("the key", msgget(key, 0), keyed);
		check_queue(keyed, &at_first[0]);
		check_queue(small, &at_first[1]);
		CHECK_EQUAL("the receiver", waitpid(receiver, &status, WNOHANG), 0);
		CHECK_EQUAL("the sender", waitpid(sender, &status, WNOHANG), 0);
		turns++;
	} while (!check_turn());

	take("the largest type", keyed, 1L << 40, 1L << 40, 16, 99);
	for (int i = 0; i < MESSAGES; i++)
		if (i != 2)
			take("a message in order", keyed, 0, i % 5 + 1, size_of(i), i);
	take("the full queue", small, 0, 1, 64, 5);
	take("the one that waited for room", small, 0, 2, 32, 6);
	send(empty, 77, 40, 77);
	CHECK_EQUAL("waitpid", waitpid(receiver, &status, 0), receiver);
	CHECK_EQUAL("the receiver's end", status, 0);
	CHECK_EQUAL("waitpid", waitpid(sender, &status, 0), sender);
	CHECK_EQUAL("the sender's end", status, 0);
	for (int i = 0; i < 3; i++)
		CHECK_CALL("IPC_RMID", msgctl((int[]){ keyed, small, empty }[i], IPC_RMID, NULL));
	check_done(turns);
}
