// SPDX-License-Identifier: GPL-2.0
//! Restores the options of network sockets.

use crate::engine::fdstore::FileRestorer;
use pmig_host::error::VesselError;
use pmig_image::sockopt::OptionValue;
use pmig_vessels::opener::status_flags;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::Argument;
use pmig_vessels::syscall_list::Call;
use pmig_vessels::syscall_list::Data;
use pmig_vessels::syscall_list::List;
use pmig_wire::inet::FILTER;

/// A socket filter. Its header points to its program, whose address is known only when the list is complete.
pub(crate) struct Filter {
    /// `struct sock_fprog`
    header: Data,
    program: Data,
}

impl Filter {
    /// Offset of the pointer in `struct sock_fprog`.
    const POINTER: usize = 8;

    /// Patches the pointer for a list at `address`. Nothing may be added to the list afterwards.
    fn complete(self, list: &mut List, address: u64) {
        let program = list.address_of(self.program, address);
        list.set_word(self.header, Self::POINTER, program);
    }
}

/// Appends the call that gives the socket with open file ID `id` its status flags.
pub(crate) fn set_flags(restorer: &FileRestorer<'_>, list: &mut List, (made, id): (Call, u32)) {
    let flags = restorer.tree.file(id).map_or(0, status_flags);
    if flags != 0 {
        let arguments = args![made, libc::F_SETFL, flags];
        list.call("set flags", libc::SYS_fcntl, arguments);
    }
}

/// Completes and executes the list that creates the socket with open file ID `id`. Returns the socket's fd.
pub(crate) fn finish(
    restorer: &FileRestorer<'_>,
    list: &mut List,
    (made, id): (Call, u32),
    filter: Option<Filter>,
) -> Result<u32, VesselError> {
    set_flags(restorer, list, (made, id));
    if let Some(filter) = filter {
        filter.complete(list, restorer.restore_helper.list_address());
    }
    Ok(restorer.restore_helper.run(list)?.of(made) as u32)
}

/// Appends the `setsockopt` calls. Returns the socket filter, if any.
pub(crate) fn set(
    list: &mut List,
    socket: impl Into<Argument> + Copy,
    options: &[OptionValue],
) -> Option<Filter> {
    let mut filter = None;
    for one in options {
        let (name, place, length) = if one.is(libc::SOL_SOCKET, FILTER as i32) {
            let program = list.data(&one.value);
            let count = one.value.len() / size_of::<libc::sock_filter>();
            let header = list.words(&[count as u64, 0]);
            filter = Some(Filter { header, program });
            (FILTER as i32, header, size_of::<libc::sock_fprog>())
        } else if let Some(name) = buffer(one) {
            // The kernel doubles it.
            let size = one.value.first_chunk();
            let half = size.map_or(0, |size| i32::from_ne_bytes(*size)) / 2;
            (name, list.data(&half.to_ne_bytes()), size_of::<i32>())
        } else {
            (one.name as i32, list.data(&one.value), one.value.len())
        };
        let what = format!("set option {name} of level {} of a socket", one.level);
        let socket: Argument = socket.into();
        let arguments = args![one.level, name, place, length];
        let arguments = [&[socket][..], arguments].concat();
        list.call(what, libc::SYS_setsockopt, &arguments);
    }
    filter
}

/// Returns the `*FORCE` variant of `SO_SNDBUF` or `SO_RCVBUF`, which ignores the sysctl limit.
fn buffer(one: &OptionValue) -> Option<i32> {
    let names = [
        (libc::SO_SNDBUF, libc::SO_SNDBUFFORCE),
        (libc::SO_RCVBUF, libc::SO_RCVBUFFORCE),
    ];
    let mut names = names.into_iter();
    let found = names.find(|(told, _)| one.is(libc::SOL_SOCKET, *told));
    found.map(|(_, set)| set)
}
