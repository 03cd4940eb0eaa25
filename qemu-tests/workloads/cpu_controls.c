/* SPDX-License-Identifier: GPL-2.0 */
/*
 * What threads set of the CPU for themselves: one may not read the time-stamp counter, one may not ask what the CPU can
 * do, others speculate less, each in another way. What this CPU or kernel does not offer is left out; speculation=1: stores
 * that are not bypassed are offered.
 */
#include "check.h"
#include <signal.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>

#define GET_CPUID 0x1011
#define SET_CPUID 0x1012

static const struct role {
	const char *name;
	int control, how;
	/* What cannot be taken back. */
	bool for_good;
} roles[] = {
	{ "stores", PR_SPEC_STORE_BYPASS, PR_SPEC_DISABLE, false },
	{ "stores for good", PR_SPEC_STORE_BYPASS, PR_SPEC_FORCE_DISABLE, true },
	{ "stores until exec", PR_SPEC_STORE_BYPASS, PR_SPEC_DISABLE_NOEXEC, false },
	{ "branches", PR_SPEC_INDIRECT_BRANCH, PR_SPEC_DISABLE, false },
	{ "branches for good", PR_SPEC_INDIRECT_BRANCH, PR_SPEC_FORCE_DISABLE, true },
	{ "cache", PR_SPEC_L1D_FLUSH, PR_SPEC_ENABLE, false },
};
enum { ROLES = sizeof(roles) / sizeof(roles[0]), THREADS = ROLES + 2 };

static atomic_int prepared, set;
static atomic_bool over;
static _Thread_local volatile int faults;

/* Skips the instruction, RDTSC or CPUID. */
static void on_fault(int signal, siginfo_t *info, void *context)
{
	greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
	const unsigned char *code = (void *)registers[REG_RIP];

	(void)signal, (void)info;
	if (code[0] != 0x0f || (code[1] != 0x31 && code[1] != 0xa2))
		_exit(3);
	registers[REG_RIP] += 2;
	faults++;
}

static void wait_and_look(void (*look)(const struct role *), const struct role *role)
{
	look(role);
	prepared++;
	while (!over) {
		look(role);
		check_sleep(20);
	}
	look(role);
}

static void look_at_tsc(const struct role *unused)
{
	int mode = 0, before = faults;

	(void)unused;
	CHECK_CALL("PR_GET_TSC", prctl(PR_GET_TSC, &mode));
	CHECK_EQUAL("PR_GET_TSC", mode, PR_TSC_SIGSEGV);
	__asm__ volatile("rdtsc" ::: "rax", "rdx");
	CHECK_EQUAL("faults of RDTSC", faults, before + 1);
}

static void *without_tsc(void *unused)
{
	CHECK_CALL("PR_SET_TSC", prctl(PR_SET_TSC, PR_TSC_SIGSEGV));
	wait_and_look(look_at_tsc, NULL);
	return unused;
}

static void look_at_cpuid(const struct role *unused)
{
	int before = faults;

	(void)unused;
	CHECK_EQUAL("ARCH_GET_CPUID", syscall(SYS_arch_prctl, GET_CPUID, 0), 0);
	__asm__ volatile("cpuid" ::"a"(0), "c"(0) : "rbx", "rdx");
	CHECK_EQUAL("faults of CPUID", faults, before + 1);
}

static void *without_cpuid(void *unused)
{
	if (!syscall(SYS_arch_prctl, SET_CPUID, 0))
		wait_and_look(look_at_cpuid, NULL);
	else
		prepared++;
	return unused;
}

static void look_at_speculation(const struct role *role)
{
	CHECK_EQUAL(role->name, prctl(PR_GET_SPECULATION_CTRL, role->control, 0, 0, 0), PR_SPEC_PRCTL | role->how);
}

static void *with_role(void *argument)
{
	const struct role *role = argument;

	if (prctl(PR_SET_SPECULATION_CTRL, role->control, role->how, 0, 0)) {
		CHECK(role->control != PR_SPEC_STORE_BYPASS || !check_number("speculation", 0), "%s: %s", role->name,
		      strerror(errno));
		prepared++;
		return NULL;
	}
	set++;
	wait_and_look(look_at_speculation, role);
	if (role->for_good)
		CHECK(prctl(PR_SET_SPECULATION_CTRL, role->control, PR_SPEC_ENABLE, 0, 0) && errno == EPERM,
		      "%s: it can be taken back", role->name);
	else
		CHECK_CALL(role->name, prctl(PR_SET_SPECULATION_CTRL, role->control,
					     role->how == PR_SPEC_ENABLE ? PR_SPEC_DISABLE : PR_SPEC_ENABLE, 0, 0));
	return NULL;
}

/* The first thread has set nothing. */
static void look_at_others(const int *before)
{
	int mode;

	CHECK_CALL("PR_GET_TSC", prctl(PR_GET_TSC, &mode));
	CHECK_EQUAL("PR_GET_TSC", mode, PR_TSC_ENABLE);
	for (int i = 0; i <= PR_SPEC_L1D_FLUSH; i++)
		CHECK_EQUAL("PR_GET_SPECULATION_CTRL", prctl(PR_GET_SPECULATION_CTRL, i, 0, 0, 0), before[i]);
}

int main(int argc, char **argv)
{
	struct sigaction action = { .sa_sigaction = on_fault, .sa_flags = SA_SIGINFO };
	unsigned long long turns = 0;
	int before[PR_SPEC_L1D_FLUSH + 1];
	pthread_t id[THREADS];

	check_begin(argc, argv, "cpu_controls");
	CHECK_CALL("sigaction", sigaction(SIGSEGV, &action, NULL));
	for (int i = 0; i <= PR_SPEC_L1D_FLUSH; i++)
		before[i] = prctl(PR_GET_SPECULATION_CTRL, i, 0, 0, 0);
	for (int i = 0; i < ROLES; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&id[i], NULL, with_role, (void *)&roles[i]), 0);
	CHECK_EQUAL("pthread_create", pthread_create(&id[ROLES], NULL, without_tsc, NULL), 0);
	CHECK_EQUAL("pthread_create", pthread_create(&id[ROLES + 1], NULL, without_cpuid, NULL), 0);
	while (prepared < THREADS)
		check_sleep(1);
	check_log("%d of %d ways to speculate less", set, ROLES);
	check_ready();
	do {
		look_at_others(before);
		turns++;
	} while (!check_turn());
	over = true;
	for (int i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_join", pthread_join(id[i], NULL), 0);
	look_at_others(before);
	check_done(turns);
}
