/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A tree of processes with all that is between them: parents, sessions, process groups, orphans that the first one
 * adopts, children that have ended, children of threads, memory that is shared or was never written since fork, file
 * descriptions, descriptor tables, directories and memory that are shared (CLONE_FILES, CLONE_FS, CLONE_VM), and pipes.
 *
 * quiet=1 leaves out what writes all the time. workers=<n> adds so many plain children, megabytes=<n> sets how much memory
 * they inherit.
 */
#include "check.h"
#include <sched.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

enum { MEMBERS = 600, NUMBERS = 8 };

struct member {
	atomic_int pid, parent, group, session;
	atomic_ulong turns;
	atomic_bool ready;
};

static struct shared {
	atomic_bool stop;
	atomic_int count;
	struct member members[MEMBERS];
} *shared;

static char *inherited, *rewritten;
static size_t inherited_size;
static int flow[2], position = -1;
static atomic_int deaths;
static pid_t first;

/* A member says who it is. */
static struct member *enter(void)
{
	struct member *own = &shared->members[shared->count++];

	own->pid = getpid();
	own->parent = getppid();
	own->group = getpgrp();
	own->session = getsid(0);
	own->ready = true;
	return own;
}

static void check_own(struct member *own)
{
	CHECK_EQUAL("getpid of a member", getpid(), own->pid);
	CHECK_EQUAL("getppid of a member", getppid(), own->parent);
	CHECK_EQUAL("getpgrp of a member", getpgrp(), own->group);
	CHECK_EQUAL("getsid of a member", getsid(0), own->session);
	own->turns++;
}

/* Works until all may end. */
static void work(struct member *own)
{
	while (!shared->stop) {
		check_own(own);
		check_sleep(5);
	}
	check_own(own);
}

static void wait_ready(int count)
{
	for (int i = 0; i < 60000; i++) {
		int ready = 0;

		for (int j = 0; j < shared->count; j++)
			ready += shared->members[j].ready;
		if (ready >= count)
			return;
		check_sleep(2);
	}
	check_fail("only %d of %d members are ready", (int)shared->count, count);
}

/* Children that check what they inherited: one half as it was, the other written by themselves. */
static void worker(int number)
{
	struct member *own = enter();
	size_t half = inherited_size / 2;

	check_fill(rewritten, 8192, 100 + number);
	do {
		check_own(own);
		check_filled("what a child has written", rewritten, 8192, 100 + number);
		check_sleep(10);
	} while (!shared->stop);
	check_filled("what a child has inherited", inherited, half, 1);
	_exit(40 + number % 8);
}

/* Numbers go through a pipe from one child to the other, in a process group of their own. */
static void writer(void)
{
	uint64_t sent = 0;
	struct member *own;

	close(flow[0]);
	setpgid(0, 0);
	own = enter();
	do {
		uint64_t word = check_word(5, sent++);

		CHECK_EQUAL("write", write(flow[1], &word, 8), 8);
		if (sent % 32 == 0)
			check_sleep(1);
		check_own(own);
	} while (!shared->stop);
	_exit(50);
}

static void reader(pid_t group)
{
	uint64_t received = 0, word;
	struct member *own;
	ssize_t length;

	close(flow[1]);
	CHECK_CALL("setpgid", setpgid(0, group));
	own = enter();
	while ((length = read(flow[0], &word, 8)) == 8) {
		CHECK(word == check_word(5, received), "number %llu of the flow is wrong", (unsigned long long)received);
		received++;
		if (received % 64 == 0)
			check_own(own);
	}
	CHECK_EQUAL("end of the flow", length, 0);
	_exit(51);
}

/* A session of its own, with a child made before and one made afterwards. */
static void leader(void)
{
	int status, there = shared->count;
	struct member *own;

	if (!CHECK_CALL("fork", fork())) {
		work(enter());
		_exit(52);
	}
	wait_ready(there + 1);
	CHECK_CALL("setsid", setsid());
	own = enter();
	if (!CHECK_CALL("fork", fork())) {
		work(enter());
		_exit(53);
	}
	work(own);
	for (int i = 0; i < 2; i++) {
		CHECK_CALL("wait", wait(&status));
		CHECK(WIFEXITED(status) && (WEXITSTATUS(status) == 52 || WEXITSTATUS(status) == 53), "status %#x", status);
	}
	_exit(54);
}

