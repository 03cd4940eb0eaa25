// SPDX-License-Identifier: GPL-2.0
/*
 * Sockets of IPv4 and IPv6: see helpers.h. Who reads or changes one holds its lock, as the calls of the program do. A program that
 * is not frozen can keep that for as long as it likes: the kernel has it while it copies what is sent, and the memory may be that of
 * a file whose server does not answer.
 */

#include <linux/cleanup.h>
#include <linux/jiffies.h>
#include <linux/sched/signal.h>
#include <linux/skmsg.h>
#include <linux/slab.h>
#include <linux/tcp.h>
#include <linux/udp.h>
#include <linux/wait.h>
#include <net/inet_connection_sock.h>
#include <net/ipv6.h>
#include <net/mptcp.h>
#include <net/net_namespace.h>
#include <net/request_sock.h>
#include <net/sock.h>
#include <net/tcp.h>

#include "helpers.h"
#include "btf_generated.h"

/* For how long a lock is waited for: who sends much takes it again and again. */
#define PMIG_SOCK_PATIENCE HZ

/* As lock_sock(), but does not wait for long. */
static bool pmig_sock_lock(struct sock *sk)
{
	long left = PMIG_SOCK_PATIENCE;
	DEFINE_WAIT(wait);
	bool is_free;

	spin_lock_bh(&sk->sk_lock.slock);
	while (sock_owned_by_user_nocheck(sk) && left && !fatal_signal_pending(current)) {
		prepare_to_wait(&sk->sk_lock.wq, &wait, TASK_KILLABLE);
		spin_unlock_bh(&sk->sk_lock.slock);
		left = schedule_timeout(left);
		spin_lock_bh(&sk->sk_lock.slock);
	}
	finish_wait(&sk->sk_lock.wq, &wait);
	is_free = !sock_owned_by_user_nocheck(sk);
	if (is_free) {
		sk->sk_lock.owned = 1;
		mutex_acquire(&sk->sk_lock.dep_map, 0, 1, _RET_IP_);
	}
	spin_unlock_bh(&sk->sk_lock.slock);
	return is_free;
}

DEFINE_FREE(pmig_sock, struct sock *, if (_T) sock_put(_T))

/*
 * The socket of a file, with a reference. One of MPTCP that waits for connections has one of TCP for that, as long as it is open: peers
 * that know nothing of MPTCP get connections of TCP there (mptcp_stream_accept(), net/mptcp/protocol.c). The program may end the waiting
 * at any time.
 */
static struct sock *pmig_inet_sock(struct file *file)
{
	struct socket *socket = sock_from_file(file);
	struct sock *sk = socket ? socket->sk : NULL;

	if (!sk)
		return NULL;
#ifdef PMIG_HAS_MPTCP_SOCK
	if (sk_is_inet(sk) && sk->sk_protocol == IPPROTO_MPTCP && pmig_sock_lock(sk)) {
		struct sock *first = *(struct sock **)((u8 *)sk + PMIG_MPTCP_SOCK_FIRST / 8);
		struct sock *found = first && inet_sk_state_load(first) == TCP_LISTEN ? first : sk;

		sock_hold(found);
		release_sock(sk);
		return found;
	}
#endif
	sock_hold(sk);
	return sk;
}

/* Whether it gets packets as they are: all of a protocol, or the answers to those of ping. */
static bool pmig_sk_is_plain(const struct sock *sk)
{
	bool is_ping = sk->sk_protocol == IPPROTO_ICMP || sk->sk_protocol == IPPROTO_ICMPV6;

	return sk_is_inet(sk) && (sk->sk_type == SOCK_RAW || (sk->sk_type == SOCK_DGRAM && is_ping));
}

bool pmig_file_is_inet(struct file *file)
{
	struct sock *sk __free(pmig_sock) = pmig_inet_sock(file);

	return sk && (sk_is_tcp(sk) || sk_is_udp(sk) || pmig_sk_is_plain(sk));
}

bool pmig_file_is_udp(struct file *file)
{
	struct sock *sk __free(pmig_sock) = pmig_inet_sock(file);

	return sk_is_udp(sk);
}

