// SPDX-License-Identifier: GPL-2.0
/* Unix sockets: see helpers.h. */

#include <linux/cred.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/mount.h>
#include <linux/pid_namespace.h>
#include <linux/skbuff.h>
#include <linux/user_namespace.h>
#include <net/af_unix.h>
#include <net/scm.h>
#include <net/sock.h>

#include "helpers.h"
#include "btf_generated.h"

/* struct unix_skb_parms, which is private to net/unix/af_unix.h. */
struct unix_skb_parms {
	struct pid *pid;
	kuid_t uid;
	kgid_t gid;
	struct scm_fp_list *fp;
#ifdef CONFIG_SECURITY_NETWORK
	u32 secid;
#endif
	u32 consumed;
};
#define PMIG_SAME_MEMBER(type, name, offset) static_assert(offsetof(struct type, name) == (offset));
PMIG_MEMBERS_OF_unix_skb_parms(PMIG_SAME_MEMBER)
static_assert(sizeof(struct unix_skb_parms) == PMIG_SIZE_OF_unix_skb_parms);
static_assert(IS_BUILTIN(CONFIG_UNIX) && IS_ENABLED(CONFIG_AF_UNIX_OOB));

/* Exported, but declared only in net/unix/af_unix.h. */
struct sock *unix_peer_get(struct sock *sk);

#define PMIG_UNIXCB(skb) ((struct unix_skb_parms *)(skb)->cb)

bool pmig_file_is_unix(struct file *file)
{
	struct socket *socket = sock_from_file(file);

	return socket && socket->sk && socket->sk->sk_family == PF_UNIX;
}

/* The address of the open file of a socket, to compare by. The caller keeps the socket. */
static unsigned long pmig_unix_file_of(struct sock *sk)
{
	unsigned long file;

	read_lock_bh(&sk->sk_callback_lock);
	file = sk->sk_socket ? (unsigned long)sk->sk_socket->file : 0;
	read_unlock_bh(&sk->sk_callback_lock);
	return file;
}

/*
 * Whether a socket took its name itself: one that was accepted has that of the socket that it waited in. Those with paths are in a
 * list (unix_insert_bsd_socket(), net/unix/af_unix.c), the others are kept behind UNIX_HASH_MOD (unix_abstract_hash()).
 */
static bool pmig_unix_has_own_name(struct sock *sk)
{
	return !hlist_unhashed(&sk->sk_bind_node) || sk->sk_hash > 255;
}

static u64 pmig_timeout_us(long timeout)
{
	return timeout == MAX_SCHEDULE_TIMEOUT ? 0 : (u64)timeout * (USEC_PER_SEC / HZ);
}

static void pmig_unix_of_peer(struct sock *sk, struct task_struct *task, u32 level, struct pmig_unix *read)
{
	guard(rcu)();
	spin_lock(&sk->sk_peer_lock);
	if (sk->sk_peer_cred) {
		read->has_peer_cred = true;
		read->peer_pid = pid_nr_ns(sk->sk_peer_pid, pmig_task_numbers(task, level));
		read->peer_uid = from_kuid(&init_user_ns, sk->sk_peer_cred->euid);
		read->peer_gid = from_kgid(&init_user_ns, sk->sk_peer_cred->egid);
	}
	spin_unlock(&sk->sk_peer_lock);
}

/*
 * Says what the file is like that stands for a socket whose name is a path. Both are set once, before the name can be seen.
 * The name is odd if it is another path than the one on which the caller finds the file.
 */
static void pmig_unix_of_path(const struct path *path, const char *name, u32 length, struct pmig_unix *read)
{
	char buffer[sizeof(read->name) + 1];
	struct inode *inode;
	char *found;

	/* A zero byte at the end is counted. */
	length = length ? length - 1 : 0;
	read->has_path = true;
	read->path_gone = d_unlinked(path->dentry);
	read->path_odd = !length || name[0] != '/';
	if (!read->path_gone) {
		found = d_path(path, buffer, sizeof(buffer));
		read->path_odd = IS_ERR(found) || strncmp(found, name, length) || found[length];
	}
	inode = d_backing_inode(path->dentry);
	read->path_mode = inode->i_mode & S_IALLUGO;
	read->path_uid = from_kuid(&init_user_ns, inode->i_uid);
	read->path_gid = from_kgid(&init_user_ns, inode->i_gid);
}

