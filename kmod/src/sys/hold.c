// SPDX-License-Identifier: GPL-2.0
/*
 * Keeps this host from answering for connections that are elsewhere, or are just being taken there: see helpers.h.
 */

#include <linux/icmpv6.h>
#include <linux/if_arp.h>
#include <linux/inetdevice.h>
#include <linux/netfilter.h>
#include <linux/netfilter_arp.h>
#include <linux/netfilter_ipv4.h>
#include <linux/netfilter_ipv6.h>
#include <linux/nsproxy.h>
#include <linux/rtnetlink.h>
#include <linux/slab.h>
#include <linux/tcp.h>
#include <net/addrconf.h>
#include <net/inet_hashtables.h>
#include <net/ip6_route.h>
#include <net/ipv6.h>
#include <net/ndisc.h>
#include <net/net_namespace.h>
#include <net/route.h>
#include <net/sock.h>
#include <net/tcp.h>

#include "helpers.h"

/* What is kept at most, bytes: senders of more have to notice by themselves. */
#define PMIG_KEPT_MOST (8 << 20)
/* And for how long, nanoseconds: nobody waits longer for an answer. */
#define PMIG_KEPT_LONGEST (60 * NSEC_PER_SEC)

/*
 * Packets to and from some addresses are held back while this exists: nobody answers for connections that are elsewhere. At first
 * only those that begin a connection are, so that those can be finished that have begun. Those of connections are lost: their
 * senders repeat them when they hear of the other end again. All others reach who answers for the addresses afterwards.
 */
struct pmig_hold {
	/* Counted. */
	struct net *net;
	struct nf_hook_ops hooks[6];
	u32 hook_count;
	bool whole;
	bool over;
	/* Another host answers for the addresses: neighbours are told nothing any more. */
	bool given;
	/* So it does for good. */
	bool gone;
	struct sk_buff_head kept;
	atomic_t kept_bytes;
	/* Since when it is whole; nanoseconds. */
	u64 since;
	/* Connections that no program has any more, but whose peers have not got everything. */
	struct sock **closed;
	u32 closed_count;
	u32 count;
	struct in6_addr addresses[];
};

static bool pmig_is_held(const struct pmig_hold *hold, const struct in6_addr *address)
{
	u32 index;

	for (index = 0; index < hold->count; index++)
		if (ipv6_addr_equal(&hold->addresses[index], address))
			return true;
	return false;
}

enum pmig_packet { PMIG_PACKET_OTHER, PMIG_PACKET_OPENING, PMIG_PACKET_OF_CONNECTION };

/* Whether a packet of TCP asks for a new connection, or is of one. */
static enum pmig_packet pmig_packet_kind(const struct sk_buff *skb, bool is_new)
{
	const struct tcphdr *header;
	struct tcphdr copy;
	__be16 fragment = 0;
	int offset = skb_network_offset(skb);
	u8 protocol;

	if (is_new) {
		protocol = ipv6_hdr(skb)->nexthdr;
		offset = ipv6_skip_exthdr(skb, offset + sizeof(struct ipv6hdr), &protocol, &fragment);
	} else {
		protocol = ip_hdr(skb)->protocol;
		offset += ip_hdrlen(skb);
		fragment = ip_hdr(skb)->frag_off & htons(IP_OFFSET);
	}
	if (protocol != IPPROTO_TCP || offset < 0)
		return PMIG_PACKET_OTHER;
	header = fragment ? NULL : skb_header_pointer(skb, offset, sizeof(copy), &copy);
	return header && header->syn && !header->ack ? PMIG_PACKET_OPENING : PMIG_PACKET_OF_CONNECTION;
}

/* Keeps a packet that has just come. If there are too many, the oldest are lost. */
static void pmig_keep(struct pmig_hold *hold, struct sk_buff *skb)
{
	/* Both may be gone by the time that it is let go. */
	skb_orphan(skb);
	skb->dev = NULL;
	skb->tstamp = ktime_get();
	atomic_add(skb->truesize, &hold->kept_bytes);
	skb_queue_tail(&hold->kept, skb);
	while (atomic_read(&hold->kept_bytes) > PMIG_KEPT_MOST && (skb = skb_dequeue(&hold->kept))) {
		atomic_sub(skb->truesize, &hold->kept_bytes);
		consume_skb(skb);
	}
}

