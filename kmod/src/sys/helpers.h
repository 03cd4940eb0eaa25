/* SPDX-License-Identifier: GPL-2.0 */
/*
 * The C helpers of the module: one function per inline or macro of the kernel that Rust cannot call, named pmig_<name>.
 * bindgen reads this file too, so each appears in Rust as sys::pmig_<name>.
 */

#ifndef PMIG_HELPERS_H
#define PMIG_HELPERS_H

#include <linux/fs.h>
#include <linux/mm.h>
#include <linux/ptrace.h>
#include <linux/sched.h>
#include <linux/sched/signal.h>
#include <linux/seccomp.h>
#include <net/genetlink.h>
#include <uapi/linux/eventpoll.h>
#include <generated/utsrelease.h>

#define PMIG_UTS_RELEASE UTS_RELEASE

/* Kernel constants that are no plain literals, so that bindgen evaluates them. */
enum pmig_namespace {
	PMIG_NS_MNT,
	PMIG_NS_UTS,
	PMIG_NS_IPC,
	PMIG_NS_NET,
	PMIG_NS_PID,
	PMIG_NS_PID_CHILDREN,
	PMIG_NS_USER,
	PMIG_NS_CGROUP,
	PMIG_NS_TIME,
	PMIG_NS_TIME_CHILDREN,
};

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

/* The next thread that the program has made: workers of io_uring come and go as the kernel likes. */
struct task_struct *pmig_next_thread(struct task_struct *task);
struct task_struct *pmig_next_process(struct task_struct *task);
/*
 * The first thread of a process that has not ended, NULL if all have. It has what belongs to the process: a leader that has
 * ended while others run has given up its memory, files, directories and namespaces (do_exit(), kernel/exit.c). The caller
 * holds the RCU lock.
 */
struct task_struct *pmig_first_alive(struct task_struct *task);
bool pmig_pid_alive(struct task_struct *task);
struct pt_regs *pmig_task_pt_regs(struct task_struct *task);
long pmig_task_last_call(struct task_struct *task);
bool pmig_task_is_awake(struct task_struct *task);
bool pmig_task_is_stopped(struct task_struct *task);
int pmig_task_nice(struct task_struct *task);
bool pmig_task_no_new_privs(struct task_struct *task);
bool pmig_task_is_tracer(struct task_struct *task);
bool pmig_process_may_amx(struct task_struct *leader);
unsigned int pmig_task_dumpable(struct task_struct *task);
void pmig_task_set_dumpable(struct task_struct *task, unsigned int value);
u32 pmig_task_namespace(struct task_struct *task, enum pmig_namespace which);
u32 pmig_task_last_pid(struct task_struct *task);
/* How many PID namespaces are around that of the task; 0 when it has been released. */
u32 pmig_task_level(struct task_struct *task);
/* The one among them, or its own, at this level; NULL if there is none. The caller is in an RCU read-side section. */
struct pid_namespace *pmig_task_numbers(struct task_struct *task, u32 level);

/* A number, and the inode number of its PID namespace. */
struct pmig_inner_number {
	u32 namespace;
	u32 number;
};

/* The numbers of a task, its group or its session in namespaces below the level, from outside inwards. Returns how many there are. */
u32 pmig_inner_numbers(struct task_struct *task, enum pid_type type, u32 level, struct pmig_inner_number *numbers, u32 most);
/* Another copy of credentials, which are not the caller's. */
struct cred *pmig_copy_cred(const struct cred *cred);
/* Gives new credentials, with the caller's reference, to a task that does not run and has one set. */
void pmig_replace_cred(struct task_struct *task, struct cred *new);
/*
 * Lets a task that does not run live in the user namespace of another one that stays there meanwhile, if both have the same real
 * user. It keeps its IDs and capabilities.
 */
