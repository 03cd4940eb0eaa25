/* SPDX-License-Identifier: GPL-2.0 */
/*
 * A server whose connections are in every state that a connection can be in. Both ends send as many words; when they end their
 * streams, the first word of the client says for this end: at the first or second SIGUSR1, or at the end.
 *
 *   address=<address>   to listen at
 *   clients=<number>    so many come
 */
#include "check.h"
#include <arpa/inet.h>
#include <netinet/in.h>
#include <signal.h>
#include <sys/socket.h>

enum { WORDS = 400, LAST = 3 };

static atomic_int phase;
static atomic_ulong ended;
static int listener;

static void next_phase(int signal)
{
	(void)signal;
	phase++;
}

struct stream {
	int fd;
	uint64_t seed;
};

static void send_words(const struct stream *of, int from, int to)
{
	for (int i = from; i < to; i++) {
		uint64_t word = check_word(~of->seed, i);

		CHECK_EQUAL("send", send(of->fd, &word, sizeof(word), MSG_NOSIGNAL), sizeof(word));
	}
}

static void *answer(void *of)
{
	struct stream *own = of;

	send_words(own, 0, WORDS / 2);
	while (phase < (int)(own->seed % (LAST + 1)))
		check_sleep(5);
	send_words(own, WORDS / 2, WORDS);
	CHECK_CALL("shutdown", shutdown(own->fd, SHUT_WR));
	return NULL;
}

static void *serve(void *number)
{
	struct stream own = { .fd = (intptr_t)number };
	pthread_t other;
	uint64_t word;

	CHECK_EQUAL("the first word", recv(own.fd, &own.seed, sizeof(own.seed), MSG_WAITALL), sizeof(own.seed));
	CHECK_EQUAL("pthread_create", pthread_create(&other, NULL, answer, &own), 0);
	for (int i = 0; i < WORDS; i++) {
		CHECK_EQUAL("recv", recv(own.fd, &word, sizeof(word), MSG_WAITALL), sizeof(word));
		CHECK(word == check_word(own.seed, i), "word %d of connection %#llx is another", i,
		      (unsigned long long)own.seed);
	}
	CHECK_EQUAL("the end", recv(own.fd, &word, 1, 0), 0);
	CHECK_EQUAL("pthread_join", pthread_join(other, NULL), 0);
	CHECK_CALL("close", close(own.fd));
	ended++;
	return NULL;
}

static void *accept_all(void *unused)
{
	for (;;) {
		int fd = CHECK_CALL("accept", accept4(listener, NULL, NULL, SOCK_CLOEXEC));
		pthread_t thread;

		CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, serve, (void *)(intptr_t)fd), 0);
		pthread_detach(thread);
	}
	return unused;
}

int main(int argc, char **argv)
{
	struct sockaddr_in own = { .sin_family = AF_INET, .sin_port = htons(7000) };
	unsigned long turns = 0, clients;
	pthread_t thread;

	check_begin(argc, argv, "tcp_states");
	clients = check_number("clients", 1);
	CHECK_EQUAL("inet_pton", inet_pton(AF_INET, check_option("address", ""), &own.sin_addr), 1);
	CHECK(signal(SIGUSR1, next_phase) != SIG_ERR, "signal: %s", strerror(errno));
	listener = CHECK_CALL("socket", socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
	CHECK_CALL("bind", bind(listener, (void *)&own, sizeof(own)));
	CHECK_CALL("listen", listen(listener, 100));
	CHECK_EQUAL("pthread_create", pthread_create(&thread, NULL, accept_all, NULL), 0);
	check_ready();
	while (!check_turn())
		turns++;
	phase = LAST;
	while (ended < clients)
		check_sleep(5);
	check_done(turns);
}
