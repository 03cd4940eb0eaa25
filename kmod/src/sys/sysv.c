// SPDX-License-Identifier: GPL-2.0
/*
 * System V shared memory, semaphores and messages: see helpers.h. What ipc/shm.c, ipc/sem.c and ipc/msg.c keep to themselves
 * is restated here and nowhere else, as it is in Linux 7.3.
 */

#include <linux/idr.h>
#include <linux/ipc.h>
#include <linux/ipc_namespace.h>
#include <linux/nsproxy.h>
#include <linux/pid.h>
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/uidgid.h>

#include "helpers.h"
#include "btf_generated.h"

struct shmid_kernel {
	struct kern_ipc_perm shm_perm;
	struct file *shm_file;
	unsigned long shm_nattch;
	unsigned long shm_segsz;
	time64_t shm_atim;
	time64_t shm_dtim;
	time64_t shm_ctim;
	struct pid *shm_cprid;
	struct pid *shm_lprid;
	struct ucounts *mlock_ucounts;
	struct task_struct *shm_creator;
	struct list_head shm_clist;
	struct ipc_namespace *ns;
};

struct sem {
	int semval;
	struct pid *sempid;
	spinlock_t lock;
	struct list_head pending_alter;
	struct list_head pending_const;
	time64_t sem_otime;
} ____cacheline_aligned_in_smp;

struct sem_array {
	struct kern_ipc_perm sem_perm;
	time64_t sem_ctime;
	struct list_head pending_alter;
	struct list_head pending_const;
	struct list_head list_id;
	int sem_nsems;
	int complex_count;
	unsigned int use_global_lock;
	struct sem sems[];
};

struct sem_undo {
	struct list_head list_proc;
	struct rcu_head rcu;
	struct sem_undo_list *ulp;
	struct list_head list_id;
	int semid;
	short semadj[];
};

struct sem_undo_list {
	refcount_t refcnt;
	spinlock_t lock;
	struct list_head list_proc;
};

struct msg_queue {
	struct kern_ipc_perm q_perm;
	time64_t q_stime;
	time64_t q_rtime;
	time64_t q_ctime;
	unsigned long q_cbytes;
	unsigned long q_qnum;
	unsigned long q_qbytes;
	struct pid *q_lspid;
	struct pid *q_lrpid;
	struct list_head q_messages;
	struct list_head q_receivers;
	struct list_head q_senders;
};

/* Every member that the kernel has is here, where the kernel has it: a new one, or one elsewhere, does not compile. */
#define PMIG_SAME_MEMBER(type, name, offset) static_assert(offsetof(struct type, name) == (offset));
PMIG_MEMBERS_OF_shmid_kernel(PMIG_SAME_MEMBER)
PMIG_MEMBERS_OF_sem(PMIG_SAME_MEMBER)
PMIG_MEMBERS_OF_sem_array(PMIG_SAME_MEMBER)
PMIG_MEMBERS_OF_sem_undo(PMIG_SAME_MEMBER)
PMIG_MEMBERS_OF_sem_undo_list(PMIG_SAME_MEMBER)
PMIG_MEMBERS_OF_msg_queue(PMIG_SAME_MEMBER)
static_assert(sizeof(struct shmid_kernel) == PMIG_SIZE_OF_shmid_kernel);
static_assert(sizeof(struct sem) == PMIG_SIZE_OF_sem);
static_assert(sizeof(struct sem_array) == PMIG_SIZE_OF_sem_array);
static_assert(sizeof(struct sem_undo) == PMIG_SIZE_OF_sem_undo);
static_assert(sizeof(struct sem_undo_list) == PMIG_SIZE_OF_sem_undo_list);
static_assert(sizeof(struct msg_queue) == PMIG_SIZE_OF_msg_queue);

/* A counted reference, none for a task that has exited. */
static struct ipc_namespace *pmig_get_ipc_namespace(struct task_struct *task)
{
	struct ipc_namespace *ns = NULL;

	task_lock(task);
	if (task->nsproxy)
		ns = get_ipc_ns(task->nsproxy->ipc_ns);
	task_unlock(task);
	return ns;
}

/* As get_undo_list() and copy_semundo() do it. */
int pmig_take_undo(struct task_struct *first)
{
	struct sem_undo_list *list = first->sysvsem.undo_list;

	if (current->sysvsem.undo_list)
		return -EBUSY;
	/* As clone() has it: exit_sem() looks the sets of the list up in the namespace of the last task. */
	if (first->nsproxy->ipc_ns != current->nsproxy->ipc_ns)
		return -EINVAL;
	if (!list) {
		list = kzalloc(sizeof(*list), GFP_KERNEL_ACCOUNT);
		if (!list)
			return -ENOMEM;
		spin_lock_init(&list->lock);
		refcount_set(&list->refcnt, 1);
		INIT_LIST_HEAD(&list->list_proc);
		first->sysvsem.undo_list = list;
	}
	refcount_inc(&list->refcnt);
	current->sysvsem.undo_list = list;
	return 0;
}

