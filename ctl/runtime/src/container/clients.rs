// SPDX-License-Identifier: GPL-2.0
//! Finds the clients of an engine among the processes of this host, by their connections and their command lines.

use crate::container::json;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::procfs::tasks;
use std::fs;
use std::io;
use std::path::PathBuf;

/// The command line of a process.
pub(crate) struct CommandLine {
    pub(crate) pid: u32,
    /// `--name=web` is two of them.
    pub(crate) words: Vec<String>,
}

impl CommandLine {
    /// Reads those of all processes.
    pub(crate) fn all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for pid in tasks::processes()? {
            let pid = pid?;
            if let Some(bytes) =
                procfs::read(procfs::path::of(pid, "cmdline")).unless_unreadable()?
            {
                let words = String::from_utf8_lossy(&bytes)
                    .split(['\0', '='])
                    .map(str::to_owned)
                    .collect();
                all.push(Self { pid, words });
            }
        }
        Ok(all)
    }

    /// Returns whether it runs `program`, which may be a Python script.
    pub(crate) fn is_of(&self, program: &str) -> bool {
        let mut names = self.words.iter().filter_map(|word| word.rsplit('/').next());
        names.find(|name| !name.starts_with("python")) == Some(program)
    }

    /// Returns its subcommand, if that can wait for a container, and the words before and after it.
    pub(crate) fn subcommand(&self) -> Option<(&[String], &str, &[String])> {
        // The words after `exec` are another program's.
        const KNOWN: [&str; 7] = ["attach", "exec", "logs", "run", "start", "up", "wait"];
        let index = self
            .words
            .iter()
            .position(|word| KNOWN.contains(&word.as_str()))?;
        let verb = self.words[index].as_str();
        let arguments = &self.words[index + 1..];
        let follows = |word: &String| {
            word == "--follow"
                || word.starts_with('-') && !word.starts_with("--") && word.contains('f')
        };
        let can_wait = verb != "exec" && (verb != "logs" || arguments.iter().any(follows));
        can_wait.then(|| (&self.words[..index], verb, arguments))
    }

    /// Returns whether it waits for the existing container with this ID and name.
    pub(crate) fn names(&self, id: &str, name: &str) -> bool {
        self.subcommand().is_some_and(|(_, verb, arguments)| {
            !["run", "up"].contains(&verb)
                && arguments.iter().any(|word| json::is_named(id, name, word))
        })
    }
}

/// Returns the value of the first of `words` that is one of `options`.
pub(crate) fn value<'a>(words: &'a [String], options: &[&str]) -> Option<&'a str> {
    let pair = words
        .windows(2)
        .find(|pair| options.contains(&pair[0].as_str()))?;
    Some(&pair[1])
}

/// Returns the PIDs that have connected to the unix socket of `server` whose path ends with `suffix`.
pub(crate) fn peers(server: u32, suffix: &str) -> io::Result<Vec<u32>> {
    let table = procfs::read(procfs::path::of(server, "net/unix"))?;
    let (sockets, mut peers) = (
        accepted(&String::from_utf8_lossy(&table), suffix),
        Vec::new(),
    );
    for fd in tasks::fds(server)? {
        let fd = fd?;
        let link = fs::read_link(procfs::path::fd(server, fd)).unless_gone()?;
        if link.is_some_and(|link| sockets.contains(&link)) {
            let socket = process::copy_descriptor((server, fd));
            match socket.and_then(|socket| Ok(getsockopt(&socket, PeerCredentials)?)) {
                // It was closed meanwhile.
                Err(error)
                    if matches!(error.raw_os_error(), Some(libc::EBADF | libc::ENOTSOCK)) => {}
                peer => peers.push(peer?.pid().unsigned_abs()),
            }
        }
    }
    Ok(peers)
}

/// Returns the connected sockets with such a path in `/proc/net/unix`, as links of fds show them.
fn accepted(table: &str, suffix: &str) -> Vec<PathBuf> {
    let each = table.lines().filter_map(|line| {
        match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
            [_, _, _, _, _, "03", inode, path] if path.ends_with(suffix) => {
                Some(format!("socket:[{inode}]").into())
            }
            _ => None,
        }
    });
    each.collect()
}

/// Returns whether a TCP listener of `server` has a connection.
pub(crate) fn has_tcp_peer(server: u32) -> io::Result<bool> {
    let (mut table, mut sockets) = (String::new(), Vec::new());
    for name in ["net/tcp", "net/tcp6"] {
        table.extend(procfs::read_to_string(procfs::path::of(server, name)).unless_gone()?);
    }
    for fd in tasks::fds(server)? {
        sockets.extend(fs::read_link(procfs::path::fd(server, fd?)).unless_gone()?);
    }
    Ok(has_accepted(&table, &sockets))
}

/// Returns whether `/proc/net/tcp` shows a listener and another of `sockets` on one port. That may be half-closed.
fn has_accepted(table: &str, sockets: &[PathBuf]) -> bool {
    const LISTEN: &str = "0A";
    let (mut listening, mut connected) = (Vec::new(), Vec::new());
    for line in table.lines() {
        if let [_, local, _, state, _, _, _, _, _, inode, ..] =
            line.split_ascii_whitespace().collect::<Vec<_>>()[..]
            && sockets.contains(&PathBuf::from(format!("socket:[{inode}]")))
        {
            let ports = if state == LISTEN {
                &mut listening
            } else {
                &mut connected
            };
            ports.push(local.rsplit(':').next());
        }
    }
    connected.iter().any(|port| listening.contains(port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_to_the_attach_socket_is_a_client() {
        let table = "Num RefCount Protocol Flags Type St Inode Path
            0: 00000002 00000000 00010000 0005 01 71 /proc/self/fd/12/attach
            0: 00000003 00000000 00000000 0005 03 72 /proc/self/fd/12/attach
            0: 00000003 00000000 00000000 0001 03 73 /run/systemd/journal/stdout
            0: 00000003 00000000 00000000 0005 03 74";
        assert_eq!(accepted(table, "/attach"), [PathBuf::from("socket:[72]")]);
    }

    #[test]
    fn an_outgoing_connection_is_no_client() {
        let table = "0: 00000000:0947 00000000:0000 0A 0:0 00:0 0 0 0 71 1
            1: 0100000A:0947 0200000A:9C40 08 0:0 00:0 0 0 0 72 1
            2: 0100000A:9C41 0200000A:01BB 01 0:0 00:0 0 0 0 73 1";
        assert!(has_accepted(
            table,
            &["socket:[71]".into(), "socket:[72]".into()]
        ));
        assert!(!has_accepted(
            table,
            &["socket:[71]".into(), "socket:[73]".into()]
        ));
    }
}
