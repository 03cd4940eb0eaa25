// SPDX-License-Identifier: GPL-2.0
//! The image of the standard streams and consoles of a container.

use pmig_runtime::container::log::LogCursor;
use pmig_runtime::container::log::Output;
use pmig_wire::container::Console;

/// The streams whose other ends the container's engine has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    /// The settings and the path of each console.
    pub consoles: Vec<(Console, Vec<u8>)>,
    /// What the container has logged since its log was copied.
    pub output: Vec<Output>,
    /// Where that output begins. Only on the source; no record carries it.
    pub log: Option<LogCursor>,
}
