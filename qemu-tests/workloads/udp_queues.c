/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Sockets that have joined groups, and datagrams that wait in sockets of UDP, from the program itself and from others. They are read at the end only: in their
 * order, with what else comes with them.
 *
 *   address=<address>   of IPv4, to get datagrams of others at, at port 7010
 *   count=<number>      of these: each says its number, and is sent back
 */
#include "check.h"
#include <arpa/inet.h>
#include <netinet/in.h>
#include <sys/socket.h>

enum { WAITING = 60, HOPS = 33 };

/* Lengths from none to the most that a record takes. */
static size_t length_of(int number)
{
	return number == WAITING - 1 ? 48 * 1024 - 64 : number * 37;
}

struct pair {
	const char *name;
	int family, from, to;
	struct sockaddr_storage sender;
};

static void fill(struct pair *pair)
{
	static uint64_t buffer[48 * 1024 / 8];
	struct sockaddr_in6 new = { .sin6_family = AF_INET6, .sin6_addr = IN6ADDR_LOOPBACK_INIT };
	struct sockaddr_in old = { .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
	void *own = pair->family == AF_INET ? (void *)&old : (void *)&new;
	socklen_t size = pair->family == AF_INET ? sizeof(old) : sizeof(new), length = size;
	int hops = HOPS, room = 4 << 20;

	pair->from = CHECK_CALL("socket", socket(pair->family, SOCK_DGRAM, 0));
	pair->to = CHECK_CALL("socket", socket(pair->family, SOCK_DGRAM, 0));
	CHECK_CALL("bind", bind(pair->to, own, size));
	CHECK_CALL("getsockname", getsockname(pair->to, own, &length));
	CHECK_CALL("SO_RCVBUFFORCE", setsockopt(pair->to, SOL_SOCKET, SO_RCVBUFFORCE, &room, sizeof(room)));
	CHECK_CALL("connect", connect(pair->from, own, size));
	length = sizeof(pair->sender);
	CHECK_CALL("getsockname", getsockname(pair->from, (void *)&pair->sender, &length));
	if (pair->family == AF_INET)
		CHECK_CALL("IP_TTL", setsockopt(pair->from, IPPROTO_IP, IP_TTL, &hops, sizeof(hops)));
	for (int i = 0; i < WAITING; i++) {
		check_fill(buffer, sizeof(buffer), i);
		CHECK_EQUAL("send", send(pair->from, buffer, length_of(i), 0), (ssize_t)length_of(i));
	}
}

static void empty(struct pair *pair)
{
	static uint64_t buffer[48 * 1024 / 8], expected[48 * 1024 / 8];
	int yes = 1;

	if (pair->family == AF_INET)
		CHECK_CALL("IP_RECVTTL", setsockopt(pair->to, IPPROTO_IP, IP_RECVTTL, &yes, sizeof(yes)));
	for (int i = 0; i < WAITING; i++) {
		char space[64];
		struct sockaddr_storage sender = { 0 };
		struct iovec piece = { buffer, sizeof(buffer) };
		struct msghdr message = { &sender, sizeof(sender), &piece, 1, space, sizeof(space), 0 };
		struct cmsghdr *more;

		CHECK_EQUAL(pair->name, recvmsg(pair->to, &message, MSG_DONTWAIT), (ssize_t)length_of(i));
		check_fill(expected, sizeof(expected), i);
		CHECK(!memcmp(buffer, expected, length_of(i)), "%s: datagram %d is another", pair->name, i);
		CHECK(!memcmp(&sender, &pair->sender, message.msg_namelen), "%s: datagram %d is from elsewhere", pair->name, i);
		more = CMSG_FIRSTHDR(&message);
		if (pair->family == AF_INET)
			CHECK(more && *(int *)CMSG_DATA(more) == HOPS, "%s: datagram %d has another TTL", pair->name, i);
	}
	CHECK_EQUAL("recv", recv(pair->to, buffer, 1, MSG_DONTWAIT), -1);
	/* It still works. */
	CHECK_EQUAL("send", send(pair->from, "text", 4, 0), 4);
	CHECK_EQUAL("recv", recv(pair->to, buffer, 8, 0), 4);
}

/* A socket that has joined a group on the loopback interface, and sends to groups over it. */
static int join(int family)
{
	struct ip_mreqn old = { { htonl(0xefff0007) }, { 0 }, 1 }, over = { .imr_ifindex = 1 };
	struct ipv6_mreq new = { .ipv6mr_interface = 1 };
	struct sockaddr_in6 own = { .sin6_family = family, .sin6_port = htons(family == AF_INET ? 7011 : 7012) };
	int fd = CHECK_CALL("socket", socket(family, SOCK_DGRAM, 0)), interface = 1;

	CHECK_CALL("bind", bind(fd, (void *)&own, family == AF_INET ? sizeof(struct sockaddr_in) : sizeof(own)));
	if (family == AF_INET) {
		CHECK_CALL("IP_ADD_MEMBERSHIP", setsockopt(fd, IPPROTO_IP, IP_ADD_MEMBERSHIP, &old, sizeof(old)));
		CHECK_CALL("IP_MULTICAST_IF", setsockopt(fd, IPPROTO_IP, IP_MULTICAST_IF, &over, sizeof(over)));
	} else {
		inet_pton(AF_INET6, "ff15::77", &new.ipv6mr_multiaddr);
		CHECK_CALL("IPV6_JOIN_GROUP", setsockopt(fd, IPPROTO_IPV6, IPV6_JOIN_GROUP, &new, sizeof(new)));
		CHECK_CALL("IPV6_MULTICAST_IF",
			   setsockopt(fd, IPPROTO_IPV6, IPV6_MULTICAST_IF, &interface, sizeof(interface)));
	}
	return fd;
}

/* What it sends to its group comes back. Over the loopback interface there is no way to groups of IPv6: it still is in its own. */
static void hear(int family, int fd)
{
	struct sockaddr_in to = { .sin_family = AF_INET, .sin_port = htons(7011), .sin_addr.s_addr = htonl(0xefff0007) };
	struct ipv6_mreq new = { .ipv6mr_interface = 1 };
	socklen_t length = sizeof(int);
	char text[8] = "";
	int interface = 0;

	if (family == AF_INET) {
		CHECK_EQUAL("sendto a group", sendto(fd, "group", 5, 0, (void *)&to, sizeof(to)), 5);
		CHECK_EQUAL("recv of a group", recv(fd, text, sizeof(text), 0), 5);
		CHECK(!strcmp(text, "group"), "the group heard %s", text);
		return;
	}
	inet_pton(AF_INET6, "ff15::77", &new.ipv6mr_multiaddr);
	CHECK_EQUAL("to join once more", setsockopt(fd, IPPROTO_IPV6, IPV6_JOIN_GROUP, &new, sizeof(new)), -1);
	CHECK_EQUAL("to join once more", errno, EADDRINUSE);
	CHECK_CALL("IPV6_MULTICAST_IF", getsockopt(fd, IPPROTO_IPV6, IPV6_MULTICAST_IF, &interface, &length));
	CHECK_EQUAL("IPV6_MULTICAST_IF", interface, 1);
}

/* Sends back what has come from others, over the interface over which it came, as servers do that have several addresses. */
static void answer(int fd, int count)
{
	for (int i = 0; i < count; i++) {
		char text[64] = "", expected[64], space[64];
		struct sockaddr_in sender;
		struct iovec piece = { text, sizeof(text) - 1 };
		struct msghdr message = { &sender, sizeof(sender), &piece, 1, space, sizeof(space), 0 };
		ssize_t length = CHECK_CALL("recvmsg", recvmsg(fd, &message, 0));

		snprintf(expected, sizeof(expected), "datagram %d", i);
		CHECK(!strcmp(text, expected), "expected %s, got %s", expected, text);
		CHECK(CMSG_FIRSTHDR(&message), "%s does not say where it came to", text);
		CHECK(((struct in_pktinfo *)CMSG_DATA(CMSG_FIRSTHDR(&message)))->ipi_ifindex, "%s came over no interface", text);
		piece.iov_len = length;
		CHECK_EQUAL("sendmsg", sendmsg(fd, &message, 0), length);
	}
}

int main(int argc, char **argv)
{
	struct pair pairs[] = { { .name = "IPv4", .family = AF_INET }, { .name = "IPv6", .family = AF_INET6 } };
	struct sockaddr_in own = { .sin_family = AF_INET, .sin_port = htons(7010) };
	const char *address;
	unsigned long turns = 0;
	int fd, yes = 1, groups[2];

	check_begin(argc, argv, "udp_queues");
	address = check_option("address", "127.0.0.1");
	CHECK(inet_pton(AF_INET, address, &own.sin_addr) == 1, "%s is no address", address);
	fd = CHECK_CALL("socket", socket(AF_INET, SOCK_DGRAM, 0));
	CHECK_CALL("IP_PKTINFO", setsockopt(fd, IPPROTO_IP, IP_PKTINFO, &yes, sizeof(yes)));
	CHECK_CALL("bind", bind(fd, (void *)&own, sizeof(own)));
	for (int i = 0; i < 2; i++) {
		fill(&pairs[i]);
		groups[i] = join(pairs[i].family);
	}
	check_ready();
	do {
		for (int i = 0; i < 2; i++)
			hear(pairs[i].family, groups[i]);
		turns++;
	} while (!check_turn());
	for (int i = 0; i < 2; i++)
		empty(&pairs[i]);
	answer(fd, check_number("count", 0));
	check_done(turns);
}