bool pmig_file_is_tcp(struct file *file)
{
	struct sock *sk __free(pmig_sock) = pmig_inet_sock(file);

	return sk_is_tcp(sk);
}

/* The connection at a place of those that wait to be accepted, with a reference. The caller holds the lock of the socket. */
static struct sock *pmig_waiting_connection(struct sock *sk, u32 index)
{
	struct request_sock_queue *queue = &inet_csk(sk)->icsk_accept_queue;
	struct request_sock *request;

	if (sk->sk_state != TCP_LISTEN)
		return NULL;
	guard(spinlock_bh)(&queue->rskq_lock);
	for (request = queue->rskq_accept_head; request; request = request->dl_next)
		if (!index--) {
			if (request->sk)
				sock_hold(request->sk);
			return request->sk;
		}
	return NULL;
}

/*
 * Whether a locked socket from pmig_inet_sock() still stands for its file. An MPTCP socket that has stopped listening does not: it
 * is no tcp_sock itself, and its first subflow may be part of a connection by now.
 */
static bool pmig_inet_is_current(struct file *file, const struct sock *sk)
{
	if (sk != sock_from_file(file)->sk)
		return sk_is_tcp(sk) && sk->sk_state == TCP_LISTEN;
	return sk_is_tcp(sk) || sk_is_udp(sk) || pmig_sk_is_plain(sk);
}

/*
 * The socket of a file for 0, else one of the connections that wait in it; with its lock, and a reference. That of the file, which is
 * `own`, is locked in any case: who ends the waiting takes for granted that nobody has locked what waits (inet_csk_listen_stop()). NULL
 * if there is none, or if the lock cannot be had.
 */
static struct sock *pmig_inet_lock(struct file *file, u32 place, struct sock **own)
{
	struct sock *sk __free(pmig_sock) = pmig_inet_sock(file), *waiting;

	if ((place && inet_sk_state_load(sk) != TCP_LISTEN) || !pmig_sock_lock(sk))
		return NULL;
	if (!pmig_inet_is_current(file, sk))
		waiting = NULL;
	else
		waiting = place ? pmig_waiting_connection(sk, place - 1) : sk;
	if (!waiting) {
		release_sock(sk);
		return NULL;
	}
	if (place)
		lock_sock_nested(waiting, SINGLE_DEPTH_NESTING);
	*own = no_free_ptr(sk);
	return waiting;
}

static void pmig_inet_unlock(struct sock *own, struct sock *sk)
{
	release_sock(sk);
	if (sk != own) {
		sock_put(sk);
		release_sock(own);
	}
	sock_put(own);
}

/* As pmig_inet_lock(), for callers that need a tcp_sock. */
static struct sock *pmig_tcp_lock(struct file *file, u32 place, struct sock **own)
{
	struct sock *sk = pmig_inet_lock(file, place, own);

	if (sk && !sk_is_tcp(sk)) {
		pmig_inet_unlock(*own, sk);
		return NULL;
	}
	return sk;
}

/* Whether a locked socket is a TCP connection under repair, with no upper layer that keeps state of its own. */
static bool pmig_tcp_is_in_repair(const struct sock *sk)
{
	return sk_is_tcp(sk) && tcp_sk(sk)->repair && !inet_csk_has_ulp(sk) && !rcu_access_pointer(sk->sk_user_data);
}

static void pmig_inet_addresses(const struct sock *sk, struct pmig_inet *read)
{
	const struct inet_sock *inet = inet_sk(sk);

	/* One that has lost its port still tells it. */
	read->port = inet->inet_num ? ntohs(inet->inet_sport) : 0;
	read->last_port = ntohs(inet->inet_sport);
	read->peer_port = ntohs(inet->inet_dport);
#if IS_ENABLED(CONFIG_IPV6)
	if (sk->sk_family == AF_INET6) {
		memcpy(read->address, &sk->sk_v6_rcv_saddr, sizeof(read->address));
		memcpy(read->peer, &sk->sk_v6_daddr, sizeof(read->peer));
		memcpy(read->source, &inet6_sk(sk)->saddr, sizeof(read->source));
		return;
	}
#endif
	memcpy(read->address, &inet->inet_rcv_saddr, sizeof(inet->inet_rcv_saddr));
	memcpy(read->peer, &inet->inet_daddr, sizeof(inet->inet_daddr));
	memcpy(read->source, &inet->inet_saddr, sizeof(inet->inet_saddr));
}

