// SPDX-License-Identifier: GPL-2.0
//! `docs/dev/state-coverage.md` and `docs/obstacles.md` match the tables. `UPDATE=1 cargo test -p pmig-core` regenerates them.

use pmig_core::feature;
use pmig_core::feature::Feature;
use pmig_core::obstacle::data;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::selection;
use pmig_core::obstacle::source;
use pmig_core::obstacle::surroundings;
use pmig_core::obstacle::unit;
use pmig_core::obstacle::Obstacle;
use pmig_core::obstacle::Severity;
use std::fmt::Write;
use std::fs;
use std::path::Path;

const INTRODUCTION: &str = "\
# State coverage

Which process state pmig migrates, which it refuses, and what a migrated process can notice. This page is generated from
`kmod/core/src/feature.rs`, `kmod/core/src/obstacle/` and `kmod/core/tests/state_coverage.rs` by
`UPDATE=1 cargo test -p pmig-core`.

pmig looks for what it cannot migrate while the process runs, and lists all of it at once. It checks again during the freeze;
after a refusal there, the process resumes.
`pmigctl explain PID` prints that list and changes nothing; the same check precedes every migration. Each entry is an
*obstacle*: a *refusal* stops the migration, a *note* does not, and a *risk* is a refusal that
[`--accept`](../migrate.md#accepting-a-risk) overrides. The codes are stable, so scripts may rely on them.

";

const INTRODUCTION_FOR_USERS: &str = "\
<!-- kmod/core/tests/state_coverage.rs generates this page. -->
# Obstacles

These are the codes that `pmigctl` prints in brackets. They are stable, so scripts may rely on them. A *refusal* stops the
migration, and is printed with its remedy. A *risk* is a refusal that [`--accept`](migrate.md#accepting-a-risk) overrides. A *note*
tells you what happens.
";

/// State that was investigated and is refused, with the reasons.
const REASONS: &str = "\
## Refused, and why

| state | reason |
|---|---|
| io_uring requests in flight | not implemented: a one-shot poll or a timeout could be resubmitted, since all its state is in `struct io_kiocb` and its private data (`io_uring/poll.h`, `io_uring/timeout.c`), but no SQE can resume a partly completed request (io-wq reads and writes, multishot polls and receives). An idle ring is migrated, with its queued SQEs and CQEs |
| single-issuer rings whose thread has exited | only that thread may submit and register (`io_uring/tctx.c`, `io_uring/register.c`), and no other can take its place |
| registered io_uring buffers that the process has unmapped | a buffer is registered by address (`io_sqe_buffer_register()`, `io_uring/rsrc.c`), and that address now has other pages, or none |
| io_uring credentials that no thread has | not implemented: they are those that the process had when it registered a personality or created an SQPOLL ring (`io_register_personality()`, `io_uring/register.c`; `io_sq_offload_create()`, `io_uring/sqpoll.c`). Credentials that a thread still has are migrated |
| io_uring memory regions for wait arguments (`IORING_REGISTER_MEM_REGION`) | not implemented: the region resembles a provided buffer ring, which is migrated |
| per-task io_uring restrictions | not implemented: they apply to all rings that the thread creates (`io_register_restrictions_task()`, `io_uring/register.c`), and no system call reports them |
| fanotify permission events | a process that opens a file blocks until the program responds (`fanotify_get_response()`, `fs/notify/fanotify/fanotify.c`), which it cannot do during a migration |
| fanotify mount and file system marks | they report the activity of the whole host, so unread events arrive before a frozen program can be captured |
| fanotify with file handles (`FAN_REPORT_FID` and related flags), which includes all unprivileged use | the program compares handles and file system IDs with earlier results of `name_to_handle_at`, and they differ on another host (`fanotify_encode_fh()`, `fs/notify/fanotify/fanotify.c`) |
| userfaultfd | not implemented: pending faults are threads asleep in `handle_userfault()` (`mm/userfaultfd.c`), and `read` dequeues fork and unmap events |
| BPF programs and links | the kernel keeps only the translated program, not the original, and programs are attached to hooks of that kernel (`kernel/bpf/syscall.c`) |
| BPF maps with BTF | not implemented: the BTF is a separate object (`btf_get_by_fd()`, `kernel/bpf/btf.c`), and can declare locks, timers and kernel pointers in the values |
| other BPF map types | they hold programs, sockets, devices or events of one kernel (`enum bpf_map_type`), or no system call reads all their contents (`kernel/bpf/queue_stack_maps.c`, `kernel/bpf/bloom_filter.c`) |
| perf events | the counts belong to one host's CPUs, and only the kernel writes them (`kernel/events/core.c`) |
| a Landlock rule for a file without a known path | a rule holds only the inode (`landlock_append_fs_rule()`, `security/landlock/fs.c`). Once the dentry of a non-directory has been evicted, a file handle yields no name (`exportfs_decode_fh_raw()`, `fs/exportfs/expfs.c`). A deleted file that is still open has no name either |
| a file whose `SIGIO` is limited by a Landlock scope, and an open Landlock ruleset | not implemented: the file keeps the domain that set its owner (`hook_file_set_fowner()`, `security/landlock/fs.c`); a ruleset is a file type of its own (`security/landlock/syscalls.c`) |
| unread inotify and fanotify events | `read` dequeues them, and only repeating the change to the file queues one again (`fs/notify/inotify/inotify_user.c`) |
| a tracee in a `PTRACE_EVENT` stop | it is inside `kernel_clone()`, `exec_binprm()` or `do_exit()` (`kernel/fork.c`, `fs/exec.c`, `kernel/exit.c`), and no exported function can resume these midway. Tracers continue such stops at once, and the freeze waits for that |
| a seccomp user notification listener | not implemented: `init_listener()` creates one only with a new filter, for the task that installs it, and pending notifications have random IDs (`kernel/seccomp.c`) |
| a thread of a 64-bit program that runs 32-bit code, as under Wine | not implemented: it has the 32-bit register set (`task_user_regset_view()`, `arch/x86/kernel/ptrace.c`), and its system calls restart differently. The program can be migrated while none of its threads runs such code |
| the `sched_ext` class | a BPF scheduler of the host runs such threads (`kernel/sched/ext.c`), and another host may not have it |
| a traced thread-group leader that has exited while other threads run | its tracer would be notified of the exit a second time when the restored leader exits (`exit_notify()`, `kernel/exit.c`) |
| TCP connections whose address stays on the source, without a deputy | they are [relayed](../home-node.md) by one, and refused with `--home=never` and over ssh |
| packet sockets with a memory-mapped ring, as in `tcpdump` | not implemented: the ring holds one host's traffic (`packet_set_ring()`, `net/packet/af_packet.c`) |
| TUN and TAP devices with virtio headers (`IFF_VNET_HDR`) | no interface reports which offloads the program has enabled (`set_offload()`, `drivers/net/tun.c`) |
| netlink sockets that F12 does not list, such as the audit daemon's, or `NETLINK_GENERIC` outside a container | their kernel side keeps state for each port ID, such as an `nfnetlink_queue` binding, and does not expose it (`net/netfilter/nfnetlink_queue.c`, `net/netlink/genetlink.c`) |
| keys in a thread or process keyring | programs keep key serial numbers, which the kernel allocates at random (`key_alloc_serial()`, `security/keys/key.c`) in a tree whose lock no module can take, and `logon` keys cannot be read. Empty keyrings are recreated |
| AIO requests that are not disk I/O (`IOCB_CMD_POLL`) | they are on a private kernel list whose functions are not exported (`struct aio_kiocb`, `fs/aio.c`). pmig waits for file I/O to complete |
| the kernel log, and debugfs, tracefs and BPF files; nsfs files of PID, user, cgroup and time namespaces, or of one that not all the processes are in | their contents belong to one kernel, or exist only while they are open (`kernel/printk/printk.c`, `fs/nsfs.c`) |
| a partly read pseudo file that is not a `seq_file`, such as a string below `/proc/sys` | each read regenerates the text and skips to the position (`_proc_do_string()`, `kernel/sysctl.c`), so the open file has no buffer for the old text. The freeze waits for the reader |
| a hardware breakpoint | it is a perf event whose handler is not exported (`ptrace_triggered()`, `arch/x86/kernel/ptrace.c`), and only the tracer of a stopped thread can set one |
| `CLONE_PIDFD_AUTOKILL` pidfds | the flag can only be set when a process is created (`pidfs_export_open()`, `fs/pidfs.c`) |

";

/// What a migrated process can notice. The guest tests parse the heading and the first column as their list of allowed
/// differences.
const NOTICEABLE: &str = "\
## What a moved process can notice

A program that reads everything about itself before and after a migration (`qemu-tests/workloads/probe.c`) finds only
these differences:

| difference | reason |
|---|---|
| `uname:nodename` | the destination has a different hostname |
| `oom_score`, `cgroup`, `cpuset` | they depend on the host's memory and cgroups |
| `sessionid` | each host numbers its own audit sessions, so the session gets a new ID, which a note names; the login UID stays, except that the processes of an unprivileged user or a restricted peer get that user's |
| in the audit log, the ID and the creator of a Landlock domain | the agent recreates the domain; processes that share one and are migrated separately get one each |
| the local address of UDP sockets that are not bound to one | the kernel chose it, and chooses again on the destination (note `address-changes`) |
| packets queued in raw and ping sockets | they are dropped, as any packet may be |
| what netlink sockets report | they describe the destination's network |
| `SO_PEERCRED` of a unix socket whose peer was created by a process that has exited or stays | it shows no PID |
| packets queued in a TUN or TAP device | they are dropped, as any packet may be |
| `TCP_INFO` statistics | they restart on each host |
| file handles of pidfds (`name_to_handle_at`); their inode numbers are preserved, but may collide with those of processes started on the destination | each kernel numbers its own processes (`fs/pidfs.c`) |
| `SO_TIMESTAMP` of messages that were queued in a unix socket | it is the time at which the program reads the message |
| `getpeername` of a unix socket whose peer is closed | the peer is recreated without its name |
| `/proc/sys/kernel/random/boot_id` | it is the destination's, except in podman containers, where the original boot ID is mounted over it |
| `keyctl of -3`, `keyctl of -4`, `keyctl of -5` | session and user keyrings belong to the host (`session-keyring` refuses a process that would miss a key) |
| the name that `/proc/PID` shows for a deleted file or directory | if that name is in use on the destination, it gets another one, or that of its remaining hard link |
| `ns:time*`, `timens_offsets` | a time namespace keeps the clocks continuous |
| `ns:pid*`, `ns:mnt`, `mountinfo` | if PIDs are in use on the destination, a new PID namespace with its own procfs preserves them |
| in a process whose mounts differ from those of the root of its tree, an open file on a read-only mount may become writable through `/proc/self/fd` | files other than directories are reopened through the root process's mounts |
| after post-copy, which `pre-copy`, `stop-and-copy` and `auto` without `--max-downtime` never use: a mapping with missing pages cannot be moved together with others or registered with a userfaultfd, and an adjacent mapping created in that time is never merged with it, so `mremap` across both fails | a userfaultfd serves the missing pages (`is_mergeable_vma()`, `mm/vma.c`; `vma_multi_allowed()`, `mm/mremap.c`) |
| the file system type, size and directory timestamps of a service's private directories | a host directory (`PrivateTmp=`) becomes a tmpfs on the destination |
| the identifier, priority and unit of journal entries | the stream is reconnected with the program's name and the default priority |
| `fd:st_ino of *`, `fd:st_dev of *`, `fd:link of *`, `fdinfo:ino of *`, `fdinfo:mnt_id of *`, `fdinfo:tfd of *`, `fdinfo:eventfd-id of *` | IDs of pipes, sockets, mounts and pseudo files; a file on disk keeps its inode number only on a shared file system |
| BPF map IDs (`fdinfo:map_id of *`), and the key order of hash maps | the kernel allocates the IDs, and seeds each hash at random |
| a nearly full LRU BPF map may have lost elements | the kernel evicts several at a time |
| `fdinfo:settime flags of *` | a timerfd is re-armed with an absolute time, so that it expires on schedule |
| `status:SigQ`, `status:Cpus_allowed*`, `status:Mems_allowed*` | the pending signals of all processes of the user, and the CPUs and NUMA nodes of the host |
| `sched:*`, `schedstat:*`, `stat:39`, `autogroup:*` | scheduler statistics, the autogroup, and the current CPU |
| `rusage:inblock of *`, `rusage:oublock of *`, `io:*` | I/O accounting depends on the host's disks and caches |
| the remaining time that `nanosleep` reports when a signal handler interrupts it, in a program whose seccomp filter forbids `restart_syscall` | the system call is restarted from the beginning, and ended at its original deadline |
| threads with names like `iou-wrk-*` and `iou-sqp-*` | the kernel creates io_uring workers on demand; SQPOLL threads (`IORING_SETUP_SQPOLL`) get new TIDs and the nice value 0 |
| an `io_uring_enter` that has submitted SQEs and is waiting returns early, with fewer completions than requested | it returns the number of submitted SQEs, which a restarted call would not find again; any signal, including `SIGSTOP`, ends the wait in the same way |
| `smaps:Anonymous`, `smaps:Private_Dirty`, `smaps:Private_Clean`, `smaps:Shared_Clean`, `smaps:Shared_Dirty`, `smaps:Pss*`, `smaps:Referenced`, `smaps:Rss`, `smaps:Swap*`, `stat:24`, `statm:2`, `statm:3`, `status:RssAnon`, `status:RssFile`, `status:VmRSS`, `status:VmPTE`, `status:VmSwap` | zero pages, and file pages that have not been read again, use no memory |
| `smaps:AnonHugePages`, `smaps:THPeligible`, `smaps:soft-dirty of *` | transparent huge pages are allocated afresh; pmig has written to all pages |
| the flag `PF_SUPERPRIV`, which only process accounting reads | each task uses a capability while it is restored |
| `status:VmPeak`, `status:VmHWM` | the kernel tracks the peaks that it has seen itself |

";

fn coverage(out: &mut String, title: &str, letter: char) {
    writeln!(
        out,
        "## {title}\n\n| feature | state | coverage | codes |\n|---|---|---|---|"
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
        "## {title}\n\n| code | severity | found on | message | remedy | feature |\n|---|---|---|---|---|---|"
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
            feature::find(obstacle.feature).map_or("", |_| obstacle.feature)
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
    obstacles(
        &mut page,
        "Obstacles in the choice of process",
        selection::TABLE,
    );
    obstacles(&mut page, "Obstacles in the process", source::TABLE);
    obstacles(
        &mut page,
        "Obstacles on the destination and between the hosts",
        destination::TABLE,
    );
    obstacles(&mut page, "Obstacles in a unit", unit::TABLE);
    obstacles(
        &mut page,
        "Obstacles in the surroundings",
        surroundings::TABLE,
    );
    obstacles(&mut page, "Obstacles to a recall", data::TABLE);
    assert_is_current("dev/state-coverage.md", &format!("{}\n", page.trim_end()));
}

#[test]
fn the_page_for_users_has_every_code() {
    let mut page = INTRODUCTION_FOR_USERS.to_owned();
    for (title, severity) in [
        ("Risks", Severity::Risk),
        ("Refusals", Severity::Refusal),
        ("Notes", Severity::Note),
    ] {
        writeln!(page, "\n## {title}\n\n| code | message |\n|---|---|").expect("a string");
        let mut obstacles = Vec::from_iter(pmig_core::obstacle::all());
        obstacles.retain(|obstacle| obstacle.severity == severity);
        obstacles.sort_by_key(|obstacle| obstacle.code);
        for obstacle in obstacles {
            let message = escape(&obstacle.message(&"…").to_string());
            writeln!(page, "| `{}` | {message} |", obstacle.code).expect("a string");
        }
    }
    assert_is_current("obstacles.md", &page);
}

/// Compares the file `name` in `docs` with `page`, or writes it if `UPDATE` is set.
fn assert_is_current(name: &str, page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../docs/{name}"));
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, page).expect("writable");
    }
    let kept = fs::read_to_string(&path).expect(name);
    for (line, (now, kept)) in page.lines().zip(kept.lines()).enumerate() {
        assert_eq!(now, kept, "line {} of docs/{name}", line + 1);
    }
    assert_eq!(page.lines().count(), kept.lines().count());
}
