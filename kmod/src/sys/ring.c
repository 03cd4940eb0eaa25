// SPDX-License-Identifier: GPL-2.0
/*
 * io_uring: see helpers.h. Most of its structures are public (include/linux/io_uring_types.h). All that is looked at or set of
 * a ring is protected by uring_lock. Who submits holds it, so a program can keep it for as long as it likes, unless it is
 * frozen.
 */

#include <linux/bitmap.h>
#include <linux/bvec.h>
#include <linux/cred.h>
#include <linux/delay.h>
#include <linux/file.h>
#include <linux/hugetlb.h>
#include <linux/mm.h>
#include <linux/mutex.h>
#include <linux/pid_namespace.h>
#include <linux/poll.h>
#include <linux/sched.h>
#include <linux/sched/mm.h>
#include <linux/sched/task_stack.h>
#include <linux/sched/user.h>
#include <linux/shmem_fs.h>
#include <linux/uaccess.h>
#include <linux/wait.h>

#include <asm/unistd.h>

#include "helpers.h"
#include "ring.h"
#include "btf_generated.h"

/* What io_uring/rsrc.h, io_uring/eventfd.c and io_uring/io_uring.h keep to themselves, as it is in Linux 7.3. */
struct io_rsrc_node {
	unsigned char type;
	int refs;
	u64 tag;
	union {
		unsigned long file_ptr;
		struct io_mapped_ubuf *buf;
	};
};

struct io_mapped_ubuf {
	u64 ubuf;
	size_t len;
	unsigned int nr_bvecs;
	unsigned int folio_shift;
	refcount_t refs;
	u8 flags;
	u8 dir;
	void (*release)(void *priv);
	void *priv;
	struct bio_vec bvec[];
};

struct io_ev_fd {
	struct eventfd_ctx *cq_ev_fd;
	unsigned int eventfd_async;
	unsigned int last_cq_tail;
	refcount_t refs;
	atomic_t ops;
	struct rcu_head rcu;
};

/* Only its beginning: updates of the kernel add members at its end. */
struct io_wait_queue {
	struct wait_queue_entry wq;
	struct io_ring_ctx *ctx;
	unsigned int cq_tail;
	unsigned int cq_min_tail;
	unsigned int nr_timeouts;
	int hit_timeout;
};

#define PMIG_SAME_MEMBER(type, name, offset) static_assert(offsetof(struct type, name) == (offset));
PMIG_MEMBERS_OF_io_mapped_ubuf(PMIG_SAME_MEMBER)
PMIG_MEMBERS_OF_io_ev_fd(PMIG_SAME_MEMBER)
PMIG_SAME_MEMBER(io_wait_queue, wq, PMIG_IO_WAIT_WQ / 8)
PMIG_SAME_MEMBER(io_wait_queue, ctx, PMIG_IO_WAIT_CTX / 8)
PMIG_SAME_MEMBER(io_wait_queue, cq_tail, PMIG_IO_WAIT_CQ_TAIL / 8)
PMIG_SAME_MEMBER(io_wait_queue, hit_timeout, PMIG_IO_WAIT_HIT_TIMEOUT / 8)
static_assert(sizeof(struct io_rsrc_node) == PMIG_SIZE_OF_io_rsrc_node);
static_assert(sizeof(struct io_mapped_ubuf) == PMIG_SIZE_OF_io_mapped_ubuf);
static_assert(sizeof(struct io_ev_fd) == PMIG_SIZE_OF_io_ev_fd);

/* The flags in the address of a registered file (io_uring/filetable.h), and that of a buffer which a driver has lent. */
#define FFS_MASK ~3UL
#define IO_REGBUF_F_KBUF 1
/* A worker that has nothing to do (io_uring/io-wq.c). */
#define IO_WORKER_F_FREE 2

