/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Seccomp filters that threads share and that they have alone. Each turn every thread finds all of its filters in
 * force, newest first. At the end one thread is killed by its filter, and the rest get another one all at once, which works
 * only if they really share those that they had (SECCOMP_FILTER_FLAG_TSYNC).
 *
 * nnp=0: without no_new_privs. log=1: the kernel's log gets what filters want to be logged.
 */
#include "check.h"
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>

/* Calls that nobody makes by the way, by what the filters do with them. */
#define CALL_ERRNO SYS_getpriority
#define CALL_TRAP SYS_sysinfo
#define CALL_LOG SYS_times
#define CALL_NOTIFY SYS_syslog
#define CALL_TRACE SYS_acct
#define CALL_ARGUMENT SYS_personality
#define CALL_OWN SYS_getsid
#define CALL_KILL SYS_sched_getparam
#define CALL_ALL SYS_getpgid

#define ALLOW BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)
#define LOAD(member) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, member))
#define ON(call, action) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 1), BPF_STMT(BPF_RET | BPF_K, action)
#define ERRNO(number) (SECCOMP_RET_ERRNO | (number))
#define LENGTH(program) (sizeof(program) / sizeof((program)[0]))

enum { TRAP_DATA = 0x1234, TRAP_RESULT = 4242, LONG = 4000 };

static struct sock_filter common[] = {
	LOAD(arch),
	BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, AUDIT_ARCH_X86_64, 1, 0),
	BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
	LOAD(nr),
	ON(CALL_ERRNO, ERRNO(77)),
	ON(CALL_TRAP, SECCOMP_RET_TRAP | TRAP_DATA),
	ON(CALL_LOG, SECCOMP_RET_LOG),
	ON(CALL_NOTIFY, SECCOMP_RET_USER_NOTIF),
	ON(CALL_TRACE, SECCOMP_RET_TRACE | 5),
	ALLOW,
};

/* Overrides what the common filter says of a call. */
static struct sock_filter own[] = { LOAD(nr), ON(CALL_OWN, ERRNO(22)), ON(CALL_ERRNO, ERRNO(99)), ALLOW };

/* Looks at an argument, by arithmetic that no cache of the kernel sees through. */
static struct sock_filter argument[] = {
	BPF_STMT(BPF_LD | BPF_W | BPF_LEN, 0),
	BPF_STMT(BPF_ALU | BPF_SUB | BPF_K, sizeof(struct seccomp_data)),
	BPF_STMT(BPF_MISC | BPF_TAX, 0),
	LOAD(nr),
	BPF_STMT(BPF_ALU | BPF_ADD | BPF_X, 0),
	BPF_STMT(BPF_ST, 3),
	BPF_STMT(BPF_LD | BPF_MEM, 3),
	BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, CALL_ARGUMENT, 1, 0),
	ALLOW,
	LOAD(args[0]),
	ON(0xdeadbeef, ERRNO(33)),
	ALLOW,
};

static struct sock_filter killer[] = { LOAD(nr), ON(CALL_KILL, SECCOMP_RET_KILL_THREAD), ALLOW };

static struct sock_filter for_all[] = { LOAD(nr), ON(CALL_ALL, ERRNO(55)), ALLOW };

/* As long as a filter may be. */
static struct sock_filter longest[LONG];

struct role {
	const char *name;
	int expected_errno; /* of CALL_ERRNO */
	bool own, argument, killer;
	int filters; /* as /proc says */
	pid_t tid;
};

static int nnp, logs;
static atomic_int prepared, trapped;
static atomic_bool over, synchronised;

static long install(struct sock_filter *program, size_t length, unsigned flags)
{
	struct sock_fprog fprog = { length, program };

	return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &fprog);
}

#define INSTALL(program, flags) CHECK_EQUAL("seccomp " #program, install(program, LENGTH(program), flags), 0)

static void on_trap(int signal, siginfo_t *info, void *context)
{
	greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;

	CHECK_EQUAL("signal", signal, SIGSYS);
	CHECK_EQUAL("si_code", info->si_code, 1); /* SYS_SECCOMP */
	CHECK_EQUAL("si_errno", info->si_errno, TRAP_DATA);
	CHECK_EQUAL("si_syscall", info->si_syscall, CALL_TRAP);
	CHECK_EQUAL("si_arch", info->si_arch, AUDIT_ARCH_X86_64);
	CHECK_EQUAL("rax", registers[REG_RAX], CALL_TRAP);
	registers[REG_RAX] = TRAP_RESULT;
	trapped++;
}

