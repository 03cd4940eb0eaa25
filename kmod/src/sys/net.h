/* SPDX-License-Identifier: GPL-2.0 */
/*
 * What bindgen reads to make sys::net; net_parameters lists what it keeps. It also generates a C wrapper for each inline function
 * that is kept, so only macros, and members of anonymous unions, need a line here.
 */

#include <linux/filter.h>
#include <linux/icmp.h>
#include <linux/icmpv6.h>
#include <linux/if_arp.h>
#include <linux/igmp.h>
#include <linux/inetdevice.h>
#include <linux/netfilter_arp.h>
#include <linux/netfilter_ipv4.h>
#include <linux/netfilter_ipv6.h>
#include <linux/rtnetlink.h>
#include <linux/security.h>
#include <linux/skmsg.h>
#include <net/addrconf.h>
#include <net/af_unix.h>
#include <net/genetlink.h>
#include <net/ip6_checksum.h>
#include <net/ip6_route.h>
#include <net/mptcp.h>
#include <net/ndisc.h>
#include <net/proto_memory.h>
#include <net/tcp.h>
#include <net/udp.h>

#include "../kx/compat/names.h"

static_assert(IS_BUILTIN(CONFIG_UNIX) && IS_ENABLED(CONFIG_AF_UNIX_OOB) && IS_ENABLED(CONFIG_IPV6));

/* Exported, but declared only in net/unix/af_unix.h. */
struct sock *unix_peer_get(struct sock *sk);

/* Constants that are no plain literals. */
enum {
	PMIG_HZ = HZ,
	PMIG_SOCK_MIN_SNDBUF = SOCK_MIN_SNDBUF,
	PMIG_SOCK_MIN_RCVBUF = SOCK_MIN_RCVBUF,
	PMIG_TCP_RTO_MAX = TCP_RTO_MAX,
	PMIG_TCP_TIMEOUT_INIT = TCP_TIMEOUT_INIT,
	PMIG_TCP_SACK_SEEN = TCP_SACK_SEEN,
	PMIG_TCP_ECN_MODE_RFC3168 = TCP_ECN_MODE_RFC3168,
	PMIG_TCP_ECN_MODE_ACCECN = TCP_ECN_MODE_ACCECN,
	PMIG_TCP_ECN_MODE_ANY = TCP_ECN_MODE_ANY,
	PMIG_TCPHDR_SYN = TCPHDR_SYN,
	PMIG_TCPHDR_ACK = TCPHDR_ACK,
	PMIG_NEIGH_UPDATE_F_OVERRIDE = NEIGH_UPDATE_F_OVERRIDE,
	PMIG_NEIGH_UPDATE_F_ADMIN = NEIGH_UPDATE_F_ADMIN,
	PMIG_IFF_LOOPBACK = IFF_LOOPBACK,
};

/*
 * pmig_<name>(of) is the address of a member of an opaque type or of an anonymous union. bindgen numbers the latter, and the
 * numbers depend on the kernel's configuration.
 */
#define PMIG_MEMBER(owner, type, name, member) \
	static inline type *pmig_##name(struct owner *of) { return &of->member; }