/* What only says how the sizes of a ring were found, or something of the thread of the kernel that submits. */
#define PMIG_RING_IGNORED (IORING_SETUP_CQSIZE | IORING_SETUP_CLAMP | IORING_SETUP_ATTACH_WQ | IORING_SETUP_SQ_AFF)
/* How often it is tried to look at one: for 100 milliseconds. */
#define PMIG_RING_TRIES 100
/* How often it is looked whether a worker is idle. */
#define PMIG_RING_LOOKS 50
/* What is never set of a ring that can be made again, or only while it has work. */
#define PMIG_RING_WORKS (IO_RING_F_DRAIN_NEXT | IO_RING_F_DRAIN_ACTIVE)

static bool pmig_ring_is_registered(struct io_ring_ctx *ctx)
{
	return ctx->int_flags & IO_RING_F_RESTRICT_INHERITED || ctx->restrictions.bpf_filters ||
	       ctx->param_region.nr_pages || ctx->bpf_ops || !xa_empty(&ctx->zcrx_ctxs) ||
#ifdef CONFIG_NET_RX_BUSY_POLL
	       /* Devices of this host that the program has named. */
	       (ctx->napi_track_mode == IO_URING_NAPI_TRACKING_STATIC && !list_empty(&ctx->napi_list)) ||
#endif
	       ctx->loop_step;
}

/* Whether a thread of the kernel will submit what the program has added, without being told. */
static bool pmig_ring_is_polled(const struct io_ring_ctx *ctx)
{
	return ctx->sq_data && !(ctx->flags & IORING_SETUP_R_DISABLED);
}

/* Requests are kept when they are done: what is allocated and not kept is under way. */
static bool pmig_ring_is_busy(struct io_ring_ctx *ctx)
{
	const struct io_wq_work_node *kept = ctx->submit_state.free_list.next;
	unsigned int count = 0;

	for (; kept && count < ctx->nr_req_allocated; kept = kept->next)
		count++;
	return count != ctx->nr_req_allocated || kept || ctx->int_flags & PMIG_RING_WORKS || ctx->drain_req ||
	       !list_empty(&ctx->cq_overflow_list) || !list_empty(&ctx->defer_list) ||
	       ctx->submit_state.link.head || ctx->submit_state.compl_reqs.first ||
	       READ_ONCE(ctx->rings->sq.head) != ctx->cached_sq_head ||
	       (pmig_ring_is_polled(ctx) && READ_ONCE(ctx->rings->sq.tail) != ctx->cached_sq_head);
}

bool pmig_ring_lock(struct io_ring_ctx *ctx)
{
	int tries;

	for (tries = 0; !mutex_trylock(&ctx->uring_lock); tries++) {
		if (tries == PMIG_RING_TRIES || fatal_signal_pending(current))
			return false;
		usleep_range(500, 1000);
	}
	return true;
}

bool pmig_mmap_lock(struct mm_struct *mm)
{
	int tries;

	for (tries = 0; !mmap_read_trylock(mm); tries++) {
		if (tries == PMIG_RING_TRIES || fatal_signal_pending(current))
			return false;
		usleep_range(500, 1000);
	}
	return true;
}

/* The number of the thread that submits, in the PID namespace at this level; none when it has ended. */
static u32 pmig_ring_submitter(const struct io_ring_ctx *ctx, u32 level)
{
	struct pid_namespace *namespace;
	u32 tid = 0;

	if (!ctx->submitter_task)
		return 0;
	rcu_read_lock();
	namespace = pmig_task_numbers(ctx->submitter_task, level);
	if (namespace)
		tid = task_pid_nr_ns(ctx->submitter_task, namespace);
	rcu_read_unlock();
	return tid;
}

/* The caller has the lock. */
static struct io_ev_fd *pmig_ring_eventfd(struct io_ring_ctx *ctx)
{
	return rcu_dereference_protected(ctx->io_ev_fd, lockdep_is_held(&ctx->uring_lock));
}

