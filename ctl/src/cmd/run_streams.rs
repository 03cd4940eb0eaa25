// SPDX-License-Identifier: GPL-2.0
//! The standard streams of `pmigctl run` that are regular files. The caller shares their positions, and they may be in
//! `/tmp`, so the program gets pipes instead, which are relayed.

use std::fs::File;
use std::io;
use std::io::Read;
use std::io::Seek;
use std::io::SeekFrom;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;

use nix::fcntl::OFlag;

const CHUNK: usize = 64 << 10;

pub(super) struct Streams {
    /// The file, and both ends of its pipe.
    input: Option<(File, File, File)>,
    /// Each file, and the read end of its pipe.
    outputs: Vec<(File, File)>,
}

/// Returns its file, and how much of it has gone into the pipe.
type Feeder = JoinHandle<io::Result<(File, u64)>>;

/// The threads that copy them.
pub(super) struct Copies {
    input: Option<(Feeder, File)>,
    outputs: Vec<JoinHandle<io::Result<()>>>,
    is_over: Arc<AtomicBool>,
}

fn regular(stream: BorrowedFd<'_>) -> Option<File> {
    Some(File::from(stream.try_clone_to_owned().ok()?))
        .filter(|file| file.metadata().is_ok_and(|own| own.is_file()))
}

fn pipe() -> io::Result<(File, OwnedFd)> {
    Ok(nix::unistd::pipe2(OFlag::O_CLOEXEC).map(|(reader, writer)| (reader.into(), writer))?)
}

fn join<T>(thread: JoinHandle<T>) -> T {
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl Streams {
    /// Gives `command` its pipes.
    pub(super) fn new(command: &mut Command) -> io::Result<Self> {
        let mut own = Self {
            input: None,
            outputs: Vec::new(),
        };
        if let Some(file) = regular(io::stdin().as_fd()) {
            let (reader, writer) = pipe()?;
            command.stdin(reader.try_clone()?);
            own.input = Some((file, reader, writer.into()));
        }
        let inode = |file: &File| file.metadata().ok().map(|own| (own.dev(), own.ino()));
        let mut errors = regular(io::stderr().as_fd());
        if let Some(file) = regular(io::stdout().as_fd()) {
            let (reader, writer) = pipe()?;
            // One pipe keeps the order of their lines.
            if errors
                .take_if(|other| inode(other) == inode(&file))
                .is_some()
            {
                command.stderr(writer.try_clone()?);
            }
            command.stdout(writer);
            own.outputs.push((file, reader));
        }
        if let Some(file) = errors {
            let (reader, writer) = pipe()?;
            command.stderr(writer);
            own.outputs.push((file, reader));
        }
        Ok(own)
    }

    pub(super) fn start(self) -> Copies {
        let is_over = Arc::new(AtomicBool::new(false));
        let seen = is_over.clone();
        Copies {
            input: self.input.map(|(file, reader, writer)| {
                (thread::spawn(move || feed(file, writer, &seen)), reader)
            }),
            outputs: self
                .outputs
                .into_iter()
                .map(|(file, reader)| thread::spawn(move || drain(reader, file)))
                .collect(),
            is_over,
        }
    }
}

fn feed(file: File, mut pipe: File, is_over: &AtomicBool) -> io::Result<(File, u64)> {
    let (start, mut sent, mut buffer) = ((&file).stream_position()?, 0, vec![0; CHUNK]);
    while !is_over.load(Ordering::Acquire) {
        let count @ 1.. = file.read_at(&mut buffer, start + sent)? else {
            break;
        };
        pipe.write_all(&buffer[..count])?;
        sent += count as u64;
    }
    Ok((file, sent))
}

/// Not `io::copy()`: its `splice()` does not lock the position, which the other jobs of a `make` share.
fn drain(mut pipe: File, mut file: File) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK];
    while let count @ 1.. = pipe.read(&mut buffer)? {
        file.write_all(&buffer[..count])?;
    }
    Ok(())
}

impl Copies {
    /// Waits for the end of the output, and advances the input's position by what has left its pipe.
    pub(super) fn finish(self) -> io::Result<()> {
        self.outputs.into_iter().try_for_each(join)?;
        self.is_over.store(true, Ordering::Release);
        if let Some((thread, mut reader)) = self.input {
            let unread = io::copy(&mut reader, &mut io::sink())?;
            let (mut file, sent) = join(thread)?;
            file.seek(SeekFrom::Current(sent.saturating_sub(unread) as i64))?;
        }
        Ok(())
    }
}
