/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Sockets of netlink: one asks for the devices of the host again and again, one hears of new addresses and has a filter, one
 * hears of devices and is connected. They keep their ports, groups, options and buffers.
 */
#include "check.h"
#include <arpa/inet.h>
#include <linux/filter.h>
#include <linux/netlink.h>
#include <linux/rtnetlink.h>
#include <net/if.h>
#include <sys/socket.h>

enum { BUFFER = 300000, FAR_GROUP = RTNLGRP_NEXTHOP };

static unsigned int sequence;

static int make(int type, int protocol, struct sockaddr_nl *own, unsigned int groups)
{
	int fd = CHECK_CALL("socket", socket(AF_NETLINK, type, protocol));
	socklen_t length = sizeof(*own);

	*own = (struct sockaddr_nl){ .nl_family = AF_NETLINK, .nl_groups = groups };
	CHECK_CALL("bind", bind(fd, (void *)own, sizeof(*own)));
	CHECK_CALL("getsockname", getsockname(fd, (void *)own, &length));
	return fd;
}

static void same_name(const char *what, int fd, const struct sockaddr_nl *own)
{
	struct sockaddr_nl now;
	socklen_t length = sizeof(now);

	CHECK_CALL("getsockname", getsockname(fd, (void *)&now, &length));
	CHECK(!memcmp(&now, own, sizeof(now)), "%s has the port %u and the groups %#x, not %u and %#x", what, now.nl_pid,
	      now.nl_groups, own->nl_pid, own->nl_groups);
}

/* Asks for all devices. There is the loopback device everywhere. */
static void ask(int fd, const struct sockaddr_nl *own)
{
	struct {
		struct nlmsghdr header;
		struct ifinfomsg body;
	} request = { { sizeof(request), RTM_GETLINK, NLM_F_REQUEST | NLM_F_DUMP, ++sequence, 0 }, { 0 } };
	static char answer[65536];
	bool has_loopback = false;

	CHECK_EQUAL("send", send(fd, &request, sizeof(request), 0), (ssize_t)sizeof(request));
	for (;;) {
		ssize_t length = CHECK_CALL("recv", recv(fd, answer, sizeof(answer), 0));
		struct nlmsghdr *one = (void *)answer;

		for (; NLMSG_OK(one, length); one = NLMSG_NEXT(one, length)) {
			CHECK_EQUAL("sequence of an answer", one->nlmsg_seq, sequence);
			CHECK_EQUAL("port of an answer", one->nlmsg_pid, own->nl_pid);
			if (one->nlmsg_type == NLMSG_DONE) {
				CHECK(has_loopback, "there is no loopback device");
				return;
			}
			CHECK_EQUAL("type of an answer", one->nlmsg_type, RTM_NEWLINK);
			has_loopback |= ((struct ifinfomsg *)NLMSG_DATA(one))->ifi_flags & IFF_LOOPBACK;
		}
	}
}

/* Gives the loopback device an address, or takes it away, over a socket of its own. */
static void change(int type)
{
	struct {
		struct nlmsghdr header;
		struct ifaddrmsg body;
		struct rtattr attribute;
		struct in_addr address;
	} request = {
		{ sizeof(request), type, NLM_F_REQUEST | NLM_F_ACK | (type == RTM_NEWADDR ? NLM_F_CREATE : 0), 1, 0 },
		{ .ifa_family = AF_INET, .ifa_prefixlen = 32, .ifa_index = 1 },
		{ RTA_LENGTH(sizeof(struct in_addr)), IFA_LOCAL },
		{ htonl(0x7f4d0001) },
	};
	struct {
		struct nlmsghdr header;
		struct nlmsgerr body;
	} answer;
	struct sockaddr_nl own;
	int fd = make(SOCK_RAW, NETLINK_ROUTE, &own, 0);

	CHECK_EQUAL("send", send(fd, &request, sizeof(request), 0), (ssize_t)sizeof(request));
	CHECK(recv(fd, &answer, sizeof(answer), 0) > 0, "no answer");
	CHECK_EQUAL("answer", answer.body.error, 0);
	close(fd);
}

/* The next thing that a listener hears is this. */
static void hear(int fd, int type)
{
	char news[4096];

	CHECK(recv(fd, news, sizeof(news), 0) > 0, "nothing is heard");
	CHECK_EQUAL("news", ((struct nlmsghdr *)news)->nlmsg_type, type);
}