/* A daemon: its session's leader and its first parent have ended, so the first process, a subreaper, is its parent. */
static void daemon_of_others(void)
{
	pid_t parent = getpid();

	CHECK_CALL("setsid", setsid());
	if (!CHECK_CALL("fork", fork())) {
		while (getppid() == parent)
			check_sleep(1);
		work(enter());
		_exit(55);
	}
	_exit(0);
}

static void *thread_with_child(void *pid)
{
	pid_t child = CHECK_CALL("fork", fork());

	if (!child) {
		CHECK_CALL("PR_SET_PDEATHSIG", prctl(PR_SET_PDEATHSIG, SIGKILL));
		work(enter());
		_exit(56);
	}
	*(pid_t *)pid = child;
	while (!shared->stop)
		check_sleep(5);
	/* Of this thread only. */
	for (;;) {
		int status;
		pid_t found = waitpid(child, &status, __WNOTHREAD);

		if (found == -1 && errno == EINTR)
			continue;
		CHECK_EQUAL("the thread's child", found, child);
		CHECK_EQUAL("status of the thread's child", WEXITSTATUS(status), 56);
		return NULL;
	}
}

static char other_stack[65536] __attribute__((aligned(16)));
static atomic_int common = 1;

/* Shares memory, descriptors and directories with the first process. */
static int clone_with_all(void *unused)
{
	struct member *own = enter();
	int fd = -1;

	(void)unused;
	do {
		if (fd < 0) {
			/* Opened here, seen there. */
			fd = open("/dev/zero", O_RDONLY | O_CLOEXEC);
			common = fd;
		}
		own->turns++;
		if (getppid() != own->parent || getsid(0) != own->session)
			common = -1;
		syscall(SYS_nanosleep, &(struct timespec){ 0, 5000000 }, NULL);
	} while (!shared->stop);
	close(fd);
	syscall(SYS_exit, 57);
	return 0;
}

static void on_death(int signal)
{
	(void)signal;
	deaths++;
}

static void expect(pid_t pid, int code)
{
	int status = -1;
	pid_t found;

	do
		found = waitpid(pid, &status, __WALL);
	while (found == -1 && errno == EINTR);
	CHECK_EQUAL("waitpid", found, pid);
	CHECK(WIFEXITED(status) && WEXITSTATUS(status) == code, "process %d ended with %#x, not %d", pid, status, code);
}

static void check_zombie(pid_t pid, int code, int status)
{
	siginfo_t info = {};

	CHECK_CALL("waitid", waitid(P_PID, pid, &info, WEXITED | WNOHANG | WNOWAIT));
	CHECK_EQUAL("PID of a child that has ended", info.si_pid, pid);
	CHECK_EQUAL("how a child has ended", info.si_code, code);
	CHECK_EQUAL("status of a child that has ended", info.si_status, status);
}