/* Lets a packet come once more. */
static void pmig_take_in(struct net *net, struct sk_buff *skb)
{
	guard(rcu)();
	skb->dev = dev_get_by_index_rcu(net, skb->skb_iif);
	if (skb->dev)
		netif_rx(skb);
	else
		kfree_skb(skb);
}

/* The way to an address of another host; null if there is none. Counted. */
static struct dst_entry *pmig_way_to(struct net *net, const struct in6_addr *address)
{
	struct dst_entry *way;

	if (ipv6_addr_v4mapped(address)) {
		struct flowi4 flow = { .daddr = address->s6_addr32[3] };
		struct rtable *route = ip_route_output_key(net, &flow);

		way = IS_ERR(route) ? NULL : &route->dst;
	} else {
		struct flowi6 flow = { .daddr = *address };

		way = ip6_route_output(net, NULL, &flow);
	}
	if (way && (way->error || way->dev->flags & IFF_LOOPBACK)) {
		dst_release(way);
		way = NULL;
	}
	return way;
}

/* Asks anew which neighbour has an address: it has just changed, and only few packets would wait for the answer. */
static void pmig_find_again(struct net *net, const struct in6_addr *address)
{
	const void *name = ipv6_addr_v4mapped(address) ? (const void *)&address->s6_addr32[3] : address;
	struct dst_entry *way = pmig_way_to(net, address);
	struct neighbour *neighbour = way ? dst_neigh_lookup(way, name) : NULL;
	u32 patience = 100;

	if (neighbour) {
		/* Through a gateway it is that of the gateway, and stays. */
		if (!memcmp(neighbour->primary_key, name, neighbour->tbl->key_len))
			neigh_update(neighbour, NULL, NUD_FAILED, NEIGH_UPDATE_F_OVERRIDE | NEIGH_UPDATE_F_ADMIN, 0);
		neigh_event_send(neighbour, NULL);
		while (!(READ_ONCE(neighbour->nud_state) & NUD_VALID) && patience--)
			fsleep(10 * USEC_PER_MSEC);
		neigh_release(neighbour);
	}
	dst_release(way);
}

/* Sends a packet to the host that has its address now, with the sender that it has. */
static void pmig_send_on(struct net *net, struct sk_buff *skb, const struct in6_addr *address)
{
	struct dst_entry *way = pmig_way_to(net, address);

	/* What would leave by another device than it came by is for this host to judge, as any packet to a stranger. */
	if (!way || way->dev->ifindex != skb->skb_iif) {
		dst_release(way);
		pmig_take_in(net, skb);
		return;
	}
	skb_dst_drop(skb);
	skb_dst_set(skb, way);
	if (skb_cow(skb, LL_RESERVED_SPACE(way->dev))) {
		kfree_skb(skb);
		return;
	}
	skb_forward_csum(skb);
	local_bh_disable();
	skb->dev = way->dev;
	dst_output(net, NULL, skb);
	local_bh_enable();
}

static void pmig_ends_of(const struct sk_buff *skb, bool is_new, struct in6_addr *from, struct in6_addr *to)
{
	if (is_new) {
		*from = ipv6_hdr(skb)->saddr;
		*to = ipv6_hdr(skb)->daddr;
	} else {
		ipv6_addr_set_v4mapped(ip_hdr(skb)->saddr, from);
		ipv6_addr_set_v4mapped(ip_hdr(skb)->daddr, to);
	}
}

/* Lets go what was kept and is still of interest. */
static void pmig_let_go(struct pmig_hold *hold)
{
	ktime_t oldest = ktime_sub_ns(ktime_get(), PMIG_KEPT_LONGEST);
	struct in6_addr from, to;
	struct sk_buff *skb;
	u32 index;

	if (hold->gone && !skb_queue_empty(&hold->kept))
		for (index = 0; index < hold->count; index++)
			pmig_find_again(hold->net, &hold->addresses[index]);
	while ((skb = skb_dequeue(&hold->kept))) {
		bool is_old = ktime_before(skb->tstamp, oldest);

		skb_clear_tstamp(skb);
		pmig_ends_of(skb, skb->protocol == htons(ETH_P_IPV6), &from, &to);
		if (is_old)
			consume_skb(skb);
		else if (hold->gone && pmig_is_held(hold, &to))
			pmig_send_on(hold->net, skb, &to);
		else
			pmig_take_in(hold->net, skb);
	}
}

