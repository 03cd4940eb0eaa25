/* SPDX-License-Identifier: GPL-2.0 */
/*
 * The C helpers of the module: one function per inline or macro of the kernel that Rust cannot call, named pmig_<name>.
 * bindgen reads this file too, so each appears in Rust as sys::pmig_<name>.
 */

#ifndef PMIG_HELPERS_H
#define PMIG_HELPERS_H

#include <linux/fs.h>
#include <linux/fs_struct.h>
#include <linux/fsnotify_backend.h>
#include <linux/mm.h>
#include <linux/poll.h>
#include <linux/ptrace.h>
#include <linux/sched.h>
#include <linux/sched/coredump.h>
#include <linux/sched/signal.h>
#include <net/genetlink.h>
#include <uapi/linux/eventpoll.h>
#include <generated/utsrelease.h>

#include "../kx/compat/names.h"

#define PMIG_UTS_RELEASE UTS_RELEASE

/* Kernel constants that are no plain literals, so that bindgen evaluates them. */
enum pmig_vm {
	PMIG_VM_READ = VM_READ,
	PMIG_VM_WRITE = VM_WRITE,
	PMIG_VM_EXEC = VM_EXEC,
	PMIG_VM_SHARED = VM_SHARED,
	PMIG_VM_MAYREAD = VM_MAYREAD,
	PMIG_VM_MAYWRITE = VM_MAYWRITE,
	PMIG_VM_MAYEXEC = VM_MAYEXEC,
	PMIG_VM_MAYSHARE = VM_MAYSHARE,
	PMIG_VM_GROWSDOWN = VM_GROWSDOWN,
	PMIG_VM_PFNMAP = VM_PFNMAP,
	PMIG_VM_MIXEDMAP = VM_MIXEDMAP,
	PMIG_VM_IO = VM_IO,
	PMIG_VM_LOCKED = VM_LOCKED,
	PMIG_VM_LOCKONFAULT = VM_LOCKONFAULT,
	PMIG_VM_SEQ_READ = VM_SEQ_READ,
	PMIG_VM_RAND_READ = VM_RAND_READ,
	PMIG_VM_DONTCOPY = VM_DONTCOPY,
	PMIG_VM_DONTEXPAND = VM_DONTEXPAND,
	PMIG_VM_ACCOUNT = VM_ACCOUNT,
	PMIG_VM_NORESERVE = VM_NORESERVE,
	PMIG_VM_HUGETLB = VM_HUGETLB,
	PMIG_VM_SYNC = VM_SYNC,
	PMIG_VM_WIPEONFORK = VM_WIPEONFORK,
	PMIG_VM_DONTDUMP = VM_DONTDUMP,
	PMIG_VM_SOFTDIRTY = VM_SOFTDIRTY,
	PMIG_VM_HUGEPAGE = VM_HUGEPAGE,
	PMIG_VM_NOHUGEPAGE = VM_NOHUGEPAGE,
	PMIG_VM_MERGEABLE = VM_MERGEABLE,
	PMIG_VM_UFFD_MISSING = VM_UFFD_MISSING,
	PMIG_VM_UFFD_WP = VM_UFFD_WP,
	PMIG_VM_UFFD_MINOR = VM_UFFD_MINOR,
	PMIG_VM_PKEYS = VM_PKEY_BIT0 | VM_PKEY_BIT1 | VM_PKEY_BIT2 | VM_PKEY_BIT3,
	PMIG_VM_SHADOW_STACK = VM_SHADOW_STACK,
	PMIG_VM_DROPPABLE = VM_DROPPABLE,
	PMIG_VM_SEALED = VM_SEALED,
	PMIG_VM_MAYBE_GUARD = VM_MAYBE_GUARD,
};

/* Members whose names, or whose numbers in the bindings, depend on the kernel. */
unsigned long *pmig_mm_flags(struct mm_struct *mm);
unsigned long pmig_mm_def_flags(struct mm_struct *mm);
spinlock_t *pmig_fs_lock(struct fs_struct *fs);
struct robust_list_head __user **pmig_robust_list(struct task_struct *task);
bool pmig_inode_is_linkable(struct inode *inode);
bool pmig_task_on_cpu(struct task_struct *task);
const struct path *pmig_file_path(struct file *file);
const char *pmig_dentry_name(struct dentry *dentry);
unsigned int *pmig_pipe_head(void *pipe);
unsigned int *pmig_pipe_tail(void *pipe);