static void expect_errno(const char *who, const char *what, long result, int expected)
{
	int found = errno;

	CHECK(result == -1 && found == expected, "%s: %s: expected errno %d, got %ld and errno %d", who, what, expected,
	      result, found);
}

/* With status: also what /proc says, which not all threads may be reading all the time: such a file cannot be moved. */
static void look(const struct role *role, bool status)
{
	char path[64];
	int before;

	errno = 0;
	expect_errno(role->name, "errno", syscall(CALL_ERRNO, 0, 0), role->expected_errno);
	expect_errno(role->name, "no listener", syscall(CALL_NOTIFY, 10, NULL, 0), ENOSYS);
	expect_errno(role->name, "no tracer", syscall(CALL_TRACE, NULL), ENOSYS);
	before = trapped;
	CHECK_EQUAL("trap", syscall(CALL_TRAP, NULL), TRAP_RESULT);
	CHECK(trapped > before, "%s: no SIGSYS", role->name);
	if (role->own)
		expect_errno(role->name, "own", syscall(CALL_OWN, 0), 22);
	else
		CHECK(syscall(CALL_OWN, 0) > 0, "%s: getsid: %s", role->name, strerror(errno));
	if (role->argument)
		expect_errno(role->name, "argument", syscall(CALL_ARGUMENT, 0xdeadbeef), 33);
	CHECK_EQUAL("personality", syscall(CALL_ARGUMENT, 0xffffffff), 0);
	if (synchronised)
		expect_errno(role->name, "for all", syscall(CALL_ALL, 0), 55);
	else
		CHECK(syscall(CALL_ALL, 0) > 0, "%s: getpgid: %s", role->name, strerror(errno));
	CHECK_EQUAL("PR_GET_SECCOMP", prctl(PR_GET_SECCOMP), 2);
	CHECK_EQUAL("PR_GET_NO_NEW_PRIVS", prctl(PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0), nnp);
	if (!status)
		return;
	snprintf(path, sizeof(path), "/proc/self/task/%ld/status", syscall(SYS_gettid));
	CHECK_EQUAL("Seccomp", check_status(path, "Seccomp", 10), 2);
	CHECK_EQUAL(role->name, check_status(path, "Seccomp_filters", 10), role->filters + synchronised);
	CHECK_EQUAL("NoNewPrivs", check_status(path, "NoNewPrivs", 10), nnp);
}

/* Ends the program unless the kernel logs a call of this thread. */
static void check_logged(int call)
{
	char line[8192], number[32];
	int log = CHECK_CALL("/dev/kmsg", open("/dev/kmsg", O_RDONLY | O_NONBLOCK | O_CLOEXEC));

	snprintf(number, sizeof(number), " syscall=%d ", call);
	CHECK_CALL("lseek", lseek(log, 0, SEEK_END));
	/* The kernel logs no more than so much at a time. */
	for (int i = 0; i < 200; i++) {
		ssize_t length;

		if (i % 50 == 0)
			syscall(call, 0);
		while ((length = read(log, line, sizeof(line) - 1)) > 0 || (length < 0 && errno == EPIPE)) {
			line[length > 0 ? length : 0] = 0;
			if (strstr(line, "type=1326") && strstr(line, number) && strstr(line, "seccomp_filters")) {
				close(log);
				return;
			}
		}
		check_sleep(50);
	}
	check_fail("the kernel has not logged call %d", call);
}

static void *run(void *argument_)
{
	struct role *role = argument_;
	struct sched_param parameters;

	role->tid = syscall(SYS_gettid);
	look(role, true);
	prepared++;
	for (unsigned turn = 1; !over; turn++) {
		/* What the kernel logs too often it does not log any more. */
		if (!role->own || !logs)
			look(role, turn % 64 == 0);
		check_sleep(20);
	}
	if (role->own && logs)
		check_logged(CALL_OWN);
	look(role, true);
	if (role->killer) {
		syscall(CALL_KILL, 0, &parameters);
		check_fail("a thread survives what kills it");
	}
	/* Those with filters of their own end before the others get a new one. */
	if (role->own || role->argument)
		return NULL;
	while (!synchronised)
		check_sleep(5);
	look(role, true);
	return NULL;
}

