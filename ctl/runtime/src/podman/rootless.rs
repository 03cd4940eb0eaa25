// SPDX-License-Identifier: GPL-2.0
//! The containers that users run with podman.
//!
//! Its CLI refuses them a checkpoint and a restore, which CRIU could not make. Its API service does not ask.

use crate::container::account;
use crate::container::account::Account;
use crate::container::http;
use crate::container::json::list;
use crate::container::json::text;
use crate::podman::cli::Podman;
use crate::podman::container;
use crate::systemd::login;
use nix::sched::CloneFlags;
use nix::sys::signal::killpg;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_host::addresses;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::command::Helper;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use pmig_sys::setns;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::process::Stdio;
use std::time::Duration;

/// How often the socket of a starting service is tried.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the podman that has started the `conmon` with this PID, and the ID of its container.
pub(crate) fn of_monitor(pid: u32) -> io::Result<Option<(Podman, String)>> {
    let Some(id) = container::container_of(pid)? else {
        return Ok(None);
    };
    // One within a container has no user on this host.
    let status = Status::read(pid)
        .unless_gone()?
        .filter(|own| own.namespace_pids().len() == 1);
    Ok(status
        .and_then(|own| own.uids())
        .map(|[uid, ..]| (Podman::of(uid), id)))
}

/// Returns the users who run a container.
pub(crate) fn users() -> io::Result<BTreeSet<u32>> {
    let mut all = BTreeSet::new();
    for pid in tasks::processes()? {
        all.extend(of_monitor(pid?)?.and_then(|(podman, _)| podman.user));
    }
    Ok(all)
}

/// Returns why the container with the init `pid` cannot be recreated for a user, if it cannot.
pub(super) fn unsupported(own: &Value, pid: u32) -> io::Result<Option<&'static str>> {
    let mounts = mountinfo::of(&pid.to_string())?;
    let is_admin = list(own, "/BoundingCaps")
        .iter()
        .any(|name| name == "CAP_NET_ADMIN");
    let all = [
        // The module takes over only a placeholder with one thread.
        (
            text(own, "/OCIRuntime") != "crun",
            "it is rootless, and its runtime is not crun",
        ),
        (
            mounts
                .iter()
                .any(|one| one.point == b"/" && one.kind.starts_with("fuse")),
            "its root file system is fuse-overlayfs",
        ),
        (
            is_admin && text(own, "/HostConfig/NetworkMode") != "host",
            "it is rootless, and may have configured its network: CAP_NET_ADMIN",
        ),
    ];
    Ok(all
        .into_iter()
        .find(|(is_so, _)| *is_so)
        .map(|(_, what)| what))
}

/// Fails unless the containers of a user outlive his sessions on this host.
pub(super) fn require_lingering(uid: u32) -> io::Result<()> {
    let user = Account::of(&uid.to_string())?;
    match login::lingers(&user)? {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "the containers of {0} end with his session: run `loginctl enable-linger {0}`",
            user.name
        ))),
    }
}

/// Returns the addresses in the network namespace of `pid`, unless that is the host's.
pub(super) fn addresses(pid: u32) -> io::Result<Vec<IpAddr>> {
    if view::namespace_of(pid, "net")? == Some(HostNamespaces::own().net.into()) {
        return Ok(Vec::new());
    }
    let network = setns::file(&pid.to_string(), CloneFlags::CLONE_NEWNET)?;
    let all = setns::within(network.as_fd(), addresses::all)?.into_iter();
    Ok(all
        .map(|one| one.address)
        .filter(|own| !own.is_loopback())
        .collect())
}

/// Pairs each address that only `old` has with one of the same family and scope that only `new` has.
pub(super) fn changed_addresses(old: &[IpAddr], new: &[IpAddr]) -> Vec<(IpAddr, IpAddr)> {
    let kind = |address: &IpAddr| match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(own) => Some(own.is_unicast_link_local()),
    };
    let mut free: Vec<IpAddr> = new
        .iter()
        .filter(|one| !old.contains(one))
        .copied()
        .collect();
    let pair = |one: &IpAddr| {
        let index = free.iter().position(|other| kind(other) == kind(one))?;
        Some((*one, free.remove(index)))
    };
    old.iter()
        .filter(|one| !new.contains(one))
        .filter_map(pair)
        .collect()
}

/// Starts `podman` as an API service with its socket in `directory`, posts `request` to it, and has `read` take the response.
/// The service exits when it is idle.
pub(super) fn post<T>(
    (user, mut podman): (Podman, Command),
    directory: &Path,
    (request, archive): (&str, &[u8]),
    read: impl FnOnce(UnixStream) -> io::Result<T>,
) -> io::Result<T> {
    let own = directory.join("api");
    fs::create_dir(view::on_host(&own))?;
    std::os::unix::fs::chown(view::on_host(&own), user.user, None)?;
    let socket = own.join("socket");
    podman.args([
        "system",
        "service",
        "--time=10",
        &format!("unix://{}", socket.display()),
    ]);
    podman.process_group(0).stdout(Stdio::null());
    let service = Helper::start(&mut podman, "podman system service")?;
    let ask = || {
        let pidfd = process::pidfd_open(service.child.id())?;
        let deadline = Deadline::after(command::TIMEOUT);
        let stream = account::act(user.user, || loop {
            match UnixStream::connect(view::on_host(&socket)) {
                Err(_)
                    if !deadline.has_passed()
                        && !process::pidfd_wait(pidfd.as_fd(), POLL_INTERVAL) => {}
                connected => return connected,
            }
        });
        let stream = stream.map_err(|error| {
            io::Error::other(format!(
                "podman system service: {error}: {}",
                service.errors()
            ))
        })?;
        let request = format!("POST /v4.0.0/libpod/containers/{request}");
        read(http::send(
            stream,
            &request,
            ("application/x-tar", archive),
            |body| format!("podman: {}", text(body, "/message")),
        )?)
    };
    let answer = ask();
    if answer.is_err() {
        // It is not reaped yet.
        let _ = killpg(Pid::from_raw(service.child.id() as i32), Signal::SIGTERM);
    }
    service.detach()?;
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_replaced_by_one_of_its_family_and_scope() {
        let parse = |text: &str| -> Vec<IpAddr> {
            text.split(' ')
                .map(|one| one.parse().expect("an address"))
                .collect()
        };
        let (old, new) = (
            parse("10.0.0.1 10.9.9.9 fd00::1 fe80::1"),
            parse("fe80::2 10.9.9.9 10.0.0.2"),
        );
        assert_eq!(
            changed_addresses(&old, &new),
            [(old[0], new[2]), (old[3], new[0])]
        );
    }
}