int pmig_enter_user_namespace(struct task_struct *task, struct task_struct *donor);
s64 pmig_task_monotonic_offset(struct task_struct *task);
s64 pmig_task_boottime_offset(struct task_struct *task);
/* Whether a security module treats the task in another way than the current one: by a profile, a label, a domain. */
bool pmig_task_is_confined(struct task_struct *task, size_t landlock_bytes);
/* Whether a keyring of a thread or process is as the kernel makes it, with nothing in it. */
bool pmig_keyring_is_fresh(const struct key *keyring);
/* Where the I/O context of a task is, only to be compared, and how many tasks have it; 0 for none. */
unsigned long pmig_task_io_context(struct task_struct *task, u32 *holders);
int pmig_share_io_context(struct task_struct *task, struct task_struct *first);
/* How many tasks have the descriptors of this one. */
unsigned int pmig_task_files_users(struct task_struct *task);
/*
 * Give the current task what first has, which does not run and does not end meanwhile: descriptors, directories.
 * Whoever made the current task must still have what it loses.
 */
int pmig_take_files(struct task_struct *first);
int pmig_take_fs(struct task_struct *first);
/*
 * Lets the threads of a process and as many other tasks, which are all parked and do not end meanwhile, exchange their signal
 * actions, unless each of the others has its own. Fails if these have not the same.
 */
int pmig_exchange_actions(struct task_struct **some, struct task_struct **others, unsigned int count);
/* The same for two tasks and their memory. False if one of them has a CPU just now, or waits for one. */
bool pmig_exchange_memory(struct task_struct *one, struct task_struct *other);
bool pmig_task_has_perf_events(struct task_struct *task);

struct ipc_namespace *pmig_get_ipc_ns(struct ipc_namespace *ns);
struct pid *pmig_get_pid(struct pid *pid);

bool pmig_task_has_ioports(struct task_struct *task);
bool pmig_task_has_breakpoints(struct task_struct *task);
bool pmig_task_has_shadow_stack(struct task_struct *task);
/* The descriptors of the segments that a task has for itself. */
void pmig_read_own_segments(struct task_struct *task, u64 *descriptors);
void pmig_set_own_segment(struct task_struct *task, u32 index, u64 descriptor);
bool pmig_task_is_in_64_bits(struct task_struct *task);
bool pmig_task_dispatches_syscalls(struct task_struct *task);
void pmig_set_dispatches_syscalls(struct task_struct *task, bool on);
void pmig_set_syscall_dispatch(struct task_struct *task, u64 start, u64 length, u64 selector);
/* How a task that does not run speculates: bits of PFA_SPEC_*, and whether it flushes the L1 cache. */
void pmig_set_speculation(struct task_struct *task, unsigned long flags, bool flush);
bool pmig_restore_sigmask(struct task_struct *task);
void pmig_set_restore_sigmask(struct task_struct *task, bool on);
void pmig_lock_siglock(struct task_struct *task);
void pmig_unlock_siglock(struct task_struct *task);
/* For a task that may be going away: null if it has no siglock any more. */
struct sighand_struct *pmig_lock_sighand(struct task_struct *task, unsigned long *flags);
void pmig_set_notify_signal(void);
void pmig_rseq_force_update(void);
void pmig_rseq_ids(struct task_struct *task, u32 *cpu, u32 *node, u32 *concurrency);
void pmig_set_rseq_ids(struct task_struct *task, u32 cpu, u32 node, u32 concurrency);
void pmig_set_exit_addresses(unsigned long robust_list, unsigned long clear_child_tid);
u8 pmig_rseq_version(struct task_struct *task);
void pmig_set_rseq(struct task_struct *task, unsigned long start, u32 length, u32 signature, u8 version);
void pmig_reinit_completion(struct completion *completion);
s64 pmig_ktime_get_boottime(void);
s64 pmig_ktime_get_real(void);
u64 pmig_local_clock(void);
const char *pmig_release(void);
u32 pmig_crc32(u32 seed, const void *data, size_t length);
void pmig_module_get(void);
bool pmig_module_try_get(void);
void pmig_module_put(void);
bool pmig_fault_is_due(void);