static void pmig_ring_read_tables(struct io_ring_ctx *ctx, u32 level, struct pmig_ring *read)
{
	const struct io_ev_fd *eventfd = pmig_ring_eventfd(ctx);

	read->submitter = pmig_ring_submitter(ctx, level);
	read->files = ctx->file_table.data.nr;
	read->buffers = ctx->buf_table.nr;
	read->choice_start = ctx->file_alloc_start;
	read->choice_end = ctx->file_alloc_end;
	read->workers[0] = ctx->iowq_limits[0];
	read->workers[1] = ctx->iowq_limits[1];
	read->eventfd = eventfd;
	read->eventfd_async = eventfd && eventfd->eventfd_async;
}

/* What a ring allows, and how it waits. The caller has the lock. */
static void pmig_ring_read_rules(const struct io_ring_ctx *ctx, struct pmig_ring *read)
{
	const struct io_restriction *limits = &ctx->restrictions;

	BUILD_BUG_ON(IORING_OP_LAST > 8 * sizeof(read->operations));
	BUILD_BUG_ON(IORING_REGISTER_LAST > 8 * sizeof(read->registrations));
	bitmap_to_arr64(read->operations, limits->sqe_op, IORING_OP_LAST);
	bitmap_to_arr64(&read->registrations, limits->register_op, IORING_REGISTER_LAST);
	read->entry_flags[0] = limits->sqe_flags_allowed;
	read->entry_flags[1] = limits->sqe_flags_required;
	read->few_operations = limits->op_registered;
	read->few_registrations = limits->reg_registered;
	read->clock = ctx->clockid;
#ifdef CONFIG_NET_RX_BUSY_POLL
	read->tracking = ctx->napi_track_mode;
	read->polling = ktime_to_us(ctx->napi_busy_poll_dt);
	read->prefers_polling = ctx->napi_prefer_busy_poll;
#endif
}

/* As io_register_restrictions(), io_register_clock() and io_napi_register_napi() set them. The caller has the lock. */
static void pmig_ring_set_rules(struct io_ring_ctx *ctx, const struct pmig_ring *from)
{
	struct io_restriction *limits = &ctx->restrictions;

	bitmap_from_arr64(limits->sqe_op, from->operations, IORING_OP_LAST);
	bitmap_from_arr64(limits->register_op, &from->registrations, IORING_REGISTER_LAST);
	limits->sqe_flags_allowed = from->entry_flags[0];
	limits->sqe_flags_required = from->entry_flags[1];
	limits->op_registered = from->few_operations;
	limits->reg_registered = from->few_registrations;
	if (from->few_operations)
		ctx->int_flags |= IO_RING_F_OP_RESTRICTED;
	if (from->few_registrations)
		ctx->int_flags |= IO_RING_F_REG_RESTRICTED;
	ctx->clockid = from->clock;
	ctx->clock_offset = from->clock == CLOCK_BOOTTIME ? TK_OFFS_BOOT : 0;
#ifdef CONFIG_NET_RX_BUSY_POLL
	WRITE_ONCE(ctx->napi_busy_poll_dt, (u64)from->polling * NSEC_PER_USEC);
	WRITE_ONCE(ctx->napi_prefer_busy_poll, from->prefers_polling);
	WRITE_ONCE(ctx->napi_track_mode, from->tracking);
#endif
}

void pmig_ring_read(struct file *file, u32 level, struct pmig_ring *read)
{
	struct io_ring_ctx *ctx = file->private_data;
	bool locked = pmig_ring_lock(ctx);
	struct pmig_ring_poller poller;

	read->busy = !locked || pmig_ring_is_busy(ctx);
	read->setup = ctx->flags & ~PMIG_RING_IGNORED;
	read->sq_entries = ctx->sq_entries;
	read->cq_entries = ctx->cq_entries;
	read->sq_head = ctx->cached_sq_head;
	read->cq_tail = ctx->cached_cq_tail;
	read->special = ctx->int_flags & IO_RING_F_COMPAT || (pmig_ring_read_poller(file, &poller) && poller.odd);
	read->charged = ctx->user;
	read->payer = ctx->user ? from_kuid(&init_user_ns, ctx->user->uid) : 0;
	read->registered = locked && pmig_ring_is_registered(ctx);
	if (locked) {
		pmig_ring_read_tables(ctx, level, read);
		pmig_ring_read_rules(ctx, read);
		mutex_unlock(&ctx->uring_lock);
	}
}