int main(int argc, char **argv)
{
	/* What is shorter than a header of netlink is nothing new; all else is. */
	struct sock_filter program[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_LEN, 0),
		BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, NLMSG_HDRLEN, 0, 1),
		BPF_STMT(BPF_RET | BPF_K, 0xffffffff),
		BPF_STMT(BPF_RET | BPF_K, 0),
	}, found[8];
	struct sock_fprog filter = { 4, program };
	struct sockaddr_nl asks, hears, devices, kernel = { .nl_family = AF_NETLINK };
	int asking, hearing, watching, yes = 1, group = FAR_GROUP, size = BUFFER;
	unsigned int groups[2] = { 0 };
	unsigned long turns = 0;
	socklen_t length;

	check_begin(argc, argv, "netlink_sockets");
	asking = make(SOCK_RAW, NETLINK_ROUTE, &asks, 0);
	CHECK_CALL("connect", connect(asking, (void *)&kernel, sizeof(kernel)));
	CHECK_CALL("NETLINK_EXT_ACK", setsockopt(asking, SOL_NETLINK, NETLINK_EXT_ACK, &yes, sizeof(yes)));
	hearing = make(SOCK_DGRAM, NETLINK_ROUTE, &hears, RTMGRP_IPV4_IFADDR);
	CHECK_CALL("NETLINK_ADD_MEMBERSHIP", setsockopt(hearing, SOL_NETLINK, NETLINK_ADD_MEMBERSHIP, &group, sizeof(group)));
	CHECK_CALL("SO_ATTACH_FILTER", setsockopt(hearing, SOL_SOCKET, SO_ATTACH_FILTER, &filter, sizeof(filter)));
	CHECK_CALL("SO_LOCK_FILTER", setsockopt(hearing, SOL_SOCKET, SO_LOCK_FILTER, &yes, sizeof(yes)));
	length = sizeof(hears);
	CHECK_CALL("getsockname", getsockname(hearing, (void *)&hears, &length));
	watching = make(SOCK_RAW | SOCK_NONBLOCK, NETLINK_KOBJECT_UEVENT, &devices, 1);
	CHECK_CALL("SO_RCVBUF", setsockopt(watching, SOL_SOCKET, SO_RCVBUF, &size, sizeof(size)));
	CHECK_CALL("SO_PASSCRED", setsockopt(watching, SOL_SOCKET, SO_PASSCRED, &yes, sizeof(yes)));
	length = sizeof(size);
	CHECK_CALL("SO_RCVBUF", getsockopt(watching, SOL_SOCKET, SO_RCVBUF, &size, &length));
	check_ready();
	do {
		ask(asking, &asks);
		turns++;
	} while (!check_turn());
	same_name("who asks", asking, &asks);
	same_name("who hears of addresses", hearing, &hears);
	same_name("who hears of devices", watching, &devices);
	change(RTM_NEWADDR);
	hear(hearing, RTM_NEWADDR);
	change(RTM_DELADDR);
	hear(hearing, RTM_DELADDR);
	length = sizeof(groups);
	CHECK_CALL("NETLINK_LIST_MEMBERSHIPS", getsockopt(hearing, SOL_NETLINK, NETLINK_LIST_MEMBERSHIPS, groups, &length));
	CHECK_EQUAL("a group beyond the first", groups[(FAR_GROUP - 1) / 32] >> (FAR_GROUP - 1) % 32 & 1, 1);
	length = 8;
	CHECK_CALL("SO_GET_FILTER", getsockopt(hearing, SOL_SOCKET, SO_GET_FILTER, found, &length));
	CHECK(length == 4 && !memcmp(found, program, sizeof(program)), "the filter is another, of %u instructions", length);
	CHECK_EQUAL("to change a locked filter", setsockopt(hearing, SOL_SOCKET, SO_DETACH_FILTER, &yes, sizeof(yes)), -1);
	yes = 0;
	length = sizeof(yes);
	CHECK_CALL("NETLINK_EXT_ACK", getsockopt(asking, SOL_NETLINK, NETLINK_EXT_ACK, &yes, &length));
	CHECK_EQUAL("NETLINK_EXT_ACK", yes, 1);
	CHECK_CALL("SO_RCVBUF", getsockopt(watching, SOL_SOCKET, SO_RCVBUF, &yes, &length));
	CHECK_EQUAL("SO_RCVBUF", yes, size);
	CHECK_CALL("SO_PASSCRED", getsockopt(watching, SOL_SOCKET, SO_PASSCRED, &yes, &length));
	CHECK_EQUAL("SO_PASSCRED", yes, 1);
	CHECK(fcntl(watching, F_GETFL) & O_NONBLOCK, "a socket waits that did not");
	check_done(turns);
}
