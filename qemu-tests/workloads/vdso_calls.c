/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Every function of the vdso answers right after moves, also between two kernel releases.
 *
 * One thread calls them without pause. frames=<n> others single-step into a call, and wait in the signal handler for one move
 * or two, each time at another instruction. With entry=1 those are the first ones.
 */
#include "check.h"
#include <elf.h>
#include <linux/futex.h>
#include <signal.h>
#include <stdatomic.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/utsname.h>
#include <ucontext.h>

enum { MONOTONIC, COARSE, RANDOM, RESOLUTION, TIME, DAY, CPU, KINDS };
enum { TRAP_FLAG = 0x100, MAX_FRAMES = 128 };
static const char *const names[KINDS] = { "clock_gettime", "clock_gettime", "getrandom", "clock_getres", "time", "gettimeofday", "getcpu" };
static long (*functions[KINDS])(long, long, long, long, long);
static struct { uint32_t size, prot, flags, reserved[13]; } parameters;
static atomic_ulong start, end;
static atomic_int moves, waits_until[MAX_FRAMES];
static atomic_bool over;
static bool at_entry;
static __thread volatile long number, steps, stepped;
static __thread volatile unsigned long entry;
static __thread void *state;

static void *resolve(const char *name)
{
	char *base = (char *)getauxval(AT_SYSINFO_EHDR);
	Elf64_Shdr *sections = (void *)(base + ((Elf64_Ehdr *)base)->e_shoff), *table = sections;

	while (table->sh_type != SHT_DYNSYM)
		table++;
	for (Elf64_Sym *one = (void *)(base + table->sh_offset); (char *)one < base + table->sh_offset + table->sh_size; one++)
		if (!strcmp(base + sections[table->sh_link].sh_offset + one->st_name, name))
			return base + one->st_value;
	check_fail("the vdso has no %s", name);
}

static void find_vdso(void)
{
	FILE *maps = fopen("/proc/self/maps", "re");
	char line[512], *rest;
	int retired = 0;

	while (fgets(line, sizeof(line), maps)) {
		retired += !!strstr(line, "pmig-vdso");
		if (strstr(line, "[vdso]")) {
			start = strtoul(line, &rest, 16);
			end = strtoul(rest + 1, NULL, 16);
		}
	}
	fclose(maps);
	CHECK(retired <= 7, "%d retired vdsos after %d moves", retired, moves);
}

static void on_step(int signal, siginfo_t *info, void *context)
{
	greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
	unsigned long ip = registers[REG_RIP];

	(void)signal, (void)info;
	if (ip < start || ip >= end) {
		if (stepped)
			registers[REG_EFL] &= ~TRAP_FLAG;
		return;
	}
	if (!stepped++)
		entry = ip;
	if (at_entry ? stepped <= number / KINDS : stepped < steps || ip - entry < 6)
		return;
	registers[REG_EFL] &= ~TRAP_FLAG;
	/* The signal mask does not show that a thread is in a handler. */
	pthread_sigmask(SIG_SETMASK, &((ucontext_t *)context)->uc_sigmask, NULL);
	waits_until[number] = moves + 1 + (number % 5 == 0);
	for (int seen; (seen = moves) < waits_until[number] && !over;)
		syscall(SYS_futex, &moves, FUTEX_WAIT_PRIVATE, seen, NULL);
}

static int64_t nanoseconds(const struct timespec *time)
{
	return time->tv_sec * 1000000000LL + time->tv_nsec;
}

static int64_t by_syscall(int call, clockid_t clock)
{
	struct timespec time;

	syscall(call, clock, &time);
	return nanoseconds(&time);
}

static long call(int kind, long a, long b, long d, long e)
{
	long result;

	if (steps)
		__builtin_ia32_writeeflags_u64(__builtin_ia32_readeflags_u64() | TRAP_FLAG);
	result = functions[kind](a, b, 0, d, e);
	__builtin_ia32_writeeflags_u64(__builtin_ia32_readeflags_u64() & ~TRAP_FLAG);
	return (int)result;
}

