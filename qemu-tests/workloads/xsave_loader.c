// SPDX-License-Identifier: GPL-2.0
/*
 * Linked dynamically. Once it finds itself on a CPU with more registers, it calls a function for the first time, so that
 * the loader saves them all on the stack. library=<file> is loaded there too.
 */
#include "check.h"
#include <dlfcn.h>

static uint32_t xcr0(void)
{
	uint32_t low, high;

	asm volatile("xgetbv" : "=a"(low), "=d"(high) : "c"(0));
	return low;
}

__attribute__((noinline)) static void bind_lazily(void)
{
	uint64_t above[512];

	check_fill(above, sizeof(above), 7);
	asm volatile("" : : "r"(above) : "memory");
	CHECK_EQUAL("getpagesize", getpagesize(), 4096);
	asm volatile("" : : "r"(above) : "memory");
	check_filled("the stack", above, sizeof(above), 7);
}

int main(int argc, char **argv)
{
	uint32_t first = xcr0();
	unsigned long turns = 0;
	const char *library;

	check_begin(argc, argv, "xsave_loader");
	library = check_option("library", NULL);
	check_ready();
	while (!check_turn()) {
		turns++;
		if (!(xcr0() & ~first))
			continue;
		first = xcr0();
		bind_lazily();
		CHECK(!library || dlopen(library, RTLD_LAZY), "%s", dlerror());
		check_log("BOUND");
	}
	check_done(turns);
}
