// SPDX-License-Identifier: GPL-2.0
//! eventfd, signalfd, timerfd and epoll.

pub mod busy_poll;
pub mod capture;
pub mod resource;
pub mod restore;
pub mod validate;