/* The caller has a reference to the unix socket, which may be closed meanwhile. The PIDs are those that `task` sees. */
void pmig_read_unix(struct sock *sk, struct task_struct *task, u32 level, struct pmig_unix *read)
{
	struct unix_sock *own = unix_sk(sk);
	struct unix_address *address;
	struct path path = {};
	struct sock *peer;

	unix_state_lock(sk);
	*read = (struct pmig_unix){
		.kind = sk->sk_type,
		.listening = sk->sk_state == TCP_LISTEN,
		.shutdown = sk->sk_shutdown,
		.backlog = sk->sk_max_ack_backlog,
		.error = abs(sk->sk_err),
		.send_buffer = sk->sk_sndbuf,
		.receive_buffer = sk->sk_rcvbuf,
		.low_water = sk->sk_rcvlowat,
		.peek_offset = sk->sk_peek_off,
		.pass_credentials = sk->sk_scm_credentials,
		.pass_security = sk->sk_scm_security,
		.pass_pidfd = sk->sk_scm_pidfd,
		.pass_rights = sk->sk_scm_rights,
		.time_stamps = sock_flag(sk, SOCK_RCVTSTAMP),
		.fine_time_stamps = sock_flag(sk, SOCK_RCVTSTAMPNS),
		.urgent = own->oob_skb,
		.special = rcu_access_pointer(sk->sk_filter) || sock_flag(sk, SOCK_TSTAMP_NEW) ||
			   rcu_access_pointer(sk->sk_user_data) || own->recvmsg_inq || own->scm_rights_notrunc ||
			   !sk->sk_sndtimeo || !sk->sk_rcvtimeo || sk->sk_err_soft,
		.own_name = pmig_unix_has_own_name(sk),
		.send_timeout = pmig_timeout_us(sk->sk_sndtimeo),
		.receive_timeout = pmig_timeout_us(sk->sk_rcvtimeo),
	};
	peer = unix_peer(sk);
	if (peer) {
		read->has_peer = true;
		/* The peer is not locked: it is read in the order in which it is accepted, gets its file and is closed. */
		read->peer_pending = READ_ONCE(unix_sk(peer)->listener);
		read->peer_file = pmig_unix_file_of(peer);
		read->peer_closed = sock_flag(peer, SOCK_DEAD);
		/* A connection that was closed with its listener still points to that. */
		read->peer_pending &= !read->peer_closed;
		read->peer_has_name = READ_ONCE(unix_sk(peer)->addr);
	}
	address = smp_load_acquire(&own->addr);
	if (address) {
		int length = address->len - (int)offsetof(struct sockaddr_un, sun_path);

		read->has_name = true;
		read->name_length = clamp_t(int, length, 0, sizeof(read->name));
		memcpy(read->name, address->name->sun_path, read->name_length);
		/* unix_release_sock() takes it away under this lock. */
		path = own->path;
		if (path.dentry)
			path_get(&path);
	}
	read->pending = read->listening && !skb_queue_empty_lockless(&sk->sk_receive_queue);
	unix_state_unlock(sk);
	if (path.dentry) {
		pmig_unix_of_path(&path, (const char *)read->name, read->name_length, read);
		path_put(&path);
	}
	pmig_unix_of_peer(sk, task, level, read);
}

/* The message at a place of the queue. The caller holds the lock of the queue. */
static struct sk_buff *pmig_unix_message_at(struct sock *sk, u32 index)
{
	struct sk_buff *skb;

	if (READ_ONCE(sk->sk_state) == TCP_LISTEN)
		return NULL;
	skb_queue_walk(&sk->sk_receive_queue, skb)
		if (!index--)
			return skb;
	return NULL;
}

/*
 * Reads the message at a place of the queue, and up to `size` of its bytes from `offset` on. Counts references to the open
 * files that it carries, at most `most`. Whether there is such a message. Without a task it reads no credentials.
 */
bool pmig_read_unix_message(struct sock *sk, struct task_struct *task, u32 level, u32 index,
			    struct pmig_unix_message *read, struct file **files, u32 most, u32 offset, u8 *bytes, u32 size)
{
	struct unix_skb_parms *parms;
	struct scm_fp_list *rights;
	struct sk_buff *skb;
	u32 consumed, left;

	guard(rcu)();
	guard(spinlock)(&sk->sk_receive_queue.lock);
	skb = pmig_unix_message_at(sk, index);
	if (!skb)
		return false;
	parms = PMIG_UNIXCB(skb);
	/*
	 * A stream reader changes both under iolock alone, which it can hold for as long as a page fault takes. But it takes the queue
	 * lock before it frees or installs the files (unix_stream_read_generic()), so one snapshot stays valid here.
	 */
	consumed = READ_ONCE(parms->consumed);
	rights = READ_ONCE(parms->fp);
	*read = (struct pmig_unix_message){ .length = skb->len - consumed };
	if (parms->pid && task) {
		read->has_credentials = true;
		read->pid = pid_nr_ns(parms->pid, pmig_task_numbers(task, level));
		read->uid = from_kuid_munged(&init_user_ns, parms->uid);
		read->gid = from_kgid_munged(&init_user_ns, parms->gid);
	}
	if (skb->sk && sk_is_unix(skb->sk)) {
		read->sender_file = pmig_unix_file_of(skb->sk);
		read->sender_has_name = READ_ONCE(unix_sk(skb->sk)->addr);
	}
	if (rights)
		for (; read->files < rights->count && read->files < most; read->files++)
			files[read->files] = get_file(rights->fp[read->files]);
	left = read->length > offset ? read->length - offset : 0;
	read->copied = min(left, size);
	if (read->copied && skb_copy_bits(skb, consumed + offset, bytes, read->copied))
		read->copied = 0;
	return true;
}

/* Sets what SO_PEERCRED shows of a unix socket, or of the one that it is connected to. */
int pmig_set_unix_peer(struct sock *own, bool other, struct task_struct *task, u32 level, u32 number, u32 uid, u32 gid)
{
	const struct cred *old_cred;
	struct pid_namespace *numbers;
	struct pid *pid, *old_pid;
	struct cred *cred;
	struct sock *sk;

	sk = other ? unix_peer_get(own) : own;
	if (!sk)
		return -ENOTCONN;
	cred = prepare_kernel_cred(&init_task);
	if (cred) {
		cred->uid = cred->euid = cred->suid = cred->fsuid = make_kuid(&init_user_ns, uid);
		cred->gid = cred->egid = cred->sgid = cred->fsgid = make_kgid(&init_user_ns, gid);
		rcu_read_lock();
		numbers = pmig_task_numbers(task, level);
		pid = numbers ? get_pid(find_pid_ns(number, numbers)) : NULL;
		rcu_read_unlock();
		spin_lock(&sk->sk_peer_lock);
		old_pid = sk->sk_peer_pid;
		old_cred = sk->sk_peer_cred;
		sk->sk_peer_pid = pid;
		sk->sk_peer_cred = cred;
		spin_unlock(&sk->sk_peer_lock);
		put_pid(old_pid);
		put_cred(old_cred);
	}
	if (other)
		sock_put(sk);
	return cred ? 0 : -ENOMEM;
}
