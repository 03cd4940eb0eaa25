// SPDX-License-Identifier: GPL-2.0
//! State of unix and inet sockets that has records of its own: renamed files, accept queues, shutdown.

pub(crate) mod codec;
pub(crate) mod resource;