/* Whether its filter can be told: one of eBPF has no program that it was made from (sk_get_filter(), net/core/filter.c). */
static bool pmig_sock_tells_filter(const struct sock *sk)
{
	const struct sk_filter *filter;

	guard(rcu)();
	filter = rcu_dereference(sk->sk_filter);
	return filter && filter->prog->orig_prog;
}

/* What is put into its packets: no system call tells of it. */
static bool pmig_inet_is_special(const struct sock *sk)
{
#if IS_ENABLED(CONFIG_IPV6)
	const struct ipv6_pinfo *np = sk->sk_family == AF_INET6 ? inet6_sk(sk) : NULL;

	if (np && (rcu_access_pointer(np->opt) || np->ipv6_ac_list))
		return true;
#endif
	return rcu_access_pointer(inet_sk(sk)->inet_opt);
}

static bool pmig_tcp_is_special(const struct sock *sk)
{
	const struct tcp_sock *tp = tcp_sk(sk);
	bool is_first = sk_is_mptcp(sk) && sk->sk_state == TCP_LISTEN;

	return (inet_csk_has_ulp(sk) && !is_first) || tcp_ecn_mode_accecn(tp) || tp->repair || tp->urg_data || tp->fastopen_req ||
	       rcu_access_pointer(tp->fastopen_rsk) ||
#ifdef CONFIG_TCP_MD5SIG
	       rcu_access_pointer(tp->md5sig_info) ||
#endif
#ifdef CONFIG_TCP_AO
	       rcu_access_pointer(tp->ao_info) ||
#endif
	       rcu_access_pointer(inet_csk(sk)->icsk_accept_queue.fastopenq.ctx);
}

/*
 * Whether it is, or has, a connection whose handshake has not ended. A peer that has not answered within a second will not do
 * so any more, unless the connection is kept here until it says something (TCP_DEFER_ACCEPT).
 */
static bool pmig_tcp_begins(struct sock *sk)
{
	struct request_sock_queue *queue = &inet_csk(sk)->icsk_accept_queue;

	if (sk->sk_state != TCP_LISTEN)
		return (1 << sk->sk_state) & (TCPF_SYN_SENT | TCPF_SYN_RECV);
	return reqsk_queue_len_young(queue) || (queue->rskq_defer_accept && reqsk_queue_len(queue));
}

/* Whether it may be one over which a program routes: nobody tells which that is. */
static bool pmig_raw_may_route(const struct sock *sk)
{
#if IS_ENABLED(CONFIG_IPV6)
	/* Nobody tells which alerts it hears. */
	if (sk->sk_family == AF_INET6 && inet6_test_bit(RTALERT, sk))
		return true;
#endif
#if IS_ENABLED(CONFIG_IPV6_MROUTE)
	if (sk->sk_protocol == IPPROTO_ICMPV6 && atomic_read(&sock_net(sk)->ipv6.devconf_all->mc_forwarding))
		return true;
#endif
	return sk->sk_protocol == IPPROTO_IGMP;
}

static void pmig_tcp_read(const struct sock *sk, struct pmig_tcp *read)
{
	const struct tcp_sock *tp = tcp_sk(sk);
	const struct tcp_options_received *options = &tp->rx_opt;

	*read = (struct pmig_tcp){
		.window_scaling = options->wscale_ok,
		.sack = options->sack_ok & TCP_SACK_SEEN,
		.timestamps = options->tstamp_ok,
		.microseconds = tp->tcp_usec_ts,
		.ecn = tcp_ecn_mode_rfc3168(tp),
		.send_first = tp->snd_una,
		.send_next = tp->snd_nxt,
		.send_end = tp->write_seq,
		.receive_first = tp->copied_seq,
		.receive_next = tp->rcv_nxt,
		.window_update = tp->snd_wl1,
		.send_window = tp->snd_wnd,
		.send_window_most = tp->max_window,
		.receive_window = tp->rcv_wnd,
		.receive_window_start = tp->rcv_wup,
		.segment = options->mss_clamp,
		.send_scale = options->snd_wscale,
		.receive_scale = options->rcv_wscale,
		.timestamp = tcp_clock_ts(tp->tcp_usec_ts) + tp->tsoffset,
		.peer_timestamp = options->ts_recent,
		.round_trip = tp->srtt_us,
		.deviation = tp->mdev_us,
		.variation = tp->rttvar_us,
	};
}

