// SPDX-License-Identifier: GPL-2.0
/* NUMA policies: see helpers.h. */

#include <linux/mempolicy.h>
#include <linux/nodemask.h>
#include <linux/sched/task.h>
#include <linux/shmem_fs.h>

#include "helpers.h"

#ifdef CONFIG_NUMA
static bool pmig_read_policy(const struct mempolicy *policy, struct pmig_policy *read)
{
	bool by_user;

	if (!policy)
		return false;
	by_user = policy->flags & MPOL_USER_NODEMASK_FLAGS;
	read->mode = policy->mode;
	read->flags = policy->flags;
	read->home_node = policy->home_node;
	memcpy(read->nodes, by_user ? &policy->w.user_nodemask : &policy->nodes, sizeof(read->nodes));
	return true;
}
#endif

/* A policy of a task changes under its alloc_lock (mm/mempolicy.c). */
bool pmig_task_policy(struct task_struct *task, struct pmig_policy *read)
{
	bool found = false;
#ifdef CONFIG_NUMA
	task_lock(task);
	found = pmig_read_policy(task->mempolicy, read);
	task_unlock(task);
#endif
	return found;
}

/* A policy of a mapping changes under the mmap lock, held for writing. The caller holds it for reading. */
bool pmig_vma_policy(const struct vm_area_struct *vma, struct pmig_policy *read)
{
#ifdef CONFIG_NUMA
	return pmig_read_policy(vma->vm_policy, read);
#else
	return false;
#endif
}

/* tmpfs keeps policies with the inode (mm/shmem.c), for ranges of pages that do not overlap. */
bool pmig_file_policy(struct file *file, u64 from, u64 *start, u64 *end, struct pmig_policy *read)
{
	bool found = false;
#ifdef CONFIG_NUMA
	struct shared_policy *shared;
	struct sp_node *one, *first = NULL;
	struct rb_node *node;

	if (!shmem_mapping(file->f_mapping))
		return false;
	shared = &SHMEM_I(file->f_mapping->host)->policy;
	read_lock(&shared->lock);
	node = shared->root.rb_node;
	while (node) {
		one = rb_entry(node, struct sp_node, nd);
		if (one->end > from >> PAGE_SHIFT) {
			first = one;
			node = node->rb_left;
		} else {
			node = node->rb_right;
		}
	}
	if (first) {
		*start = (u64)first->start << PAGE_SHIFT;
		*end = (u64)first->end << PAGE_SHIFT;
		found = pmig_read_policy(first->policy, read);
	}
	read_unlock(&shared->lock);
#endif
	return found;
}
