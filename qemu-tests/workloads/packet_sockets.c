/* SPDX-License-Identifier: GPL-2.0 */
/*
 * Packet sockets at the loopback device: one gets its own kind of packets whole, through a filter, one without their headers and
 * with what the kernel knows of them, and a third, which two of them share packets with. They keep their options and what they asked for.
 */
#include "check.h"
#include <arpa/inet.h>
#include <linux/filter.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <net/if.h>
#include <poll.h>
#include <sys/socket.h>

/* Kinds for experiments (IEEE 802). */
enum { KIND = 0x88b5, OTHER = 0x88b6, SHARED = 4711 };

struct packet {
	struct ethhdr header;
	unsigned int wanted;
	unsigned long number;
} __attribute__((packed));

static int make(int type, unsigned short kind)
{
	struct sockaddr_ll own = { .sll_family = AF_PACKET, .sll_protocol = htons(kind), .sll_ifindex = 1 };
	int fd = CHECK_CALL("socket", socket(AF_PACKET, type, 0));

	CHECK_CALL("bind", bind(fd, (void *)&own, sizeof(own)));
	return fd;
}

static void same_name(int fd, unsigned short kind)
{
	struct sockaddr_ll now;
	socklen_t length = sizeof(now);

	CHECK_CALL("getsockname", getsockname(fd, (void *)&now, &length));
	CHECK_EQUAL("protocol", now.sll_protocol, htons(kind));
	CHECK_EQUAL("interface", now.sll_ifindex, 1);
}

/* Sends a packet to the loopback device. */
static void send_one(int fd, unsigned short kind, unsigned int wanted, unsigned long number)
{
	struct packet one = { { .h_proto = htons(kind) }, wanted, number };
	struct sockaddr_ll to = { .sll_family = AF_PACKET, .sll_ifindex = 1 };

	CHECK_EQUAL("send", sendto(fd, &one, sizeof(one), 0, (void *)&to, sizeof(to)), (ssize_t)sizeof(one));
}

/* A packet is lost if the program moves between sending and hearing, as any may be. */
static bool hear(int fd, void *packet, size_t size, unsigned char *type)
{
	struct pollfd one = { fd, POLLIN, 0 };
	struct sockaddr_ll from;
	socklen_t length = sizeof(from);

	do {
		if (poll(&one, 1, 500) != 1)
			return false;
		CHECK_EQUAL("length of a packet", recvfrom(fd, packet, size, 0, (void *)&from, &length), (ssize_t)size);
		/* Each is heard when it leaves, and when it comes. */
	} while (from.sll_pkttype == PACKET_OUTGOING);
	*type = from.sll_pkttype;
	return true;
}

static int option(int fd, int name)
{
	int value = -1;
	socklen_t length = sizeof(value);

	CHECK_CALL("getsockopt", getsockopt(fd, SOL_PACKET, name, &value, &length));
	return value;
}

static bool is_promiscuous(void)
{
	unsigned int flags = 0;
	FILE *file = fopen("/sys/class/net/lo/flags", "r");

	CHECK(file && fscanf(file, "%x", &flags) == 1, "the flags of lo cannot be read");
	fclose(file);
	return flags & IFF_PROMISC;
}

int main(int argc, char **argv)
{
	/* Those that say so, behind the header. */
	struct sock_filter program[] = {
		BPF_STMT(BPF_LD | BPF_W | BPF_ABS, ETH_HLEN),
		BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, 1, 0, 1),
		BPF_STMT(BPF_RET | BPF_K, 0xffff),
		BPF_STMT(BPF_RET | BPF_K, 0),
	};
	struct sock_fprog filter = { 4, program };
	struct packet_mreq all = { .mr_ifindex = 1, .mr_type = PACKET_MR_PROMISC };
	int whole, bare, third, yes = 1, group = SHARED | PACKET_FANOUT_HASH << 16, lost = 0;
	unsigned long turns = 0;

	check_begin(argc, argv, "packet_sockets");
	whole = make(SOCK_RAW, KIND);
	CHECK_CALL("SO_ATTACH_FILTER", setsockopt(whole, SOL_SOCKET, SO_ATTACH_FILTER, &filter, sizeof(filter)));
	CHECK_CALL("PACKET_ADD_MEMBERSHIP", setsockopt(whole, SOL_PACKET, PACKET_ADD_MEMBERSHIP, &all, sizeof(all)));
	bare = make(SOCK_DGRAM, OTHER);
	CHECK_CALL("PACKET_AUXDATA", setsockopt(bare, SOL_PACKET, PACKET_AUXDATA, &yes, sizeof(yes)));
	CHECK_CALL("PACKET_FANOUT", setsockopt(bare, SOL_PACKET, PACKET_FANOUT, &group, sizeof(group)));
	third = make(SOCK_DGRAM, OTHER);
	CHECK_CALL("PACKET_FANOUT", setsockopt(third, SOL_PACKET, PACKET_FANOUT, &group, sizeof(group)));
	CHECK(is_promiscuous(), "the loopback device does not hear all");
	check_ready();
	do {
		struct packet one;
		unsigned char type;

		turns++;
		send_one(whole, KIND, htonl(0), turns);
		send_one(whole, KIND, htonl(1), turns);
		if (!hear(whole, &one, sizeof(one), &type)) {
			CHECK(++lost <= 8, "too many packets are lost");
			continue;
		}
		CHECK_EQUAL("what the filter lets through", one.wanted, htonl(1));
		CHECK_EQUAL("number of a packet", one.number, turns);
		CHECK_EQUAL("kind of a packet", one.header.h_proto, htons(KIND));
	} while (!check_turn());
	same_name(whole, KIND);
	same_name(bare, OTHER);
	CHECK_EQUAL("PACKET_AUXDATA", option(bare, PACKET_AUXDATA), 1);
	CHECK_EQUAL("PACKET_FANOUT", option(bare, PACKET_FANOUT), group);
	CHECK_EQUAL("PACKET_FANOUT", option(third, PACKET_FANOUT), group);
	/* One of them gets it. */
	send_one(whole, OTHER, 0, turns);
	{
		struct pollfd both[] = { { bare, POLLIN, 0 }, { third, POLLIN, 0 } };

		CHECK_EQUAL("sockets that get a packet", poll(both, 2, 10000), 1);
	}
	CHECK(is_promiscuous(), "the loopback device does not hear all any more");
	CHECK_CALL("PACKET_DROP_MEMBERSHIP", setsockopt(whole, SOL_PACKET, PACKET_DROP_MEMBERSHIP, &all, sizeof(all)));
	CHECK(!is_promiscuous(), "the loopback device was asked twice");
	check_done(turns);
}