static bool pmig_sock_has_psock(const struct sock *sk)
{
	guard(rcu)();
	return sk_psock(sk);
}

void pmig_sock_read(struct sock *sk, struct pmig_inet *read)
{
	*read = (struct pmig_inet){
		.family = sk->sk_family,
		.protocol = sk->sk_protocol,
		.state = sk->sk_state,
		.shutdown = sk->sk_shutdown,
		.backlog = sk->sk_max_ack_backlog,
		.error = abs(sk->sk_err),
		.interface = sk->sk_bound_dev_if,
		.send_buffer = sk->sk_sndbuf,
		.receive_buffer = sk->sk_rcvbuf,
		.reuse = sk->sk_reuse,
		.own_send_buffer = sk->sk_userlocks & SOCK_SNDBUF_LOCK,
		.own_receive_buffer = sk->sk_userlocks & SOCK_RCVBUF_LOCK,
		.own_port = sk->sk_userlocks & SOCK_BINDPORT_LOCK,
		.own_address = sk->sk_userlocks & SOCK_BINDADDR_LOCK,
		.filter = pmig_sock_tells_filter(sk),
		.special = pmig_sock_has_psock(sk) || pmig_inet_is_special(sk) ||
			   !skb_queue_empty_lockless(&sk->sk_error_queue),
	};
	read->special |= rcu_access_pointer(sk->sk_filter) && !read->filter;
	pmig_inet_addresses(sk, read);
	if (sk_is_tcp(sk)) {
		read->multipath = sk_is_mptcp(sk);
		read->special |= pmig_tcp_is_special(sk);
		/* It was reset in an accept queue. */
		read->special |= sk->sk_state == TCP_CLOSE && !sk->sk_socket;
		read->done = sock_flag(sk, SOCK_DONE);
		read->socket_state = sk->sk_socket ? sk->sk_socket->state : SS_FREE;
		read->soft_error = abs(READ_ONCE(sk->sk_err_soft));
		read->begins = pmig_tcp_begins(sk);
		read->stuck = sk->sk_state == TCP_SYN_SENT && inet_csk(sk)->icsk_retransmits;
		read->connecting = sk->sk_socket && sk->sk_socket->state == SS_CONNECTING;
		pmig_tcp_read(sk, &read->tcp);
		return;
	}
	read->special |= !skb_queue_empty_lockless(&sk->sk_write_queue) || pmig_inet_chooses_senders(sk);
	if (sk_is_udp(sk)) {
		read->special |= READ_ONCE(udp_sk(sk)->encap_type) || pmig_udp_has_long(sk);
	} else if (sk->sk_type == SOCK_RAW) {
		/* The kernel has the number of the protocol there. */
		read->port = 0;
		read->raw = true;
		read->own_address = memchr_inv(read->address, 0, sizeof(read->address));
		read->special |= pmig_raw_may_route(sk);
	}
}

/*
 * Place 0 is the socket itself, others are the connections that wait to be accepted. Whether there is such a one. A socket whose
 * lock cannot be had is a special one.
 */
bool pmig_inet_read(struct file *file, u32 place, struct pmig_inet *read)
{
	struct sock *own, *sk = pmig_inet_lock(file, place, &own);

	if (!sk) {
		struct sock *busy __free(pmig_sock) = pmig_inet_sock(file);

		*read = (struct pmig_inet){ .family = busy->sk_family, .protocol = busy->sk_protocol, .special = true };
		return !place;
	}
	pmig_sock_read(sk, read);
	pmig_inet_unlock(own, sk);
	return true;
}