bool pmig_posixtimer_valid(const struct k_itimer *timer);
bool pmig_cpu_timer_enqueue(struct timerqueue_head *head, struct cpu_timer *timer);
bool pmig_cpu_timer_dequeue(struct cpu_timer *timer);
bool pmig_process_chooses_timer_ids(struct task_struct *leader);

/* Words of the calls that a filter always allows. */
enum pmig_seccomp {
	PMIG_SECCOMP_MODE_STRICT = SECCOMP_MODE_STRICT,
	PMIG_SECCOMP_MODE_FILTER = SECCOMP_MODE_FILTER,
	PMIG_SECCOMP_NATIVE_CALLS = SECCOMP_ARCH_NATIVE_NR,
	PMIG_SECCOMP_COMPAT_CALLS = SECCOMP_ARCH_COMPAT_NR,
	PMIG_SECCOMP_NATIVE_WORDS = BITS_TO_LONGS(SECCOMP_ARCH_NATIVE_NR),
	PMIG_SECCOMP_COMPAT_WORDS = BITS_TO_LONGS(SECCOMP_ARCH_COMPAT_NR),
};

/* What a seccomp filter is. Everything is behind pointers into the filter, or into what one is made from. */
struct pmig_filter {
	struct seccomp_filter *parent;
	const struct sock_filter *program;
	const unsigned long *allow_native;
	const unsigned long *allow_compat;
	unsigned short length;
	bool log;
	bool wait_killable;
	bool has_listener;
};

/* Changes a program as the kernel does for seccomp, or refuses it with an error number. */
typedef int (*pmig_check_filter)(struct sock_filter *program, unsigned int length);

/* Whether a filter of any task asks a listener that is there. */
bool pmig_has_listener(struct task_struct *task);
/* Whether the filters of the current task let it go on with a call that was interrupted. */
bool pmig_may_restart(void);
/* Whether the filters ask its tracer about the call that a task makes, which has stopped for that tracer or is the current one. */
bool pmig_filters_ask_tracer(struct task_struct *task);
/* The last filter of a task, with a reference of the caller's own; null if it has none, or is going away. */
struct seccomp_filter *pmig_get_filter(struct task_struct *task);
void pmig_read_filter(const struct seccomp_filter *filter, struct pmig_filter *read);
/* A new filter, added to parent. The caller has one reference to it and keeps that of its own to parent. */
struct seccomp_filter *pmig_make_filter(struct seccomp_filter *parent, const struct pmig_filter *from,
					pmig_check_filter check);
void pmig_put_filter(struct seccomp_filter *filter);
/* Under the siglock of a task that does not run. False if it has a mode already. */
bool pmig_assign_seccomp(struct task_struct *task, int mode, struct seccomp_filter *filter);

void pmig_lock_stats(struct task_struct *task);
void pmig_unlock_stats(struct task_struct *task);
void pmig_read_prev_cputime(struct prev_cputime *prev, u64 *user, u64 *system);
void pmig_set_prev_cputime(struct prev_cputime *prev, u64 user, u64 system);
void pmig_set_run_time(struct task_struct *task, u64 time);

unsigned long pmig_mm_flags(struct mm_struct *mm);
unsigned long pmig_mm_peak_resident(struct mm_struct *mm);
unsigned long pmig_mm_peak_mapped(struct mm_struct *mm);
void pmig_set_mm_peaks(struct mm_struct *mm, unsigned long resident, unsigned long mapped);
struct file *pmig_mm_exe_file(struct mm_struct *mm);
/* The descriptors of the segments that all threads have, as far as there is room. Returns how many places there are. */
u32 pmig_mm_read_segments(struct mm_struct *mm, u64 *descriptors, u32 room);
unsigned long pmig_mm_vdso(struct mm_struct *mm);
unsigned int pmig_mm_pkeys(struct mm_struct *mm);
int pmig_mm_execute_only_pkey(struct mm_struct *mm);
int pmig_mm_membarrier(struct mm_struct *mm);

