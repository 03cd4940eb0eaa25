// SPDX-License-Identifier: GPL-2.0
/*
 * What tasks have in common: see helpers.h. clone() gives it to a new task (copy_files(), copy_fs(), copy_sighand() and copy_mm()
 * of kernel/fork.c). Here a task that is there already gets descriptors and directories, in its own context.
 *
 * Memory and signal actions it gets from one that was made for that, which gets its own instead: so whatever counts the users of
 * either stays right, and both are freed by the kernel.
 */

#include <linux/cred.h>
#include <linux/fdtable.h>
#include <linux/fs_struct.h>
#include <linux/mm_types.h>
#include <linux/nsproxy.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>

#include "helpers.h"

unsigned int pmig_task_files_users(struct task_struct *task)
{
	unsigned int users = 0;

	task_lock(task);
	if (task->files)
		users = atomic_read(&task->files->count);
	task_unlock(task);
	return users;
}

int pmig_take_files(struct task_struct *first)
{
	int error = -EBUSY;

	task_lock(current);
	/* put_files_struct() is not exported, and not needed as long as somebody else has the old table. */
	if (atomic_add_unless(&current->files->count, -1, 1)) {
		atomic_inc(&first->files->count);
		current->files = first->files;
		error = 0;
	}
	task_unlock(current);
	return error;
}

int pmig_take_fs(struct task_struct *first)
{
	struct fs_struct *old = current->fs, *shared = first->fs;
	bool is_last;

	/* As clone() and setns() have it: else one of them could change the other's root to a mount that it cannot reach. */
	if (first->nsproxy->mnt_ns != current->nsproxy->mnt_ns || task_cred_xxx(first, user_ns) != current_user_ns())
		return -EINVAL;
	task_lock(current);
	/* The same is true of free_fs_struct(). */
	read_seqlock_excl(&old->seq);
	is_last = old->users == 1;
	if (!is_last)
		old->users--;
	read_sequnlock_excl(&old->seq);
	if (!is_last) {
		read_seqlock_excl(&shared->seq);
		shared->users++;
		read_sequnlock_excl(&shared->seq);
		current->real_fs = shared;
		current->fs = shared;
	}
	task_unlock(current);
	return is_last ? -EBUSY : 0;
}

int pmig_exchange_actions(struct task_struct **some, struct task_struct **others, unsigned int count)
{
	struct sighand_struct *own = some[0]->sighand, *shared = others[0]->sighand;
	unsigned int i, j;

	if (own == shared || some[0]->mm == others[0]->mm)
		return -EINVAL;
	for (i = 0; i < count; i++) {
		if (some[i]->sighand != own || some[i]->signal != some[0]->signal || others[i]->mm != others[0]->mm)
			return -EINVAL;
		/* A task that came twice would be exchanged with one that has the same memory by then. */
		for (j = 0; j < i; j++)
			if (some[j] == some[i] || others[j] == others[i])
				return -EINVAL;
	}
	if (refcount_read(&shared->count) == 1)
		return 0;
	for (i = 0; i < count; i++)
		if (others[i]->sighand != shared)
			return -EINVAL;
	/*
	 * Whoever locks the actions of a task looks whether it still has them (lock_task_sighand()). Only who tells a parent of the end
	 * of a child does not (do_notify_parent()), and none of theirs ends now unless somebody kills it.
	 */
	spin_lock_irq(&own->siglock);
	spin_lock_nested(&shared->siglock, SINGLE_DEPTH_NESTING);
	for (i = 0; i < count; i++) {
		rcu_assign_pointer(some[i]->sighand, shared);
		rcu_assign_pointer(others[i]->sighand, own);
	}
	spin_unlock(&shared->siglock);
	spin_unlock_irq(&own->siglock);
	return 0;
}

bool pmig_exchange_memory(struct task_struct *one, struct task_struct *other)
{
	struct mm_struct *own, *shared;
	bool asleep;

	/* The scheduler locks two tasks in this order (migrate_swap_stop(), kernel/sched/core.c). */
	if (one > other)
		swap(one, other);
	own = one->mm;
	shared = other->mm;
	/* Whoever looks for all users of a memory has its mutex (kernel/sched/core.c). */
	mutex_lock(&own->mm_cid.mutex);
	mutex_lock_nested(&shared->mm_cid.mutex, SINGLE_DEPTH_NESTING);
	task_lock(one);
	spin_lock_nested(&other->alloc_lock, SINGLE_DEPTH_NESTING);
	/* Nobody begins to wake them now. The CPU that they come back to loads the memory that they have then (context_switch()). */
	raw_spin_lock_irq(&one->pi_lock);
	raw_spin_lock_nested(&other->pi_lock, SINGLE_DEPTH_NESTING);
	asleep = !pmig_task_is_awake(one) && !pmig_task_is_awake(other);
	if (asleep) {
		one->mm = one->active_mm = shared;
		other->mm = other->active_mm = own;
		if (own->owner == one)
			own->owner = other;
		if (shared->owner == other)
			shared->owner = one;
		hlist_del(&one->mm_cid.node);
		hlist_del(&other->mm_cid.node);
		swap(one->mm_cid, other->mm_cid);
		hlist_add_head(&one->mm_cid.node, &shared->mm_cid.user_list);
		hlist_add_head(&other->mm_cid.node, &own->mm_cid.user_list);
		swap(one->sched_cache_grp, other->sched_cache_grp);
		/* Whether it may be dumped: all tasks with a memory have that in common (copy_exec_state()). */
		swap(one->exec_state, other->exec_state);
	}
	raw_spin_unlock(&other->pi_lock);
	raw_spin_unlock_irq(&one->pi_lock);
	spin_unlock(&other->alloc_lock);
	task_unlock(one);
	mutex_unlock(&shared->mm_cid.mutex);
	mutex_unlock(&own->mm_cid.mutex);
	return asleep;
}
