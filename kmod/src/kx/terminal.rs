// SPDX-License-Identifier: GPL-2.0

//! Pseudoterminal pairs (drivers/tty/pty.c).

mod n_tty;

use super::file::FileRef;
use super::live::read_once;
use super::live::Live;
use super::sync::MutexGuard;
use super::sync::ReadSemGuard;
use super::sync::SpinGuard;
use super::task::Task;
use crate::kx::base::rcu;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::btf;
use kernel::bindings;
use n_tty::NTty;
use pmig_wire::tty::pair;
use pmig_wire::tty::Terminal;
use zerocopy::FromZeros;

pub(crate) use n_tty::Waiting;

type Tty<'a> = Live<'a, btf::tty_struct>;

/// An open end of a pair. The pair lives as long as the file.
#[derive(Clone, Copy)]
pub(crate) struct End<'a> {
    file: &'a FileRef,
    /// Whether it is the master.
    pub(crate) is_master: bool,
}

/// One of the two ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Master,
    Slave,
}

/// The settings of a pair.
pub(crate) struct Facts {
    /// Without its ID, and with the flags that the kernel's own state gives.
    pub(crate) record: Terminal,
    /// How many open files the slave has.
    pub(crate) opened: u32,
}

/// Returns the tty behind an open file; `None` after a hangup.
fn tty_of(file: &FileRef) -> Option<Tty<'_>> {
    const SLAVES: core::ops::Range<u32> = bindings::UNIX98_PTY_SLAVE_MAJOR
        ..bindings::UNIX98_PTY_SLAVE_MAJOR + bindings::UNIX98_PTY_MAJOR_COUNT;
    let major = file.char_major()?;
    if (major != bindings::TTYAUX_MAJOR && !SLAVES.contains(&major))
        || file.mode() & sys::PMIG_FMODE_PATH != 0
    {
        return None;
    }
    // SAFETY: These majors belong to drivers/tty/tty_io.c and pty.c, whose `private_data` is a `tty_file_private`
    // (`tty_alloc_file()`). The file keeps that and the tty until `tty_release()`.
    unsafe {
        if sys::tty_hung_up_p(file.as_ptr()) != 0 {
            return None;
        }
        let own =
            Live::from_ptr(read_once!(file.raw(), private_data).cast::<btf::tty_file_private>())?;
        Live::from_ptr((read_once!(own, file) == file.as_ptr()).then(|| read_once!(own, tty))?)
    }
}