/* What struct mempolicy says, as the call that made it wanted it (include/linux/mempolicy.h). */
struct pmig_policy {
	u16 mode;
	u16 flags;
	s32 home_node;
	u8 nodes[sizeof(nodemask_t)];
};

bool pmig_task_policy(struct task_struct *task, struct pmig_policy *read);
bool pmig_vma_policy(const struct vm_area_struct *vma, struct pmig_policy *read);
/* The first range of a file of tmpfs that has a policy and ends behind `from`, in bytes. */
bool pmig_file_policy(struct file *file, u64 from, u64 *start, u64 *end, struct pmig_policy *read);
bool pmig_vma_is_anonymous_hugetlb(const struct vm_area_struct *vma);

/* The size of the pages of a file, as a power of two, if they are huge; else 0. The other two are for such files only. */
unsigned int pmig_file_page_shift(struct file *file);
/* How many pages the file has or may still take because they were set aside for it. */
unsigned long pmig_huge_file_pages(struct file *file);
/* Finds the first range from *start on where the file has pages. Bytes; false if there is none. */
bool pmig_huge_file_range(struct file *file, u64 *start, u64 *end);

void pmig_put_page(struct page *page);
bool pmig_page_is_anonymous(struct page *page);
bool pmig_page_is_zero(struct page *page);
/* Whether a device may write to it. */
bool pmig_page_is_pinned(struct page *page);

const struct path *pmig_file_path(struct file *file);
unsigned long pmig_file_count(struct file *file);
bool pmig_d_unlinked(struct dentry *dentry);
u64 pmig_encode_dev(dev_t device);
bool pmig_file_has_owner(struct file *file);
bool pmig_file_is_openers(struct file *file, struct task_struct *task);
void pmig_file_set_opener(struct file *file, struct task_struct *task);
void *pmig_file_pipe(struct file *file);
/* A pair of pseudo terminals; what is set belongs to the slave. */
struct pmig_terminal {
	u32 index;
	u32 session;
	u32 foreground;
	u32 uid;
	u32 gid;
	u32 mode;
	u32 iflag;
	u32 oflag;
	u32 cflag;
	u32 lflag;
	u32 ispeed;
	u32 ospeed;
	u16 rows;
	u16 columns;
	u16 width;
	u16 height;
	u8 cc[19];
	u8 line;
	/* How often the slave is open. */
	u32 opened;
	bool locked;
	bool packet;
	bool exclusive;
	bool closed;
	bool stopped;
	bool news;
};

/* What waits in the line discipline of an end. */
struct pmig_terminal_queue {
	/* All bytes, those that belong to whole lines, and those that a full buffer leaves outside. */
	u32 count;
	u32 lines;
	u32 outside;
	bool pending;
};

