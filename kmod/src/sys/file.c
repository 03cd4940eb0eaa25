// SPDX-License-Identifier: GPL-2.0
/* Open files, and what processes have of the file system: see helpers.h. */

#include <linux/cred.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/filelock.h>
#include <linux/fs_struct.h>
#include <linux/fsnotify_backend.h>
#include <linux/idr.h>
#include <linux/kdev_t.h>
#include <linux/kernfs.h>
#include <linux/magic.h>
#include <linux/major.h>
#include <linux/mount.h>
#include <linux/pipe_fs_i.h>
#include <linux/psi_types.h>
#include <linux/seq_file.h>
#include <linux/userfaultfd.h>

#include "helpers.h"
#include "btf_generated.h"

/* Where it was opened: a mapping of a file of overlayfs has one of the file system below (fs/backing-file.c). */
const struct path *pmig_file_path(struct file *file)
{
	return file_user_path(file);
}

unsigned long pmig_file_count(struct file *file)
{
	return file_count(file);
}

bool pmig_d_unlinked(struct dentry *dentry)
{
	/* Files that the kernel makes without a name (mm/shmem.c) were never linked. */
	return d_unlinked(dentry) || (IS_ROOT(dentry) && d_inode(dentry)->i_nlink == 0);
}

u64 pmig_encode_dev(dev_t device)
{
	return new_encode_dev(device);
}

bool pmig_file_may_have_locks(struct file *file)
{
	return locks_inode_context(file_inode(file));
}

unsigned int pmig_dentry_count(struct dentry *dentry)
{
	unsigned int count = d_count(dentry);

	/* Each open file of overlayfs has another one below, which remembers its name (backing_file_open(), fs/backing-file.c). */
	return dentry->d_sb->s_magic == OVERLAYFS_SUPER_MAGIC ? DIV_ROUND_UP(count, 2) : count;
}

loff_t pmig_lock_start(struct file_lock_core *lock)
{
	return container_of(lock, struct file_lock, c)->fl_start;
}

loff_t pmig_lock_end(struct file_lock_core *lock)
{
	return container_of(lock, struct file_lock, c)->fl_end;
}

/* PDE() of fs/proc/internal.h, for an inode of procfs. */
bool pmig_pde(struct inode *inode, struct pmig_pde *entry)
{
#if defined(PMIG_HAS_PROC_INODE) && defined(PMIG_HAS_PDE)
	void *pde = *(void **)((void *)inode - PMIG_PROC_INODE_VFS_INODE / 8 + PMIG_PROC_INODE_PDE / 8);

	/* proc_ops is in the first of two unions without a name. */
	static_assert(PMIG_PDE_WRITE == PMIG_PDE_PROC_IOPS + 3 * BITS_PER_LONG);
	if (!pde)
		return false;
	entry->in_use = pde + PMIG_PDE_IN_USE / 8;
	entry->unload_completion = pde + PMIG_PDE_PDE_UNLOAD_COMPLETION / 8;
	entry->proc_ops = pde + PMIG_PDE_PROC_IOPS / 8 + sizeof(void *);
	return true;
#else
	return false;
#endif
}

bool pmig_file_is_linkable(struct file *file)
{
	return inode_state_read_once(file_inode(file)) & I_LINKABLE;
}

bool pmig_file_has_writers(struct file *file)
{
	return inode_is_open_for_write(file_inode(file));
}

bool pmig_file_is_internal(struct file *file)
{
	return file_inode(file)->i_sb->s_flags & SB_KERNMOUNT;
}

bool pmig_file_has_locks(struct file *file, struct files_struct *files)
{
	struct file_lock_context *context = locks_inode_context(file_inode(file));
	struct file_lock_core *lock;
	bool found = false;

	if (!context)
		return false;
	spin_lock(&context->flc_lock);
	list_for_each_entry(lock, &context->flc_posix, flc_list)
		found |= lock->flc_owner == files || lock->flc_owner == file;
	list_for_each_entry(lock, &context->flc_flock, flc_list)
		found |= lock->flc_file == file;
	list_for_each_entry(lock, &context->flc_lease, flc_list)
		found |= lock->flc_file == file;
	spin_unlock(&context->flc_lock);
	return found;
}

bool pmig_file_has_write_lease(struct file *file)
{
	struct file_lock_context *context = locks_inode_context(file_inode(file));
	struct file_lock_core *lease;
	bool found = false;

	if (!context)
		return false;
	spin_lock(&context->flc_lock);
	list_for_each_entry(lease, &context->flc_lease, flc_list)
		found |= lease->flc_file == file && lease->flc_type == F_WRLCK;
	spin_unlock(&context->flc_lock);
	return found;
}

bool pmig_file_has_owner(struct file *file)
{
	struct fown_struct *owner = file_f_owner(file);

	return owner && (READ_ONCE(owner->pid) || READ_ONCE(owner->signum));
}

/* Whether the file was opened by who had the privileges that the task has now. */
bool pmig_file_is_openers(struct file *file, struct task_struct *task)
{
	const struct cred *then = file->f_cred, *now;
	bool same;

	rcu_read_lock();
	now = __task_cred(task);
	same = then->user_ns == now->user_ns && uid_eq(then->euid, now->euid) && uid_eq(then->fsuid, now->fsuid) &&
	       gid_eq(then->fsgid, now->fsgid) &&
	       !memcmp(&then->cap_effective, &now->cap_effective, sizeof(now->cap_effective));
	rcu_read_unlock();
	return same;
}

/* Makes it so, for a file that only frozen tasks have open. */
void pmig_file_set_opener(struct file *file, struct task_struct *task)
{
	const struct cred *old = file->f_cred;

	file->f_cred = get_task_cred(task);
	put_cred(old);
}

