/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Pings the loopback address, with a socket of ping and with a raw one that has a filter. A packet may be lost when the program
 * moves, as any may; then the next one comes. A datagram goes to peer=<address>, port 7020, and comes back.
 */
#include "check.h"
#include <arpa/inet.h>
#include <linux/filter.h>
#include <linux/icmp.h>
#include <netinet/in.h>
#include <netinet/ip.h>
#include <poll.h>
#include <sys/socket.h>

enum { MOST_LOST = 8 };

static int lost;

/* Sends something until it is answered, by bytes that end with it. */
static void echo(const char *what, int fd, const void *bytes, size_t size, size_t compared)
{
	char answer[256];

	for (;;) {
		struct pollfd one = { fd, POLLIN, 0 };

		CHECK_EQUAL(what, send(fd, bytes, size, 0), (ssize_t)size);
		while (poll(&one, 1, 500) == 1) {
			ssize_t length = CHECK_CALL(what, recv(fd, answer, sizeof(answer), 0));
			const char *from = (const char *)bytes + size - compared;

			if (length >= (ssize_t)compared && !memcmp(answer + length - compared, from, compared))
				return;
		}
		CHECK(++lost <= MOST_LOST, "%s: too many are lost", what);
	}
}

static unsigned short sum(const void *bytes, size_t size)
{
	const unsigned short *words = bytes;
	unsigned int all = 0;

	for (size_t i = 0; i < size / 2; i++)
		all += words[i];
	all = (all >> 16) + (all & 0xffff);
	return ~(all + (all >> 16));
}

int main(int argc, char **argv)
{
	/* Answers only: the type is the first byte behind the header of IP. */
	struct sock_filter program[] = {
		BPF_STMT(BPF_LDX | BPF_B | BPF_MSH, 0),
		BPF_STMT(BPF_LD | BPF_B | BPF_IND, 0),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, ICMP_ECHOREPLY, 0, 1),
		BPF_STMT(BPF_RET | BPF_K, 0xffff),
		BPF_STMT(BPF_RET | BPF_K, 0),
	};
	struct sock_fprog filter = { 5, program };
	struct sockaddr_in to = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) }, own, now;
	struct {
		struct icmphdr header;
		uint64_t number;
	} packet = { { .type = ICMP_ECHO }, 0 };
	const char *peer;
	socklen_t length = sizeof(own);
	int ping, raw, udp = -1, hops = 33, port;

	check_begin(argc, argv, "raw_sockets");
	peer = check_option("peer", NULL);
	ping = CHECK_CALL("socket", socket(AF_INET, SOCK_DGRAM, IPPROTO_ICMP));
	CHECK_CALL("IP_TTL", setsockopt(ping, IPPROTO_IP, IP_TTL, &hops, sizeof(hops)));
	CHECK_CALL("connect", connect(ping, (void *)&to, sizeof(to)));
	CHECK_CALL("getsockname", getsockname(ping, (void *)&own, &length));
	raw = CHECK_CALL("socket", socket(AF_INET, SOCK_RAW, IPPROTO_ICMP));
	CHECK_CALL("SO_ATTACH_FILTER", setsockopt(raw, SOL_SOCKET, SO_ATTACH_FILTER, &filter, sizeof(filter)));
	CHECK_CALL("connect", connect(raw, (void *)&to, sizeof(to)));
	if (peer) {
		to.sin_port = htons(7020);
		CHECK(inet_pton(AF_INET, peer, &to.sin_addr) == 1, "%s is no address", peer);
		udp = CHECK_CALL("socket", socket(AF_INET, SOCK_DGRAM, 0));
		CHECK_CALL("connect", connect(udp, (void *)&to, sizeof(to)));
		CHECK_CALL("getsockname", getsockname(udp, (void *)&now, &length));
	}
	port = peer ? now.sin_port : 0;
	check_ready();
	do {
		packet.number++;
		packet.header.un.echo.id = 0;
		packet.header.checksum = 0;
		echo("ping", ping, &packet, sizeof(packet), sizeof(packet.number));
		packet.header.un.echo.id = 77;
		packet.header.checksum = sum(&packet, sizeof(packet));
		echo("raw", raw, &packet, sizeof(packet), sizeof(packet.number) + sizeof(packet.header.un));
		if (peer)
			echo("UDP", udp, &packet.number, sizeof(packet.number), sizeof(packet.number));
	} while (!check_turn());
	CHECK_CALL("getsockname", getsockname(ping, (void *)&now, &length));
	CHECK(!memcmp(&now, &own, sizeof(own)), "the socket of ping has another name");
	CHECK_CALL("IP_TTL", getsockopt(ping, IPPROTO_IP, IP_TTL, &hops, &length));
	CHECK_EQUAL("IP_TTL", hops, 33);
	if (peer) {
		length = sizeof(now);
		CHECK_CALL("getsockname", getsockname(udp, (void *)&now, &length));
		CHECK_EQUAL("port of the socket of UDP", now.sin_port, port);
	}
	check_done(packet.number);
}