bool pmig_next_undo(struct task_struct *task, int *place, u32 *skip, struct pmig_undo *read, s16 *adjustments, u32 most)
{
	struct ipc_namespace *ns = pmig_get_ipc_namespace(task);
	struct kern_ipc_perm *perm;
	struct sem_array *set;
	struct sem_undo *undo;
	bool found = false;
	struct ipc_ids *ids;
	u32 index;

	if (!ns)
		return false;
	/* IPC_SEM_IDS of ipc/util.h. */
	ids = &ns->ids[0];
	down_read(&ids->rwsem);
	/* Nothing is added or removed while rwsem is held. */
	for (perm = idr_get_next(&ids->ipcs_idr, place); perm && !found; perm = idr_get_next(&ids->ipcs_idr, place)) {
		set = container_of(perm, struct sem_array, sem_perm);
		index = 0;
		/* Entries of list_id come and go under this lock (find_alloc_undo(), exit_sem()). */
		spin_lock(&perm->lock);
		list_for_each_entry(undo, &set->list_id, list_id) {
			if (index++ < *skip)
				continue;
			read->set = perm->id;
			read->owner = (unsigned long)undo->ulp;
			read->count = min_t(u32, set->sem_nsems, most);
			memcpy(adjustments, undo->semadj, read->count * sizeof(*adjustments));
			found = true;
			break;
		}
		spin_unlock(&perm->lock);
		if (found) {
			++*skip;
			break;
		}
		*skip = 0;
		++*place;
	}
	up_read(&ids->rwsem);
	put_ipc_ns(ns);
	return found;
}

/* Makes place hold the process with this number in ns, if there is one. */
static void pmig_set_pid(struct pid **place, u32 number, struct pid_namespace *ns)
{
	struct pid *old = *place;

	*place = number ? get_pid(find_pid_ns(number, ns)) : NULL;
	put_pid(old);
}

static void pmig_stamp_shm(struct kern_ipc_perm *perm, const struct pmig_ipc *from, struct pid_namespace *ns)
{
	struct shmid_kernel *segment = container_of(perm, struct shmid_kernel, shm_perm);

	segment->shm_ctim = from->changed;
	segment->shm_atim = from->times[0];
	segment->shm_dtim = from->times[1];
	pmig_set_pid(&segment->shm_cprid, from->pids[0], ns);
	pmig_set_pid(&segment->shm_lprid, from->pids[1], ns);
}

static void pmig_stamp_sem(struct kern_ipc_perm *perm, const struct pmig_ipc *from, struct pid_namespace *ns,
			   const u32 *pids, u32 count)
{
	struct sem_array *set = container_of(perm, struct sem_array, sem_perm);
	u32 index;

	set->sem_ctime = from->changed;
	for (index = 0; index < set->sem_nsems && index < count; index++) {
		struct sem *sem = &set->sems[index];

		spin_lock(&sem->lock);
		/* The latest of all is what is shown (get_semotime()). */
		sem->sem_otime = index ? 0 : from->times[0];
		pmig_set_pid(&sem->sempid, pids[index], ns);
		spin_unlock(&sem->lock);
	}
}

static void pmig_stamp_msg(struct kern_ipc_perm *perm, const struct pmig_ipc *from, struct pid_namespace *ns)
{
	struct msg_queue *queue = container_of(perm, struct msg_queue, q_perm);

	queue->q_ctime = from->changed;
	queue->q_stime = from->times[0];
	queue->q_rtime = from->times[1];
	pmig_set_pid(&queue->q_lspid, from->pids[0], ns);
	pmig_set_pid(&queue->q_lrpid, from->pids[1], ns);
}

bool pmig_stamp_ipc(struct task_struct *task, u32 level, const struct pmig_ipc *from, const u32 *pids, u32 count)
{
	struct ipc_namespace *ns = pmig_get_ipc_namespace(task);
	struct pid_namespace *numbers;
	struct kern_ipc_perm *perm;
	struct ipc_ids *ids;
	bool found = false;
	int place = 0;

	if (!ns)
		return false;
	ids = &ns->ids[from->kind];
	down_write(&ids->rwsem);
	rcu_read_lock();
	numbers = pmig_task_numbers(task, level);
	idr_for_each_entry(&ids->ipcs_idr, perm, place) {
		if (perm->id != from->id || !numbers)
			continue;
		spin_lock(&perm->lock);
		perm->uid = make_kuid(&init_user_ns, from->uid);
		perm->gid = make_kgid(&init_user_ns, from->gid);
		perm->cuid = make_kuid(&init_user_ns, from->creator_uid);
		perm->cgid = make_kgid(&init_user_ns, from->creator_gid);
		if (from->kind == PMIG_IPC_SHM)
			pmig_stamp_shm(perm, from, numbers);
		else if (from->kind == PMIG_IPC_SEM)
			pmig_stamp_sem(perm, from, numbers, pids, count);
		else
			pmig_stamp_msg(perm, from, numbers);
		spin_unlock(&perm->lock);
		found = true;
		break;
	}
	rcu_read_unlock();
	up_write(&ids->rwsem);
	put_ipc_ns(ns);
	return found;
}
