// SPDX-License-Identifier: GPL-2.0
/*
 * Datagrams that wait in sockets of UDP, and groups that sockets have joined: see helpers.h.
 */

#include <linux/filter.h>
#include <linux/igmp.h>
#include <linux/ipv6.h>
#include <linux/skbuff.h>
#include <linux/udp.h>
#include <net/dsfield.h>
#include <net/if_inet6.h>
#include <net/ip.h>
#include <net/ip6_route.h>
#include <net/net_namespace.h>
#include <net/route.h>
#include <net/sock.h>
#include <net/udp.h>

#include "helpers.h"

/* Who reads a datagram takes all that wait into a queue of its own (__skb_recv_udp()). */
static struct sk_buff_head *pmig_udp_queue(struct sock *sk, bool second)
{
	return second ? &sk->sk_receive_queue : &udp_sk(sk)->reader_queue;
}

/* The datagram at a place, with a reference. */
static struct sk_buff *pmig_udp_find(struct sock *sk, u32 place)
{
	struct sk_buff *skb;
	int index;

	for (index = 0; index < 2; index++) {
		struct sk_buff_head *queue = pmig_udp_queue(sk, index);

		guard(spinlock_bh)(&queue->lock);
		skb_queue_walk(queue, skb)
			if (!place--)
				return skb_get(skb);
	}
	return NULL;
}

/* Whether a datagram waits that is too long for a record, or is of IPv6 in a socket that IPV6_ADDRFORM has changed since. */
bool pmig_udp_has_long(struct sock *sk)
{
	struct sk_buff *skb;
	bool found = false;
	int index;

	for (index = 0; index < 2; index++) {
		struct sk_buff_head *queue = pmig_udp_queue(sk, index);

		guard(spinlock_bh)(&queue->lock);
		skb_queue_walk(queue, skb) {
			found |= (skb_is_gso(skb) ? skb_shinfo(skb)->gso_size : skb->len) > PMIG_MAX_DATAGRAM;
			found |= skb->protocol == htons(ETH_P_IPV6) && sk->sk_family != AF_INET6;
		}
	}
	return found;
}

/* Whether it hears only some senders of a group, or all but some. */
bool pmig_inet_chooses_senders(struct sock *sk)
{
	const struct ip_mc_socklist *old;

	guard(rcu)();
	for (old = rcu_dereference(inet_sk(sk)->mc_list); old; old = rcu_dereference(old->next_rcu))
		if (old->sfmode != MCAST_EXCLUDE || rcu_access_pointer(old->sflist))
			return true;
#if IS_ENABLED(CONFIG_IPV6)
	if (sk->sk_family == AF_INET6) {
		const struct ipv6_mc_socklist *new;

		for (new = rcu_dereference(inet6_sk(sk)->ipv6_mc_list); new; new = rcu_dereference(new->next))
			if (new->sfmode != MCAST_EXCLUDE || rcu_access_pointer(new->sflist))
				return true;
	}
#endif
	return false;
}

/* The group at a place; those without an address come first. Whether there is such a one. */
bool pmig_inet_group(struct file *file, u32 place, struct pmig_group *read)
{
	const struct sock *sk = sock_from_file(file)->sk;
	const struct ip_mc_socklist *old;

	guard(rcu)();
	*read = (struct pmig_group){ .family = AF_INET, .interface = READ_ONCE(inet_sk(sk)->mc_index) };
	if (read->interface && !place--)
		return true;
	for (old = rcu_dereference(inet_sk(sk)->mc_list); old; old = rcu_dereference(old->next_rcu))
		if (!place--) {
			read->interface = old->multi.imr_ifindex;
			memcpy(read->address, &old->multi.imr_multiaddr, sizeof(old->multi.imr_multiaddr));
			return true;
		}
#if IS_ENABLED(CONFIG_IPV6)
	if (sk->sk_family == AF_INET6) {
		const struct ipv6_mc_socklist *new;

		*read = (struct pmig_group){ .family = AF_INET6, .interface = READ_ONCE(inet6_sk(sk)->mcast_oif) };
		if (read->interface && !place--)
			return true;
		for (new = rcu_dereference(inet6_sk(sk)->ipv6_mc_list); new; new = rcu_dereference(new->next))
			if (!place--) {
				read->interface = new->ifindex;
				memcpy(read->address, &new->addr, sizeof(new->addr));
				return true;
			}
	}
#endif
	return false;
}