static void try(int kind)
{
	clockid_t clock = kind == MONOTONIC ? CLOCK_MONOTONIC : kind == COARSE ? CLOCK_MONOTONIC_COARSE : CLOCK_REALTIME;
	int64_t before = by_syscall(SYS_clock_gettime, clock), found = before, after;
	/* The wall clocks of the hosts differ. */
	int64_t slack = clock == CLOCK_REALTIME ? 10000000000LL : 0;
	static __thread uint64_t last;
	struct timespec time = { 0 };
	uint64_t random[2] = { 0 };
	unsigned int cpu = -1;

	if (!state)
		state = mmap(NULL, 4096, parameters.prot, parameters.flags, -1, 0);
	switch (kind) {
	case MONOTONIC:
	case COARSE:
		CHECK_EQUAL("clock_gettime", call(kind, clock, (long)&time, 0, 0), 0);
		found = nanoseconds(&time);
		break;
	case RANDOM:
		/* As the kernel may drop it. */
		if (steps)
			memset(state, 0, parameters.size);
		CHECK_EQUAL("getrandom", call(kind, (long)random, sizeof(random), (long)state, parameters.size), sizeof(random));
		CHECK(random[0] && random[1] && random[0] != last, "random bytes %lx %lx", random[0], random[1]);
		last = random[0];
		break;
	case RESOLUTION:
		CHECK_EQUAL("clock_getres", call(kind, CLOCK_MONOTONIC, (long)&time, 0, 0), 0);
		CHECK_EQUAL("resolution", nanoseconds(&time), by_syscall(SYS_clock_getres, CLOCK_MONOTONIC));
		break;
	case TIME:
	case DAY:
		call(kind, (long)&time, 0, 0, 0);
		found = time.tv_sec * 1000000000LL;
		break;
	case CPU:
		CHECK(!call(kind, (long)&cpu, 0, 0, 0) && cpu < 2, "CPU %u", cpu);
	}
	after = by_syscall(SYS_clock_gettime, clock);
	CHECK(before - slack <= found && found <= after + slack, "%s of clock %d, step %ld: %ld is not between %ld and %ld", names[kind],
	      clock, steps, found, before, after);
}

static void *spin(void *unused)
{
	for (int64_t last = 0, turn = 0; !over; turn++) {
		try(turn % KINDS);
		for (int i = 0; i < 100; i++) {
			int64_t now = check_clock(CLOCK_MONOTONIC), random;

			CHECK(now >= last, "the clock went from %ld to %ld", last, now);
			last = now;
			CHECK_EQUAL("getrandom", functions[RANDOM]((long)&random, 8, 0, (long)state, parameters.size), 8);
		}
	}
	return unused;
}

static void *step(void *index)
{
	unsigned int seed = number = (long)index;
	int kind = number % KINDS;

	if (!at_entry)
		sigaltstack(&(stack_t){ .ss_sp = malloc(1 << 15), .ss_size = 1 << 15 }, NULL);
	while (!over) {
		steps = 1 + rand_r(&seed) % 100;
		stepped = 0;
		try(kind);
		CHECK(stepped, "%s does not lead to this kernel's vdso", names[kind]);
	}
	return NULL;
}

static void count_move(void)
{
	moves++;
	syscall(SYS_futex, &moves, FUTEX_WAKE_PRIVATE, INT_MAX);
}

int main(int argc, char **argv)
{
	struct sigaction action = { .sa_sigaction = on_step, .sa_flags = SA_SIGINFO | SA_ONSTACK };
	pthread_t threads[MAX_FRAMES + 1];
	struct utsname before, now;
	bool is_ready = false;
	long frames;

	check_begin(argc, argv, "vdso_calls");
	frames = check_number("frames", 70);
	at_entry = check_number("entry", 0);
	for (int kind = 0; kind < KINDS; kind++)
		functions[kind] = resolve(names[kind]);
	CHECK_EQUAL("parameters", functions[RANDOM](0, 0, 0, (long)&parameters, -1), 0);
	sigaction(SIGTRAP, &action, NULL);
	find_vdso();
	uname(&before);
	for (long i = 0; i <= frames; i++)
		CHECK_EQUAL("thread", pthread_create(&threads[i], NULL, i < frames ? step : spin, (void *)i), 0);
	do {
		uname(&now);
		if (strcmp(before.nodename, now.nodename)) {
			before = now;
			find_vdso();
			count_move();
		}
		for (long i = 0; i < frames; i++)
			while (waits_until[i] <= moves)
				check_sleep(5);
		if (!is_ready)
			check_ready();
		is_ready = true;
	} while (!check_turn());
	over = true;
	count_move();
	for (long i = 0; i <= frames; i++)
		pthread_join(threads[i], NULL);
	check_done(moves - 1);
}
