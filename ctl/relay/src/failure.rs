// SPDX-License-Identifier: GPL-2.0
//! What a deputy or a proxy does after an error or a panic. It tells its agent, and stays with all its files: its end would
//! make a supervisor start a second copy, or hang up the terminal and break the pipes of the process.

use crate::mailbox;
use pmig_sys::job;
use std::fmt::Display;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);

/// Makes a panic [`linger`].
pub(crate) fn linger_on_panic(is_proxy: bool) {
    std::panic::set_hook(Box::new(move |panic| linger(panic, is_proxy)));
}

/// Reports `cause`, and waits for a signal that ends it. A proxy also ends with its last process.
pub(crate) fn linger(cause: &dyn Display, is_proxy: bool) -> ! {
    mailbox::sign_failure(&cause.to_string());
    loop {
        for signal in [libc::SIGINT, libc::SIGQUIT, libc::SIGTERM] {
            if job::take_signal(signal) {
                job::suffer(signal, false);
            }
        }
        while let Ok(Some(_)) = job::next_child_event() {}
        if is_proxy && !job::has_children() {
            std::process::exit(1);
        }
        std::thread::sleep(INTERVAL);
    }
}
