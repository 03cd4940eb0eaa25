// SPDX-License-Identifier: GPL-2.0
//! `docs/state-coverage.md` says what the tables say. `UPDATE=1 cargo test -p pmig-core` writes it anew.

use pmig_core::feature;
use pmig_core::feature::Feature;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use std::fmt::Write;
use std::fs;
use std::path::Path;

const INTRODUCTION: &str = "\
# State coverage

What of a process pmig moves, what it refuses, and what a moved process could notice. This page is made from the tables
in `kmod/core/src/feature.rs` and `kmod/core/src/obstacle/`: `UPDATE=1 cargo test -p pmig-core` writes it.

Everything that is not moved is found before the process is frozen, and told by name, all of it at once:
`pmigctl explain PID` lists it and changes nothing, and the same list comes before every migration. A *refusal*
stops the migration; a *note* does not. The codes are stable: scripts may rely on them.

";

/// What was looked into and is refused for good reasons.
const REASONS: &str = "\
## Refused, and why

| what | why |
|---|---|
| requests of io_uring that are under way | not done yet: a poll for one event, or a timeout, could be submitted there once more, since all that it was is in `struct io_kiocb` and its private data (`io_uring/poll.h`, `io_uring/timeout.c`); what has done a part of its work (reads and writes of workers, polls and receptions for many events) has no entry that would go on there. A ring without any moves, with the entries and results that wait in its queues |
| rings of a thread that has ended | only that thread may submit and register (`io_uring/tctx.c`, `io_uring/register.c`), and none can be made the one when it is gone |
| buffers that a ring has and the process has unmapped | a buffer is registered by its address (`io_sqe_buffer_register()`, `io_uring/rsrc.c`), and at that address are other pages, or none |
| credentials of rings that no thread has | not done yet: they are those that a process had when it registered them, or made a ring with a thread of the kernel (`io_register_personality()`, `io_uring/register.c`; `io_sq_offload_create()`, `io_uring/sqpoll.c`); those that a thread still has move |
| regions of memory for the arguments of waits (`IORING_REGISTER_MEM_REGION`) | not done yet: the region is like that of a group of buffers, which moves |
| threads that are restricted in their use of io_uring | not done yet: a restriction holds for all rings that the thread makes (`io_register_restrictions_task()`, `io_uring/register.c`), and no call tells it |
| fanotify of permissions | whoever opens a file waits until the program has answered (`fanotify_get_response()`, `fs/notify/fanotify/fanotify.c`), which it cannot do while it moves |
| fanotify of mounts and file systems | it tells of all that the whole host does there, so that there are events which nobody has read before a frozen program could be described |
| fanotify that reports handles (`FAN_REPORT_FID` and its kin), as that of programs without privileges does | the program compares handles and numbers of file systems with those that it has asked for before (`name_to_handle_at`), and on another host they are others (`fanotify_encode_fh()`, `fs/notify/fanotify/fanotify.c`) |
| userfaultfd | not done yet: faults that wait are threads asleep inside `handle_userfault()` (`mm/userfaultfd.c`), events of forks and unmappings are taken off its queue by `read` |
| programs and links of BPF | programs are kept translated, without what they were loaded from, and are attached to hooks of their kernel (`kernel/bpf/syscall.c`) |
| maps of BPF with types (BTF) | not done yet: the types are an object of their own (`btf_get_by_fd()`, `kernel/bpf/btf.c`), and can say that locks, timers and pointers of the kernel are among the values |
| other kinds of BPF maps | they hold programs, sockets, devices or events of one kernel (`enum bpf_map_type`), or no call tells all that is in them (`kernel/bpf/queue_stack_maps.c`, `kernel/bpf/bloom_filter.c`) |
| performance events | counts are those of one host's CPUs, and only the kernel writes them (`kernel/events/core.c`) |
| a Landlock rule for a file without a known path | a rule holds only the inode (`landlock_append_fs_rule()`, `security/landlock/fs.c`); once the dentry of a file that is no directory has been evicted, a file handle leads to no name (`exportfs_decode_fh_raw()`, `fs/exportfs/expfs.c`). A deleted file that is still open has none |
| a file that signals other processes within a Landlock scope, and an open ruleset | not done yet: the file keeps the domain that has set its owner (`hook_file_set_fowner()`, `security/landlock/fs.c`); a ruleset is a file of its own kind (`security/landlock/syscalls.c`) |
| unread events of inotify and fanotify | `read` takes them off the queue, and nothing but the same change of the same file puts one there (`fs/notify/inotify/inotify_user.c`) |
| a tracee in a stop for an event | it is inside `kernel_clone()`, `exec_binprm()` or `do_exit()` (`kernel/fork.c`, `fs/exec.c`, `kernel/exit.c`), whose rest runs when it goes on, and which nothing exported enters there; tracers let it go on at once, and the freeze waits for that |
| a listener of seccomp filters (user notification) | not done yet: `init_listener()` makes one only with a new filter, for who installs it, and requests under way have numbers that the kernel draws at random (`kernel/seccomp.c`) |
| a thread of a 64-bit program that runs 32-bit code, as wine does for old programs | not done yet: it has the registers of a 32-bit program (`task_user_regset_view()`, `arch/x86/kernel/ptrace.c`), and its calls go on in another way; the program moves when none of its threads is in such code |
| the class `sched_ext` | a BPF program of the host schedules such threads (`kernel/sched/ext.c`), which another host need not have |
| a first thread that has ended while others run, and is traced | its tracer would be told of that end once more when the new one ends (`exit_notify()`, `kernel/exit.c`) |
| connections of TCP whose address stays | not done yet: packets would have to be passed on by the host that they left |
| packet sockets that share memory with the kernel, as that of `tcpdump` | not done yet: what is in it is of one host's wire (`packet_set_ring()`, `net/packet/af_packet.c`) |
| network devices of programs with headers of virtio (`IFF_VNET_HDR`) | nobody tells what work the program has asked them to leave to it (`set_offload()`, `drivers/net/tun.c`) |
| other protocols of netlink than those that move | their kernel side remembers by its port what a socket has asked for, such as packets for `nfnetlink_queue`, and tells nobody (`net/netfilter/nfnetlink_queue.c`, `net/netlink/genetlink.c`) |
| keys in a keyring of a thread or process | a key is known by a number that the kernel draws at random (`key_alloc_serial()`, `security/keys/key.c`), in a tree whose lock no module can take, and programs keep such numbers; keys of the type `logon` show nobody what they hold. Empty keyrings are made again |
| requests of asynchronous I/O that wait for something else than a disk (`IOCB_CMD_POLL`) | they are in a list of the kernel's own, with functions that are not exported (`struct aio_kiocb`, `fs/aio.c`); those of files are waited for |
| the log of the kernel, files of debugfs, tracefs, BPF, of namespaces | what they show is one kernel's, or lasts as long as they are open (`kernel/printk/printk.c`, `fs/nsfs.c`) |
| a file of the kernel that has been read in part and is no `seq_file`, such as a string below `/proc/sys` | each read produces the text anew and skips to the position (`_proc_do_string()`, `kernel/sysctl.c`), so the open file has no buffer for the old text; the freeze waits for the reader |
| a hardware breakpoint | it is a performance event whose function is not exported (`ptrace_triggered()`, `arch/x86/kernel/ptrace.c`), and only the tracer of a stopped thread can set one |
| pidfds that kill | the flag is given at the making of a process only (`pidfs_export_open()`, `fs/pidfs.c`) |