/* The part of a packet from a sequence number on, if that is in it. */
static u32 pmig_copy_segment(const struct sk_buff *skb, u32 sequence, u8 *bytes, u32 size)
{
	u32 offset = sequence - TCP_SKB_CB(skb)->seq;

	/* The beginning and the end of a stream take a number each, and no byte. */
	if (TCP_SKB_CB(skb)->tcp_flags & TCPHDR_SYN)
		offset--;
	if (offset >= skb->len || !skb_frags_readable(skb))
		return 0;
	size = min(size, skb->len - offset);
	return skb_copy_bits(skb, offset, bytes, size) ? 0 : size;
}

/*
 * Copies bytes that wait in a connection, from a sequence number on: of those that came in, or of those that the peer has not
 * acknowledged. Returns how many there were in one piece, 0 at the end.
 */
u32 pmig_sock_bytes(struct sock *sk, bool received, u32 sequence, u8 *bytes, u32 size)
{
	struct sk_buff *skb;
	u32 copied;

	if (received) {
		skb_queue_walk(&sk->sk_receive_queue, skb) {
			copied = pmig_copy_segment(skb, sequence, bytes, size);
			if (copied)
				return copied;
		}
		return 0;
	}
	skb_rbtree_walk(skb, &sk->tcp_rtx_queue) {
		copied = pmig_copy_segment(skb, sequence, bytes, size);
		if (copied)
			return copied;
	}
	skb_queue_walk(&sk->sk_write_queue, skb) {
		copied = pmig_copy_segment(skb, sequence, bytes, size);
		if (copied)
			return copied;
	}
	return 0;
}

int pmig_tcp_bytes(struct file *file, u32 place, bool received, u32 sequence, u8 *bytes, u32 size)
{
	struct sock *own, *sk = pmig_tcp_lock(file, place, &own);
	int copied;

	if (!sk)
		return -EBUSY;
	copied = pmig_sock_bytes(sk, received, sequence, bytes, size);
	pmig_inet_unlock(own, sk);
	return copied;
}

/*
 * While nothing passes, no time passes for a connection either: else it would give its peer up. Of one that nobody has any more,
 * the last timer says for how long an end is waited for.
 */
void pmig_sock_pause(struct sock *sk)
{
	struct inet_connection_sock *icsk = inet_csk(sk);

	if ((1 << sk->sk_state) & (TCPF_CLOSE | TCPF_LISTEN | TCPF_SYN_SENT))
		return;
	smp_store_release(&icsk->icsk_pending, 0);
	sk_stop_timer_sync(sk, &sk->tcp_retransmit_timer);
	if (!sock_flag(sk, SOCK_DEAD))
		sk_stop_timer_sync(sk, &icsk->icsk_keepalive_timer);
}

/* The same for a connection, and those that wait in a socket. */
void pmig_tcp_pause(struct file *file)
{
	struct sock *sk, *own;
	u32 place;

	for (place = 0; (sk = pmig_tcp_lock(file, place, &own)); place++) {
		pmig_sock_pause(sk);
		pmig_inet_unlock(own, sk);
	}
}

/* The end of the stream has come from the peer (tcp_fin(), net/ipv4/tcp_input.c). */
static void pmig_tcp_peer_ended(struct sock *sk, struct tcp_sock *tp)
{
	tp->rcv_nxt++;
	WRITE_ONCE(sk->sk_shutdown, sk->sk_shutdown | RCV_SHUTDOWN);
	sock_set_flag(sk, SOCK_DONE);
}

/*
 * Brings a connection that was made by TCP_REPAIR, and is still under repair, to the state that it had: what no system call
 * can do. The window that the peer allows is zero until the end, so nothing that waits is sent. It stays under repair until it
 * is woken: should it be closed before, its peer hears nothing of that.
 */
