// SPDX-License-Identifier: GPL-2.0
//! Directories, a receiver's thread, and the ways to write a file.

use super::snapshot::assert_equal;
use crate::Account;
use crate::Control;
use crate::Error;
use crate::Receiver;
use crate::Round;
use crate::Sender;
use crate::Source;
use nix::mount::MsFlags;
use pmig_sys::file_changes::AioContext;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::thread;

pub(super) type TestResult<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(super) const MIB: u64 = 1 << 20;

pub(super) fn noise(seed: u64, length: u64) -> Vec<u8> {
    let mut bytes = vec![0; length as usize];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

pub(super) fn open(path: impl AsRef<Path>) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .custom_flags(libc::O_NOFOLLOW)
        .truncate(false)
        .open(path)
}

pub(super) fn path_of(file: impl AsFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

pub(super) fn open_direct(file: &File) -> io::Result<File> {
    File::options()
        .write(true)
        .custom_flags(libc::O_DIRECT)
        .open(path_of(file))
}

/// Writes an aligned page.
pub(super) fn write_by_aio(
    context: &mut AioContext,
    file: &File,
    seed: u64,
    offset: u64,
) -> io::Result<()> {
    let bytes = noise(seed, 8192);
    let page = &bytes[bytes.as_ptr().align_offset(4096)..][..4096];
    context
        .write_at(file.as_fd(), page, offset)
        .map(|written| assert_eq!(written, 4096))
}

pub(super) fn source_at(path: &Path) -> io::Result<Source> {
    Ok(Source::new(File::open(path)?.into(), path))
}

pub(super) struct Fixture {
    pub(super) source: PathBuf,
    pub(super) replica: PathBuf,
    pub(super) outside: PathBuf,
    pub(super) control: Arc<Control>,
    pub(super) account: Option<Account>,
    mounts: Vec<PathBuf>,
    top: tempfile::TempDir,
    /// The child of another test would hold this one's files open until its exec.
    _serial: MutexGuard<'static, ()>,
}

impl Fixture {
    pub(super) fn new() -> TestResult<Self> {
        static SERIAL: Mutex<()> = Mutex::new(());
        let serial = SERIAL
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        let chosen = std::env::var_os("PMIG_REPLICA_TEST_DIR");
        let top = chosen
            .as_ref()
            .map_or_else(tempfile::tempdir, tempfile::tempdir_in)?;
        let [source, replica, outside] =
            ["source", "replica", "outside"].map(|name| top.path().join(name));
        [&source, &replica, &outside]
            .into_iter()
            .try_for_each(fs::create_dir)?;
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)?;
        nix::mount::mount(
            None::<&str>,
            "/",
            None::<&str>,
            MsFlags::MS_REC | MsFlags::MS_PRIVATE,
            None::<&str>,
        )?;
        let mut fixture = Self {
            source,
            replica,
            outside,
            control: Arc::default(),
            account: None,
            mounts: Vec::new(),
            top,
            _serial: serial,
        };
        // On a shared disk, each round would wait for the writes of other programs.
        if chosen.is_none() {
            fixture.separate_replica()?;
        }
        Ok(fixture)
    }

    /// Keeps the receiver's sync from writing back the source, which is the sender's job.
    pub(super) fn separate_replica(&mut self) -> TestResult {
        self.mount("tmpfs", "replica", "")
    }

    pub(super) fn mount(&mut self, kind: &str, at: &str, options: &str) -> TestResult {
        let path = self.top.path().join(at);
        fs::create_dir_all(&path)?;
        nix::mount::mount(
            Some(kind),
            &path,
            Some(kind),
            MsFlags::empty(),
            Some(options),
        )?;
        self.mounts.push(path);
        Ok(())
    }

    /// Runs a script in the source.
    pub(super) fn shell(&self, script: &str) -> TestResult {
        assert!(
            Command::new("bash")
                .args(["-ec", script])
                .current_dir(&self.source)
                .status()?
                .success(),
            "{script}"
        );
        Ok(())
    }

    pub(super) fn has_ranges(&self) -> TestResult<bool> {
        Ok([
            libc::EXT4_SUPER_MAGIC,
            libc::XFS_SUPER_MAGIC,
            libc::BTRFS_SUPER_MAGIC,
        ]
        .contains(&rustix::fs::statfs(&self.source)?.f_type))
    }

    pub(super) fn start(&self) -> TestResult<Replication> {
        self.start_with(vec![source_at(&self.source)?], &[&self.replica])
    }

    pub(super) fn start_with(
        &self,
        sources: Vec<Source>,
        replicas: &[&Path],
    ) -> TestResult<Replication> {
        let (near, far) = UnixStream::pair()?;
        let directories = replicas
            .iter()
            .map(|path| File::open(path).map(Into::into))
            .collect::<Result<_, _>>()?;
        let (account, socket) = (self.account.clone(), near.try_clone()?);
        let receiver =
            thread::spawn(move || Receiver::run(far, directories, account.as_ref())?.sync());
        Ok(Replication {
            sender: Sender::start(near, sources, self.control.clone())?,
            socket,
            receiver,
        })
    }

    /// Starts, and runs the first round.
    pub(super) fn precopy(&self) -> TestResult<Replication> {
        let mut replication = self.start()?;
        replication.sender.round(&[])?;
        Ok(replication)
    }

    /// Runs the last round, and compares.
    pub(super) fn finish(
        &self,
        replication: Replication,
        open_files: &[PathBuf],
    ) -> TestResult<Round> {
        let round = replication.finish(open_files)?;
        assert_equal(&self.source, &self.replica)?;
        Ok(round)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for path in self.mounts.iter().rev() {
            let _ = nix::mount::umount2(path, nix::mount::MntFlags::MNT_DETACH);
        }
    }
}

pub(super) struct Replication {
    pub(super) sender: Sender<'static>,
    pub(super) socket: UnixStream,
    receiver: thread::JoinHandle<Result<(), Error>>,
}

impl Replication {
    pub(super) fn finish(mut self, open_files: &[PathBuf]) -> TestResult<Round> {
        let round = self.sender.last_round(open_files)?;
        self.sender.verify()?;
        self.receiver.join().expect("no panic")?;
        Ok(round)
    }

    /// Runs a round that must fail. Returns the errors of the sender and the receiver.
    pub(super) fn fail(mut self, is_last: bool) -> [Error; 2] {
        let round = if is_last {
            self.sender.last_round(&[])
        } else {
            self.sender.round(&[])
        };
        [
            round.expect_err("the sender fails"),
            self.receiver
                .join()
                .expect("no panic")
                .expect_err("the receiver fails"),
        ]
    }
}
