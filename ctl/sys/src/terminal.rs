// SPDX-License-Identifier: GPL-2.0
//! Terminal ioctls (ioctl_tty(2)).

use crate::check_errno;
use linux_raw_sys::general;
use linux_raw_sys::ioctl;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::os::fd::AsRawFd;
use std::os::fd::BorrowedFd;
use std::os::fd::FromRawFd;
use std::os::fd::OwnedFd;

/// `struct termios2`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[repr(C)]
pub struct Termios {
    /// `c_iflag`
    pub input: u32,
    /// `c_oflag`
    pub output: u32,
    /// `c_cflag`
    pub control: u32,
    /// `c_lflag`
    pub local: u32,
    /// `c_line`
    pub discipline: u8,
    /// `c_cc`
    pub characters: [u8; 19],
    /// `c_ispeed` and `c_ospeed`
    pub speeds: [u32; 2],
}
const _: () = assert!(size_of::<Termios>() == size_of::<general::termios2>());

impl Termios {
    /// Returns these settings in raw mode, as cfmakeraw(3) does.
    pub fn raw(mut self) -> Self {
        self.input &= !(libc::IGNBRK | libc::BRKINT | libc::PARMRK | libc::ISTRIP);
        self.input &= !(libc::INLCR | libc::IGNCR | libc::ICRNL | libc::IXON);
        self.output &= !libc::OPOST;
        self.local &= !(libc::ECHO | libc::ECHONL | libc::ICANON | libc::ISIG | libc::IEXTEN);
        self.control = self.control & !(libc::CSIZE | libc::PARENB) | libc::CS8;
        (self.characters[libc::VMIN], self.characters[libc::VTIME]) = (1, 0);
        self
    }
}

/// `struct winsize`: rows, columns, and width and height in pixels.
pub type Window = [u16; 4];

/// Makes an ioctl whose argument points to `value`.
///
/// # Safety
///
/// The request accesses at most a `T`, and any bytes are a valid `T`.
unsafe fn request<T>(terminal: BorrowedFd<'_>, number: u32, mut value: T) -> io::Result<T> {
    // SAFETY: guaranteed by the caller; `value` outlives the call.
    let result = unsafe { libc::ioctl(terminal.as_raw_fd(), number.into(), &raw mut value) };
    check_errno(result.into()).map(|_| value)
}

/// Makes an ioctl whose argument is a number.
fn command(terminal: BorrowedFd<'_>, number: u32, argument: i32) -> io::Result<libc::c_long> {
    // SAFETY: the callers' requests take no pointer.
    check_errno(unsafe { libc::ioctl(terminal.as_raw_fd(), number.into(), argument) }.into())
}

/// Returns the settings. A pty master has those of its slave.
pub fn termios(terminal: BorrowedFd<'_>) -> io::Result<Termios> {
    // SAFETY: `Termios` is the kernel's `termios2`.
    unsafe { request(terminal, ioctl::TCGETS2, Termios::default()) }
}

/// Changes the settings at once.
pub fn set_termios(terminal: BorrowedFd<'_>, termios: Termios) -> io::Result<()> {
    // SAFETY: `Termios` is the kernel's `termios2`.
    unsafe { request(terminal, ioctl::TCSETS2, termios) }.map(drop)
}

/// Makes these bits of `c_lflag`, and no others, immune to later changes of the settings. Needs `CAP_SYS_ADMIN`.
pub fn lock_local_flags(terminal: BorrowedFd<'_>, local: u32) -> io::Result<()> {
    let locked = Termios {
        local,
        ..Termios::default()
    };
    // SAFETY: the request reads a `termios`, with which `termios2` begins.
    unsafe { request(terminal, ioctl::TIOCSLCKTRMIOS, locked) }.map(drop)
}

/// Returns the window size.
pub fn window(terminal: BorrowedFd<'_>) -> io::Result<Window> {
    // SAFETY: `Window` is the kernel's `winsize`.
    unsafe { request(terminal, ioctl::TIOCGWINSZ, Window::default()) }
}

/// Sets the window size. If it changes, the foreground process group gets `SIGWINCH`.
pub fn set_window(terminal: BorrowedFd<'_>, window: Window) -> io::Result<()> {
    // SAFETY: `Window` is the kernel's `winsize`.
    unsafe { request(terminal, ioctl::TIOCSWINSZ, window) }.map(drop)
}

/// Returns the foreground process group of the caller's controlling terminal, or of a pty master.
pub fn foreground(terminal: BorrowedFd<'_>) -> io::Result<u32> {
    // SAFETY: the request writes a `pid_t`.
    unsafe { request(terminal, ioctl::TIOCGPGRP, 0) }
}

/// Sets the foreground process group of the caller's controlling terminal.
pub fn set_foreground(terminal: BorrowedFd<'_>, group: u32) -> io::Result<()> {
    // SAFETY: the request reads a `pid_t`.
    unsafe { request(terminal, ioctl::TIOCSPGRP, group) }.map(drop)
}

/// Returns the device number of the terminal behind a file descriptor, also for `/dev/tty` and a pty master, encoded
/// like `tty_nr` in `/proc/PID/stat`.
pub fn device(terminal: BorrowedFd<'_>) -> io::Result<u32> {
    // SAFETY: the request writes an `unsigned int`.
    unsafe { request(terminal, ioctl::TIOCGDEV, 0) }
}

/// Returns the index of a pty master in its devpts instance.
pub fn index(master: BorrowedFd<'_>) -> io::Result<u32> {
    // SAFETY: the request writes an `unsigned int`.
    unsafe { request(master, ioctl::TIOCGPTN, 0) }
}

/// Allows the slave of a new pty master to be opened.
pub fn unlock(master: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: the request reads an `int`.
    unsafe { request(master, ioctl::TIOCSPTLCK, 0i32) }.map(drop)
}

/// Turns the packet mode of a pty master on or off.
pub fn set_packet_mode(master: BorrowedFd<'_>, on: bool) -> io::Result<()> {
    // SAFETY: the request reads an `int`.
    unsafe { request(master, ioctl::TIOCPKT, i32::from(on)) }.map(drop)
}

/// Opens the slave of a pty master with the `open(2)` flags `how`, without making it the controlling terminal.
pub fn open_slave(master: BorrowedFd<'_>, how: i32) -> io::Result<OwnedFd> {
    let how = how | libc::O_NOCTTY | libc::O_CLOEXEC | general::O_LARGEFILE as i32;
    let fd = command(master, ioctl::TIOCGPTPEER, how)?;
    // SAFETY: the kernel has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

/// Sends `SIGINT`, `SIGQUIT` or `SIGTSTP` to the foreground process group of a pty, as if its key had been pressed.
pub fn signal(master: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    command(master, ioctl::TIOCSIG, signal).map(drop)
}

/// Makes a terminal the controlling one of the caller, which leads a session. Root takes it from any other session.
pub fn take_control(terminal: BorrowedFd<'_>) -> io::Result<()> {
    command(terminal, ioctl::TIOCSCTTY, 1).map(drop)
}
