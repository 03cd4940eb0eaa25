// SPDX-License-Identifier: GPL-2.0
/* Macros and inlines of sockets: see sock.h. */

#include <linux/ipv6.h>
#include <net/sock.h>
#include <net/tcp.h>

#include "sock.h"

#define PMIG_DEFINE_MEMBER(type, name, member) \
	type *pmig_##name(struct sock *sk)     \
	{                                      \
		return &(member);              \
	}
PMIG_SOCK_MEMBERS(PMIG_DEFINE_MEMBER)

void pmig_sock_hold(struct sock *sk)
{
	sock_hold(sk);
}

void pmig_lock_sock(struct sock *sk)
{
	lock_sock(sk);
}

void pmig_release_sock(struct sock *sk)
{
	release_sock(sk);
}

bool pmig_sk_is_tcp(const struct sock *sk)
{
	return sk_is_tcp(sk);
}

bool pmig_sk_is_listening(const struct sock *sk)
{
	return READ_ONCE(sk->sk_state) == TCP_LISTEN;
}

bool pmig_sk_is_closed(const struct sock *sk)
{
	return READ_ONCE(sk->sk_state) == TCP_CLOSE;
}

bool pmig_inet_csk_has_ulp(const struct sock *sk)
{
	return inet_csk_has_ulp(sk);
}

bool pmig_sock_is_done(const struct sock *sk)
{
	return sock_flag(sk, SOCK_DONE);
}

void pmig_sock_set_done(struct sock *sk)
{
	sock_set_flag(sk, SOCK_DONE);
}

int pmig_sock_queue_rcv_skb(struct sock *sk, struct sk_buff *skb)
{
	return __sock_queue_rcv_skb(sk, skb);
}

struct sk_buff *pmig_skb_peek(const struct sk_buff_head *queue)
{
	return skb_peek(queue);
}

struct sk_buff *pmig_skb_peek_next(struct sk_buff *skb, const struct sk_buff_head *queue)
{
	return skb_peek_next(skb, queue);
}

struct sock *pmig_skb_sk(const struct sk_buff *skb)
{
	return skb->sk;
}

u32 *pmig_tcp_skb_seq(struct sk_buff *skb)
{
	return &TCP_SKB_CB(skb)->seq;
}

u32 *pmig_tcp_skb_end_seq(struct sk_buff *skb)
{
	return &TCP_SKB_CB(skb)->end_seq;
}