void pmig_file_set_inode_number(struct file *file, u64 number)
{
	WRITE_ONCE(file_inode(file)->i_ino, number);
}

/* Only the kernel names an anonymous inode, and never renames it. */
static bool pmig_file_is_anonymous(struct file *file, const char *name)
{
	return file_inode(file)->i_sb->s_magic == ANON_INODE_FS_MAGIC && !(file->f_mode & FMODE_PATH) &&
	       !strcmp(file->f_path.dentry->d_name.name, name);
}

unsigned int pmig_inotify_next(struct file *file)
{
	struct fsnotify_group *group = file->private_data;

	return pmig_file_is_anonymous(file, "inotify") ? idr_get_cursor(&group->inotify_data.idr) : 0;
}

/* Threshold and window, microseconds, and in the highest bit whether all tasks have to wait. */
static u64 pmig_read_trigger(const struct psi_trigger *trigger)
{
	/* Of each resource the first state is that some tasks wait; of interrupts there is only the other one (psi_types.h). */
	bool full = trigger->state & 1 || trigger->state > PSI_CPU_FULL;

	return (full ? BIT_ULL(63) : 0) | trigger->win.size / NSEC_PER_USEC << 32 | trigger->threshold / NSEC_PER_USEC;
}

/* The trigger that a program has made by writing to a file of /proc/pressure, or of a control group; 0 without one. */
u64 pmig_pressure_trigger(struct file *file)
{
	struct dentry *dentry = file_dentry(file);
	struct seq_file *text = file->private_data;
	struct psi_trigger *trigger;
	struct kernfs_open_file *of;
	const char *kind;
	loff_t start = 0;
	u64 found = 0;
	void *place;

	if (!S_ISREG(file_inode(file)->i_mode) || !text || file->f_mode & FMODE_PATH)
		return 0;
	if (dentry->d_sb->s_magic == PROC_SUPER_MAGIC) {
		if (IS_ROOT(dentry->d_parent) || !IS_ROOT(dentry->d_parent->d_parent) ||
		    strcmp(dentry->d_parent->d_name.name, "pressure"))
			return 0;
		/* It is written once, and lasts as long as the file is open. */
		trigger = smp_load_acquire(&text->private);
		return trigger ? pmig_read_trigger(trigger) : 0;
	}
#ifdef PMIG_HAS_CGROUP_FILE
	kind = strrchr(dentry->d_name.name, '.');
	if (dentry->d_sb->s_magic != CGROUP2_SUPER_MAGIC || !kind || strcmp(kind, ".pressure"))
		return 0;
	/* As a reader has it: the file may be closed here, with all that belongs to it, while programs have it open. */
	place = text->op->start(text, &start);
	if (!IS_ERR(place)) {
		of = text->private;
		trigger = READ_ONCE(*(struct psi_trigger **)(of->priv + PMIG_CGROUP_FILE_PSI / 8));
		found = trigger ? pmig_read_trigger(trigger) : 0;
	}
	text->op->stop(text, place);
#endif
	return found;
}

void *pmig_file_pipe(struct file *file)
{
	return S_ISFIFO(file_inode(file)->i_mode) ? file->private_data : NULL;
}

bool pmig_close_on_exec(struct task_struct *task, unsigned int fd)
{
	struct files_struct *files;
	bool result = false;

	task_lock(task);
	files = task->files;
	if (files) {
		spin_lock(&files->file_lock);
		if (fd < files_fdtable(files)->max_fds)
			result = close_on_exec(fd, files);
		spin_unlock(&files->file_lock);
	}
	task_unlock(task);
	return result;
}

bool pmig_task_working_directory(struct task_struct *task, struct path *path)
{
	bool found;

	task_lock(task);
	/* Not task->fs, which a running task replaces for a moment without the lock (scoped_with_init_fs()). */
	found = task->real_fs;
	if (found)
		get_fs_pwd(task->real_fs, path);
	task_unlock(task);
	return found;
}

bool pmig_task_root(struct task_struct *task, struct path *path)
{
	bool found;

	task_lock(task);
	found = task->real_fs;
	if (found)
		get_fs_root(task->real_fs, path);
	task_unlock(task);
	return found;
}

int pmig_task_umask(struct task_struct *task)
{
	int umask;

	task_lock(task);
	umask = task->real_fs ? task->real_fs->umask : 0;
	task_unlock(task);
	return umask;
}

unsigned int pmig_pipe_files(void *pipe)
{
	return READ_ONCE(((struct pipe_inode_info *)pipe)->files);
}

unsigned int pmig_pipe_slots(void *pipe)
{
	return READ_ONCE(((struct pipe_inode_info *)pipe)->max_usage);
}

bool pmig_makes_watches(struct file *device)
{
	/* A rename frees a long name after a grace period. */
	guard(rcu)();
	return S_ISCHR(file_inode(device)->i_mode) && imajor(file_inode(device)) == MISC_MAJOR &&
	       !strcmp(file_dentry(device)->d_name.name, "userfaultfd") && device->f_op->unlocked_ioctl;
}

struct file *pmig_watch_own(struct file *device)
{
	long number = device->f_op->unlocked_ioctl(device, USERFAULTFD_IOC_NEW, O_CLOEXEC | O_NONBLOCK);
	struct file *watch;

	if (number < 0)
		return ERR_PTR(number);
	/* The program, which is frozen, never has the descriptor. */
	watch = fget(number);
	if (!watch)
		return ERR_PTR(-EBADF);
	/* Another device under that name may answer with any number, and that descriptor is the program's. */
	if (!pmig_file_is_anonymous(watch, "[userfaultfd]")) {
		fput(watch);
		return ERR_PTR(-ENOTTY);
	}
	close_fd(number);
	return watch;
}