struct tty_struct *pmig_file_tty(struct file *file);
bool pmig_tty_is_master(struct tty_struct *tty);
struct tty_struct *pmig_tty_link(struct tty_struct *tty);
bool pmig_terminal_read(struct tty_struct *master, struct task_struct *task, u32 level, struct pmig_terminal *read);
bool pmig_tty_is_usual(struct tty_struct *tty);
bool pmig_tty_waiting(struct tty_struct *tty, u8 *bytes, u8 *ends, u32 size, struct pmig_terminal_queue *queue);
unsigned int pmig_pipe_files(void *pipe);
unsigned int pmig_pipe_slots(void *pipe);
void pmig_file_set_inode_number(struct file *file, u64 number);
unsigned int pmig_inotify_next(struct file *file);
u64 pmig_pressure_trigger(struct file *file);
bool pmig_close_on_exec(struct task_struct *task, unsigned int fd);
bool pmig_task_working_directory(struct task_struct *task, struct path *path);
bool pmig_task_root(struct task_struct *task, struct path *path);
int pmig_task_umask(struct task_struct *task);
bool pmig_file_may_have_locks(struct file *file);
unsigned int pmig_dentry_count(struct dentry *dentry);
struct file_lock_core;
loff_t pmig_lock_start(struct file_lock_core *lock);
loff_t pmig_lock_end(struct file_lock_core *lock);
/* Where members of struct proc_dir_entry are, which is private to fs/proc. */
struct pmig_pde {
	atomic_t *in_use;
	struct completion **unload_completion;
	const struct proc_ops **proc_ops;
};
bool pmig_pde(struct inode *inode, struct pmig_pde *entry);
bool pmig_file_is_linkable(struct file *file);
bool pmig_file_has_writers(struct file *file);
bool pmig_file_is_internal(struct file *file);
bool pmig_file_has_locks(struct file *file, struct files_struct *files);
bool pmig_file_has_write_lease(struct file *file);

struct sk_buff *pmig_genlmsg_new(size_t payload);
void pmig_list_move_tail(struct list_head *entry, struct list_head *head);
void pmig_genlmsg_cancel(struct sk_buff *skb, void *header);
void pmig_genlmsg_end(struct sk_buff *skb, void *header);
int pmig_genlmsg_unicast(struct sk_buff *skb, u32 port);
/* Sends to the first multicast group of the family. */
int pmig_genlmsg_multicast(const struct genl_family *family, struct sk_buff *skb);
struct sk_buff *pmig_skb_get(struct sk_buff *skb);
struct sock *pmig_netlink_sock_hold(struct sk_buff *skb);
struct file *pmig_sock_file(struct sock *sock);
void pmig_sock_put(struct sock *sock);
const struct genl_info *pmig_genl_info_dump(struct netlink_callback *cb);
void pmig_consume_skb(struct sk_buff *skb);

/* How a task stands to its tracer. What only a stop has is zero outside of one. */
struct pmig_stop {
	/* PTRACE_O_* */
	u32 options;
	/* What the tracer is told of the stop, 0 once it has been. */
	u32 exit_code;
	unsigned long message;
	bool seized;
	bool stopped;
	bool listening;
	/* It takes part in a group stop, or is about to stop for its tracer. */
	bool group_stop;
	/* It stops for its next system call, or stops instead of it, or for the next instruction. */
	bool syscalls;
	bool emulates;
	bool steps;
	bool has_siginfo;
	u8 siginfo[48];
};

bool pmig_stop_read(struct task_struct *task, struct pmig_stop *stop);
bool pmig_task_is_trace_stopped(struct task_struct *task);
bool pmig_stop_hold(struct task_struct *task);
bool pmig_stop_lock(struct task_struct *task);
void pmig_stop_let_go(struct task_struct *task, bool resume);
void pmig_stop_describe(struct task_struct *task, const u8 *siginfo, bool told);
void pmig_stop_listen(struct task_struct *task);
int pmig_stop_request(struct task_struct *task);
void pmig_stop_set_masks(struct task_struct *task, u64 blocked, u64 saved, bool restore);
void pmig_stop_set_syscalls(struct task_struct *task, bool on);
bool pmig_stop_set_seccomp(struct task_struct *task, bool on);
bool pmig_tracer_quiet(struct task_struct *tracer, bool quiet);
bool pmig_trace_privileges_match(struct task_struct *task);
int pmig_trace_restore(struct task_struct *task, unsigned long tracer, u32 options, bool seized, bool syscalls);
void pmig_forget_notify_signal(struct task_struct *task);

