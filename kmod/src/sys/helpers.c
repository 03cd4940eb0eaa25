// SPDX-License-Identifier: GPL-2.0
/* See helpers.h. */

#include <linux/completion.h>
#include <linux/cred.h>
#include <linux/delay.h>
#include <linux/filelock.h>
#include <linux/filter.h>
#include <linux/hugetlb.h>
#include <linux/ipc_namespace.h>
#include <linux/module.h>
#include <linux/pagemap.h>
#include <linux/pipe_fs_i.h>
#include <linux/posix-timers.h>
#include <linux/rseq.h>
#include <linux/sched/clock.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/user_namespace.h>
#include <linux/utsname.h>

#include <../kernel/futex/futex.h>

#include "helpers.h"

/* `pmig_wire::thread::Restart` defines these values. A kernel with others needs a translation in kx/compat. */
static_assert(FLAGS_SIZE_32 == 0x2 && FLAGS_SHARED == 0x10 && FLAGS_CLOCKRT == 0x20 && FLAGS_HAS_TIMEOUT == 0x40);
static_assert(TT_NONE == 0 && TT_NATIVE == 1);

/* A work that a stopped task keeps is freed by kfree(), which has another type than a work's function (kx/park.rs). */
static_assert(!IS_ENABLED(CONFIG_CFI) && !IS_ENABLED(CONFIG_CFI_CLANG));

unsigned long *pmig_mm_flags(struct mm_struct *mm)
{
	return (unsigned long *)&mm->PMIG_MM_FLAGS;
}

unsigned long pmig_mm_def_flags(struct mm_struct *mm)
{
	return READ_ONCE(mm->def_flags);
}

spinlock_t *pmig_fs_lock(struct fs_struct *fs)
{
	return &fs->PMIG_FS_LOCK;
}

struct robust_list_head __user **pmig_robust_list(struct task_struct *task)
{
	return &task->PMIG_ROBUST_LIST;
}

bool pmig_inode_is_linkable(struct inode *inode)
{
	return READ_ONCE(inode->PMIG_INODE_STATE) & I_LINKABLE;
}

bool pmig_task_on_cpu(struct task_struct *task)
{
	return smp_load_acquire(&task->on_cpu);
}

const struct path *pmig_file_path(struct file *file)
{
	return &file->f_path;
}

const char *pmig_dentry_name(struct dentry *dentry)
{
	return READ_ONCE(dentry->d_name.name);
}

unsigned int *pmig_pipe_head(void *pipe)
{
	return &((struct pipe_inode_info *)pipe)->head;
}

unsigned int *pmig_pipe_tail(void *pipe)
{
	return &((struct pipe_inode_info *)pipe)->tail;
}

struct pt_regs *pmig_task_pt_regs(struct task_struct *task)
{
	return task_pt_regs(task);
}

bool pmig_task_is_runnable(struct task_struct *task)
{
	return task_is_runnable(task);
}

struct fpu *pmig_x86_task_fpu(struct task_struct *task)
{
	return PMIG_TASK_FPU(task);
}

#ifdef HAS_RSEQ_DATA
void pmig_rseq_force_update(void)
{
	rseq_force_update();
}
#else
void pmig_rseq_preempt(void)
{
	scoped_guard(irq)
		rseq_preempt(current);
}
#endif

const struct cred *pmig_override_creds(const struct cred *cred)
{
	return override_creds(cred);
}

void pmig_revert_creds(const struct cred *cred)
{
	revert_creds(cred);
}

struct user_namespace *pmig_get_user_ns(struct user_namespace *ns)
{
	return get_user_ns(ns);
}

#ifdef HAS_MM_CPUS_ALLOWED
void pmig_mm_set_cpus_allowed(struct mm_struct *mm, const struct cpumask *mask)
{
	scoped_guard(irqsave)
		mm_set_cpus_allowed(mm, mask);
}
#endif

