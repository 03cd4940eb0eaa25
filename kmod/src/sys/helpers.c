// SPDX-License-Identifier: GPL-2.0
/* See helpers.h. */

#include <linux/completion.h>
#include <linux/crc32.h>
#include <linux/cred.h>
#include <linux/hrtimer.h>
#include <linux/iocontext.h>
#include <linux/ioprio.h>
#include <linux/ipc_namespace.h>
#include <linux/key.h>
#include <linux/module.h>
#include <linux/pagemap.h>
#include <linux/posix-timers.h>
#include <linux/sched/clock.h>
#include <linux/sched/exec_state.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/sched/task_stack.h>
#include <linux/string.h>
#include <linux/utsname.h>

#include "helpers.h"

/* A work that a stopped task keeps is freed by kfree(), which has another type than a work's function (kx/park.rs). */
static_assert(!IS_ENABLED(CONFIG_CFI) && !IS_ENABLED(CONFIG_CFI_CLANG));

struct task_struct *pmig_next_thread(struct task_struct *task)
{
	do
		task = __next_thread(task);
	while (task && task->flags & PF_IO_WORKER);
	return task;
}

struct task_struct *pmig_next_process(struct task_struct *task)
{
	return next_task(task);
}

struct task_struct *pmig_first_alive(struct task_struct *task)
{
	struct task_struct *thread;

	for_each_thread(task, thread)
		if (!(thread->flags & (PF_EXITING | PF_IO_WORKER)))
			return thread;
	return NULL;
}

bool pmig_pid_alive(struct task_struct *task)
{
	return pid_alive(task);
}

struct pt_regs *pmig_task_pt_regs(struct task_struct *task)
{
	return task_pt_regs(task);
}

/*
 * The number of the system call that a task that may run has made last, or -1. Only a hint: the task may give up its stack
 * at any time.
 */
long pmig_task_last_call(struct task_struct *task)
{
	unsigned long call;

	if (copy_from_kernel_nofault(&call, &task_pt_regs(task)->orig_ax, sizeof(call)))
		return -1;
	return (int)call;
}

/*
 * Whether a task has a CPU, or waits for one. One that is woken is marked first, and another CPU may queue it later
 * (ttwu_queue_wakelist(), kernel/sched/core.c). One that goes to sleep leaves the queue first, then the CPU.
 */
bool pmig_task_is_awake(struct task_struct *task)
{
	bool woken = READ_ONCE(task->__state) == TASK_WAKING;
	bool queued;

	smp_rmb();
	queued = task_is_runnable(task);
	smp_rmb();
	return woken || queued || smp_load_acquire(&task->on_cpu);
}

bool pmig_task_is_stopped(struct task_struct *task)
{
	return task_is_stopped(task);
}

int pmig_task_nice(struct task_struct *task)
{
	return task_nice(task);
}

bool pmig_task_no_new_privs(struct task_struct *task)
{
	return task_no_new_privs(task);
}

bool pmig_task_is_tracer(struct task_struct *task)
{
	return !list_empty_careful(&task->ptraced);
}

bool pmig_restore_sigmask(struct task_struct *task)
{
	return task->restore_sigmask;
}

void pmig_set_restore_sigmask(struct task_struct *task, bool on)
{
	task->restore_sigmask = on;
}

void pmig_lock_siglock(struct task_struct *task)
{
	spin_lock_irq(&task->sighand->siglock);
}

void pmig_unlock_siglock(struct task_struct *task)
{
	spin_unlock_irq(&task->sighand->siglock);
}

