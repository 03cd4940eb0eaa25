// SPDX-License-Identifier: GPL-2.0
//! Names the public paths, fields, variants and associated items that the release added; compiling is the test. Do not edit.
#![cfg_attr(rustfmt, rustfmt::skip)]
#![allow(dead_code, elided_lifetimes_in_paths, unused_imports, clippy::all)]

fn pmig_wire_contents() {
    use pmig_wire::contents::{CONTENTS_UNLINKED};
}
fn pmig_wire_copy() {
    use pmig_wire::copy::{CopiedNode, CopiedRoot, DIRECTORY_REMOVED, Database, INSTALLED_DELETED, Installed, REMNANT_CONFLICT,
        REMNANT_DIRECTORY, REMNANT_ROOT, ROOT_OPTIONAL};
    fields!(CopiedRoot: flags);
    fields!(CopiedNode: mode uid gid flags size mtime_seconds mtime_nanoseconds path);
    fields!(Database: file);
    fields!(Installed: file flags);
}
fn pmig_wire_file() {
    use pmig_wire::file::{DetachedLock, FileKind, FormerName, MEMFD_WRITER};
    variants!(FileKind: Relayed);
    fields!(FormerName: file);
    fields!(DetachedLock: lock);
}
fn pmig_wire_inet() {
    use pmig_wire::inet::{GOT_FIN, InetShutdown};
    fields!(InetShutdown: socket flags connect soft_error port peer_port address peer);
    items!(InetShutdown: fits has_queue);
}
fn pmig_wire_inet_connect() {
    use pmig_wire::inet::connect::{CONNECTED, CONNECTING, DISCONNECTING, UNCONNECTED};
}
fn pmig_wire_inet_property() {
    use pmig_wire::inet::property::{SHUT};
}
fn pmig_wire_kernel_file() {
    use pmig_wire::kernel_file::{KERNEL_TEXT_FIRST, KERNEL_TEXT_INCOMPLETE, KERNEL_TEXT_PIECE, KernelText, MAX_KERNEL_TEXT};
    fields!(KernelText: file fd tid flags position);
    items!(KernelText: pieces);
}
fn pmig_wire_landlock() {
    use pmig_wire::landlock::{Access, LOG_SUBDOMAINS_OFF, LandlockDomain, LandlockFile, LandlockRule, LandlockThread, MAX_DOMAINS,
        MAX_LAYERS, MAX_RULES, Subject};
    fields!(Access: fs net scope);
    fields!(Subject: domain domain_fd same_exec flags);
    fields!(LandlockDomain: id parent handled quiet flags);
    fields!(LandlockRule: domain flags access object device mode file handle_type handle_length);
    fields!(LandlockThread: tid exited subject);
    fields!(LandlockFile: file fd subject flags quiet truncate_layer ioctl_layer);
}
fn pmig_wire_landlock_domain() {
    use pmig_wire::landlock::domain::{ALL, LOG_NEW_EXEC, LOG_SAME_EXEC};
}
fn pmig_wire_landlock_file() {
    use pmig_wire::landlock::file::{ALL, NO_IOCTL, NO_TRUNCATE, SCOPED_OWNER};
}
fn pmig_wire_landlock_rule() {
    use pmig_wire::landlock::rule::{ALL, LOCATED, PORT, QUIET, UNLINKED, UNREACHABLE};
}
fn pmig_wire_membership() {
    use pmig_wire::membership::{Autogroup, CgroupV1, Login};
    fields!(Login: tid uid session donor exited);
    fields!(CgroupV1: tid);
    fields!(Autogroup: pid nice);
}
fn pmig_wire_netlink() {
    use pmig_wire::netlink::{ANY_BYTES, Attribute, Command, DEPUTY_VARIABLE, MAX_ARGUMENTS, MAX_REQUEUED};
    variants!(Command: InFlight Deputy Stay Demand Recall Requeue Enqueue GiveMm TrackShmem);
    variants!(Attribute: Program Arguments VesselProgram Control Listener);
}
fn pmig_wire_pages_shmem() {
    use pmig_wire::pages::shmem::{ARM, ARMED, CHECK, CLEAN, Scan, UNKNOWN, WINDOW_PAGES};
    fields!(Scan: window file pages);
}
fn pmig_wire_pages_tracker() {
    use pmig_wire::pages::tracker::{MAPPINGS, NO_DEVICE, PROBE, PROBE_PAGES, Probe, READ_LOG, RESET, SLOTS, SPLIT, record};
    fields!(Probe: range writable);
}
fn pmig_wire_record() {
    use pmig_wire::record::{Kind};
    variants!(Kind: DetachedLock FormerName UnixPlace UnixPending InetShutdown KernelText LandlockDomain LandlockRule LandlockThread
        LandlockFile Login CgroupV1 Autogroup Ties Homefs CopiedRoot CopiedNode Database Vdso VvarWord VdsoCall Installed);
}
fn pmig_wire_ties() {
    use pmig_wire::ties::{Homefs, Ties};
    fields!(Ties: length);
    fields!(Homefs: length);
}
fn pmig_wire_unix() {
    use pmig_wire::unix::{FIRST_PENDING, OF_IN_FLIGHT, OF_PENDING, PLACE_LINKED, UnixPending, UnixPlace};
    fields!(UnixPlace: file flags);
    fields!(UnixPending: socket listener);
}
fn pmig_wire_unix_property() {
    use pmig_wire::unix::property::{PLACED, RESET};
}
fn pmig_wire_vdso() {
    use pmig_wire::vdso::{RETIRED, Vdso, VdsoCall, VvarWord};
    fields!(Vdso: vvar_length);
    fields!(VvarWord: offset value);
    fields!(VdsoCall: pid address);
}
fn pmig_core_admission() {
    use pmig_core::admission::{moves_in_socket};
}
fn pmig_core_inet() {
    use pmig_core::inet::{can_receive, can_wait};
}
fn pmig_core_obstacle_destination() {
    use pmig_core::obstacle::destination::{CGROUP_V1_DIFFERS, DIRECTORY_LOCAL, DIRECTORY_UNMOUNTABLE, FILE_CHANGED, FILE_KEPT, FILE_REWOUND,
        FILE_UNSAVED, HOME_UNREACHABLE, HOOKS_MISSING, KERNEL_FEATURE, KERNEL_OLDER, LANDLOCK_MISSING, PRIVATE_COPY, RELAY_MISSING,
        SQLITE_INODE, VDSO_BUSY, VDSO_REDIRECTED};
}
fn pmig_core_obstacle_source() {
    use pmig_core::obstacle::source::{COPY_DIR_REFUSED, DIRECTORY_COPIED, DIRECTORY_NOT_COPIED, DIRECTORY_NOT_SERVED, DIRECTORY_SHARED,
        DIRECTORY_STAYS, FILE_NOT_COPIED, INPUT_UNSAVED, LANDLOCK_RULE, LANDLOCK_SIGIO, LISTENER_LEAVES, LOCAL_SERVICES, PARENT_WAITS,
        RELAY_BUSY, RELAY_MISSING, SERVED_DIRECTORY, SERVED_UNREACHABLE, SERVICE_HOOKS, SERVICE_TRIGGERED, SETTING_STAYS, TIE_CONNECTION,
        TIE_FILES, TIE_LISTENER, TIE_PARENT, TIE_PIPE, TIE_SEVERED, TIE_SOCKET, TIE_TERMINAL, TIE_UNSAVED, USER_SERVICE};
}
fn pmig_ctl_cli() {
    use pmig_ctl::cli::{CheckpointArgs, Command, DrainArgs, ExplainArgs, InputArgs, MigrateArgs, RestoreArgs, RunArgs, SlurmArgs, WhereArgs};
    fields!(CheckpointArgs: target path stop every keep sever copy_files copy_dirs recipients force timeout);
    variants!(Command: Run{0} Ps Balance{dry_run} Checkpoint{0} Restore{0} Inspect{0} Schedules{remove} Slurm{0} Nodes{all} Ties Sever{pid}
        Attach{pid});
    fields!(DrainArgs: among copy_files sever checkpoint deadline);
    fields!(ExplainArgs: to_best among copy_dirs home);
    fields!(InputArgs: path identities);
    fields!(MigrateArgs: to_best among copy_dirs home);
    fields!(RestoreArgs: input detach clone overwrite keep_logs all requeued);
    fields!(RunArgs: on among words);
    fields!(SlurmArgs: dir every sever command);
    fields!(WhereArgs: labels);
}