#ifdef HAS_ACTIVE_NAMESPACES
/* bindgen leaves out the members of the anonymous struct ns_tree. */
atomic_t *pmig_ns_ref_active(struct ns_common *ns)
{
	return &ns->__ns_ref_active;
}
#endif

u32 pmig_bpf_prog_run_pin_on_cpu(const struct bpf_prog *prog, const void *context)
{
	return bpf_prog_run_pin_on_cpu(prog, context);
}

#ifdef CONFIG_LOCKDEP
/*
 * A lockdep class for locks that outlive this module. Unloading it zaps the classes whose key or name is in its image,
 * so both are on the heap. They are never freed; lockdep's table of keys points to them.
 */
struct lasting_class {
	struct lock_class_key key;
	char name[32];
};

static struct lasting_class *lasting_class(struct lasting_class **slot, const char *name)
{
	static DEFINE_MUTEX(slots_lock);

	guard(mutex)(&slots_lock);
	if (!*slot) {
		*slot = kzalloc(sizeof(**slot), GFP_KERNEL | __GFP_NOFAIL);
		strscpy((*slot)->name, name);
		lockdep_register_key(&(*slot)->key);
	}
	return *slot;
}

/* One class for each call site and load of the module. May sleep. */
#define set_lasting_class(lock, text)						\
	do {									\
		static struct lasting_class *slot;				\
		struct lasting_class *class = lasting_class(&slot, text);	\
										\
		lockdep_set_class_and_name(lock, &class->key, class->name);	\
	} while (0)
#else
#define set_lasting_class(lock, text) do { } while (0)
#endif

void pmig_init_filter_locks(struct mutex *mutex, wait_queue_head_t *queue)
{
	mutex_init(mutex);
	set_lasting_class(mutex, "&sfilter->notify_lock");
	init_waitqueue_head(queue);
	set_lasting_class(&queue->lock, "&sfilter->wqh");
}

void pmig_init_undo_list_lock(spinlock_t *lock)
{
	spin_lock_init(lock);
	set_lasting_class(lock, "&undo_list->lock");
}

int pmig_task_nice(struct task_struct *task)
{
	return task_nice(task);
}

bool pmig_restore_sigmask(struct task_struct *task)
{
	return task->restore_sigmask;
}

void pmig_set_restore_sigmask(struct task_struct *task, bool on)
{
	task->restore_sigmask = on;
}

void pmig_reinit_completion(struct completion *completion)
{
	reinit_completion(completion);
}

void pmig_module_get(void)
{
	__module_get(THIS_MODULE);
}

void pmig_module_put(void)
{
	module_put(THIS_MODULE);
}

void pmig_spin_lock_nested(spinlock_t *lock)
{
	spin_lock_nested(lock, SINGLE_DEPTH_NESTING);
}

unsigned long pmig_raw_spin_lock_irqsave_nested(raw_spinlock_t *lock, int subclass)
{
	unsigned long flags;

	raw_spin_lock_irqsave_nested(lock, flags, subclass);
	return flags;
}

void pmig_raw_spin_unlock_irqrestore(raw_spinlock_t *lock, unsigned long flags)
{
	raw_spin_unlock_irqrestore(lock, flags);
}

void pmig_read_lock(rwlock_t *lock)
{
	read_lock(lock);
}

void pmig_read_unlock(rwlock_t *lock)
{
	read_unlock(lock);
}

void pmig_mutex_lock_nested(struct mutex *lock)
{
	mutex_lock_nested(lock, SINGLE_DEPTH_NESTING);
}

bool pmig_list_empty_careful(const struct list_head *head)
{
	return list_empty_careful(head);
}

void pmig_hlist_del(struct hlist_node *node)
{
	hlist_del(node);
}

void pmig_hlist_add_head(struct hlist_node *node, struct hlist_head *head)
{
	hlist_add_head(node, head);
}

void pmig_list_move_tail(struct list_head *entry, struct list_head *head)
{
	list_move_tail(entry, head);
}