/* Where the packets of a datagram begin that the kernel has put together (UDP_GRO), or 0 behind the last. */
static u32 pmig_udp_next(const struct sk_buff *skb, u32 offset)
{
	u32 size = skb_is_gso(skb) ? skb_shinfo(skb)->gso_size : skb->len;

	return size && offset + size < skb->len ? offset + size : 0;
}

/*
 * Reads the datagram at a place from an offset on, and its first `size` bytes. Whether there is such a one. `next` becomes the
 * offset of the next one at the same place, 0 for none.
 */
bool pmig_udp_read(struct file *file, u32 place, u32 *next, struct pmig_datagram *read, u8 *bytes, u32 size)
{
	struct sk_buff *skb = pmig_udp_find(sock_from_file(file)->sk, place);
	u32 offset = *next;

	if (!skb)
		return false;
	*next = pmig_udp_next(skb, offset);
	*read = (struct pmig_datagram){
		.length = (*next ?: skb->len) - offset,
		.port = ntohs(udp_hdr(skb)->dest),
		.peer_port = ntohs(udp_hdr(skb)->source),
		.time = skb->tstamp,
	};
	if (skb->protocol == htons(ETH_P_IPV6)) {
		read->family = AF_INET6;
		read->traffic_class = ipv6_get_dsfield(ipv6_hdr(skb));
		read->hops = ipv6_hdr(skb)->hop_limit;
		memcpy(read->address, &ipv6_hdr(skb)->daddr, sizeof(read->address));
		memcpy(read->peer, &ipv6_hdr(skb)->saddr, sizeof(read->peer));
	} else {
		read->family = AF_INET;
		read->traffic_class = ip_hdr(skb)->tos;
		read->hops = ip_hdr(skb)->ttl;
		memcpy(read->address, &ip_hdr(skb)->daddr, sizeof(ip_hdr(skb)->daddr));
		memcpy(read->peer, &ip_hdr(skb)->saddr, sizeof(ip_hdr(skb)->saddr));
	}
	if (skb_copy_bits(skb, offset, bytes, min(size, read->length)))
		read->length = U32_MAX;
	consume_skb(skb);
	return true;
}

/* The route to an address of a network, and the interface over which it leads, the loopback device without one. */
static struct dst_entry *pmig_route(struct net *net, const struct in6_addr *new, __be32 old, int *interface)
{
	struct dst_entry *route;

	*interface = net->loopback_dev->ifindex;
#if IS_ENABLED(CONFIG_IPV6)
	if (new) {
		struct flowi6 flow = { .daddr = *new };

		route = ip6_route_output(net, NULL, &flow);
		if (route->error) {
			dst_release(route);
			return NULL;
		}
	} else
#endif
	{
		struct flowi4 flow = { .daddr = old };
		struct rtable *found = ip_route_output_key(net, &flow);

		if (IS_ERR(found))
			return NULL;
		route = &found->dst;
	}
	rcu_read_lock();
	*interface = dst_dev_rcu(route)->ifindex;
	rcu_read_unlock();
	return route;
}

