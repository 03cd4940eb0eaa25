// SPDX-License-Identifier: GPL-2.0
//! Reads the scheduler autogroup of a session from `/proc/PID/autogroup` (sched(7)).

use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use std::io;

/// An autogroup of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Autogroup {
    /// Such as `/autogroup-25`.
    pub(crate) name: String,
    pub(crate) nice: i32,
}

/// Returns the autogroup of a process, or `None` if it is in the default group or has exited.
pub fn of(pid: &str) -> io::Result<Option<Autogroup>> {
    let text = procfs::read_to_string(procfs::path::of(pid, "autogroup")).unless_gone()?;
    Ok(text.as_deref().and_then(parse))
}

fn parse(text: &str) -> Option<Autogroup> {
    let (name, nice) = text.trim_end().split_once(" nice ")?;
    Some(Autogroup {
        name: name.to_owned(),
        nice: nice.parse().ok()?,
    })
}