int main(int argc, char **argv)
{
	pid_t ended, killed, writing, reading, leading, threads_child = 0, cloned, orphan_group, of_group, daemon;
	pid_t workers[500];
	int count, members = 0, before;
	unsigned long turns = 0;
	bool quiet;
	pthread_t thread;
	struct sigaction action = { .sa_handler = on_death, .sa_flags = SA_RESTART };
	char path[PATH_MAX + 16];

	check_begin(argc, argv, "process_tree");
	first = getpid();
	quiet = check_number("quiet", 0);
	count = check_number("workers", 4);
	inherited_size = check_number("megabytes", 4) << 20;
	shared = mmap(NULL, sizeof(*shared), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	inherited = mmap(NULL, inherited_size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	CHECK(shared != MAP_FAILED && inherited != MAP_FAILED, "mmap");
	check_fill(inherited, inherited_size, 1);
	rewritten = inherited + inherited_size / 2;
	CHECK_CALL("PR_SET_CHILD_SUBREAPER", prctl(PR_SET_CHILD_SUBREAPER, 1));
	CHECK_CALL("sigaction", sigaction(SIGCHLD, &action, NULL));
	snprintf(path, sizeof(path), "%s.position", check.log);
	position = CHECK_CALL("open", open(path, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC, 0644));
	CHECK_EQUAL("write", write(position, "0123456789", 10), 10);
	CHECK_EQUAL("lseek", lseek(position, 3, SEEK_SET), 3);

	ended = CHECK_CALL("fork", fork());
	if (!ended)
		_exit(77);
	killed = CHECK_CALL("fork", fork());
	if (!killed)
		for (;;)
			pause();
	kill(killed, SIGKILL);
	/* A group whose leader has ended and was waited for. */
	orphan_group = CHECK_CALL("fork", fork());
	if (!orphan_group) {
		setpgid(0, 0);
		for (;;)
			pause();
	}
	setpgid(orphan_group, orphan_group);
	of_group = CHECK_CALL("fork", fork());
	if (!of_group) {
		CHECK_CALL("setpgid", setpgid(0, orphan_group));
		work(enter());
		_exit(58);
	}
	wait_ready(++members);
	kill(orphan_group, SIGKILL);
	CHECK_EQUAL("waitpid", waitpid(orphan_group, NULL, 0), orphan_group);

	for (int i = 0; i < count; i++) {
		workers[i] = CHECK_CALL("fork", fork());
		if (!workers[i])
			worker(i);
		wait_ready(++members);
	}
	CHECK_CALL("pipe", pipe(flow));
	writing = reading = 0;
	if (!quiet) {
		writing = CHECK_CALL("fork", fork());
		if (!writing)
			writer();
		wait_ready(++members);
		reading = CHECK_CALL("fork", fork());
		if (!reading)
			reader(writing);
		wait_ready(++members);
	}
	close(flow[0]);
	close(flow[1]);
	leading = CHECK_CALL("fork", fork());
	if (!leading)
		leader();
	wait_ready(members += 3);
	daemon = CHECK_CALL("fork", fork());
	if (!daemon)
		daemon_of_others();
	wait_ready(++members);
	CHECK_EQUAL("waitpid", waitpid(daemon, NULL, 0), daemon);
	daemon = shared->members[members - 1].pid;
	CHECK_EQUAL("parent of the daemon", shared->members[members - 1].parent, first);
	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, thread_with_child, &threads_child), 0);
	wait_ready(++members);
	cloned = CHECK_CALL("clone", clone(clone_with_all, other_stack + sizeof(other_stack),
					   CLONE_VM | CLONE_FS | CLONE_FILES | CLONE_SIGHAND | SIGCHLD, NULL));
	wait_ready(++members);
	/* When both can be waited for, their signals have come. */
	CHECK_CALL("waitid", waitid(P_PID, ended, NULL, WEXITED | WNOWAIT));
	CHECK_CALL("waitid", waitid(P_PID, killed, NULL, WEXITED | WNOWAIT));
	before = deaths;
	check_ready();

	do {
		check_zombie(ended, CLD_EXITED, 77);
		check_zombie(killed, CLD_KILLED, SIGKILL);
		CHECK_EQUAL("SIGCHLD", deaths, before);
		CHECK_EQUAL("number of members", shared->count, members);
		for (int i = 0; i < members; i++) {
			struct member *one = &shared->members[i];

			CHECK_EQUAL("getpgid", getpgid(one->pid), one->group);
			CHECK_EQUAL("getsid", getsid(one->pid), one->session);
		}
		if (common > 1)
			CHECK_CALL("a descriptor that another process has opened", fcntl(common, F_GETFD));
		CHECK(common > 0, "the process that shares memory is not as it was");
		CHECK_EQUAL("position", lseek(position, 0, SEEK_CUR), 3);
		turns++;
	} while (!check_turn());

	check_filled("what children inherit", inherited, inherited_size, 1);
	shared->stop = true;
	expect(ended, 77);
	CHECK_EQUAL("waitpid", waitpid(killed, NULL, 0), killed);
	expect(of_group, 58);
	for (int i = 0; i < count; i++)
		expect(workers[i], 40 + i % 8);
	if (!quiet) {
		expect(writing, 50);
		expect(reading, 51);
	}
	expect(leading, 54);
	expect(daemon, 55);
	expect(cloned, 57);
	CHECK_EQUAL("pthread_join", pthread_join(thread, NULL), 0);
	CHECK(waitpid(-1, NULL, 0) == -1 && errno == ECHILD, "there are other children");
	for (int i = 0; i < members; i++)
		CHECK(shared->members[i].turns > 0 || shared->members[i].pid == reading, "member %d has done nothing", i);
	unlink(path);
	check_done(turns);
}