/* Whether a packet asks who has an address, or answers that. */
static bool pmig_is_of_neighbours(const struct sk_buff *skb)
{
	const struct icmp6hdr *header;
	struct icmp6hdr copy;

	if (ipv6_hdr(skb)->nexthdr != IPPROTO_ICMPV6)
		return false;
	header = skb_header_pointer(skb, skb_network_offset(skb) + sizeof(struct ipv6hdr), sizeof(copy), &copy);
	return header && (header->icmp6_type == NDISC_NEIGHBOUR_SOLICITATION ||
			  header->icmp6_type == NDISC_NEIGHBOUR_ADVERTISEMENT);
}

/* The same of IPv4 has a protocol of its own. */
static unsigned int pmig_hold_arp(void *priv, struct sk_buff *skb, const struct nf_hook_state *state)
{
	const struct pmig_hold *hold = priv;
	bool is_in = state->hook == NF_ARP_IN;
	const struct net_device *device = is_in ? state->in : state->out;
	struct in6_addr wanted;
	__be32 address;
	int offset = skb_network_offset(skb) + sizeof(struct arphdr) + device->addr_len;

	if (READ_ONCE(hold->over) || !READ_ONCE(hold->given))
		return NF_ACCEPT;
	/* Behind the header: the addresses of who says it, then those that are asked for (arp_process(), net/ipv4/arp.c). */
	if (is_in)
		offset += sizeof(address) + device->addr_len;
	if (skb_copy_bits(skb, offset, &address, sizeof(address)))
		return NF_ACCEPT;
	ipv6_addr_set_v4mapped(address, &wanted);
	return pmig_is_held(hold, &wanted) ? NF_DROP : NF_ACCEPT;
}

static unsigned int pmig_hold_packet(void *priv, struct sk_buff *skb, const struct nf_hook_state *state)
{
	struct pmig_hold *hold = priv;
	enum pmig_packet kind;
	struct in6_addr from, to;
	bool is_of_neighbours;

	if (READ_ONCE(hold->over))
		return NF_ACCEPT;
	/* The two ends of a connection inside this host are made one after the other. */
	if (state->hook == NF_INET_LOCAL_OUT && state->sk && sk_fullsock(state->sk) && sk_is_tcp(state->sk) &&
	    tcp_sk(state->sk)->repair) {
		consume_skb(skb);
		return NF_STOLEN;
	}
	pmig_ends_of(skb, state->pf == NFPROTO_IPV6, &from, &to);
	if (!pmig_is_held(hold, &from) && !pmig_is_held(hold, &to))
		return NF_ACCEPT;
	is_of_neighbours = state->pf == NFPROTO_IPV6 && pmig_is_of_neighbours(skb);
	if (is_of_neighbours && !READ_ONCE(hold->given))
		return NF_ACCEPT;
	kind = pmig_packet_kind(skb, state->pf == NFPROTO_IPV6);
	if (!READ_ONCE(hold->whole) && kind != PMIG_PACKET_OPENING)
		return NF_ACCEPT;
	/* To who sends it, it is on its way. */
	if (kind != PMIG_PACKET_OF_CONNECTION && state->hook == NF_INET_PRE_ROUTING && !is_of_neighbours)
		pmig_keep(hold, skb);
	else
		consume_skb(skb);
	return NF_STOLEN;
}

static const struct nf_hook_ops pmig_hooks[] = {
	{ .pf = NFPROTO_IPV4, .hooknum = NF_INET_PRE_ROUTING, .priority = NF_IP_PRI_FIRST },
	{ .pf = NFPROTO_IPV4, .hooknum = NF_INET_LOCAL_OUT, .priority = NF_IP_PRI_FIRST },
	{ .pf = NFPROTO_IPV6, .hooknum = NF_INET_PRE_ROUTING, .priority = NF_IP6_PRI_FIRST },
	{ .pf = NFPROTO_IPV6, .hooknum = NF_INET_LOCAL_OUT, .priority = NF_IP6_PRI_FIRST },
#ifdef CONFIG_NETFILTER_FAMILY_ARP
	{ .pf = NFPROTO_ARP, .hooknum = NF_ARP_IN, .priority = NF_IP_PRI_FIRST },
	{ .pf = NFPROTO_ARP, .hooknum = NF_ARP_OUT, .priority = NF_IP_PRI_FIRST },
#endif
};

