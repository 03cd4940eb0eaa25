// SPDX-License-Identifier: GPL-2.0
// The program in these checkpoints. With BLOCKS, its memory has that many copies of one incompressible data frame.
#include <fcntl.h>
#include <sys/syscall.h>

static long call(long number, long a, long b, long c)
{
	asm volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c) : "rcx", "r11", "memory");
	return number;
}

static void put(const char *path)
{
	call(SYS_write, call(SYS_open, (long)path, O_RDWR | O_CREAT, 0640), (long)path, 4);
}

void _start(void)
{
#ifdef BLOCKS
	static volatile unsigned long memory[BLOCKS][32768];
	for (int block = 0; block < BLOCKS; block++)
		for (unsigned long i = 0, x = 1; i < 32768; i++)
			memory[block][i] = x = x * 6364136223846793005 + (x >> 32) + 1;
#endif
	put("data/open");
	put("layer");
	put("ghost");
	call(SYS_unlink, (long)"ghost", 0, 0);
	call(SYS_unlink, (long)"removed", 0, 0);
	call(SYS_write, 1, (long)"ready\n", 6);
	for (;;)
		call(SYS_pause, 0, 0, 0);
}
