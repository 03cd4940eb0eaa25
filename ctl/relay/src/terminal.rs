// SPDX-License-Identifier: GPL-2.0
//! The channel of a terminal.
//!
//! The terminal at home keeps its line discipline, because other processes use it too: it echoes, edits lines and sends
//! signals. The process's new pty has the same settings plus `EXTPROC`, so that input is not processed twice, and its
//! master is in packet mode, which reports every change of them. Output is processed by that pty, and the deputy writes
//! it so that the terminal shows exactly these bytes.

use crate::channel::Channel;
use crate::channel::Side;
use crate::message::Event;
use crate::message::Message;
use crate::spec::Endpoint;
use crate::stream::Stream;
use nix::errno::Errno;
use nix::unistd;
use pmig_sys::terminal;
use pmig_sys::terminal::Termios;
use pmig_sys::terminal::Window;
use std::os::fd::AsFd;

/// The first byte of a packet with data (ioctl_tty(2)).
const TIOCPKT_DATA: u8 = 0;

impl Channel {
    /// Returns the settings, as the process would have them at home.
    fn termios(&self) -> Option<Termios> {
        let mut termios = terminal::termios(self.fd.as_fd()).ok()?;
        if self.side == Side::Remote {
            termios.local &= !libc::EXTPROC;
        }
        Some(termios)
    }

    /// Records the settings. Returns whether they are news.
    fn remember(&mut self, new: Termios) -> bool {
        match &mut self.spec.endpoint {
            Endpoint::Terminal { termios, .. } => std::mem::replace(termios, new) != new,
            _ => false,
        }
    }

    /// Tells the other end of settings, and at home of a window size, that it does not know.
    pub(crate) fn share_settings(&mut self, stream: &mut Stream) {
        if let Some(termios) = self.termios().filter(|termios| self.remember(*termios)) {
            self.send_termios(termios, stream);
        }
        let size = terminal::window(self.fd.as_fd());
        if let (Endpoint::Terminal { window, .. }, Ok(size)) = (&mut self.spec.endpoint, size)
            && std::mem::replace(window, size) != size
            && self.side == Side::Home
        {
            self.tell(stream, Event::Window(size));
        }
    }

    /// Takes over the settings of the other end.
    pub(crate) fn apply(&mut self, mut termios: Termios, stream: &mut Stream) {
        self.check_foreground(stream);
        self.remember(termios);
        if self.side == Side::Remote {
            termios.local |= libc::EXTPROC;
        }
        // In the background the terminal is the shell's. `poll` reports one that has hung up.
        if self.is_background || terminal::set_termios(self.fd.as_fd(), termios).is_err() {
            return;
        }
        // A driver may adjust them, and that is no news for the other end.
        if let Some(termios) = self.termios().filter(|_| self.side == Side::Home) {
            self.remember(termios);
        }
    }

    pub(crate) fn resize(&mut self, size: Window) {
        if let Endpoint::Terminal { window, .. } = &mut self.spec.endpoint {
            *window = size;
            // This cannot fail on a master.
            let _ = terminal::set_window(self.fd.as_fd(), size);
        }
    }

    /// At home: tells the proxy if the job has moved to the foreground or the background.
    pub(crate) fn check_foreground(&mut self, stream: &mut Stream) {
        if self.side != Side::Home || !self.spec.endpoint.is_controlling() {
            return;
        }
        // After its session has ended, a terminal is one without job control.
        let own = unistd::getpgrp().as_raw() as u32;
        let is_background = terminal::foreground(self.fd.as_fd()).is_ok_and(|group| group != own);
        if std::mem::replace(&mut self.is_background, is_background) != is_background {
            if !is_background {
                self.share_settings(stream);
            }
            stream.send(&Message::Foreground(!is_background));
        }
    }

    pub(crate) fn read_terminal(
        &mut self,
        stream: &mut Stream,
        buffer: &mut [u8],
    ) -> nix::Result<()> {
        match self.side {
            Side::Home => self.read_input(stream, buffer),
            Side::Remote => self.read_output(stream, buffer),
        }
    }

    /// Reads at most one line. What was typed after it may be meant for the shell.
    fn read_input(&mut self, stream: &mut Stream, buffer: &mut [u8]) -> nix::Result<()> {
        self.share_settings(stream);
        let termios = self.termios().ok_or(Errno::EIO)?;
        let mut count = 0;
        if termios.local & libc::ICANON != 0 {
            count = unistd::read(&self.fd, buffer)?;
            if count == 0 {
                // With `EXTPROC`, this character alone is end of file again (`copy_from_read_buf()`).
                buffer[0] = termios.characters[libc::VEOF];
                count = 1;
            }
        } else {
            while let Some(next) = buffer.get_mut(count..=count) {
                if unistd::read(&self.fd, next) != Ok(1) {
                    break;
                }
                count += 1;
                if matches!(next, [b'\r' | b'\n']) {
                    break;
                }
            }
        }
        if count == 0 {
            return Err(Errno::EAGAIN);
        }
        self.send_data(&buffer[..count], stream);
        Ok(())
    }

    /// Reads one packet from the master.
    fn read_output(&mut self, stream: &mut Stream, buffer: &mut [u8]) -> nix::Result<()> {
        let count = unistd::read(&self.fd, buffer)?;
        match &buffer[..count] {
            [] => return Err(Errno::EIO),
            [TIOCPKT_DATA, data @ ..] => self.send_data(data, stream),
            _ => self.share_settings(stream),
        }
        Ok(())
    }

    /// Writes output that the process's pty has processed already.
    pub(crate) fn write_output(&mut self, data: &[u8]) -> nix::Result<()> {
        let termios = self.termios().ok_or(Errno::EIO)?;
        let adds_returns =
            termios.output & (libc::OPOST | libc::ONLCR) == libc::OPOST | libc::ONLCR;
        while let Some(rest @ [_, ..]) = data.get(self.flow.written..) {
            if !adds_returns {
                self.flow.written += unistd::write(&self.fd, rest)?;
                continue;
            }
            let text = without_returns(rest);
            if !text.is_empty() {
                let count = unistd::write(&self.fd, &text)?;
                let returns = text[..count].iter().filter(|byte| **byte == b'\n').count();
                self.flow.written += count + returns;
            } else {
                self.flow.written += self.write_line_feed(termios)?;
            }
        }
        Ok(())
    }

    /// Writes a line feed that had no carriage return, because the settings were different when it was written.
    fn write_line_feed(&self, termios: Termios) -> nix::Result<usize> {
        if self.is_background {
            return unistd::write(&self.fd, b"\n");
        }
        let raw = Termios {
            output: termios.output & !libc::ONLCR,
            ..termios
        };
        // If either fails, so does the write.
        let _ = terminal::set_termios(self.fd.as_fd(), raw);
        let written = unistd::write(&self.fd, b"\n");
        let _ = terminal::set_termios(self.fd.as_fd(), termios);
        written
    }
}

/// Undoes `ONLCR`, up to the first line feed that has no carriage return before it.
fn without_returns(output: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(output.len());
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        match line {
            [start @ .., b'\r', b'\n'] => {
                text.extend_from_slice(start);
                text.push(b'\n');
            }
            [start @ .., b'\n'] => {
                text.extend_from_slice(start);
                break;
            }
            rest => text.extend_from_slice(rest),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_returns_that_onlcr_adds_are_removed() {
        assert_eq!(without_returns(b"a\r\nb\r\r\nc\r"), b"a\nb\r\nc\r");
        assert_eq!(without_returns(b"a\r\nb\nc"), b"a\nb");
        assert_eq!(without_returns(b"\nc"), b"");
    }
}