/* Whether the memory of a task is what the buffers of a ring are in. */
bool pmig_ring_is_of(struct file *file, struct task_struct *task)
{
	const struct io_ring_ctx *ctx = file->private_data;

	return READ_ONCE(task->mm) == READ_ONCE(ctx->mm_account);
}

/* Whether an open file is the eventfd that a ring tells of results. No other kind of file has the same address there. */
bool pmig_ring_tells(struct file *file, struct file *eventfd)
{
	struct io_ring_ctx *ctx = file->private_data;
	const struct io_ev_fd *own;

	/* It is freed after a grace period. */
	guard(rcu)();
	own = rcu_dereference(ctx->io_ev_fd);
	return own && eventfd->private_data == own->cq_ev_fd;
}

/* The first place from *index on that is taken. The caller has the lock. */
static const struct io_rsrc_node *pmig_next_node(const struct io_rsrc_data *table, u32 *index)
{
	for (; *index < table->nr; (*index)++)
		if (table->nodes[*index])
			return table->nodes[*index];
	return NULL;
}

bool pmig_ring_next_file(struct file *file, u32 *index, struct pmig_ring_slot *slot)
{
	struct io_ring_ctx *ctx = file->private_data;
	const struct io_rsrc_node *node;

	if (!pmig_ring_lock(ctx))
		return false;
	node = pmig_next_node(&ctx->file_table.data, index);
	if (node) {
		slot->file = get_file((struct file *)(node->file_ptr & FFS_MASK));
		slot->tag = node->tag;
	}
	mutex_unlock(&ctx->uring_lock);
	return node;
}

long pmig_pages_at(struct mm_struct *mm, u64 address, u64 end, struct page **pages)
{
	const struct vm_area_struct *mapping = find_vma(mm, address);
	unsigned int flags = 0;
	long count;

	/* Only what can be written can be registered again. */
	if (!mapping || mapping->vm_start > address || !(mapping->vm_flags & VM_WRITE))
		return 0;
	count = DIV_ROUND_UP(min(end, mapping->vm_end) - address, PAGE_SIZE);
	/* What is registered is in memory, if not in the page table: nobody waits here for whoever serves another file. */
	if (mapping->vm_file && !is_vm_hugetlb_page(mapping) && !shmem_mapping(mapping->vm_file->f_mapping))
		flags = FOLL_NOFAULT;
	return get_user_pages_remote(mm, address, min(count, PMIG_PAGES), flags, pages, NULL);
}

/*
 * Whether a buffer still is the memory at its address: what was registered stays when it is unmapped or replaced. Its parts
 * are pages, or large folios of which only the first and the last may be in it with a part.
 */
static bool pmig_buffer_is_mapped(struct mm_struct *mm, const struct io_mapped_ubuf *buffer)
{
	struct page *pages[PMIG_PAGES];
	u64 next = buffer->ubuf & PAGE_MASK, begin = buffer->ubuf, end = begin + buffer->len, at;
	const struct bio_vec *part = buffer->bvec;
	bool same = true;
	long count, i;

	if (!pmig_mmap_lock(mm))
		return false;
	while (same && next < end) {
		count = pmig_pages_at(mm, next, end, pages);
		same = count > 0;
		for (i = 0; i < count; i++, next += PAGE_SIZE) {
			at = max(next, buffer->ubuf);
			for (; at >= begin + part->bv_len; part++)
				begin += part->bv_len;
			same &= pages[i] == part->bv_page + ((part->bv_offset + (at - begin)) >> PAGE_SHIFT);
			put_page(pages[i]);
		}
	}
	mmap_read_unlock(mm);
	return same;
}

