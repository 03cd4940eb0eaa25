/* SPDX-License-Identifier: GPL-2.0 */
/*
 * How long 4 KiB take that one process asks another for by TCP, over the same network as the pages of a benchmark's victim, and at the same
 * time. Both go before all others, as the victim does and who answers it. LOG.turns is as the victim's.
 */
#include "check.h"
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

enum { SIZE = 4096, TURNS = 1 << 17 };

static void serve(int listener)
{
	char page[SIZE] = { 1 }, wanted;
	int fd = CHECK_CALL("accept", accept(listener, NULL, NULL));

	while (read(fd, &wanted, 1) == 1)
		CHECK_EQUAL("write", write(fd, page, SIZE), (ssize_t)SIZE);
	_exit(0);
}

int main(int argc, char **argv)
{
	struct sockaddr_in address = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	socklen_t length = sizeof(address);
	struct turn {
		int64_t begin, wait;
	} *turns = calloc(TURNS, sizeof(*turns));
	char path[PATH_MAX + 8], page[SIZE];
	int listener, fd, count = 0;
	FILE *file;

	check_begin(argc, argv, "bench_fetch");
	check.pause_ms = check_number("pause", 1);
	listener = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
	CHECK_CALL("bind", bind(listener, (struct sockaddr *)&address, length));
	CHECK_CALL("listen", listen(listener, 1));
	CHECK_CALL("getsockname", getsockname(listener, (struct sockaddr *)&address, &length));
	CHECK_CALL("sched_setscheduler", sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){ .sched_priority = 1 }));
	if (!CHECK_CALL("fork", fork()))
		serve(listener);
	fd = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
	CHECK_CALL("connect", connect(fd, (struct sockaddr *)&address, length));
	CHECK_CALL("setsockopt", setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){ 1 }, sizeof(int)));
	check_ready();
	do {
		struct turn turn = { .begin = check_clock(CLOCK_REALTIME) };

		CHECK_EQUAL("write", write(fd, page, 1), 1);
		CHECK_EQUAL("recv", recv(fd, page, SIZE, MSG_WAITALL), (ssize_t)SIZE);
		turn.wait = check_clock(CLOCK_REALTIME) - turn.begin;
		if (count < TURNS)
			turns[count++] = turn;
	} while (!check_turn());
	snprintf(path, sizeof(path), "%s.turns", check.log);
	file = fopen(path, "w");
	CHECK(file, "cannot write %s", path);
	for (int i = 0; i < count; i++)
		fprintf(file, "%lld 0 %lld\n", (long long)turns[i].begin, (long long)turns[i].wait);
	fclose(file);
	check_done(count);
}
