/* SPDX-License-Identifier: GPL-2.0 */
/* Macros and inlines of sockets. kernel::bindings knows struct sock only by name, so Rust reaches its members through these. */

#ifndef PMIG_SOCK_H
#define PMIG_SOCK_H

#include <linux/skbuff.h>
#include <linux/types.h>

/* pmig_<name>(sk) is the address of a member. The caller knows that the socket is of the kind that has it. */
#define PMIG_SOCK_MEMBERS(X)                                        \
	X(int, sk_err, sk->sk_err)                                  \
	X(int, sk_err_soft, sk->sk_err_soft)                        \
	X(int, sk_rcvbuf, sk->sk_rcvbuf)                            \
	X(u8, sk_shutdown, sk->sk_shutdown)                         \
	X(u16, sk_family, sk->sk_family)                            \
	X(spinlock_t, sk_queue_lock, sk->sk_receive_queue.lock)     \
	X(struct sk_buff_head, sk_queue, sk->sk_receive_queue)      \
	X(void, sk_v6_daddr, sk->sk_v6_daddr)                       \
	X(void, inet6_saddr, inet6_sk(sk)->saddr)                   \
	X(void, inet_saddr, inet_sk(sk)->inet_saddr)                \
	X(void, inet_daddr, inet_sk(sk)->inet_daddr)                \
	X(u16, inet_num, inet_sk(sk)->inet_num)                     \
	X(__be16, inet_sport, inet_sk(sk)->inet_sport)              \
	X(__be16, inet_dport, inet_sk(sk)->inet_dport)              \
	X(u32, tcp_copied_seq, tcp_sk(sk)->copied_seq)              \
	X(u32, tcp_rcv_nxt, tcp_sk(sk)->rcv_nxt)

#define PMIG_DECLARE_MEMBER(type, name, member) type *pmig_##name(struct sock *sk);
PMIG_SOCK_MEMBERS(PMIG_DECLARE_MEMBER)

void pmig_sock_hold(struct sock *sk);
void pmig_lock_sock(struct sock *sk);
void pmig_release_sock(struct sock *sk);
bool pmig_sk_is_tcp(const struct sock *sk);
bool pmig_sk_is_listening(const struct sock *sk);
bool pmig_sk_is_closed(const struct sock *sk);
bool pmig_inet_csk_has_ulp(const struct sock *sk);
bool pmig_sock_is_done(const struct sock *sk);
void pmig_sock_set_done(struct sock *sk);
int pmig_sock_queue_rcv_skb(struct sock *sk, struct sk_buff *skb);

struct sk_buff *pmig_skb_peek(const struct sk_buff_head *queue);
struct sk_buff *pmig_skb_peek_next(struct sk_buff *skb, const struct sk_buff_head *queue);
struct sock *pmig_skb_sk(const struct sk_buff *skb);
u32 *pmig_tcp_skb_seq(struct sk_buff *skb);
u32 *pmig_tcp_skb_end_seq(struct sk_buff *skb);

#endif