/* Has filters of its own, and starts another thread that shares them. */
static void *parent(void *argument_)
{
	struct role *role = argument_, child = *role;
	pthread_t id;

	INSTALL(own, logs ? SECCOMP_FILTER_FLAG_LOG : 0);
	if (logs)
		check_logged(CALL_OWN);
	child.name = "child of own";
	CHECK_EQUAL("pthread_create", pthread_create(&id, NULL, run, &child), 0);
	run(role);
	CHECK_EQUAL("pthread_join", pthread_join(id, NULL), 0);
	return NULL;
}

static void *with_argument(void *role)
{
	int listener;

	for (int i = 0; i < LONG - 1; i++)
		longest[i] = (struct sock_filter)LOAD(nr);
	longest[LONG - 1] = (struct sock_filter)ALLOW;
	INSTALL(argument, 0);
	INSTALL(longest, SECCOMP_FILTER_FLAG_SPEC_ALLOW);
	/* A filter that had a listener. */
	listener = install(argument, LENGTH(argument),
			   SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV);
	CHECK_CALL("seccomp with a listener", listener);
	close(listener);
	return run(role);
}

static void *with_killer(void *role)
{
	INSTALL(killer, 0);
	return run(role);
}

int main(int argc, char **argv)
{
	static struct role roles[] = {
		{ .name = "common", .expected_errno = 77, .filters = 1 },
		{ .name = "own", .expected_errno = 99, .own = true, .filters = 2 },
		{ .name = "argument", .expected_errno = 77, .argument = true, .filters = 4 },
		{ .name = "killer", .expected_errno = 77, .killer = true, .filters = 2 },
		{ .name = "main", .expected_errno = 77, .filters = 1 },
	};
	enum { COMMON, OWN, ARGUMENT, KILLER, MAIN, THREADS = MAIN };
	void *(*const start[THREADS])(void *) = { run, parent, with_argument, with_killer };
	struct sigaction action = { .sa_sigaction = on_trap, .sa_flags = SA_SIGINFO };
	pthread_t id[THREADS];
	unsigned long turns = 0;
	char path[64];
	long result;

	check_begin(argc, argv, "seccomp_filters");
	nnp = check_number("nnp", 1);
	logs = check_number("log", 0);
	CHECK_CALL("sigaction", sigaction(SIGSYS, &action, NULL));
	if (nnp)
		CHECK_CALL("PR_SET_NO_NEW_PRIVS", prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0));
	INSTALL(common, 0);
	for (int i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&id[i], NULL, start[i], &roles[i]), 0);
	while (prepared < THREADS + 1)
		check_sleep(1);
	if (logs)
		check_logged(CALL_LOG);
	check_ready();
	do {
		look(&roles[MAIN], turns % 64 == 0);
		turns++;
	} while (!check_turn());
	if (logs)
		check_logged(CALL_LOG);
	/* Threads whose filters are no part of these stand against it, and one of them is named. */
	result = install(for_all, LENGTH(for_all), SECCOMP_FILTER_FLAG_TSYNC);
	snprintf(path, sizeof(path), "/proc/self/task/%ld", result);
	CHECK(result > 0 && result != roles[COMMON].tid && !access(path, F_OK),
	      "seccomp for all threads: expected a TID, got %ld", result);
	look(&roles[MAIN], true);
	over = true;
	for (int i = OWN; i <= KILLER; i++)
		CHECK_EQUAL("pthread_join", pthread_join(id[i], NULL), 0);
	snprintf(path, sizeof(path), "/proc/self/task/%d", roles[KILLER].tid);
	for (int i = 0; !access(path, F_OK); i++) {
		CHECK(i < 30000, "the killed thread is there");
		check_sleep(1);
	}
	/* The thread that is left has the very filter of this one. */
	CHECK_EQUAL("seccomp for all threads", install(for_all, LENGTH(for_all), SECCOMP_FILTER_FLAG_TSYNC), 0);
	synchronised = true;
	look(&roles[MAIN], true);
	CHECK_EQUAL("pthread_join", pthread_join(id[COMMON], NULL), 0);
	check_done(turns);
}
