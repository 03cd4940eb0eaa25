// SPDX-License-Identifier: GPL-2.0
//! Restores the options, listen backlog and shutdown state of unix sockets.

use crate::engine::fdstore::FdStore;
use libc::SO_PASSPIDFD;
use pmig_compat::kernel_features;
use pmig_host::error::VesselError;
use pmig_image::tree::Tree;
use pmig_image::unix::UnixSocketImage;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_wire::unix::property;

const SO_PASSRIGHTS: i32 = linux_raw_sys::net::SO_PASSRIGHTS as i32;

/// Options that a connection inherits from its listener: the flag, the option, and whether a new socket has it.
pub(super) const INHERITED: [(u32, i32, bool); 4] = [
    (property::PASS_CREDENTIALS, libc::SO_PASSCRED, false),
    (property::PASS_SECURITY, libc::SO_PASSSEC, false),
    (property::PASS_PIDFD, SO_PASSPIDFD, false),
    (property::PASS_RIGHTS, SO_PASSRIGHTS, true),
];

pub(super) fn set_option(list: &mut List, socket: u32, option: i32, value: &[u8]) {
    let place = list.data(value);
    let arguments = args![socket, libc::SOL_SOCKET, option, place, value.len()];
    let what = format!("set option {option} of a unix socket");
    list.call(what, libc::SYS_setsockopt, arguments);
}

/// Appends the calls that restore a socket's options and state. They must follow all sends to or through it.
pub(super) fn settings(
    list: &mut List,
    tree: &Tree,
    store: &FdStore,
    end: &UnixSocketImage,
) -> Result<(), VesselError> {
    let number = store.fd_of(end.id())?;
    let own = &end.socket;
    let set = |list: &mut List, option: i32, value: &[u8]| set_option(list, number, option, value);
    if end.has(property::RESET) {
        // Its peer resets the connection when it is closed with this byte unread (`unix_release_sock()`).
        let how = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let arguments = args![number, list.data(&[0]), 1, how, 0, 0];
        list.call("reset a unix socket", libc::SYS_sendto, arguments);
    }
    let half = |size: u32| (size / 2).to_le_bytes();
    set(list, libc::SO_SNDBUFFORCE, &half(own.send_buffer.get()));
    set(list, libc::SO_RCVBUFFORCE, &half(own.receive_buffer.get()));
    if own.low_water.get() != 1 {
        set(list, libc::SO_RCVLOWAT, &own.low_water.get().to_le_bytes());
    }
    for (option, time) in [
        (libc::SO_SNDTIMEO, own.send_timeout.get()),
        (libc::SO_RCVTIMEO, own.receive_timeout.get()),
    ] {
        if time != 0 {
            let parts = [time / 1_000_000, time % 1_000_000].map(u64::to_le_bytes);
            set(list, option, parts.as_flattened());
        }
    }
    let on = |flag: u32| u32::from(end.has(flag)).to_le_bytes();
    set(list, libc::SO_PASSCRED, &on(property::PASS_CREDENTIALS));
    set(list, SO_PASSPIDFD, &on(property::PASS_PIDFD));
    if !end.has(property::PASS_RIGHTS)
        || (kernel_features::PASS_RIGHTS.is_here)()
            .map_err(VesselError::agent("probe SO_PASSRIGHTS"))?
    {
        set(list, SO_PASSRIGHTS, &on(property::PASS_RIGHTS));
    }
    if end.has(property::TIME_STAMPS) {
        let option = match end.has(property::FINE_TIME_STAMPS) {
            true => libc::SO_TIMESTAMPNS,
            false => libc::SO_TIMESTAMP,
        };
        set(list, option, &1u32.to_le_bytes());
    }
    if end.has(property::PASS_SECURITY) {
        set(list, libc::SO_PASSSEC, &1u32.to_le_bytes());
    }
    if own.peek_offset.get() != -1 {
        set(
            list,
            libc::SO_PEEK_OFF,
            &own.peek_offset.get().to_le_bytes(),
        );
    }
    if let Some(of) = tree.file(end.id()) {
        let arguments = args![number, libc::F_SETFL, status_flags(of)];
        list.call("set the flags of a unix socket", libc::SYS_fcntl, arguments);
    }
    if end.has(property::LISTENING) {
        let arguments = args![number, own.backlog.get()];
        list.call("listen", libc::SYS_listen, arguments);
    }
    // This includes directions that the peer has shut down or closed.
    let shutdown = own.shutdown.get();
    if shutdown != 0 {
        let arguments = args![number, shutdown - 1];
        list.call("shut down a unix socket", libc::SYS_shutdown, arguments);
    }
    Ok(())
}
