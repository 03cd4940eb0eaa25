// SPDX-License-Identifier: GPL-2.0
//! Passes open files from the agent into the fdstore, through a socket pair.

use crate::engine::fdstore::lift;
use crate::engine::fdstore::FileRestorer;
use pmig_host::error::VesselError;
use pmig_sys::net::rights;
use pmig_sys::process;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::record::Kind;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

/// A restore helper, and the first fd of its fdstore.
#[derive(Clone, Copy)]
pub(crate) struct Recipient<'a> {
    pub(crate) helper: &'a Vessel,
    pub(crate) scratch: u32,
}

impl<'a> From<&FileRestorer<'a>> for Recipient<'a> {
    fn from(restorer: &FileRestorer<'a>) -> Self {
        Self {
            helper: restorer.restore_helper,
            scratch: restorer.scratch,
        }
    }
}

fn failed() -> impl FnOnce(io::Error) -> VesselError {
    VesselError::agent("pass files to the restore helper")
}

/// Has the restore helper create the mailbox. Returns its fd of its own end, and the agent's end.
pub(crate) fn make_mailbox<'a>(
    recipient: impl Into<Recipient<'a>>,
) -> Result<(u32, OwnedFd), VesselError> {
    let Recipient { helper, scratch } = recipient.into();
    let mut list = List::new();
    let room = list.room(8);
    let arguments = args![libc::AF_UNIX, libc::SOCK_SEQPACKET, 0, room];
    list.call("create a mailbox", libc::SYS_socketpair, arguments);
    let [own, other] = helper.run(&list)?.two(room);
    let mailbox = process::copy_descriptor((helper.pid(), other)).map_err(failed())?;
    let mut list = List::new();
    list.call("close a file descriptor", libc::SYS_close, args![other]);
    let lifted = lift(&mut list, own, scratch);
    Ok((helper.run(&list)?.of(lifted) as u32, mailbox))
}

/// Passes files through the mailbox into the fdstore. Returns their fds there.
pub(crate) fn give<'a>(
    recipient: impl Into<Recipient<'a>>,
    (mailbox, own_end): (BorrowedFd<'_>, u32),
    files: &[BorrowedFd<'_>],
) -> Result<Vec<u32>, VesselError> {
    const HEADER: usize = size_of::<libc::cmsghdr>();
    let Recipient { helper, scratch } = recipient.into();
    let mut numbers = Vec::new();
    for some in files.chunks(rights::MAX_FILES) {
        rights::send(mailbox, &[0], some).map_err(failed())?;
        let mut list = List::new();
        let size = HEADER + some.len() * size_of::<u32>();
        let control = list.room(size.next_multiple_of(8));
        // `struct msghdr`, with no room for the one byte of data.
        let header = list.words(&[0, 0, 0, 0, 0, size as u64, 0]);
        let arguments = args![own_end, header, libc::MSG_DONTWAIT];
        list.call("receive files", libc::SYS_recvmsg, arguments);
        list.set_word(header, 32, list.address_of(control, helper.list_address()));
        let answers = helper.run(&list)?;
        let bytes = answers.bytes(control, size);
        if bytes
            .first_chunk()
            .map(|length| usize::from_ne_bytes(*length))
            != Some(size)
        {
            return Err(VesselError::Incomplete(Kind::File));
        }
        let mut list = List::new();
        let received = bytes[HEADER..].as_chunks().0.iter();
        let lifted: Vec<_> = received
            .map(|fd| lift(&mut list, u32::from_ne_bytes(*fd), scratch))
            .collect();
        let answers = helper.run(&list)?;
        numbers.extend(lifted.into_iter().map(|call| answers.of(call) as u32));
    }
    Ok(numbers)
}