/*
 * The kernel rewrites its code on all processors when the first hook of a kind comes and when the last one goes (nf_static_key_inc(),
 * net/netfilter/core.c). That shall not happen while processes stand still and their peers' packets run through that code: it takes time,
 * and a processor that QEMU emulates may go on executing the breakpoint that was there meanwhile, which ends its kernel ("Oops: int3").
 */
void pmig_hooks_expect(bool are_expected)
{
#ifdef CONFIG_JUMP_LABEL
	u32 index;

	for (index = 0; index < ARRAY_SIZE(pmig_hooks); index++) {
		struct static_key *key = &nf_hooks_needed[pmig_hooks[index].pf][pmig_hooks[index].hooknum];

		if (are_expected)
			static_key_slow_inc(key);
		else
			static_key_slow_dec(key);
	}
#endif
}

/* In the network of the caller. IPv4 addresses are mapped ones. Returns null without memory. */
struct pmig_hold *pmig_hold_new(const u8 (*addresses)[16], u32 count)
{
	struct pmig_hold *hold = kzalloc(struct_size(hold, addresses, count), GFP_KERNEL);
	u32 index;

	static_assert(ARRAY_SIZE(pmig_hooks) <= ARRAY_SIZE(hold->hooks));
	if (!hold)
		return NULL;
	hold->count = count;
	skb_queue_head_init(&hold->kept);
	memcpy(hold->addresses, addresses, count * sizeof(*addresses));
	memcpy(hold->hooks, pmig_hooks, sizeof(pmig_hooks));
	for (index = 0; index < ARRAY_SIZE(pmig_hooks); index++) {
		hold->hooks[index].hook = pmig_hooks[index].pf == NFPROTO_ARP ? pmig_hold_arp : pmig_hold_packet;
		hold->hooks[index].priv = hold;
	}
	hold->hook_count = ARRAY_SIZE(pmig_hooks);
	hold->net = get_net(current->nsproxy->net_ns);
	if (nf_register_net_hooks(hold->net, hold->hooks, hold->hook_count)) {
		/* Packets may have passed the first hooks. */
		synchronize_net();
		pmig_let_go(hold);
		put_net(hold->net);
		kfree(hold);
		return NULL;
	}
	return hold;
}

static bool pmig_is_closed(const struct pmig_hold *hold, const struct sock *sk)
{
	const u32 states = TCPF_FIN_WAIT1 | TCPF_FIN_WAIT2 | TCPF_LAST_ACK | TCPF_CLOSING;
	struct in6_addr own;

	if (!((1 << sk->sk_state) & states) || !sock_flag(sk, SOCK_DEAD) || !net_eq(sock_net(sk), hold->net))
		return false;
#if IS_ENABLED(CONFIG_IPV6)
	if (sk->sk_family == AF_INET6)
		own = sk->sk_v6_rcv_saddr;
	else
#endif
		ipv6_addr_set_v4mapped(sk->sk_rcv_saddr, &own);
	return pmig_is_held(hold, &own);
}

/* Finds connections over held addresses that were closed. Those behind the first `room` are only counted. */
static u32 pmig_find_closed(struct pmig_hold *hold, struct sock **found, u32 room)
{
	struct inet_hashinfo *hashinfo = hold->net->ipv4.tcp_death_row.hashinfo;
	const struct hlist_nulls_node *node;
	u32 count = 0, place;
	struct sock *sk;

	for (place = 0; place <= hashinfo->ehash_mask; place++) {
		if (hlist_nulls_empty(&hashinfo->ehash[place].chain))
			continue;
		guard(spinlock_bh)(inet_ehash_lockp(hashinfo, place));
		sk_nulls_for_each(sk, node, &hashinfo->ehash[place].chain) {
			if (!pmig_is_closed(hold, sk))
				continue;
			if (count >= room)
				count++;
			else if (refcount_inc_not_zero(&sk->sk_refcnt))
				found[count++] = sk;
		}
	}
	return count;
}

