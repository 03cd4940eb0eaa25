// SPDX-License-Identifier: GPL-2.0
//! Names the public paths, fields, variants and associated items that the release added; compiling is the test. Do not edit.
#![cfg_attr(rustfmt, rustfmt::skip)]
#![allow(dead_code, elided_lifetimes_in_paths, unused_imports, clippy::all)]

fn pmig_wire() {
    use pmig_wire::{apparmor, cgroup, filesync, fown, ghost_files, io_uring, mempolicy, ptrace, syslog, tty};
    use pmig_wire::{container::{Console, ContainerOutput}, copy::ROOT_SHARED as _, filesync::ROOT_SHARED, netlink::{Attribute, Command},
        netlink_socket::{AUDIT, GENERIC}, record::Kind, seccomp::VIEW_MARK};
    fields!(Console: session foreground modes speeds window discipline characters);
    fields!(ContainerOutput: stream);
    variants!(Attribute: TimerId);
    variants!(Command: NextTimerId Convert);
    variants!(Kind: Console ContainerOutput);
}
fn pmig_core() {
    use pmig_core::{admission::checks_opener, seccomp::allows_by_program};
    use pmig_core::obstacle::destination::{FILE_APPENDED, IMAGE_SENT};
    use pmig_core::obstacle::source::{DIRECTORY_LOST, FILE_UNSAVABLE, HELPER_INCLUDED, VISIT_IMPOSSIBLE};
}
fn pmig_ctl() {
    use pmig_ctl::{agent::Client, cli::{Command, DrainArgs}, host::HostFacts, proto::{Event, FailureCode, Purpose, Reply, Request},
        restore::Ledger};
    items!(Client: recall relay_failures);
    variants!(Command: DoctorWith{arguments self_test} UndrainWith{recall} SelfTestProgram{name} ContainerAttach{on id});
    fields!(DrainArgs: temporary);
    fields!(HostFacts: has_view knows_engines knows_system_containers knows_rootless_containers);
    variants!(Event: RelayFailure{0});
    variants!(FailureCode: AmbiguousName);
    variants!(Purpose: Recall{0} Direct{0 1});
    variants!(Reply: RelayFailures{0} Recalled{0});
    variants!(Request: RelayFailures Recall MigrateWithoutView{0});
    fields!(Ledger: volumes attached_to);
}