";

/// What a moved process can find different about itself. A test in the guests compares all that there is to be read.
const NOTICEABLE: &str = "\
## What a moved process can notice

A program that reads everything about itself before and after a move (`qemu-tests/workloads/probe.c`) finds nothing else
changed than this:

| what | why |
|---|---|
| `uname:nodename` | the other host has another name |
| `oom_score`, `cgroup`, `cpuset` | follow from the memory and the control groups of the host |
| `sessionid` | each host numbers its own audit sessions, so the session gets a new ID, which a note names; the login UID stays, except that the processes of an unprivileged user or a restricted peer get that user's |
| in the audit log, the ID and the creator of a Landlock domain | the agent creates the domain anew; processes that share one and are moved separately get one each |
| the own address of sockets of UDP for which the program has chosen none | the kernel chose one, and does so again on the next host (note `address-changes`) |
| packets that wait in raw sockets and those of ping | they are lost, as any may be |
| what is told by sockets of netlink | it is the network of the other host (note `netlink-leaves`) |
| what `TCP_INFO` counts and measures | a connection is counted and measured anew by each host |
| file handles of pidfds (`name_to_handle_at`), though their inode numbers stay, which a process that was started there may have as well | each kernel counts its processes (`fs/pidfs.c`) |
| `SO_TIMESTAMP` of what waited in a unix socket | it is the time at which the program reads it |
| `getpeername` of a unix socket whose peer is closed | the peer is made again without its name |
| `/proc/sys/kernel/random/boot_id` | it is the other host's, but for containers of podman, which have the number of the first one mounted there |
| `keyctl of -3`, `keyctl of -4`, `keyctl of -5` | the keyrings of sessions and users are the host's (note `session-keyring`) |
| the name that `/proc/PID` shows for a deleted file or directory | where that name is in use on the destination it gets another one, or that of its remaining hard link |
| `ns:time*`, `timens_offsets` | a time namespace lets the clocks go on |
| `ns:pid*`, `ns:mnt`, `mountinfo` | where PIDs are taken, a PID namespace keeps them, with a procfs of its own |
| for a process with other mounts than the first one of its tree, a file that is open may be written to, by way of `/proc/self/fd`, where its mount is read-only | it is opened as the first process sees it, directories excepted |
| after a post-copy, which `--strategy pre-copy` and `stop-and-copy` never are: while pages are missing, a mapping that lacks some cannot be moved together with others or registered with a userfaultfd, and a mapping made next to it in that time stays apart, so that `mremap` across both fails | a userfaultfd brings the pages (`is_mergeable_vma()`, `mm/vma.c`; `vma_multi_allowed()`, `mm/mremap.c`) |
| in private places of services, the file system, its size, and the times of directories | what was a directory of the host (`PrivateTmp=`) is a tmpfs on the next one |
| the name, the priority and the unit of lines in the journal | the journal is told the program's name, and the usual priority |
| `fd:st_ino of *`, `fd:st_dev of *`, `fd:link of *`, `fdinfo:ino of *`, `fdinfo:mnt_id of *`, `fdinfo:tfd of *`, `fdinfo:eventfd-id of *` | numbers of pipes, sockets, mounts and files of the kernel; files on disk are told by the note `inode-changes` |
| the numbers of BPF maps (`fdinfo:map_id of *`), and the order of the keys of hashes | the kernel counts all maps, and shuffles keys at random |
| a BPF map that forgets the least recently used elements, and is nearly full, may have forgotten some | the kernel makes room for several at a time |
| `fdinfo:settime flags of *` | a timerfd is set to an absolute time, so that it expires in time |
| `status:SigQ`, `status:Cpus_allowed*`, `status:Mems_allowed*` | the signals that wait for all processes of the user, and the CPUs and nodes of the host |
| `sched:*`, `schedstat:*`, `stat:39`, `autogroup:*` | statistics and groups of the scheduler, and the CPU that it runs on |
| `rusage:inblock of *`, `rusage:oublock of *`, `io:*` | what was read and written is counted by blocks of the host's disks and caches |
| the time that `nanosleep` says is left when a signal handler ends it, in a program whose own filters forbid `restart_syscall` | such a call starts anew, and is ended in time |
| threads with names like `iou-wrk-*` and `iou-sqp-*` | the kernel makes workers of io_uring when it needs them; those that submit for rings (`IORING_SETUP_SQPOLL`) have other TIDs, and the nice value 0 |
| `io_uring_enter` that has submitted something and waits comes back with fewer results than it asked for, or before its time is over | its answer is what it has submitted, which a call that begins anew would not find again; a signal, also `SIGSTOP`, ends such a wait in the same way |
| `smaps:Anonymous`, `smaps:Private_Dirty`, `smaps:Private_Clean`, `smaps:Shared_Clean`, `smaps:Shared_Dirty`, `smaps:Pss*`, `smaps:Referenced`, `smaps:Rss`, `smaps:Swap*`, `stat:24`, `statm:2`, `statm:3`, `status:RssAnon`, `status:RssFile`, `status:VmRSS`, `status:VmPTE`, `status:VmSwap` | pages of zeros, and pages of files that were not read again, take no memory |
| `smaps:AnonHugePages`, `smaps:THPeligible`, `smaps:soft-dirty of *` | huge pages are found anew; all pages were written by pmig |
| the flag `PF_SUPERPRIV`, which only process accounting reads | each task uses a capability while it is restored |
| `status:VmPeak`, `status:VmHWM` | the kernel keeps peaks of the memory that it has seen itself |