bool pmig_tcp_restore(struct file *file, const struct pmig_inet *socket)
{
	const struct pmig_tcp *from = &socket->tcp;
	u32 state = socket->state;
	struct sock *sk = sock_from_file(file)->sk;
	struct tcp_sock *tp = tcp_sk(sk);
	bool fits;

	lock_sock(sk);
	fits = pmig_tcp_is_in_repair(sk) && sk->sk_family == socket->family && sk->sk_state == TCP_ESTABLISHED && !tp->snd_wnd;
	if (!fits)
		goto out;
	tp->repair = 0;
	/* Repair has changed the first, and what waits needed much room. */
	sk->sk_reuse = socket->reuse ? SK_CAN_REUSE : SK_NO_REUSE;
	sk->sk_userlocks &= ~(SOCK_SNDBUF_LOCK | SOCK_RCVBUF_LOCK);
	sk->sk_userlocks |= (socket->own_send_buffer ? SOCK_SNDBUF_LOCK : 0) |
			    (socket->own_receive_buffer ? SOCK_RCVBUF_LOCK : 0);
	WRITE_ONCE(sk->sk_sndbuf, max_t(int, socket->send_buffer, SOCK_MIN_SNDBUF));
	WRITE_ONCE(sk->sk_rcvbuf, max_t(int, socket->receive_buffer, SOCK_MIN_RCVBUF));
	if (state == TCP_CLOSE_WAIT || state == TCP_LAST_ACK) {
		pmig_tcp_peer_ended(sk, tp);
		inet_sk_set_state(sk, TCP_CLOSE_WAIT);
	}
	if (state == TCP_FIN_WAIT1 || state == TCP_CLOSING || state == TCP_LAST_ACK) {
		WRITE_ONCE(sk->sk_shutdown, sk->sk_shutdown | SEND_SHUTDOWN);
		/* If the end of the stream was sent it counts as sent, like bytes that are put there under repair (tcp_write_xmit()). */
		tp->repair = from->send_next == from->send_end;
		tp->repair_queue = TCP_SEND_QUEUE;
		sk->sk_prot->shutdown(sk, SEND_SHUTDOWN);
		tp->repair = 0;
	}
	if (state == TCP_CLOSING) {
		pmig_tcp_peer_ended(sk, tp);
		inet_sk_set_state(sk, TCP_CLOSING);
	}
	if (state == TCP_FIN_WAIT2) {
		WRITE_ONCE(sk->sk_shutdown, sk->sk_shutdown | SEND_SHUTDOWN);
		TCP_DEC_STATS(sock_net(sk), TCP_MIB_CURRESTAB);
		inet_sk_set_state(sk, TCP_FIN_WAIT2);
	}
	WRITE_ONCE(sk->sk_shutdown, sk->sk_shutdown | (socket->shutdown & RCV_SHUTDOWN));
	tp->rx_opt.ts_recent = from->peer_timestamp;
	tp->rx_opt.ts_recent_stamp = from->timestamps ? ktime_get_seconds() : 0;
	if (!from->window_scaling) {
		/* It was chosen for the room that repair needs. */
		tp->rx_opt.wscale_ok = tp->rx_opt.snd_wscale = tp->rx_opt.rcv_wscale = 0;
		WRITE_ONCE(tp->window_clamp, min(tp->window_clamp, 65535U));
	}
	tcp_ecn_mode_set(tp, from->ecn ? TCP_ECN_MODE_RFC3168 : TCP_ECN_DISABLED);
	tp->srtt_us = from->round_trip;
	tp->mdev_us = from->deviation;
	tp->rttvar_us = from->variation;
	/* The size of segments was found before the peer's was known. */
	inet_csk(sk)->icsk_pmtu_cookie = 0;
	tp->rcv_wnd = from->receive_window;
	tp->rcv_wup = from->receive_window_start;
	tp->rcv_mwnd_seq = tp->rcv_wup + tp->rcv_wnd;
	tp->snd_wl1 = from->window_update;
	tp->max_window = max(from->send_window_most, from->send_window);
	tp->snd_wnd = from->send_window;
	tp->repair_queue = TCP_NO_QUEUE;
	tp->repair = 1;
	pmig_sock_pause(sk);
	/* The call that connects it begins anew, and is told of success once. */
	if (socket->connecting)
		sk->sk_socket->state = SS_CONNECTING;
out:
	release_sock(sk);
	return fits;
}

