// SPDX-License-Identifier: GPL-2.0
//! Leaves a [deputy container](pmig_runtime::lifecycle::attach) for a client that stays attached.

use pmig_runtime::lifecycle::attach::Deputy;
use pmig_runtime::runtime::Entries;
use pmig_sys::kernel::Kernel;
use pmig_vessels::abi::DEPUTY_NAME;
use pmig_vessels::spawn;
use std::io;
use std::os::fd::AsFd;

/// Ends the committed `session` with a deputy in place of the frozen `init`, if `entries` ask for one. Returns the rest of
/// the work. On failure the session stays as it is.
pub fn execute(
    entries: &Entries,
    kernel: &mut dyn Kernel,
    session: u32,
    init: u32,
) -> io::Result<Option<Deputy>> {
    let Some(deputy) = Deputy::of(entries, init)? else {
        return Ok(None);
    };
    let files = [spawn::program()?, deputy.socket.as_fd()];
    kernel
        .deputy(session, init, files, DEPUTY_NAME.to_bytes_with_nul())
        .map_err(io::Error::other)?;
    Ok(Some(deputy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::signal::SigSet;
    use pmig_sys::procfs;
    use pmig_wire::netlink::DEPUTY_VARIABLE;
    use std::io::Write;
    use std::os::fd::AsRawFd;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    #[test]
    fn only_an_exit_status_or_a_stop_ends_the_init() -> io::Result<()> {
        SigSet::all().thread_block()?;
        for (status, signal) in [(Some(9), 0), (None, libc::SIGTERM), (None, libc::SIGQUIT)] {
            let (mut relay, socket) = UnixStream::pair()?;
            let mut init = Command::new(procfs::path::fd(
                std::process::id(),
                spawn::program()?.as_raw_fd(),
            ))
            .arg0(&*DEPUTY_NAME.to_string_lossy())
            .env_clear()
            .env(DEPUTY_VARIABLE, "0")
            .stdin(OwnedFd::from(socket))
            .spawn()?;
            relay.write_all(&[libc::SIGQUIT as u8])?;
            relay.write_all(status.as_slice())?;
            drop(relay);
            if status.is_none() {
                // Until it is blocked in read(2) on its signalfd.
                while !procfs::read(procfs::path::of(init.id(), "syscall"))?.starts_with(b"0 0x1 ")
                {
                    assert_eq!(init.try_wait()?, None);
                    std::thread::yield_now();
                }
                pmig_sys::job::kill(init.id() as i32, signal)?;
            }
            assert_eq!(init.wait()?.code(), Some(status.map_or(255, i32::from)));
        }
        Ok(())
    }
}