";

fn coverage(out: &mut String, title: &str, letter: char) {
    writeln!(
        out,
        "## {title}\n\n| feature | state | today | codes |\n|---|---|---|---|"
    )
    .expect("a string");
    for feature in feature::FEATURES
        .iter()
        .filter(|feature| feature.id.starts_with(letter))
    {
        writeln!(
            out,
            "| {} | {} | {} | {} |",
            feature.id,
            feature.name,
            feature.coverage.name(),
            codes(feature)
        )
        .expect("a string");
    }
    out.push('\n');
}

fn codes(feature: &Feature) -> String {
    // Sockets of kinds that never move are refused by one code.
    if ["F11", "F12"].contains(&feature.id) {
        return format!("`{}`", pmig_core::obstacle::source::SOCKET.code);
    }
    let id = feature.id;
    let codes: Vec<String> = pmig_core::obstacle::all()
        .filter(|obstacle| obstacle.feature == id)
        .map(|obstacle| format!("`{}`", obstacle.code))
        .collect();
    codes.join(", ")
}

fn obstacles(out: &mut String, title: &str, table: &[&Obstacle]) {
    writeln!(
        out,
        "## {title}\n\n| code | weight | found on | what it says | what to do | feature |\n|---|---|---|---|---|---|"
    )
    .expect("a string");
    for obstacle in table {
        let words = obstacle.message(&"…").to_string();
        writeln!(
            out,
            "| `{}` | {} | {} | {} | {} | {} |",
            obstacle.code,
            obstacle.severity.name(),
            obstacle.side.name(),
            escape(&words),
            escape(obstacle.hint),
            obstacle.feature
        )
        .expect("a string");
    }
    out.push('\n');
}

fn escape(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "\\<")
}

#[test]
fn the_page_says_what_the_tables_say() {
    let mut page = INTRODUCTION.to_owned();
    coverage(&mut page, "Memory", 'M');
    coverage(&mut page, "Tasks", 'T');
    coverage(&mut page, "Files", 'F');
    page.push_str(REASONS);
    page.push_str(NOTICEABLE);
    obstacles(&mut page, "Never moved", selection::TABLE);
    obstacles(&mut page, "In the process", source::TABLE);
    obstacles(
        &mut page,
        "On the destination, and between the hosts",
        destination::TABLE,
    );
    let page = format!("{}\n", page.trim_end());

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/state-coverage.md");
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &page).expect("writable");
    }
    let kept = fs::read_to_string(&path).expect("docs/state-coverage.md");
    for (line, (now, kept)) in page.lines().zip(kept.lines()).enumerate() {
        assert_eq!(now, kept, "line {} of docs/state-coverage.md", line + 1);
    }
    assert_eq!(page.lines().count(), kept.lines().count());
}
