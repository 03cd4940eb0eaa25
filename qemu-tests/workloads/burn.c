// SPDX-License-Identifier: GPL-2.0
/*
 * burn SECONDS [LOG]: uses that much CPU time. With LOG, appends a serial number and the hostname to it for each quarter
 * of a second, so that a second copy would repeat a number.
 */
#include <stdio.h>
#include <stdlib.h>
#include <sys/utsname.h>
#include <time.h>

static void burn_until(double seconds)
{
	while ((double)clock() / CLOCKS_PER_SEC < seconds)
		for (volatile int turn = 0; turn < 100000; turn++)
			;
}

int main(int argc, char **argv)
{
	double seconds = argc > 1 ? atof(argv[1]) : 0;
	struct utsname host;

	if (argc > 2 && !freopen(argv[2], "a", stdout))
		return 1;
	for (int serial = 0; argc > 2 && serial < seconds * 4; serial++) {
		if (uname(&host) || printf("%d %s\n", serial, host.nodename) < 0 || fflush(stdout))
			return 1;
		burn_until((serial + 1) / 4.0);
	}
	burn_until(seconds);
	return 0;
}