unsigned long pmig_get_mm_hiwater_rss(struct mm_struct *mm)
{
	return get_mm_hiwater_rss(mm);
}

void pmig_put_page(struct page *page)
{
	put_page(page);
}

bool pmig_page_is_anonymous(struct page *page)
{
	return PageAnon(page);
}

bool pmig_page_is_pinned(struct page *page)
{
	return folio_maybe_dma_pinned(page_folio(page));
}

struct folio *pmig_filemap_get_folio(struct address_space *mapping, pgoff_t index)
{
	return filemap_get_folio(mapping, index);
}

void pmig_folio_lock(struct folio *folio)
{
	folio_lock(folio);
}

bool pmig_folio_test_uptodate(const struct folio *folio)
{
	return folio_test_uptodate(folio);
}

bool pmig_folio_test_dirty(const struct folio *folio)
{
	return folio_test_dirty(folio);
}

void pmig_folio_clear_dirty(struct folio *folio)
{
	folio_clear_dirty(folio);
}

unsigned int pmig_file_page_shift(struct file *file)
{
	return is_file_hugepages(file) ? huge_page_shift(hstate_file(file)) : 0;
}

const struct path *pmig_file_user_path(struct file *file)
{
	return file_user_path(file);
}

unsigned long pmig_file_count(struct file *file)
{
	return file_count(file);
}

bool pmig_d_unlinked(struct dentry *dentry)
{
	return d_unlinked(dentry);
}

u64 pmig_encode_dev(dev_t device)
{
	return new_encode_dev(device);
}

struct file_lock_context *pmig_locks_inode_context(struct inode *inode)
{
	return locks_inode_context(inode);
}

const struct genl_info *pmig_genl_info_dump(struct netlink_callback *cb)
{
	return genl_info_dump(cb);
}

struct sock *pmig_netlink_sock(struct sk_buff *skb)
{
	return NETLINK_CB(skb).sk;
}

struct ipc_namespace *pmig_get_ipc_ns(struct ipc_namespace *ns)
{
	return get_ipc_ns(ns);
}

struct pid *pmig_get_pid(struct pid *pid)
{
	return get_pid(pid);
}

bool pmig_cpu_timer_enqueue(struct timerqueue_head *head, struct cpu_timer *timer)
{
	return cpu_timer_enqueue(head, timer);
}

bool pmig_cpu_timer_dequeue(struct cpu_timer *timer)
{
	return cpu_timer_dequeue(timer);
}

struct task_struct *pmig___next_thread(struct task_struct *task)
{
	return __next_thread(task);
}

bool pmig_task_sigpending(struct task_struct *task)
{
	return task_sigpending(task);
}

bool pmig_fatal_signal_pending(struct task_struct *task)
{
	return fatal_signal_pending(task);
}

unsigned int pmig_jiffies_to_msecs(unsigned long ticks)
{
	return jiffies_to_msecs(ticks);
}

unsigned long pmig_read_once_nocheck(const unsigned long *word)
{
	return READ_ONCE_NOCHECK(*word);
}

unsigned int pmig_nr_cpu_ids(void)
{
	return nr_cpu_ids;
}

bool pmig_cpu_possible(unsigned int cpu)
{
	return cpu_possible(cpu);
}

unsigned int pmig_num_possible_cpus(void)
{
	return num_possible_cpus();
}

unsigned int pmig_cpumask_first(const struct cpumask *mask)
{
	return cpumask_first(mask);
}

void *pmig_per_cpu_ptr(void __percpu *pointer, unsigned int cpu)
{
	return per_cpu_ptr(pointer, cpu);
}

bool pmig_ref_is_percpu(struct percpu_ref *ref, unsigned long __percpu **counters)
{
	return __ref_is_percpu(ref, counters);
}

bool pmig_percpu_ref_tryget_live(struct percpu_ref *ref)
{
	return percpu_ref_tryget_live(ref);
}

void pmig_percpu_ref_put(struct percpu_ref *ref)
{
	percpu_ref_put(ref);
}

