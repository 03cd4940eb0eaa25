/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Connections over the loopback device whose peers have closed them, as pools and servers keep them for a while: a client's, a
 * server's, and one that waits to be accepted. They keep what was sent last, and nobody resets them.
 */
#include "check.h"
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

static const char last[] = "the last words";
static struct sockaddr_in here = { .sin_family = AF_INET };

static int call(void)
{
	int fd = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));

	CHECK_CALL("connect", connect(fd, (void *)&here, sizeof(here)));
	return fd;
}

static void leave(int fd)
{
	CHECK_EQUAL("send", send(fd, last, sizeof(last), 0), sizeof(last));
	close(fd);
}

static void check_forsaken(const char *what, int fd)
{
	struct pollfd asked = { .fd = fd, .events = POLLRDHUP };
	struct tcp_info info;
	socklen_t length = sizeof(info);
	char text[2 * sizeof(last)];

	CHECK_CALL("poll", poll(&asked, 1, -1));
	CHECK_EQUAL(what, asked.revents, POLLRDHUP);
	CHECK_CALL("TCP_INFO", getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &length));
	CHECK_EQUAL(what, info.tcpi_state, TCP_CLOSE_WAIT);
	CHECK_EQUAL(what, recv(fd, text, sizeof(text), MSG_PEEK), sizeof(last));
	CHECK(!memcmp(text, last, sizeof(last)), "%s has other bytes", what);
}

int main(int argc, char **argv)
{
	socklen_t length = sizeof(here);
	unsigned long turns = 0;
	int listener, client, server;

	check_begin(argc, argv, "tcp_close_wait");
	here.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
	listener = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM, 0));
	/* Else what is left of the peers would keep it from its port when it comes back. */
	CHECK_CALL("SO_REUSEADDR", setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){ 1 }, sizeof(int)));
	CHECK_CALL("bind", bind(listener, (void *)&here, length));
	CHECK_CALL("getsockname", getsockname(listener, (void *)&here, &length));
	CHECK_CALL("listen", listen(listener, 5));
	client = call();
	leave(CHECK_CALL("accept", accept(listener, NULL, NULL)));
	leave(call());
	server = CHECK_CALL("accept", accept(listener, NULL, NULL));
	leave(call());
	check_ready();
	do {
		check_forsaken("the client", client);
		check_forsaken("the server", server);
		turns++;
	} while (!check_turn());
	check_forsaken("the one that has waited", CHECK_CALL("accept", accept(listener, NULL, NULL)));
	check_done(turns);
}