/* A map of BPF. */
struct pmig_bpf_map {
	/* By open files that lead to it, programs, pins and maps of maps. */
	u64 references;
	u32 id;
	/* BPF_MAP_TYPE_* */
	u32 kind;
	u32 key_size;
	u32 value_size;
	u32 most;
	/* BPF_F_* */
	u32 settings;
	/* How many CPUs there may be, for each of which some kinds have values. */
	u32 cpus;
	bool frozen;
	/* It has types or a program that alone may use it, or calls cannot read and write many elements at a time. */
	bool special;
	u8 name[16];
};

/* The map that a file leads to, which keeps it; NULL for all other files. */
struct bpf_map *pmig_file_bpf_map(struct file *file);
void pmig_bpf_map_read(struct bpf_map *map, struct pmig_bpf_map *read);

/* What io_uring wakes pollers with (io_poll_wq_wake()). */
enum pmig_poll {
	PMIG_POLL_RING_READY = (__force unsigned int)(EPOLL_URING_WAKE | EPOLLIN),
};

struct task_struct *pmig___next_thread(struct task_struct *task);
bool pmig_task_sigpending(struct task_struct *task);
bool pmig_fatal_signal_pending(struct task_struct *task);
unsigned int pmig_jiffies_to_msecs(unsigned long ticks);
unsigned long pmig_read_once_nocheck(const unsigned long *word);

bool pmig_cpu_possible(unsigned int cpu);
unsigned int pmig_num_possible_cpus(void);
unsigned int pmig_cpumask_first(const struct cpumask *mask);
void *pmig_per_cpu_ptr(void __percpu *pointer, unsigned int cpu);
bool pmig_ref_is_percpu(struct percpu_ref *ref, unsigned long __percpu **counters);
bool pmig_percpu_ref_tryget_live(struct percpu_ref *ref);
void pmig_percpu_ref_put(struct percpu_ref *ref);

void *pmig_folio_address(const struct folio *folio);
bool pmig_page_is_compound(const struct page *page);
unsigned long pmig_page_size(const struct page *page);
pgoff_t pmig_page_pgoff(const struct page *page);

/* The labels of AppArmor that belong to a task, and those of an open file. */
enum pmig_label {
	PMIG_LABEL_OWN,
	PMIG_LABEL_PREVIOUS,
	PMIG_LABEL_NEXT,
	PMIG_LABEL_BOUND,
	PMIG_LABEL_FILE,
	PMIG_LABEL_SOCKET,
	PMIG_LABEL_PEER,
};

/* Finds out where AppArmor keeps labels, unless that is known. Only an unconfined process can. */
bool pmig_learn_labels(void);
/* Where credentials have theirs, if that is known. */
bool pmig_label_place(u32 *place);
/* The length of a name, which is not terminated. 0 for no label, and of a task's own and a file's for the unconfined one. */
int pmig_read_task_label(struct task_struct *task, enum pmig_label which, char *name, u32 size);
int pmig_read_file_label(struct file *file, enum pmig_label which, char *name, u32 size);
bool pmig_file_has_label(struct file *file);
u32 pmig_file_allowed(struct file *file);
bool pmig_file_peer_seen(struct file *file);
u64 pmig_task_label_token(struct task_struct *task);
/* A label is held as credentials that have it. */
const struct cred *pmig_find_label(const char *name, u32 length);
int pmig_read_label(const struct cred *label, char *name, u32 size);
void pmig_put_label(const struct cred *label);
/* For tasks that do not run, and files that nobody else uses. */
int pmig_set_task_label(struct task_struct *task, enum pmig_label which, const struct cred *label);
void pmig_set_task_label_token(struct task_struct *task, u64 token);
int pmig_set_file_label(struct file *file, enum pmig_label which, const struct cred *label);
int pmig_set_file_peer_seen(struct file *file, const struct cred *peer);
void pmig_set_file_allowed(struct file *file, u32 allowed);

/* A userfaultfd for the memory of the current task, made through the open device of such. Counted; an error pointer without one. */
bool pmig_makes_watches(struct file *device);
struct file *pmig_watch_own(struct file *device);

#endif