void *pmig_folio_address(const struct folio *folio)
{
	return folio_address(folio);
}

bool pmig_page_is_compound(const struct page *page)
{
	return PageCompound(page);
}

unsigned long pmig_page_size(struct page *page)
{
	return page_size(page);
}

pgoff_t pmig_page_pgoff(const struct page *page)
{
	return page_pgoff(page_folio(page), page);
}

const char *pmig_release(void)
{
	return init_utsname()->release;
}

/* Parameters that the `module!` macro declares cannot be changed once the module is loaded (rust/macros/module.rs). */
static atomic_t fail_nth;
module_param_named(fail_nth, fail_nth.counter, int, 0600);
MODULE_PARM_DESC(fail_nth, "For tests: so many fault points from now, one fails");

bool pmig_fault_is_due(void)
{
	return atomic_dec_if_positive(&fail_nth) == 0;
}

bool pmig_module_try_get(void)
{
	return try_module_get(THIS_MODULE);
}

u64 pmig_local_clock(void)
{
	return local_clock();
}

void pmig_lock_stats(struct task_struct *task)
{
	write_seqlock_irq(&task->signal->stats_lock);
}

void pmig_unlock_stats(struct task_struct *task)
{
	write_sequnlock_irq(&task->signal->stats_lock);
}

unsigned long pmig_spin_lock_irqsave(spinlock_t *lock)
{
	unsigned long flags;

	spin_lock_irqsave(lock, flags);
	return flags;
}

void pmig_spin_unlock_irqrestore(spinlock_t *lock, unsigned long flags)
{
	spin_unlock_irqrestore(lock, flags);
}

struct sk_buff *pmig_genlmsg_new(size_t payload, gfp_t flags)
{
	return genlmsg_new(payload, flags);
}

void pmig_genlmsg_end(struct sk_buff *skb, void *header)
{
	genlmsg_end(skb, header);
}

void pmig_genlmsg_cancel(struct sk_buff *skb, void *header)
{
	genlmsg_cancel(skb, header);
}

int pmig_genlmsg_multicast(const struct genl_family *family, struct sk_buff *skb, u32 port, unsigned int group, gfp_t flags)
{
	return genlmsg_multicast(family, skb, port, group, flags);
}

void *pmig_page_address(const struct page *page)
{
	return page_address(page);
}

void pmig_INIT_LIST_HEAD(struct list_head *list)
{
	INIT_LIST_HEAD(list);
}

void pmig_atomic64_add(s64 value, atomic64_t *place)
{
	atomic64_add(value, place);
}

s64 pmig_atomic64_read(const atomic64_t *place)
{
	return atomic64_read(place);
}

void pmig_atomic64_set(atomic64_t *place, s64 value)
{
	atomic64_set(place, value);
}

void pmig_atomic64_sub(s64 value, atomic64_t *place)
{
	atomic64_sub(value, place);
}

bool pmig_atomic_add_unless(atomic_t *place, int value, int unless)
{
	return atomic_add_unless(place, value, unless);
}

bool pmig_atomic_dec_and_test(atomic_t *place)
{
	return atomic_dec_and_test(place);
}

int pmig_atomic_dec_return(atomic_t *place)
{
	return atomic_dec_return(place);
}

void pmig_atomic_inc(atomic_t *place)
{
	atomic_inc(place);
}

bool pmig_atomic_inc_not_zero(atomic_t *place)
{
	return atomic_inc_not_zero(place);
}

bool pmig_atomic_inc_unless_negative(atomic_t *place)
{
	return atomic_inc_unless_negative(place);
}

void pmig_atomic_or(int value, atomic_t *place)
{
	atomic_or(value, place);
}

int pmig_atomic_read(const atomic_t *place)
{
	return atomic_read(place);
}

void pmig_atomic_set(atomic_t *place, int value)
{
	atomic_set(place, value);
}