struct pt_regs *pmig_task_pt_regs(struct task_struct *task);
bool pmig_task_is_runnable(struct task_struct *task);
struct fpu *pmig_x86_task_fpu(struct task_struct *task);
void pmig_rseq_force_update(void);
void pmig_rseq_preempt(void);
void pmig_mm_set_cpus_allowed(struct mm_struct *mm, const struct cpumask *mask);
const struct cred *pmig_override_creds(const struct cred *cred);
void pmig_revert_creds(const struct cred *cred);
struct user_namespace *pmig_get_user_ns(struct user_namespace *ns);
atomic_t *pmig_ns_ref_active(struct ns_common *ns);
u32 pmig_bpf_prog_run_pin_on_cpu(const struct bpf_prog *prog, const void *context);
void pmig_init_filter_locks(struct mutex *mutex, wait_queue_head_t *queue);
void pmig_init_undo_list_lock(spinlock_t *lock);
int pmig_task_nice(struct task_struct *task);
bool pmig_restore_sigmask(struct task_struct *task);
void pmig_set_restore_sigmask(struct task_struct *task, bool on);
void pmig_reinit_completion(struct completion *completion);
void pmig_module_get(void);
void pmig_module_put(void);
void pmig_spin_lock_nested(spinlock_t *lock);
unsigned long pmig_raw_spin_lock_irqsave_nested(raw_spinlock_t *lock, int subclass);
void pmig_raw_spin_unlock_irqrestore(raw_spinlock_t *lock, unsigned long flags);
void pmig_read_lock(rwlock_t *lock);
void pmig_read_unlock(rwlock_t *lock);
void pmig_mutex_lock_nested(struct mutex *lock);
bool pmig_list_empty_careful(const struct list_head *head);
void pmig_hlist_del(struct hlist_node *node);
void pmig_hlist_add_head(struct hlist_node *node, struct hlist_head *head);
void pmig_list_move_tail(struct list_head *entry, struct list_head *head);
unsigned long pmig_get_mm_hiwater_rss(struct mm_struct *mm);
void pmig_put_page(struct page *page);
bool pmig_page_is_anonymous(struct page *page);
bool pmig_page_is_pinned(struct page *page);
struct folio *pmig_filemap_get_folio(struct address_space *mapping, pgoff_t index);
void pmig_folio_lock(struct folio *folio);
bool pmig_folio_test_uptodate(const struct folio *folio);
bool pmig_folio_test_dirty(const struct folio *folio);
void pmig_folio_clear_dirty(struct folio *folio);
unsigned int pmig_file_page_shift(struct file *file);
const struct path *pmig_file_user_path(struct file *file);
unsigned long pmig_file_count(struct file *file);
bool pmig_d_unlinked(struct dentry *dentry);
u64 pmig_encode_dev(dev_t device);
struct file_lock_context *pmig_locks_inode_context(struct inode *inode);
const struct genl_info *pmig_genl_info_dump(struct netlink_callback *cb);
struct sock *pmig_netlink_sock(struct sk_buff *skb);
struct ipc_namespace *pmig_get_ipc_ns(struct ipc_namespace *ns);
struct pid *pmig_get_pid(struct pid *pid);
bool pmig_cpu_timer_enqueue(struct timerqueue_head *head, struct cpu_timer *timer);
bool pmig_cpu_timer_dequeue(struct cpu_timer *timer);
struct task_struct *pmig___next_thread(struct task_struct *task);
bool pmig_task_sigpending(struct task_struct *task);
bool pmig_fatal_signal_pending(struct task_struct *task);
unsigned int pmig_jiffies_to_msecs(unsigned long ticks);
unsigned long pmig_read_once_nocheck(const unsigned long *word);
unsigned int pmig_nr_cpu_ids(void);
bool pmig_cpu_possible(unsigned int cpu);
unsigned int pmig_num_possible_cpus(void);
unsigned int pmig_cpumask_first(const struct cpumask *mask);
void *pmig_per_cpu_ptr(void __percpu *pointer, unsigned int cpu);
bool pmig_ref_is_percpu(struct percpu_ref *ref, unsigned long __percpu **counters);
bool pmig_percpu_ref_tryget_live(struct percpu_ref *ref);
void pmig_percpu_ref_put(struct percpu_ref *ref);
void *pmig_folio_address(const struct folio *folio);
bool pmig_page_is_compound(const struct page *page);
unsigned long pmig_page_size(struct page *page);
pgoff_t pmig_page_pgoff(const struct page *page);
const char *pmig_release(void);
const char *pmig_version(void);
bool pmig_fault_is_due(void);
bool pmig_module_try_get(void);
u64 pmig_local_clock(void);
void pmig_lock_stats(struct task_struct *task);
void pmig_unlock_stats(struct task_struct *task);