bool pmig_ring_next_buffer(struct file *file, struct task_struct *task, u32 *index, struct pmig_ring_slot *slot)
{
	struct io_ring_ctx *ctx = file->private_data;
	const struct io_rsrc_node *node;
	struct mm_struct *mm;

	if (!pmig_ring_lock(ctx))
		return false;
	node = pmig_next_node(&ctx->buf_table, index);
	if (node) {
		slot->address = node->buf->ubuf;
		slot->length = node->buf->len;
		slot->tag = node->tag;
		mm = get_task_mm(task);
		slot->odd = !mm || mm != ctx->mm_account || node->buf->flags & IO_REGBUF_F_KBUF ||
			    !pmig_buffer_is_mapped(mm, node->buf);
		if (mm)
			mmput_async(mm);
	}
	mutex_unlock(&ctx->uring_lock);
	return node;
}

/* The queues, the submissions, or what is mapped of a group of buffers. */
static const struct io_mapped_region *pmig_ring_region(struct io_ring_ctx *ctx, u32 region, u32 group)
{
	switch (region) {
	case 0:
		return &ctx->ring_region;
	case 1:
		return &ctx->sq_region;
	default:
		return pmig_group_region(ctx, group);
	}
}

/* The bytes of a region that exist from offset on, at most size of them. */
static u8 *pmig_ring_part(const struct io_mapped_region *from, u64 offset, u32 *size)
{
	u64 all = from ? (u64)from->nr_pages << PAGE_SHIFT : 0;

	if (offset >= all || !from->ptr)
		return NULL;
	*size = min_t(u64, *size, all - offset);
	return (u8 *)from->ptr + offset;
}

int pmig_ring_read_bytes(struct file *file, u32 region, u32 group, u64 offset, u8 *bytes, u32 size)
{
	struct io_ring_ctx *ctx = file->private_data;
	u8 *from;

	if (!pmig_ring_lock(ctx))
		return -EBUSY;
	from = pmig_ring_part(pmig_ring_region(ctx, region, group), offset, &size);
	if (from)
		memcpy(bytes, from, size);
	mutex_unlock(&ctx->uring_lock);
	return from ? size : 0;
}

bool pmig_ring_write_bytes(struct file *file, u32 region, u32 group, u64 offset, const u8 *bytes, u32 size)
{
	struct io_ring_ctx *ctx = file->private_data;
	u32 room = size;
	u8 *to;

	if (!pmig_ring_lock(ctx))
		return false;
	to = pmig_ring_part(pmig_ring_region(ctx, region, group), offset, &room);
	if (to && room == size) {
		memcpy(to, bytes, size);
		/* The thread that submits must not take what it finds there for new. */
		if (ctx->sq_data)
			ctx->cached_sq_head = READ_ONCE(ctx->rings->sq.tail);
	}
	mutex_unlock(&ctx->uring_lock);
	return to && room == size;
}

/* How many pages the buffers of a ring are charged for (io_buffer_account_pin(), io_uring/rsrc.c). */
static u64 pmig_ring_charge(struct io_ring_ctx *ctx)
{
	const struct io_rsrc_node *node;
	unsigned long folio;
	u64 charge = 0;
	u32 index, i;
	void *count;

	if (!ctx->user)
		return 0;
	for (index = 0; (node = pmig_next_node(&ctx->buf_table, &index)); index++)
		for (i = 0; i < node->buf->nr_bvecs; i++)
			charge += !PageCompound(node->buf->bvec[i].bv_page);
	xa_for_each(&ctx->hpage_acct, folio, count)
		charge += page_size((struct page *)folio) >> PAGE_SHIFT;
	return charge;
}

