// SPDX-License-Identifier: GPL-2.0
//! Restores POSIX message queues. The restore helper creates and opens them, the agent fills them, and the processes
//! call `mq_notify` after their last close.

use crate::engine::fdstore::FileRestorer;
use pmig_core::obstacle::destination;
use pmig_host::error::VesselError;
use pmig_host::report::Report;
use pmig_image::mqueue::PosixQueue;
use pmig_image::tree::Tree;
use pmig_sys::file;
use pmig_sys::metadata;
use pmig_sys::mqueue;
use pmig_sys::process;
use pmig_vessels::cleanup_list::HostObject;
use pmig_vessels::opener::access;
use pmig_vessels::opener::status_flags;
use pmig_vessels::opener::Opener;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;
use pmig_vessels::vessel::Vessel;
use pmig_wire::mqueue::NotificationKind;
use pmig_wire::record::Kind;
use serde::Deserialize;
use serde::Serialize;
use std::ffi::CString;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;

const SIGEV_SIGNAL: u64 = libc::SIGEV_SIGNAL as u64;
const SIGEV_NONE: u64 = libc::SIGEV_NONE as u64;

/// Reports queue names that are in use on this host.
pub(crate) fn check(tree: &Tree, report: &mut Report) {
    for one in &tree.mqueues {
        let Some(of) = tree.file(one.id()) else {
            continue;
        };
        let name = of.queue_name().and_then(|name| CString::new(name).ok());
        let is_free = |name: CString| mqueue::inode(&name).is_ok_and(|inode| inode.is_none());
        if name.is_some_and(|name| !is_free(name)) {
            report.add(&destination::MQUEUE_TAKEN, of.display());
        }
    }
}

/// The name of a queue that was created on this host.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) inode: u64,
    pub(crate) name: CString,
}

impl HostObject for Name {
    fn list() -> &'static str {
        "mqueue-"
    }

    fn remove(&self) {
        if let Err(error) = mqueue::unlink(&self.name, self.inode) {
            tracing::debug!(name = ?self.name, %error, "a message queue is already gone");
        }
    }
}

/// Creates all queues with their messages, and opens them with their original flags.
pub(crate) fn make(restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
    restorer
        .tree
        .mqueues
        .iter()
        .try_for_each(|one| queue(restorer, one))
}

