// SPDX-License-Identifier: GPL-2.0
/* Messages of generic netlink: see helpers.h. */

#include <linux/skbuff.h>
#include <net/genetlink.h>
#include <net/sock.h>

#include "helpers.h"

struct sk_buff *pmig_genlmsg_new(size_t payload)
{
	return genlmsg_new(payload, GFP_KERNEL);
}

void pmig_genlmsg_end(struct sk_buff *skb, void *header)
{
	genlmsg_end(skb, header);
}

int pmig_genlmsg_unicast(struct sk_buff *skb, u32 port)
{
	return genlmsg_unicast(&init_net, skb, port);
}

int pmig_genlmsg_multicast(const struct genl_family *family, struct sk_buff *skb)
{
	return genlmsg_multicast(family, skb, 0, 0, GFP_KERNEL);
}

struct sk_buff *pmig_skb_get(struct sk_buff *skb)
{
	return skb_get(skb);
}

struct sock *pmig_netlink_sock_hold(struct sk_buff *skb)
{
	struct sock *sock = NETLINK_CB(skb).sk;

	sock_hold(sock);
	return sock;
}

struct file *pmig_sock_file(struct sock *sock)
{
	return sock->sk_socket ? sock->sk_socket->file : NULL;
}

void pmig_sock_put(struct sock *sock)
{
	sock_put(sock);
}

const struct genl_info *pmig_genl_info_dump(struct netlink_callback *cb)
{
	return genl_info_dump(cb);
}

void pmig_consume_skb(struct sk_buff *skb)
{
	consume_skb(skb);
}

void pmig_genlmsg_cancel(struct sk_buff *skb, void *header)
{
	genlmsg_cancel(skb, header);
}