/* What the program can write there itself is not looked at: the kernel trusts none of it. */
bool pmig_ring_restore(struct file *file, struct task_struct *task, const struct pmig_ring *from)
{
	struct io_ring_ctx *ctx = file->private_data;
	struct mm_struct *mm = get_task_mm(task), *old = NULL;
	struct io_ev_fd *eventfd;
	bool fits, locked;
	u64 charge;

	if (!mm)
		return false;
	locked = pmig_ring_lock(ctx);
	fits = locked && ctx->sq_entries == from->sq_entries && ctx->cq_entries == from->cq_entries &&
	       (ctx->flags & ~PMIG_RING_IGNORED) == from->setup && (ctx->user || !from->charged) &&
	       !pmig_ring_is_registered(ctx) && !ctx->nr_req_allocated &&
	       (!pmig_ring_is_polled(ctx) || READ_ONCE(ctx->rings->sq.tail) == from->sq_head);
	if (fits) {
		ctx->cached_sq_head = from->sq_head;
		ctx->cached_cq_tail = from->cq_tail;
		eventfd = pmig_ring_eventfd(ctx);
		if (eventfd)
			eventfd->last_cq_tail = from->cq_tail;
		/* The free room is looked for anew. */
		ctx->cqe_cached = NULL;
		ctx->cqe_sentinel = NULL;
		pmig_ring_set_rules(ctx, from);
		/* Whoever made the ring is not who has it. */
		charge = pmig_ring_charge(ctx);
		old = ctx->mm_account;
		atomic64_sub(charge, &old->pinned_vm);
		mmgrab(mm);
		ctx->mm_account = mm;
		atomic64_add(charge, &mm->pinned_vm);
		/* It may be that the thread which submits sleeps, and that the one of the source did not. */
		if (ctx->sq_data)
			atomic_or(IORING_SQ_NEED_WAKEUP, &ctx->rings->sq_flags);
		/* Who waits for results by polling has looked before there were any. */
		if (READ_ONCE(ctx->rings->cq.head) != from->cq_tail)
			__wake_up(&ctx->poll_wq, TASK_NORMAL, 0, poll_to_key(EPOLL_URING_WAKE | EPOLLIN));
	}
	if (locked)
		mutex_unlock(&ctx->uring_lock);
	if (old)
		mmdrop(old);
	mmput_async(mm);
	return fits;
}

/*
 * The registers of a task that sleeps inside of io_uring_enter(). It runs work there that is queued, in the middle of the call.
 * Only a hint, unless the task is frozen: it may give up its stack at any time.
 */
static bool pmig_task_is_inside(struct task_struct *task, struct pt_regs *registers)
{
	return !task_is_running(task) &&
	       !copy_from_kernel_nofault(registers, task_pt_regs(task), sizeof(*registers)) &&
	       registers->orig_ax == __NR_io_uring_enter && (long)registers->ax == -ENOSYS;
}

/* What a call may ask for that can be begun again. */
#define PMIG_PLAIN_WAIT \
	(IORING_ENTER_GETEVENTS | IORING_ENTER_SQ_WAKEUP | IORING_ENTER_SQ_WAIT | IORING_ENTER_REGISTERED_RING | \
	 IORING_ENTER_NO_IOWAIT | IORING_ENTER_EXT_ARG | IORING_ENTER_ABS_TIMER)

bool pmig_task_waits_for_ring(struct task_struct *task, long *answer)
{
	struct pt_regs registers;
	long submitted;

	if (!pmig_task_is_inside(task, &registers) || registers.r10 & ~PMIG_PLAIN_WAIT || task->ptrace)
		return false;
	/* As if a signal had come: what was submitted is the answer. It only waits when all of that has been taken. */
	submitted = (u32)registers.si;
	*answer = submitted ? submitted : -ERESTARTNOHAND;
	return true;
}

bool pmig_task_is_bound_to_ring(struct task_struct *task)
{
	struct pt_regs registers;
	long answer;

	if (READ_ONCE(task->io_uring_restrict))
		return true;
	return pmig_task_is_inside(task, &registers) && !pmig_task_waits_for_ring(task, &answer);
}

u32 pmig_ring_awaited(struct file *file, u32 count)
{
	struct io_ring_ctx *ctx = file->private_data;
	u32 head;

	/* The queues can be made larger meanwhile. */
	rcu_read_lock();
	head = READ_ONCE(rcu_dereference(ctx->rings_rcu)->cq.head);
	rcu_read_unlock();
	return head + min(count, ctx->cq_entries);
}