fn link(tty: Tty<'_>) -> Option<Tty<'_>> {
    // SAFETY: The two ends of a pair are released together (`tty_release()`, drivers/tty/tty_io.c).
    unsafe { Live::from_ptr(read_once!(tty, link)) }
}

/// Returns whether it is a master of /dev/ptmx. Those of BSD ptys have another major.
fn is_master(tty: Tty<'_>) -> bool {
    // SAFETY: A tty holds a reference to its driver (`alloc_tty_struct()`).
    let driver = unsafe { Live::from_ptr(read_once!(tty, driver)) };
    driver.is_some_and(|driver| {
        i64::from(read_once!(driver, type_)) == sys::PMIG_TTY_DRIVER_TYPE_PTY
            && i64::from(read_once!(driver, subtype)) == sys::PMIG_PTY_TYPE_MASTER
            && read_once!(driver, major) as u32 == bindings::UNIX98_PTY_MASTER_MAJOR
    }) && link(tty).is_some()
}

impl<'a> End<'a> {
    /// Returns the end that `file` is, if it is one and its pair is whole.
    pub(crate) fn of(file: &'a FileRef) -> Option<Self> {
        let own = tty_of(file)?;
        let is_slave = || link(own).is_some_and(is_master);
        let is_master = is_master(own);
        (is_master || is_slave()).then_some(Self { file, is_master })
    }

    fn side(self, side: Side) -> Option<Tty<'a>> {
        let own = tty_of(self.file)?;
        match self.is_master == (side == Side::Master) {
            true => Some(own),
            false => link(own),
        }
    }

    /// Identifies the pair by the address of its slave.
    pub(crate) fn key(self) -> usize {
        self.side(Side::Slave)
            .map_or(0, |slave| slave.as_ptr() as usize)
    }

    /// Reads the settings through the master, with IDs as `task` is numbered. `None` if the slave has no inode any more.
    pub(crate) fn facts(self, task: &Task) -> Option<Facts> {
        let master = self.side(Side::Master).filter(|_| self.is_master)?;
        let slave = link(master)?;
        // SAFETY: `ptmx_open()` stores a reference to the dentry there, which `pty_close()` drops when the master is closed.
        let inode = unsafe {
            let dentry = Live::from_ptr(read_once!(slave, driver_data).cast::<bindings::dentry>())?;
            Live::from_ptr(read_once!(dentry, d_inode))?
        };
        let mut record = Terminal::new_zeroed();
        record.index.set(read_once!(master, index) as u32);
        record
            .mode
            .set(u32::from(read_once!(inode, i_mode)) & 0o7777);
        // SAFETY: The initial user namespace is static.
        unsafe {
            let initial = &raw mut bindings::init_user_ns;
            record
                .uid
                .set(sys::from_kuid(initial, read_once!(inode, i_uid)));
            record
                .gid
                .set(sys::from_kgid(initial, read_once!(inode, i_gid)));
        }
        // SAFETY: `ctrl.lock` keeps both PIDs. RCU keeps the namespace, which may end with the task. `pid_nr_ns()` accepts null.
        let (is_packet, has_status) = unsafe {
            let _lock = SpinGuard::lock_irq(&raw mut (*slave.as_ptr()).ctrl.lock);
            let guard = rcu::read_lock();
            let namespace = task.pid_namespace(&guard);
            record
                .session
                .set(bindings::pid_nr_ns(read_once!(slave, ctrl.session), namespace) as u32);
            record
                .foreground
                .set(bindings::pid_nr_ns(read_once!(slave, ctrl.pgrp), namespace) as u32);
            (
                read_once!(master, ctrl.packet),
                read_once!(slave, ctrl.pktstatus) != 0,
            )
        };
        describe_modes(slave, &mut record);
        let has_flag = |tty: Tty<'_>, bit: u32| read_once!(tty, flags).wrapping_shr(bit) & 1 != 0;
        let flags = [
            (pair::LOCKED, has_flag(master, sys::PMIG_TTY_PTY_LOCK)),
            (pair::PACKET, is_packet),
            (pair::EXCLUSIVE, has_flag(slave, sys::PMIG_TTY_EXCLUSIVE)),
            (pair::CLOSED, has_flag(master, sys::PMIG_TTY_OTHER_CLOSED)),
            (
                pair::STOPPED,
                read_once!(slave, flow.stopped) || read_once!(master, flow.stopped),
            ),
            (pair::PENDING, is_packet && has_status),
        ];
        record.flags.set(
            flags
                .iter()
                .filter(|(_, is_set)| *is_set)
                .fold(0, |all, (flag, _)| all | flag),
        );
        // The master holds one count (`pty_common_install()`).
        let opened = u32::try_from(read_once!(slave, count))
            .unwrap_or(0)
            .saturating_sub(1);
        Some(Facts { record, opened })
    }

    /// Returns whether an end has the line discipline `N_TTY`, the only one whose buffer can be read.
    pub(crate) fn is_usual(self, side: Side) -> bool {
        self.side(side).and_then(NTty::of).is_some()
    }

    /// Copies the input that is queued at an end of a frozen pair. `None` if there is too much, or the discipline is another.
    pub(crate) fn waiting(self, side: Side) -> Result<Option<Waiting>> {
        self.side(side).map_or(Ok(None), Waiting::of)
    }
}

/// Fills in termios and window size.
fn describe_modes(slave: Tty<'_>, record: &mut Terminal) {
    let termios = {
        // SAFETY: The semaphore lives as long as the tty.
        let _lock = unsafe { ReadSemGuard::lock(&raw mut (*slave.as_ptr()).termios_rwsem) };
        read_once!(slave, termios)
    };
    record.input.set(termios.c_iflag);
    record.output.set(termios.c_oflag);
    record.control.set(termios.c_cflag);
    record.local.set(termios.c_lflag);
    record.input_speed.set(termios.c_ispeed);
    record.output_speed.set(termios.c_ospeed);
    record.characters = termios.c_cc;
    record.discipline = termios.c_line;
    // SAFETY: The mutex lives as long as the tty.
    let _lock = unsafe { MutexGuard::lock(&raw mut (*slave.as_ptr()).winsize_mutex) };
    record.rows.set(read_once!(slave, winsize.ws_row));
    record.columns.set(read_once!(slave, winsize.ws_col));
    record.width.set(read_once!(slave, winsize.ws_xpixel));
    record.height.set(read_once!(slave, winsize.ws_ypixel));
}

/// Returns the [`End::key`] of the controlling terminal of a process; 0 if it has none.
pub(crate) fn controlling(leader: &Task) -> usize {
    read_once!(leader.signal(), tty) as usize
}