static void pmig_put_headers(struct sk_buff *skb, const struct pmig_datagram *from, u32 length)
{
	struct udphdr *header;

	skb_reset_network_header(skb);
	if (from->family == AF_INET6) {
		struct ipv6hdr *ip = skb_put_zero(skb, sizeof(*ip));

		ip6_flow_hdr(ip, from->traffic_class, 0);
		ip->payload_len = htons(sizeof(*header) + length);
		ip->nexthdr = IPPROTO_UDP;
		ip->hop_limit = from->hops;
		memcpy(&ip->saddr, from->peer, sizeof(ip->saddr));
		memcpy(&ip->daddr, from->address, sizeof(ip->daddr));
		skb->protocol = htons(ETH_P_IPV6);
		IP6CB(skb)->nhoff = offsetof(struct ipv6hdr, nexthdr);
	} else {
		struct iphdr *ip = skb_put_zero(skb, sizeof(*ip));

		ip->version = 4;
		ip->ihl = sizeof(*ip) / 4;
		ip->tos = from->traffic_class;
		ip->ttl = from->hops;
		ip->protocol = IPPROTO_UDP;
		ip->tot_len = htons(sizeof(*ip) + sizeof(*header) + length);
		memcpy(&ip->saddr, from->peer, sizeof(ip->saddr));
		memcpy(&ip->daddr, from->address, sizeof(ip->daddr));
		skb->protocol = htons(ETH_P_IP);
	}
	skb_set_transport_header(skb, skb->len);
	header = skb_put(skb, sizeof(*header));
	header->source = htons(from->peer_port);
	header->dest = htons(from->port);
	header->len = htons(sizeof(*header) + length);
	header->check = CSUM_MANGLED_0;
	skb->ip_summed = CHECKSUM_UNNECESSARY;
}

/* Lets a datagram come once more, to a socket that nobody reads yet, as if it came from its sender now. */
int pmig_udp_deliver(struct file *file, const struct pmig_datagram *from, const u8 *bytes)
{
	const u32 room = sizeof(struct ipv6hdr) + sizeof(struct udphdr);
	bool is_new = from->family == AF_INET6;
	struct sock *sk = sock_from_file(file)->sk;
	int limit = sk->sk_rcvbuf, interface, error;
	struct dst_entry *there, *here;
	struct sk_filter *filter;
	__be32 peer;
	u32 before;
	struct sk_buff *skb;

	/* No lookup chooses the socket, so nothing else keeps udpv6_rcv() from using one of IPv4, or a tunnel's. */
	if (!sk_is_udp(sk) || (is_new && READ_ONCE(sk->sk_family) != AF_INET6) || READ_ONCE(udp_sk(sk)->encap_type))
		return -EINVAL;
	skb = alloc_skb_with_frags(room, from->length, PAGE_ALLOC_COSTLY_ORDER, &error, GFP_KERNEL);
	if (!skb)
		return error;
	memcpy(&peer, from->peer, sizeof(peer));
	there = pmig_route(sock_net(sk), is_new ? (void *)from->peer : NULL, peer, &interface);
	dst_release(there);
	/* Its own address may not be here yet: what is for this host goes the same way. */
	here = pmig_route(sock_net(sk), is_new ? &in6addr_loopback : NULL, htonl(INADDR_LOOPBACK), &error);
	if (!here) {
		kfree_skb(skb);
		return -ENETUNREACH;
	}
	pmig_put_headers(skb, from, from->length);
	skb->data_len = from->length;
	skb->len += from->length;
	skb_store_bits(skb, skb->len - from->length, bytes, from->length);
	skb_dst_set(skb, here);
	skb->dev = sock_net(sk)->loopback_dev;
	skb->skb_iif = interface;
	if (is_new)
		IP6CB(skb)->iif = interface;
	else
		IPCB(skb)->iif = interface;
	skb->tstamp = from->time;
	skb->pkt_type = PACKET_HOST;
	/* It is looked for nowhere else: see inet_steal_sock(). */
	sock_hold(sk);
	skb->sk = sk;
	skb->destructor = sock_efree;
	before = skb_queue_len(&sk->sk_receive_queue);
	/* There was room, and it has passed the filter, which may be a new one. */
	WRITE_ONCE(sk->sk_rcvbuf, INT_MAX);
	lock_sock(sk);
	filter = rcu_replace_pointer(sk->sk_filter, NULL, lockdep_sock_is_held(sk));
	rcu_read_lock();
	local_bh_disable();
	dst_input(skb);
	local_bh_enable();
	rcu_read_unlock();
	rcu_assign_pointer(sk->sk_filter, filter);
	release_sock(sk);
	WRITE_ONCE(sk->sk_rcvbuf, limit);
	return skb_queue_len(&sk->sk_receive_queue) > before ? 0 : -ENOBUFS;
}