fn queue(restorer: &FileRestorer<'_>, one: &PosixQueue) -> Result<(), VesselError> {
    let of = restorer.tree.file(one.id());
    let of = of.ok_or(VesselError::Incomplete(Kind::File))?;
    let what = |verb: &str| format!("{verb} the message queue {}", of.display());
    let failed = |verb: &str| VesselError::agent(what(verb));
    let restore_helper = restorer.restore_helper.pid();
    // An unlinked queue gets a temporary name until it is open.
    let made_up = || format!("pmig-{restore_helper}-{}", one.id()).into_bytes();
    let own = of.queue_name();
    let name = own.map_or_else(made_up, <[u8]>::to_vec);

    let mut list = List::new();
    let place = list.path(&name);
    // struct mq_attr: mq_flags, mq_maxmsg, mq_msgsize, mq_curmsgs, four reserved words.
    let (most, size) = (one.queue.most.get(), one.queue.size.get());
    let attributes = list.words(&[0, most, size, 0, 0, 0, 0, 0]);
    let how = libc::O_CREAT | libc::O_EXCL | libc::O_RDWR | libc::O_NONBLOCK | libc::O_CLOEXEC;
    // The memory is charged to the real UID; the effective UID keeps the privilege to exceed the limits.
    let pays = |list: &mut List, user: u32| {
        let arguments = args![user, u32::MAX, u32::MAX];
        list.call(
            "set the UID that a message queue is charged to",
            libc::SYS_setresuid,
            arguments,
        );
    };
    let payer = one.queue.payer.get();
    if payer != 0 {
        pays(&mut list, payer);
    }
    let arguments = args![place, how, 0o600, attributes];
    let creator = restorer
        .tree
        .shifted_root()
        .map_or(Opener::Root, |own| Opener::User {
            uid: own.uid,
            gid: own.gid,
        });
    creator.begin(&mut list);
    let made = list.attempt(what("create"), libc::SYS_mq_open, arguments);
    creator.end(&mut list);
    if payer != 0 {
        pays(&mut list, 0);
    }
    let fresh = restorer.restore_helper.run(&list)?.of(made);
    let Ok(number) = u32::try_from(fresh) else {
        return Err(VesselError::call(what("create"), fresh));
    };
    let master = process::pidfd_getfd(restorer.restore_helper.pidfd(), number)
        .map_err(failed("get the file descriptor of"))?;
    let status = file::status_of(master.as_fd()).map_err(failed("stat"))?;
    let made = Name {
        inode: status.inode,
        name: CString::new(name.clone()).map_err(|error| failed("name")(error.into()))?,
    };
    if restorer.tree.ipc_namespace.is_none() {
        restorer.created.borrow_mut().add(restore_helper, made)?;
    }

    fill(one, master.as_fd()).map_err(failed("fill"))?;
    let (uid, gid) = (one.queue.uid.get(), one.queue.gid.get());
    metadata::set_access(&master, uid, gid, of.file.mode.get())
        .map_err(failed("set the owner and mode of"))?;
    let mtime = (of.file.mtime_seconds.get(), of.file.mtime_nanoseconds.get());
    metadata::set_times(&master, None, mtime).map_err(failed("set the time of"))?;
    drop(master);

    for of in restorer.tree.files_of_queue(one) {
        let mut list = List::new();
        let place = list.path(&name);
        let how = access(of) | libc::O_NONBLOCK | libc::O_CLOEXEC;
        let arguments = args![place, how, 0, 0];
        let opened = list.call(what("open"), libc::SYS_mq_open, arguments);
        let lifted = restorer.lift(&mut list, opened);
        let arguments = args![lifted, libc::F_SETFL, status_flags(of)];
        list.call(what("set flags of"), libc::SYS_fcntl, arguments);
        let position = of.file.position.get();
        if position != 0 {
            let arguments = args![lifted, position, libc::SEEK_SET];
            list.expect(what("seek in"), libc::SYS_lseek, arguments, position);
        }
        restorer.keep(
            of.id(),
            restorer.restore_helper.run(&list)?.of(lifted) as u32,
        );
    }
    let mut list = List::new();
    list.call("close a message queue", libc::SYS_close, args![number]);
    if own.is_none() {
        let place = list.path(&name);
        list.call(what("unlink"), libc::SYS_mq_unlink, args![place]);
    }
    restorer.restore_helper.run(&list)?;
    Ok(())
}

fn fill(one: &PosixQueue, queue: BorrowedFd<'_>) -> io::Result<()> {
    let mut all = one.messages.iter();
    all.try_for_each(|message| mqueue::send(queue, &message.bytes, message.priority))
}

/// Restores the `mq_notify` registrations of the process at index `place`. Closing any file descriptor of the queue
/// cancels them.
pub(crate) fn notify(vessel: &Vessel, tree: &Tree, place: usize) -> Result<(), VesselError> {
    for queue in &tree.mqueues {
        let Some(one) = &queue.notification else {
            continue;
        };
        if tree.place_of(one.pid.get()) != Some(place) {
            continue;
        }
        let fd = tree.descriptor_of_queue(queue, place);
        let fd = fd.ok_or(VesselError::Incomplete(Kind::Descriptor))?;
        let what = "register for message queue notification";
        let how = match NotificationKind::from_wire(one.kind.get()) {
            Some(NotificationKind::Signal) => SIGEV_SIGNAL,
            Some(NotificationKind::Nothing) => SIGEV_NONE,
            _ => {
                let object = what.to_owned();
                return Err(VesselError::Unsupported { object });
            }
        };
        let mut list = List::new();
        // struct sigevent: sigev_value, sigev_signo and sigev_notify, padding.
        let signal = u64::from(one.signal.get()) | how << 32;
        let event = list.words(&[one.value.get(), signal, 0, 0, 0, 0, 0, 0]);
        list.call(what, libc::SYS_mq_notify, args![fd, event]);
        vessel.run(&list)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_fixtures::golden::assert_released;

    #[test]
    fn the_released_cleanup_list_is_read() {
        let name = c"/jobs".into();
        assert_released(&[Name { inode: 21, name }]);
    }
}
