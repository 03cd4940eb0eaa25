// SPDX-License-Identifier: GPL-2.0
/*
 * Counts on its CPU: library=<file> maps that as code, generates=1 has memory for code of its own, and handler=1 spends its time in a
 * signal handler, while the upper half of a register waits in the frame.
 */
#include "check.h"
#include <signal.h>
#include <sys/mman.h>
#include <sys/syscall.h>

static volatile unsigned long turns;

static void work(int signal)
{
	(void)signal;
	check_ready();
	while (!check_turn())
		turns++;
}

static void work_in_handler(void)
{
	uint64_t value[4];
	long call = SYS_kill;

	signal(SIGUSR1, work);
	check_fill(value, sizeof(value), 7);
	asm volatile("vmovdqu %1, %%ymm7; syscall; vmovdqu %%ymm7, %1"
		     : "+a"(call), "+m"(value)
		     : "D"(getpid()), "S"(SIGUSR1)
		     : "rcx", "r11", "xmm7", "memory");
	check_filled("ymm7", value, sizeof(value), 7);
}

int main(int argc, char **argv)
{
	const char *library;

	check_begin(argc, argv, "cpu_feature_use");
	library = check_option("library", NULL);
	if (library) {
		int fd = open(library, O_RDONLY);

		CHECK(mmap(NULL, lseek(fd, 0, SEEK_END), PROT_READ | PROT_EXEC, MAP_PRIVATE, fd, 0) != MAP_FAILED, "no library");
	}
	if (check_number("generates", 0))
		CHECK(mmap(NULL, 4096, PROT_READ | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) != MAP_FAILED, "no memory");
	if (check_number("handler", 0))
		work_in_handler();
	else
		work(0);
	check_done(turns);
}
