// SPDX-License-Identifier: GPL-2.0
/*
 * Linked statically, so the size of glibc's XSAVE frame is in .bss, which is large enough to be left to post-copy.
 * It follows glibc's table of CPU features, where nothing else changes.
 */
#include "check.h"
#include <sys/platform/x86.h>

static uint64_t ballast[1 << 20];

int main(int argc, char **argv)
{
	const void *table = __x86_get_cpuid_feature_leaf(0);
	unsigned long turns = 0;
	char before[384];

	check_begin(argc, argv, "xsave_static");
	check_fill(ballast, sizeof(ballast), 7);
	memcpy(before, table, sizeof(before));
	check_ready();
	while (!check_turn()) {
		turns++;
		if (!memcmp(before, table, sizeof(before)))
			continue;
		memcpy(before, table, sizeof(before));
		check_log("RAISED");
	}
	check_filled("the .bss", ballast, sizeof(ballast), 7);
	check_done(turns);
}