/* Nobody pays for the memory of a connection until it is accepted: then who accepts it does (__inet_accept()). */
static void pmig_sock_disown(struct sock *sk)
{
#ifdef CONFIG_MEMCG
	int bytes = sk->sk_forward_alloc + atomic_read(&sk->sk_rmem_alloc) + sk->sk_wmem_queued;
	int charged = sk_mem_pages(bytes) << PAGE_SHIFT;
	bool bypass = sk->sk_bypass_prot_mem;

	if (!sk->sk_memcg)
		return;
	/* Only the group gets back what it was charged. */
	sk->sk_bypass_prot_mem = 1;
	__sk_mem_reclaim(sk, charged);
	sk->sk_bypass_prot_mem = bypass;
	sk_forward_alloc_add(sk, charged);
	css_put(&sk->sk_memcg->css);
	sk->sk_memcg = NULL;
#endif
}

/* What a connection was until its handshake had ended, as far as it is looked at later: see inet_reqsk_alloc(). */
static struct request_sock *pmig_request_new(struct sock *listener, struct sock *connection)
{
	const struct request_sock_ops *ops = listener->sk_prot->rsk_prot;
	/* Not cleared: who has found what was here before may still look at it. */
	struct request_sock *request = kmem_cache_alloc(ops->slab, GFP_KERNEL);

	if (!request)
		return NULL;
	sock_hold(listener);
	request->rsk_listener = listener;
	request->rsk_ops = ops;
	request->saved_syn = NULL;
	request->syncookie = 0;
	request->num_timeout = 0;
	request->num_retrans = 0;
	request->sk = connection;
	request->dl_next = NULL;
	sk_node_init(&req_to_sk(request)->sk_node);
	req_to_sk(request)->sk_prot = listener->sk_prot;
	sk_tx_queue_clear(req_to_sk(request));
	inet_rsk(request)->ireq_opt = NULL;
#if IS_ENABLED(CONFIG_IPV6)
	inet_rsk(request)->pktopts = NULL;
#endif
	inet_rsk(request)->ireq_state = TCP_NEW_SYN_RECV;
	inet_rsk(request)->ireq_family = listener->sk_family;
	write_pnet(&inet_rsk(request)->ireq_net, sock_net(listener));
	tcp_rsk(request)->tfo_listener = false;
	tcp_rsk(request)->is_mptcp = false;
	refcount_set(&request->rsk_refcnt, 1);
	return request;
}

/*
 * Whether a listener could have made this connection; both are locked. accept() gives the connection the operations of the
 * listener's family, and expects that nothing has been sent on it: it would not charge that memory (__sk_charge()).
 */
static bool pmig_tcp_can_wait(const struct sock *sk, const struct sock *listener)
{
	return pmig_tcp_is_in_repair(sk) && sk->sk_family == listener->sk_family && net_eq(sock_net(sk), sock_net(listener)) &&
	       (1 << sk->sk_state) & (TCPF_ESTABLISHED | TCPF_CLOSE_WAIT) && !sk->sk_wmem_queued;
}

/*
 * Lets the connection of a file wait in a socket to be accepted, behind those that do so already, as inet_csk_reqsk_queue_add()
 * does. The file, which nobody else uses, gets a socket without a connection.
 */
