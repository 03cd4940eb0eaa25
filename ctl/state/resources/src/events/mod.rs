// SPDX-License-Identifier: GPL-2.0
//! eventfd, signalfd, timerfd and epoll.

pub(crate) mod busy_poll;
pub(crate) mod capture;
pub(crate) mod resource;
pub(crate) mod restore;
pub(crate) mod validate;
