/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Many threads that wait for short times, one after the other. At any moment some wait just ends and the next begins: what was
 * left of one is never taken for the time of another, and none ends early.
 */
#include "check.h"
#include <signal.h>
#include <sys/epoll.h>

enum { THREADS = 600, SHORTEST = 300, PARTS = 100 };

static atomic_ulong waits;

static void *waiter(void *number)
{
	int length = SHORTEST + (uintptr_t)number % PARTS, epoll = CHECK_CALL("epoll_create", epoll_create1(EPOLL_CLOEXEC));
	struct timespec limit = { .tv_nsec = length * 1000000 };
	sigset_t none;

	sigemptyset(&none);
	for (;; waits++) {
		int64_t start = check_clock(CLOCK_MONOTONIC), took;

		if ((uintptr_t)number % 2) {
			CHECK_EQUAL("epoll_wait", epoll_wait(epoll, &(struct epoll_event){}, 1, length), 0);
		} else {
			CHECK_EQUAL("sigtimedwait", sigtimedwait(&none, NULL, &limit), -1);
			CHECK_EQUAL("sigtimedwait", errno, EAGAIN);
		}
		took = check_clock(CLOCK_MONOTONIC) - start;
		CHECK(took > (length - 1) * 1000000LL, "a wait of %d ms ended after %lld us", length, (long long)took / 1000);
	}
	return NULL;
}

int main(int argc, char **argv)
{
	unsigned long before;
	pthread_attr_t small;
	pthread_t thread;

	check_begin(argc, argv, "short_waits");
	pthread_attr_init(&small);
	pthread_attr_setstacksize(&small, 65536);
	for (uintptr_t i = 0; i < THREADS; i++)
		CHECK_EQUAL("pthread_create", pthread_create(&thread, &small, waiter, (void *)i), 0);
	check_ready();
	while (!check_turn())
		;
	before = waits;
	while (waits < before + THREADS)
		check_sleep(10);
	check_done(waits);
}
