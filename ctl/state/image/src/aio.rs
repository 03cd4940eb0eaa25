// SPDX-License-Identifier: GPL-2.0
//! Image records of Linux AIO contexts and the completion events in their rings.

use pmig_wire::aio::AioContext;
use pmig_wire::aio::AioEvents;

/// An AIO context (`io_setup(2)`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AioImage {
    /// The fixed part.
    pub context: AioContext,
    /// Unreaped completion events; empty in a survey.
    pub events: Vec<(AioEvents, Vec<u8>)>,
}