/*
 * As io_cqring_timer_wakeup() (io_uring/wait.c) does it: the wait looks at this before it sleeps again. Nothing but the stack
 * of the task leads to what it waits with. What earlier calls have left there may look alike, and then nothing is done: the
 * wait takes all of its time.
 */
__no_sanitize_address void pmig_ring_end_wait(struct file *file, u32 awaited)
{
	unsigned long at = ALIGN((unsigned long)__builtin_frame_address(0), sizeof(long));
	unsigned long end = (unsigned long)task_pt_regs(current) - sizeof(struct io_wait_queue);
	struct io_wait_queue *one, *found = NULL;

	for (; at <= end; at += sizeof(long)) {
		one = (struct io_wait_queue *)at;
		if (one->wq.private != current || one->ctx != file->private_data)
			continue;
		/* What it waits with is always there, so if only one looks so, it is the right one. */
		if (found)
			return;
		found = one;
	}
	if (found && found->cq_tail == awaited)
		WRITE_ONCE(found->hit_timeout, 1);
}

int pmig_task_ring_fd(struct task_struct *task)
{
	struct pt_regs registers;

	if (!pmig_task_is_inside(task, &registers) || registers.r10 & IORING_ENTER_REGISTERED_RING)
		return -1;
	return registers.di;
}

struct file *pmig_task_ring(struct task_struct *task, u32 index)
{
	struct io_uring_task *own;
	struct file *file = NULL;

	if (index >= IO_RINGFD_REG_MAX)
		return NULL;
	/* It is freed after a grace period. */
	rcu_read_lock();
	own = READ_ONCE(task->io_uring);
	if (own)
		file = get_file_rcu((struct file __rcu **)&own->registered_rings[index]);
	rcu_read_unlock();
	return file;
}

struct task_struct *pmig_next_ring_worker(struct task_struct *task)
{
	do
		task = __next_thread(task);
	while (task && !(task->flags & PF_IO_WORKER));
	return task;
}

/*
 * Whether a request keeps a worker busy. It is freed after a grace period. Who submits for a ring is none: what it has to do is
 * found in the ring.
 */
static bool pmig_worker_is_busy(const struct task_struct *task)
{
	const u8 *worker = READ_ONCE(task->worker_private);

	if (!worker || task->flags & PF_EXITING)
		return false;
#ifdef PMIG_HAS_IO_WORKER
	return !test_bit(IO_WORKER_F_FREE, (const unsigned long *)(worker + PMIG_IO_WORKER_FLAGS / 8));
#else
	return true;
#endif
}

static bool pmig_has_busy_worker(struct task_struct *leader)
{
	struct task_struct *worker;

	guard(rcu)();
	worker = pid_alive(leader) ? pmig_next_ring_worker(leader) : NULL;
	while (worker && !pmig_worker_is_busy(worker))
		worker = pmig_next_ring_worker(worker);
	return worker;
}

bool pmig_process_has_ring_work(struct task_struct *leader)
{
	int looks;

	for (looks = 0; pmig_has_busy_worker(leader); looks++) {
		if (looks == PMIG_RING_LOOKS)
			return true;
		usleep_range(500, 1000);
	}
	return false;
}

/* A ring that a task has used is there as long as the task has it in its list, from which only the task removes it. */
bool pmig_task_has_ring_requests(struct task_struct *task)
{
	struct io_uring_task *own = task->io_uring;
	struct io_ring_ctx *ctx;
	unsigned long address;
	bool found = false;
	void *node;

	if (!own)
		return false;
	xa_for_each(&own->xa, address, node) {
		ctx = (struct io_ring_ctx *)address;
		if (!pmig_ring_lock(ctx))
			return true;
		found |= pmig_ring_is_busy(ctx);
		mutex_unlock(&ctx->uring_lock);
	}
	return found;
}