int pmig_tcp_queue(struct file *file, struct file *listener)
{
	struct socket *socket = sock_from_file(file), *spare;
	struct sock *sk = socket->sk, *parent, *own;
	struct request_sock *request = NULL;
	struct request_sock_queue *queue;
	int error;

	error = sock_create_kern(sock_net(sk), sk->sk_family, SOCK_STREAM, IPPROTO_TCP, &spare);
	if (error)
		return error;
	/* The file may outlive the network namespace, which a kernel socket does not keep. */
	sk_net_refcnt_upgrade(spare->sk);
	error = -EINVAL;
	parent = pmig_tcp_lock(listener, 0, &own);
	if (!parent)
		goto free;
	if (parent == sk || parent->sk_state != TCP_LISTEN)
		goto out;
	lock_sock_nested(sk, SINGLE_DEPTH_NESTING);
	if (pmig_tcp_can_wait(sk, parent)) {
		request = pmig_request_new(parent, sk);
		error = request ? 0 : -ENOMEM;
	}
	if (!request) {
		release_sock(sk);
		goto out;
	}
	queue = &inet_csk(parent)->icsk_accept_queue;
	pmig_sock_disown(sk);
	write_lock_bh(&sk->sk_callback_lock);
	rcu_assign_pointer(sk->sk_wq, NULL);
	sk_set_socket(sk, NULL);
	write_unlock_bh(&sk->sk_callback_lock);
	socket->sk = NULL;
	sock_graft(spare->sk, socket);
	spare->sk = NULL;
	release_sock(sk);
	scoped_guard(spinlock_bh, &queue->rskq_lock) {
		if (queue->rskq_accept_head)
			queue->rskq_accept_tail->dl_next = request;
		else
			WRITE_ONCE(queue->rskq_accept_head, request);
		queue->rskq_accept_tail = request;
		sk_acceptq_added(parent);
	}
	parent->sk_data_ready(parent);
out:
	pmig_inet_unlock(own, parent);
free:
	sock_release(spare);
	return error;
}

/* What was not acknowledged is sent again without waiting, and the peer hears where the connection is. */
void pmig_sock_go_on(struct sock *sk)
{
	struct inet_connection_sock *icsk = inet_csk(sk);
	struct tcp_sock *tp = tcp_sk(sk);

	tp->repair = 0;
	if ((1 << sk->sk_state) & (TCPF_CLOSE | TCPF_LISTEN | TCPF_SYN_SENT))
		return;
	icsk->icsk_backoff = 0;
	icsk->icsk_retransmits = 0;
	icsk->icsk_rto = tp->srtt_us ? __tcp_set_rto(tp) : TCP_TIMEOUT_INIT;
	WRITE_ONCE(icsk->icsk_probes_out, 0);
	icsk->icsk_probes_tstamp = 0;
	tp->retrans_stamp = 0;
	tp->rcv_tstamp = icsk->icsk_ack.lrcvtime = tcp_jiffies32;
	if (sock_flag(sk, SOCK_KEEPOPEN) && !sock_flag(sk, SOCK_DEAD))
		sk_reset_timer(sk, &icsk->icsk_keepalive_timer, jiffies + keepalive_time_when(tp));
	if (tp->packets_out)
		inet_csk_reset_xmit_timer(sk, ICSK_TIME_RETRANS, 1, TCP_RTO_MAX);
	else if (!tcp_write_queue_empty(sk))
		inet_csk_reset_xmit_timer(sk, ICSK_TIME_PROBE0, 1, TCP_RTO_MAX);
	/* A peer that has sent all waits for no news. It may be gone, and its host would answer with a reset. */
	if (sk->sk_state == TCP_CLOSE_WAIT)
		return;
	tcp_mstamp_refresh_inline(tp);
	__tcp_send_ack(sk, tp->rcv_nxt, 0);
}

/* Lets a connection, and those that wait in a socket, go on at once that were cut off for so many milliseconds. */
void pmig_tcp_wake(struct file *file, u32 milliseconds)
{
	struct sock *sk, *own;
	u32 place;

	for (place = 0; (sk = pmig_tcp_lock(file, place, &own)); place++) {
		pmig_sock_go_on(sk);
		pmig_sock_hurry(sk, milliseconds);
		pmig_inet_unlock(own, sk);
	}
}

/* Lets a connection, and those that wait in a socket, end without a word to their peers: they go on elsewhere. */
void pmig_tcp_silence(struct file *file)
{
	struct sock *sk, *own;
	u32 place;

	for (place = 0; (sk = pmig_tcp_lock(file, place, &own)); place++) {
		if (sk->sk_state != TCP_LISTEN)
			tcp_sk(sk)->repair = 1;
		pmig_inet_unlock(own, sk);
	}
}