PMIG_MEMBER(sock, __be32, sk_daddr, sk_daddr)
PMIG_MEMBER(sock, __be32, sk_rcv_saddr, sk_rcv_saddr)
PMIG_MEMBER(sock, __be16, sk_dport, sk_dport)
PMIG_MEMBER(sock, u16, sk_num, sk_num)
PMIG_MEMBER(sock, unsigned int, sk_hash, sk_hash)
PMIG_MEMBER(sock, struct hlist_node, sk_node, sk_node)
PMIG_MEMBER(sock, struct hlist_node, sk_bind_node, sk_bind_node)
PMIG_MEMBER(sock, struct socket_wq *, sk_wq, sk_wq_raw)
PMIG_MEMBER(sock, spinlock_t, sk_slock, sk_lock.slock)
PMIG_MEMBER(sock, int, sk_owned, sk_lock.owned)
PMIG_MEMBER(request_sock, struct sock *, rsk_listener, rsk_listener)
PMIG_MEMBER(inet_request_sock, struct ip_options_rcu *, ireq_opt, ireq_opt)
PMIG_MEMBER(inet_request_sock, struct sk_buff *, ireq_pktopts, pktopts)
PMIG_MEMBER(inet_connection_sock, struct timer_list, icsk_retransmit_timer, PMIG_RETRANSMIT_TIMER)
PMIG_MEMBER(inet_connection_sock, struct timer_list, icsk_keepalive_timer, PMIG_KEEPALIVE_TIMER)
PMIG_MEMBER(sk_buff, struct net_device *, skb_dev, dev)
PMIG_MEMBER(sk_buff, ktime_t, skb_tstamp, tstamp)
PMIG_MEMBER(sk_buff, int, skb_iif, skb_iif)
PMIG_MEMBER(sk_buff, __be16, skb_protocol, protocol)
PMIG_MEMBER(net_device, int, dev_ifindex, ifindex)
PMIG_MEMBER(net_device, unsigned int, dev_flags, flags)
PMIG_MEMBER(net_device, unsigned char, dev_addr_len, addr_len)
PMIG_MEMBER(net, unsigned int, net_inum, ns.inum)
PMIG_MEMBER(net, struct list_head, net_dev_base_head, dev_base_head)
PMIG_MEMBER(net, struct net_device *, net_loopback_dev, loopback_dev)
PMIG_MEMBER(net, struct inet_hashinfo *, net_tcp_hashinfo, ipv4.tcp_death_row.hashinfo)
PMIG_MEMBER(net, struct ipv6_devconf *, net_ipv6_devconf_all, ipv6.devconf_all)

/* Bit fields in anonymous unions. */
#ifdef HAS_SCM_FLAGS
static inline bool pmig_sk_scm_credentials(struct sock *sk) { return sk->sk_scm_credentials; }
static inline bool pmig_sk_scm_security(struct sock *sk) { return sk->sk_scm_security; }
static inline bool pmig_sk_scm_pidfd(struct sock *sk) { return sk->sk_scm_pidfd; }
static inline bool pmig_sk_scm_rights(struct sock *sk) { return sk->sk_scm_rights; }
#endif
static inline void pmig_skb_set_pkt_type(struct sk_buff *skb, u8 type) { skb->pkt_type = type; }
static inline void pmig_skb_set_ip_summed(struct sk_buff *skb, u8 how) { skb->ip_summed = how; }

/* Macros. */
static inline void pmig_skb_set_sock_efree(struct sk_buff *skb) { skb->destructor = sock_efree; }
static inline struct sk_buff *pmig_skb_rb_next(struct sk_buff *skb) { return skb_rb_next(skb); }
static inline struct sock *pmig_sk_nulls_entry(struct hlist_nulls_node *node) { return hlist_nulls_entry(node, struct sock, sk_nulls_node); }
static inline struct net_device *pmig_net_device_entry(struct list_head *entry) { return net_device_entry(entry); }
static inline unsigned int pmig_ll_reserved_space(struct net_device *dev) { return LL_RESERVED_SPACE(dev); }
static inline bool pmig_inet6_rtalert(struct sock *sk) { return inet6_test_bit(RTALERT, sk); }
static inline void pmig_tcp_dec_currestab(struct net *net) { TCP_DEC_STATS(net, TCP_MIB_CURRESTAB); }
static inline void pmig_sk_lock_acquire(struct sock *sk) { mutex_acquire(&sk->sk_lock.dep_map, 0, 1, _RET_IP_); }
static inline void pmig_sk_callback_read_lock(struct sock *sk) { read_lock_bh(&sk->sk_callback_lock); }
static inline void pmig_sk_callback_read_unlock(struct sock *sk) { read_unlock_bh(&sk->sk_callback_lock); }
static inline void pmig_sk_callback_write_lock(struct sock *sk) { write_lock_bh(&sk->sk_callback_lock); }
static inline void pmig_sk_callback_write_unlock(struct sock *sk) { write_unlock_bh(&sk->sk_callback_lock); }
#ifdef CONFIG_JUMP_LABEL
static inline struct static_key *pmig_nf_hooks_needed(u8 pf, unsigned int hook) { return &nf_hooks_needed[pf][hook]; }
#endif
static inline struct request_sock *pmig_reqsk_alloc(struct kmem_cache *slab) { return kmem_cache_alloc(slab, GFP_KERNEL); }
