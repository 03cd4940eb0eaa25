/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A server with a thread for each connection, which checks each byte that comes and sends it back. The client, which
 * does not move, says with its first word what follows, and checks what comes back.
 *
 *   address=<address>   of IPv4 or IPv6 to listen at; any by default
 *   port=<port>         (default 7000)
 *   late=<number>       so many connections are accepted at the end only, in the order in which they were made: those of the
 *                       lowest first words first
 */
#include "check.h"
#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

static atomic_ulong bytes, ended;
static unsigned long late;
static int listener;

/* Options that connections get from the socket that accepts them, and keep. */
static const struct {
	const char *what;
	int level, name, value;
} options[] = {
	{ "SO_REUSEADDR", SOL_SOCKET, SO_REUSEADDR, 1 },   { "SO_KEEPALIVE", SOL_SOCKET, SO_KEEPALIVE, 1 },
	{ "SO_RCVLOWAT", SOL_SOCKET, SO_RCVLOWAT, 2 },	   { "SO_OOBINLINE", SOL_SOCKET, SO_OOBINLINE, 1 },
	{ "SO_MARK", SOL_SOCKET, SO_MARK, 77 },		   { "TCP_NODELAY", IPPROTO_TCP, TCP_NODELAY, 1 },
	{ "TCP_KEEPIDLE", IPPROTO_TCP, TCP_KEEPIDLE, 600 }, { "TCP_KEEPINTVL", IPPROTO_TCP, TCP_KEEPINTVL, 30 },
	{ "TCP_KEEPCNT", IPPROTO_TCP, TCP_KEEPCNT, 5 },	   { "TCP_USER_TIMEOUT", IPPROTO_TCP, TCP_USER_TIMEOUT, 90000 },
};
enum { OPTIONS = sizeof(options) / sizeof(*options) };

static void check_options(const char *whose, int fd)
{
	for (int i = 0; i < OPTIONS; i++) {
		int value = -1;
		socklen_t length = sizeof(value);

		CHECK_CALL(options[i].what, getsockopt(fd, options[i].level, options[i].name, &value, &length));
		CHECK(value == options[i].value, "%s of %s: expected %d, got %d", options[i].what, whose, options[i].value,
		      value);
	}
}

static void send_all(int fd, const char *from, size_t length)
{
	while (length) {
		ssize_t sent = send(fd, from, length, MSG_NOSIGNAL);

		CHECK(sent > 0, "send: %s", strerror(errno));
		from += sent;
		length -= sent;
	}
}

static void *serve(void *argument)
{
	int fd = (intptr_t)argument;
	struct sockaddr_storage own, peer, now;
	socklen_t length = sizeof(own);
	uint64_t seed = 0, place = 0;
	size_t part = 0;
	char buffer[8192 + 8];

	CHECK_CALL("getsockname", getsockname(fd, (void *)&own, &length));
	length = sizeof(peer);
	CHECK_CALL("getpeername", getpeername(fd, (void *)&peer, &length));
	CHECK_EQUAL("the first word", recv(fd, &seed, sizeof(seed), MSG_WAITALL), sizeof(seed));
	CHECK(!late || seed == ended + 1, "connection %lu came in place of %lu", (unsigned long)seed, ended + 1);
	for (;;) {
		ssize_t got = recv(fd, buffer + part, sizeof(buffer) - part, 0);
		size_t whole;

		CHECK(got >= 0, "recv: %s", strerror(errno));
		if (!got)
			break;
		whole = (part + got) / 8 * 8;
		for (size_t i = 0; i < whole; i += 8, place++) {
			uint64_t word;

			memcpy(&word, buffer + i, 8);
			CHECK(word == check_word(seed, place), "word %llu of connection %#llx: expected %#llx, got %#llx",
			      (unsigned long long)place, (unsigned long long)seed,
			      (unsigned long long)check_word(seed, place), (unsigned long long)word);
		}
		send_all(fd, buffer, whole);
		bytes += whole;
		part = part + got - whole;
		memmove(buffer, buffer + whole, part);
	}
	CHECK_EQUAL("bytes of half a word", part, 0);
	check_options("a connection", fd);
	length = sizeof(now);
	CHECK_CALL("getpeername", getpeername(fd, (void *)&now, &length));
	CHECK(!memcmp(&now, &peer, length), "the address of the peer has changed");
	length = sizeof(now);
	CHECK_CALL("getsockname", getsockname(fd, (void *)&now, &length));
	CHECK(!memcmp(&now, &own, length), "the own address has changed");
	CHECK_CALL("close", close(fd));
	ended++;
	return NULL;
}

static void *accept_all(void *unused)
{
	for (;;) {
		int fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
		pthread_t thread;

		CHECK(fd >= 0, "accept: %s", strerror(errno));
		CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, serve, (void *)(intptr_t)fd), 0);
		pthread_detach(thread);
	}
	return unused;
}

static void begin_to_listen(void)
{
	const char *text = check_option("address", "::");
	struct sockaddr_in6 new = { .sin6_family = AF_INET6, .sin6_port = htons(check_number("port", 7000)) };
	struct sockaddr_in old = { .sin_family = AF_INET, .sin_port = new.sin6_port };
	bool is_new = inet_pton(AF_INET6, text, &new.sin6_addr) == 1;

	CHECK(is_new || inet_pton(AF_INET, text, &old.sin_addr) == 1, "%s is no address", text);
	listener = CHECK_CALL("socket", socket(is_new ? AF_INET6 : AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
	for (int i = 0; i < OPTIONS; i++)
		CHECK_CALL(options[i].what, setsockopt(listener, options[i].level, options[i].name, &options[i].value,
						       sizeof(options[i].value)));
	CHECK_CALL("bind", bind(listener, is_new ? (void *)&new : (void *)&old, is_new ? sizeof(new) : sizeof(old)));
	CHECK_CALL("listen", listen(listener, 100));
}

int main(int argc, char **argv)
{
	unsigned long turns = 0;
	pthread_t thread;

	check_begin(argc, argv, "tcp_echo");
	late = check_number("late", 0);
	begin_to_listen();
	if (!late)
		CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, accept_all, NULL), 0);
	check_ready();
	do {
		check_options("the socket that waits", listener);
		turns++;
	} while (!check_turn());
	while (ended < late)
		serve((void *)(intptr_t)CHECK_CALL("accept", accept(listener, NULL, NULL)));
	check_log("echoed %lu bytes of %lu connections", bytes, ended);
	check_done(turns);
}