/* What the `kernel` crate has only in some series. */
unsigned long pmig_spin_lock_irqsave(spinlock_t *lock);
void pmig_spin_unlock_irqrestore(spinlock_t *lock, unsigned long flags);
struct sk_buff *pmig_genlmsg_new(size_t payload, gfp_t flags);
void pmig_genlmsg_end(struct sk_buff *skb, void *header);
void pmig_genlmsg_cancel(struct sk_buff *skb, void *header);
int pmig_genlmsg_multicast(const struct genl_family *family, struct sk_buff *skb, u32 port, unsigned int group, gfp_t flags);
void *pmig_page_address(const struct page *page);
void pmig_INIT_LIST_HEAD(struct list_head *list);
void pmig_atomic64_add(s64 value, atomic64_t *place);
s64 pmig_atomic64_read(const atomic64_t *place);
void pmig_atomic64_set(atomic64_t *place, s64 value);
void pmig_atomic64_sub(s64 value, atomic64_t *place);
bool pmig_atomic_add_unless(atomic_t *place, int value, int unless);
bool pmig_atomic_dec_and_test(atomic_t *place);
int pmig_atomic_dec_return(atomic_t *place);
void pmig_atomic_inc(atomic_t *place);
bool pmig_atomic_inc_not_zero(atomic_t *place);
bool pmig_atomic_inc_unless_negative(atomic_t *place);
void pmig_atomic_or(int value, atomic_t *place);
int pmig_atomic_read(const atomic_t *place);
void pmig_atomic_set(atomic_t *place, int value);
bool pmig_atomic_try_cmpxchg(atomic_t *place, int *old, int new);
void pmig_clear_bit(unsigned long bit, unsigned long *words);
struct user_namespace *pmig_current_user_ns(void);
void pmig_fsleep(unsigned long microseconds);
void pmig_cond_resched(void);
const struct cred *pmig_get_cred(const struct cred *cred);
struct file *pmig_get_file(struct file *file);
void pmig_hrtimer_start(struct hrtimer *timer, ktime_t time, enum hrtimer_mode mode);
u64 pmig_hrtimer_forward_now(struct hrtimer *timer, ktime_t interval);
void pmig_init_completion(struct completion *completion);
void pmig_init_wait(struct wait_queue_entry *entry);
ktime_t pmig_ktime_get_boottime(void);
ktime_t pmig_ktime_get_real(void);
void pmig_list_add_tail(struct list_head *entry, struct list_head *head);
bool pmig_mmap_read_trylock(struct mm_struct *mm);
void pmig_mmap_read_unlock(struct mm_struct *mm);
void pmig_mmdrop(struct mm_struct *mm);
void pmig_mmget(struct mm_struct *mm);
void pmig_mmgrab(struct mm_struct *mm);
int pmig_mutex_trylock(struct mutex *lock);
void pmig_put_cred(const struct cred *cred);
struct rb_node *pmig_rb_last(const struct rb_root *root);
void pmig_rcu_read_lock(void);
void pmig_rcu_read_unlock(void);
void pmig_refcount_set(refcount_t *count, int value);
void pmig_set_bit(unsigned long bit, unsigned long *words);
void pmig_smp_mb(void);
void pmig_smp_rmb(void);
int pmig_xa_err(void *entry);
void pmig_xa_lock(struct xarray *array);
void pmig_xa_unlock(struct xarray *array);
int pmig_print(const char *format, int length, const char *text);
void pmig_hrtimer_setup(struct hrtimer *timer, enum hrtimer_restart (*function)(struct hrtimer *));
void pmig_init_waitqueue_head(struct wait_queue_head *queue);
void pmig_poll_wait(struct file *file, struct wait_queue_head *queue, struct poll_table_struct *table);
bool pmig_inode_is_open_for_write(struct inode *inode);
int pmig_fsnotify_add_inode_mark(struct fsnotify_mark *mark, struct inode *inode);

/* What io_uring wakes pollers with (io_poll_wq_wake()). */
enum pmig_poll {
	PMIG_POLL_RING_READY = (__force unsigned int)(EPOLL_URING_WAKE | EPOLLIN),
};

#endif
