// SPDX-License-Identifier: GPL-2.0
//! Opens a checkpoint for `restore`, `inspect` and `extract`. A stream or an encrypted file is read into a memfd, so that no plain text
//! reaches a disk.

use crate::cmd::checkpoint::parent_of;
use crate::cmd::squashed;
use pmig_checkpoint::encryption;
use pmig_checkpoint::error::ReadError;
use pmig_checkpoint::series;
use pmig_checkpoint::series::Member;
use pmig_proto::Failure;
use pmig_sys::credentials;
use pmig_sys::gone::UnlessGone;
use pmig_sys::memory;
use std::fs::File;
use std::io;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// The plain, seekable files of a checkpoint.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) chain: Vec<File>,
    /// Their directory, unless they came as a stream.
    pub(super) directory: Option<File>,
    pub(super) is_series: bool,
    /// The user who owns any of them, unless all are root's.
    pub(super) owner: Option<u32>,
}

impl Input {
    pub(super) fn open(path: &Path, identities: &[PathBuf]) -> Result<Self, Failure> {
        let named = |failure: Failure| Failure {
            message: format!("{}: {failure}", path.display()),
            ..failure
        };
        let user = squashed::reader(path).map(|user| user.file_credentials());
        let found = credentials::assume(user.as_ref())
            .map_err(ReadError::from)
            .and_then(|_guard| Self::find(path));
        let mut input = found.map_err(|error| named(error.into()))?;
        for file in &mut input.chain {
            if input.directory.is_some() && encryption::is_plain(file) {
                // Memory is loaded from it while the job runs. NFS grants a lease only with a delegation.
                let _ = pmig_sys::file::take_read_lease(file.as_fd());
            } else {
                *file = spool(file, identities).map_err(|error| named(error.into()))?;
            }
        }
        Ok(input)
    }

    fn find(path: &Path) -> Result<Self, ReadError> {
        let is_stdin = path == Path::new("-");
        let file = if is_stdin {
            io::stdin().as_fd().try_clone_to_owned()?.into()
        } else {
            File::open(path)?
        };
        let status = file.metadata()?;
        // The claim goes beside the file, where other hosts look for it.
        let real = match path.canonicalize() {
            _ if is_stdin || !status.is_file() => PathBuf::new(),
            // An ancestor of the working directory is closed to the user.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !path.is_symlink() => {
                path.to_owned()
            }
            real => real.unless_gone()?.unwrap_or_default(),
        };
        if file.is_terminal() {
            return Err(io::Error::other("it is a terminal").into());
        }
        let (directory, member) =
            match status.is_dir() {
                _ if is_stdin => (None, None),
                true => (
                    Some(path),
                    Some(series::list(path)?.pop().ok_or_else(|| {
                        io::Error::other("the directory has no series; name a file")
                    })?),
                ),
                false => (
                    status.is_file().then(|| parent_of(&real)),
                    real.file_name().and_then(Member::named),
                ),
            };
        let chain = directory
            .zip(member)
            .map_or(Ok(vec![file]), |(directory, last)| {
                series::open_chain(directory, last)
            })?;
        let owners = chain
            .iter()
            .map(|file| file.metadata().map(|own| own.uid()))
            .collect::<io::Result<Vec<_>>>()?;
        let mut users = owners.into_iter().filter(|uid| *uid != 0 && !is_stdin);
        let owner = users.next();
        if users.any(|other| Some(other) != owner) {
            return Err(io::Error::other("its files belong to several users").into());
        }
        let directory = directory
            .map(|path| {
                File::options()
                    .read(true)
                    .custom_flags(libc::O_PATH)
                    .open(path)
            })
            .transpose()?;
        Ok(Self {
            chain,
            directory,
            is_series: member.is_some(),
            owner,
        })
    }
}

fn spool(from: &File, identities: &[PathBuf]) -> Result<File, ReadError> {
    let mut plain = File::from(memory::memfd(c"pmig-checkpoint", false)?);
    encryption::decrypt(from, &mut plain, identities).map(|()| plain)
}