bool pmig_atomic_try_cmpxchg(atomic_t *place, int *old, int new)
{
	return atomic_try_cmpxchg(place, old, new);
}

void pmig_clear_bit(unsigned long bit, unsigned long *words)
{
	clear_bit(bit, words);
}

struct user_namespace *pmig_current_user_ns(void)
{
	return current_user_ns();
}

void pmig_fsleep(unsigned long microseconds)
{
	fsleep(microseconds);
}

void pmig_cond_resched(void)
{
	cond_resched();
}

const struct cred *pmig_get_cred(const struct cred *cred)
{
	return get_cred(cred);
}

struct file *pmig_get_file(struct file *file)
{
	return get_file(file);
}

void pmig_hrtimer_start(struct hrtimer *timer, ktime_t time, enum hrtimer_mode mode)
{
	hrtimer_start(timer, time, mode);
}

u64 pmig_hrtimer_forward_now(struct hrtimer *timer, ktime_t interval)
{
	return hrtimer_forward_now(timer, interval);
}

void pmig_init_completion(struct completion *completion)
{
	init_completion(completion);
}

void pmig_init_wait(struct wait_queue_entry *entry)
{
	init_wait(entry);
}

ktime_t pmig_ktime_get_boottime(void)
{
	return ktime_get_boottime();
}

ktime_t pmig_ktime_get_real(void)
{
	return ktime_get_real();
}

void pmig_list_add_tail(struct list_head *entry, struct list_head *head)
{
	list_add_tail(entry, head);
}

bool pmig_mmap_read_trylock(struct mm_struct *mm)
{
	return mmap_read_trylock(mm);
}

void pmig_mmap_read_unlock(struct mm_struct *mm)
{
	mmap_read_unlock(mm);
}

void pmig_mmdrop(struct mm_struct *mm)
{
	mmdrop(mm);
}

void pmig_mmget(struct mm_struct *mm)
{
	mmget(mm);
}

void pmig_mmgrab(struct mm_struct *mm)
{
	mmgrab(mm);
}

int pmig_mutex_trylock(struct mutex *lock)
{
	return mutex_trylock(lock);
}

void pmig_put_cred(const struct cred *cred)
{
	put_cred(cred);
}

struct rb_node *pmig_rb_last(const struct rb_root *root)
{
	return rb_last(root);
}

void pmig_rcu_read_lock(void)
{
	rcu_read_lock();
}

void pmig_rcu_read_unlock(void)
{
	rcu_read_unlock();
}

void pmig_refcount_set(refcount_t *count, int value)
{
	refcount_set(count, value);
}

void pmig_set_bit(unsigned long bit, unsigned long *words)
{
	set_bit(bit, words);
}

void pmig_smp_mb(void)
{
	smp_mb();
}

void pmig_smp_rmb(void)
{
	smp_rmb();
}

int pmig_xa_err(void *entry)
{
	return xa_err(entry);
}

void pmig_xa_lock(struct xarray *array)
{
	xa_lock(array);
}

void pmig_xa_unlock(struct xarray *array)
{
	xa_unlock(array);
}

int pmig_print(const char *format, int length, const char *text)
{
	return _printk(format, length, text);
}

void pmig_hrtimer_setup(struct hrtimer *timer, enum hrtimer_restart (*function)(struct hrtimer *))
{
	hrtimer_setup(timer, function, CLOCK_MONOTONIC, HRTIMER_MODE_REL);
}

void pmig_init_waitqueue_head(struct wait_queue_head *queue)
{
	init_waitqueue_head(queue);
}

void pmig_poll_wait(struct file *file, struct wait_queue_head *queue, struct poll_table_struct *table)
{
	poll_wait(file, queue, table);
}

bool pmig_inode_is_open_for_write(struct inode *inode)
{
	return inode_is_open_for_write(inode);
}

int pmig_fsnotify_add_inode_mark(struct fsnotify_mark *mark, struct inode *inode)
{
	return fsnotify_add_inode_mark(mark, inode, 0);
}
