/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A thread in strict mode, which only reads, writes, returns from signals and ends. It answers numbers that another
 * thread sends it through a pipe, and may not read the time-stamp counter. At the end it does what it must not do, and is
 * killed. leader=1: the first thread is the one in strict mode.
 */
#include "check.h"
#include <linux/seccomp.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <x86intrin.h>

enum { END = 0, TSC_LENGTH = 2 };

static int asked[2], answered[2];
static atomic_int faults;
static pid_t strict_tid;
static uint64_t memory[65536];

/* Skips the instruction that reads the time-stamp counter. */
static void on_fault(int signal, siginfo_t *info, void *context)
{
	greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
	const unsigned char *code = (void *)registers[REG_RIP];

	(void)signal, (void)info;
	if (code[0] != 0x0f || code[1] != 0x31)
		syscall(SYS_exit, 3);
	registers[REG_RIP] += TSC_LENGTH;
	faults++;
}

static uint64_t sum(void)
{
	uint64_t sum = 0;

	for (size_t i = 0; i < sizeof(memory) / 8; i++)
		sum = sum * 31 + memory[i];
	return sum;
}

/* No function of the library here that might make another call. */
static void *strict(void *unused)
{
	uint64_t number, count = 0, answer[2];

	(void)unused;
	strict_tid = syscall(SYS_gettid);
	if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_STRICT))
		check_fail("PR_SET_SECCOMP: %s", strerror(errno));
	while (read(asked[0], &number, sizeof(number)) == sizeof(number) && number != END) {
		count++;
		__rdtsc();
		answer[0] = number * number + sum();
		answer[1] = count;
		if (write(answered[1], answer, sizeof(answer)) != sizeof(answer))
			break;
	}
	syscall(SYS_getppid);
	/* Only if the kernel did not mind. */
	answer[0] = answer[1] = END;
	if (write(answered[1], answer, sizeof(answer)))
		syscall(SYS_exit, 4);
	return NULL;
}

static void look(const char *path)
{
	CHECK_EQUAL("Seccomp", check_status(path, "Seccomp", 10), 1);
	CHECK_EQUAL("Seccomp_filters", check_status(path, "Seccomp_filters", 10), 0);
	CHECK_EQUAL("own Seccomp", check_status("/proc/thread-self/status", "Seccomp", 10), 0);
	CHECK_EQUAL("PR_GET_SECCOMP", prctl(PR_GET_SECCOMP), 0);
}

static void *work(void *unused)
{
	uint64_t turn = 0, expected = sum(), answer[2], end = END;
	char path[64];
	bool gone = false;

	(void)unused;
	while (!strict_tid)
		check_sleep(1);
	snprintf(path, sizeof(path), "/proc/self/task/%d/status", strict_tid);
	while (check_status(path, "Seccomp", 10) != 1)
		check_sleep(1);
	check_ready();
	do {
		/* Most of the time it waits in read(). */
		turn++;
		CHECK_EQUAL("write", write(asked[1], &turn, sizeof(turn)), sizeof(turn));
		CHECK_EQUAL("read", read(answered[0], answer, sizeof(answer)), sizeof(answer));
		CHECK_EQUAL("answer", answer[0], turn * turn + expected);
		CHECK_EQUAL("count", answer[1], turn);
		CHECK_EQUAL("faults", faults, turn);
		/* Not too often: an open file of /proc cannot be moved. */
		if (turn % 32 == 0)
			look(path);
	} while (!check_turn());
	look(path);
	CHECK_CALL("fcntl", fcntl(answered[0], F_SETFL, O_NONBLOCK));
	CHECK_EQUAL("write", write(asked[1], &end, sizeof(end)), sizeof(end));
	for (int i = 0; i < 10000 && !gone; i++) {
		FILE *file = fopen(path, "re");
		char line[256];

		gone = !file;
		/* A leader is not reaped before the others. */
		while (file && fgets(line, sizeof(line), file))
			gone |= !strncmp(line, "State:\tZ", 8);
		if (file)
			fclose(file);
		check_sleep(5);
	}
	CHECK(gone, "the thread in strict mode has survived a forbidden call");
	CHECK_EQUAL("an answer after the end", read(answered[0], answer, sizeof(answer)), -1);
	check_done(turn);
}

int main(int argc, char **argv)
{
	struct sigaction action = { .sa_sigaction = on_fault, .sa_flags = SA_SIGINFO };
	bool leader;
	pthread_t id;

	check_begin(argc, argv, "seccomp_strict");
	leader = check_number("leader", 0);
	check_fill(memory, sizeof(memory), 18);
	CHECK_CALL("sigaction", sigaction(SIGSEGV, &action, NULL));
	CHECK_CALL("pipe", pipe(asked));
	CHECK_CALL("pipe", pipe(answered));
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, leader ? work : strict, NULL), 0);
	(leader ? strict : work)(NULL);
	return 1;
}