void pmig_set_notify_signal(void)
{
	set_thread_flag(TIF_NOTIFY_SIGNAL);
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

unsigned int pmig_task_dumpable(struct task_struct *task)
{
	struct task_exec_state *state;
	unsigned int dumpable = 0;

	rcu_read_lock();
	state = rcu_dereference(task->exec_state);
	if (state)
		dumpable = READ_ONCE(state->dumpable);
	rcu_read_unlock();
	return dumpable;
}

void pmig_task_set_dumpable(struct task_struct *task, unsigned int value)
{
	struct task_exec_state *state;

	rcu_read_lock();
	state = rcu_dereference(task->exec_state);
	if (state)
		WRITE_ONCE(state->dumpable, value);
	rcu_read_unlock();
}

void pmig_list_move_tail(struct list_head *entry, struct list_head *head)
{
	list_move_tail(entry, head);
}

#ifdef CONFIG_SECURITY
/*
 * How much of a credentials' LSM blob is known to have been asked for: it is made by kzalloc() with the sum of what the
 * modules want, in words (security/security.c), and that sum is not exported. What the allocator added is not compared.
 */
static size_t pmig_lsm_blob_size(const void *blob)
{
	static const unsigned short buckets[] = { 128, 96, 64, 32, 16 };
	size_t size = ksize(blob), i;

	for (i = 0; i + 1 < ARRAY_SIZE(buckets); i++)
		if (size >= buckets[i])
			return buckets[i + 1] + sizeof(long);
	return size >= 16 ? 16 : sizeof(long);
}
#endif

/* As install_process_keyring_to_cred() in security/keys/process_keys.c leaves it. */
bool pmig_keyring_is_fresh(const struct key *keyring)
{
	return !keyring->keys.nr_leaves_on_tree && !keyring->restrict_link && !key_validate(keyring) &&
	       keyring->perm == (KEY_POS_ALL | KEY_USR_VIEW) && keyring->expiry == TIME64_MAX;
}

/* Whether a security module that pmig knows nothing of has something to say about a task that it has not about pmig. */
bool pmig_task_is_confined(struct task_struct *task, size_t landlock_bytes)
{
	bool differs = false;
#ifdef CONFIG_SECURITY
	const void *theirs, *ours = current_cred()->security;
	size_t size, known, end;
	u32 place;

	rcu_read_lock();
	theirs = __task_cred(task)->security;
	if (theirs && ours) {
		size = min(pmig_lsm_blob_size(theirs), pmig_lsm_blob_size(ours));
		/* That of AppArmor moves. */
		known = pmig_label_place(&place) ? min_t(size_t, place, size) : size;
		end = min(known + sizeof(long), size);
		/* So does that of Landlock, which comes first. */
		landlock_bytes = min(landlock_bytes, known);
		differs = memcmp(theirs + landlock_bytes, ours + landlock_bytes, known - landlock_bytes) ||
			  memcmp(theirs + end, ours + end, size - end);
	} else {
		differs = theirs != ours;
	}
	rcu_read_unlock();
#endif
	return differs;
}

unsigned long pmig_task_io_context(struct task_struct *task, u32 *holders)
{
	unsigned long found = 0;
#ifdef CONFIG_BLOCK
	task_lock(task);
	if (task->io_context) {
		found = (unsigned long)task->io_context;
		*holders = atomic_read(&task->io_context->active_ref);
	}
	task_unlock(task);
#endif
	return found;
}

/* As __copy_io() and exit_io_context() of block/blk-ioc.c do it. */
int pmig_share_io_context(struct task_struct *task, struct task_struct *first)
{
#ifdef CONFIG_BLOCK
	struct io_context *shared, *old;
	int error;

	if (!READ_ONCE(first->io_context)) {
		/* This makes one. */
		error = set_task_ioprio(first, IOPRIO_DEFAULT);
		if (error)
			return error;
	}
	task_lock(first);
	shared = first->io_context;
	if (shared)
		atomic_inc(&shared->active_ref);
	task_unlock(first);
	if (!shared)
		return -ESRCH;
	task_lock(task);
	old = task->io_context;
	task->io_context = shared;
	task_unlock(task);
	if (old && atomic_dec_and_test(&old->active_ref))
		put_io_context(old);
	return 0;
#else
	return -EOPNOTSUPP;
#endif
}

bool pmig_task_has_perf_events(struct task_struct *task)
{
	return READ_ONCE(task->perf_event_ctxp) || !list_empty_careful(&task->perf_event_list);
}

struct ipc_namespace *pmig_get_ipc_ns(struct ipc_namespace *ns)
{
	return get_ipc_ns(ns);
}

struct pid *pmig_get_pid(struct pid *pid)
{
	return get_pid(pid);
}

bool pmig_posixtimer_valid(const struct k_itimer *timer)
{
	return posixtimer_valid(timer);
}

bool pmig_cpu_timer_enqueue(struct timerqueue_head *head, struct cpu_timer *timer)
{
	return cpu_timer_enqueue(head, timer);
}

bool pmig_cpu_timer_dequeue(struct cpu_timer *timer)
{
	return cpu_timer_dequeue(timer);
}

bool pmig_process_chooses_timer_ids(struct task_struct *leader)
{
	return leader->signal->timer_create_restore_ids;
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

unsigned long pmig_page_size(const struct page *page)
{
	return page_size(page);
}

pgoff_t pmig_page_pgoff(const struct page *page)
{
	return page_pgoff(page_folio(page), page);
}

s64 pmig_ktime_get_boottime(void)
{
	return ktime_get_boottime();
}

s64 pmig_ktime_get_real(void)
{
	return ktime_get_real();
}

const char *pmig_release(void)
{
	return init_utsname()->release;
}

u32 pmig_crc32(u32 seed, const void *data, size_t length)
{
	return crc32_le(seed, data, length);
}

void pmig_set_exit_addresses(unsigned long robust_list, unsigned long clear_child_tid)
{
	current->futex.robust_list = (struct robust_list_head __user *)robust_list;
	current->clear_child_tid = (int __user *)clear_child_tid;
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

void pmig_read_prev_cputime(struct prev_cputime *prev, u64 *user, u64 *system)
{
	guard(raw_spinlock_irqsave)(&prev->lock);
	*user = prev->utime;
	*system = prev->stime;
}

void pmig_set_prev_cputime(struct prev_cputime *prev, u64 user, u64 system)
{
	guard(raw_spinlock_irqsave)(&prev->lock);
	prev->utime = user;
	prev->stime = system;
}

/* What the scheduler has noted of the time at which something happened moves along: only differences count. */
void pmig_set_run_time(struct task_struct *task, u64 time)
{
	u64 change = time - task->se.sum_exec_runtime;

	task->se.sum_exec_runtime += change;
	task->se.prev_sum_exec_runtime += change;
#ifdef CONFIG_NUMA_BALANCING
	task->node_stamp += change;
	task->last_sum_exec_runtime += change;
#endif
}