/* Connections that were closed go on, unless they have ended. Nothing else would ever set their timers again. */
static void pmig_put_closed(struct pmig_hold *hold)
{
	while (hold->closed_count) {
		struct sock *sk = hold->closed[--hold->closed_count];

		lock_sock(sk);
		pmig_sock_go_on(sk);
		release_sock(sk);
		sock_put(sk);
	}
	kvfree(hold->closed);
	hold->closed = NULL;
}

/* No packet passes from here on, and the connections are known that were closed. */
int pmig_hold_whole(struct pmig_hold *hold)
{
	struct sock **found;
	u32 room;

	if (!hold->whole)
		hold->since = ktime_get_ns();
	WRITE_ONCE(hold->whole, true);
	/* Those that are on their way through the function. */
	synchronize_net();
	pmig_put_closed(hold);
	/* None is added: only those are left that have ended meanwhile. */
	room = pmig_find_closed(hold, NULL, 0);
	if (!room)
		return 0;
	found = kvmalloc_array(room, sizeof(*found), GFP_KERNEL);
	if (!found)
		return -ENOMEM;
	hold->closed = found;
	hold->closed_count = min(pmig_find_closed(hold, found, room), room);
	for (room = 0; room < hold->closed_count; room++) {
		lock_sock(found[room]);
		pmig_sock_pause(found[room]);
		release_sock(found[room]);
	}
	return 0;
}

/* From here on, another host may answer for the addresses. */
void pmig_hold_give(struct pmig_hold *hold)
{
	WRITE_ONCE(hold->given, true);
}

/* For how many milliseconds no packet has passed. */
u32 pmig_hold_age(const struct pmig_hold *hold)
{
	return hold->whole ? min_t(u64, div_u64(ktime_get_ns() - hold->since, NSEC_PER_MSEC), U32_MAX) : 0;
}

/* What one of the connections is that were closed. Whether there are so many. */
bool pmig_closed_read(struct pmig_hold *hold, u32 place, struct pmig_inet *read)
{
	if (place >= hold->closed_count)
		return false;
	lock_sock(hold->closed[place]);
	pmig_sock_read(hold->closed[place], read);
	release_sock(hold->closed[place]);
	return true;
}

/* As pmig_tcp_bytes(). */
u32 pmig_closed_bytes(struct pmig_hold *hold, u32 place, bool received, u32 sequence, u8 *bytes, u32 size)
{
	u32 copied;

	if (place >= hold->closed_count)
		return 0;
	lock_sock(hold->closed[place]);
	copied = pmig_sock_bytes(hold->closed[place], received, sequence, bytes, size);
	release_sock(hold->closed[place]);
	return copied;
}

/* Lets connections that were closed end here: they go on elsewhere. What they say to their peers is lost, too. */
void pmig_hold_forget(struct pmig_hold *hold)
{
	u32 place;

	hold->gone = true;
	for (place = 0; place < hold->closed_count; place++)
		tcp_abort(hold->closed[place], ECONNABORTED);
}

static bool pmig_has_held(const struct pmig_hold *hold, const struct net_device *device)
{
	const struct in6_addr *one;
	u32 index;

	for (index = 0; index < hold->count; index++) {
		one = &hold->addresses[index];
		if (ipv6_addr_v4mapped(one) ? __ip_dev_find(hold->net, one->s6_addr32[3], false) == device :
					      ipv6_chk_addr(hold->net, one, device, 1))
			return true;
	}
	return false;
}

/* Another host may have told the neighbours that the addresses are its own. */
static void pmig_hold_take_back(const struct pmig_hold *hold)
{
	struct net_device *device;

	rtnl_lock();
	for_each_netdev(hold->net, device)
		if (pmig_has_held(hold, device))
			__netdev_notify_peers(device);
	rtnl_unlock();
}

/* Packets pass from here on, and connections that were closed go on. */
void pmig_hold_end(struct pmig_hold *hold)
{
	WRITE_ONCE(hold->over, true);
	/* First: peers answer to what connections say now. */
	if (hold->given)
		pmig_hold_take_back(hold);
	pmig_put_closed(hold);
	pmig_let_go(hold);
}

/* Nobody is in the function any more when this returns. */
void pmig_hold_free(struct pmig_hold *hold)
{
	pmig_put_closed(hold);
	nf_unregister_net_hooks(hold->net, hold->hooks, hold->hook_count);
	/* Those that are on their way through the function. */
	synchronize_net();
	pmig_let_go(hold);
	put_net(hold->net);
	kfree(hold);
}
