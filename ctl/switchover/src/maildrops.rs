// SPDX-License-Identifier: GPL-2.0
//! Passes on the mail that programs leave in the [maildrop](Workload::maildrops) of a mail server that is away.
//!
//! A message is deleted once the server's host has it on disk, so none is lost. That host keeps a receipt, in case its answer is.
//! What is still here when the server returns, it picks up itself.

use crate::disk;
use crate::records::Rival;
use crate::records::Workloads;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::fcntl::OFlag;
use nix::unistd::linkat;
use pmig_host::logs::Log;
use pmig_host::workload::Ancestor;
use pmig_host::workload::Workload;
use pmig_sys::gone::UnlessGone;
use pmig_sys::metadata;
use pmig_sys::setns;
use std::fs;
use std::fs::File;
use std::fs::Metadata;
use std::io;
use std::io::Seek;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The mode bit that postdrop(1) sets last.
const COMPLETE: u32 = 0o100;
/// A sender stops at the first message that fails, so each attempt leaves at most one in doubt.
const MAX_RECEIPTS: usize = 64;

/// Creates the maildrops of an arriving workload that this host lacks.
pub(crate) fn provide(workload: &Workload) -> io::Result<()> {
    for maildrop in &workload.maildrops {
        if !disk::exists(&maildrop.path)? {
            let (Some(uid), Some(gid)) = maildrop.ids()? else {
                let Log { user, group, .. } = maildrop;
                let path = maildrop.path.display();
                return Err(io::Error::other(format!(
                    "{path} needs the account {user}:{group}"
                )));
            };
            let mode = maildrop.mode;
            disk::create_as(&maildrop.path, Ancestor { uid, gid, mode })?;
        }
    }
    Ok(())
}

/// Returns the digest of a message, whose name is its queue ID.
fn receipt(path: &Path, mut file: &File) -> io::Result<String> {
    file.rewind()?;
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(path.as_os_str().as_encoded_bytes())
        .update(&[0]);
    io::copy(&mut file, &mut hasher)?;
    Ok(hasher.finalize().to_string())
}

impl Workloads {
    fn is_migrating(&self, name: &str) -> io::Result<bool> {
        let all = self.switchovers()?;
        Ok(all
            .iter()
            .any(|switchover| switchover.workload.name == name))
    }

    /// Has `deliver` give each message for the absent workload `name` to the host that this has gone to. Only one thread may do so
    /// at a time.
    pub fn send_mail(
        &self,
        name: &str,
        mut deliver: impl FnMut(&Rival, Log, File) -> io::Result<()> + Send,
    ) -> io::Result<()> {
        let known = self.residence(name)?;
        let Some(next) = known.successor() else {
            return Ok(());
        };
        for maildrop in &known.workload.maildrops {
            setns::outside(|| {
                for entry in fs::read_dir(&maildrop.path)
                    .unless_gone()?
                    .into_iter()
                    .flatten()
                {
                    let path = entry?.path();
                    // The server's account may have put a FIFO or a link to another's file there.
                    let is_message = |status: &Metadata| {
                        status.is_file() && status.nlink() == 1 && status.mode() & COMPLETE != 0
                    };
                    if !disk::status(&path)?.as_ref().is_some_and(is_message) {
                        continue;
                    }
                    if self.is_migrating(name)? {
                        break;
                    }
                    let file = disk::open(&path, OFlag::O_RDONLY | OFlag::O_NONBLOCK)?;
                    let status = file.metadata()?;
                    if is_message(&status) {
                        deliver(&next, Log::new(&path, &status)?, file)?;
                        disk::unlink(&path).unless_gone()?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Puts a `message` for this `lineage` of the workload `name` into its maildrop, once `fill` has written all of it.
    pub fn receive_mail(
        &self,
        (name, lineage): (&str, &str),
        message: &Log,
        fill: impl FnOnce(&mut File) -> io::Result<()> + Send,
    ) -> io::Result<()> {
        let is_its = |maildrop: &&Log| message.path.parent() == Some(&maildrop.path);
        let workload = self
            .resident(name)?
            .filter(|found| found.lineage == lineage);
        let maildrop = workload
            .iter()
            .flat_map(|found| &found.maildrops)
            .find(is_its);
        let (maildrop, file_name) = maildrop
            .zip(message.path.file_name())
            .ok_or_else(|| io::Error::other(format!("{name} has no such maildrop there")))?;
        setns::outside(|| {
            let mut file = disk::open(&maildrop.path, OFlag::O_TMPFILE | OFlag::O_RDWR)?;
            fill(&mut file)?;
            let directory = disk::open_directory(&maildrop.path)?;
            // The owner is logged as the sender, so root does not stand in for one whom this host lacks.
            let ((uid, gid), inherited) = (message.ids()?, directory.metadata()?);
            let (uid, gid) = (
                uid.unwrap_or(inherited.uid()),
                gid.unwrap_or(inherited.gid()),
            );
            metadata::set_access(&file, uid, gid, message.mode & 0o777)?;
            file.sync_all()?;
            let new = receipt(&message.path, &file)?;
            let is_there = || {
                let old = disk::open(&message.path, OFlag::O_RDONLY | OFlag::O_NONBLOCK)?;
                io::Result::Ok(
                    old.metadata()?.len() == file.metadata()?.len()
                        && receipt(&message.path, &old)? == new,
                )
            };
            // The end of a visit must find all that is left here.
            self.locked(|| {
                let mut known = self.residence(name)?;
                if known.receipts.contains(&new) {
                    return Ok(());
                }
                if self.resident(name)?.is_none() {
                    return Err(io::Error::other(format!("{name} has left that host")));
                }
                match linkat(&file, "", &directory, file_name, AtFlags::AT_EMPTY_PATH) {
                    // An earlier attempt has failed before its receipt.
                    Err(Errno::EEXIST) if is_there()? => {}
                    linked => linked?,
                }
                directory.sync_all()?;
                known
                    .receipts
                    .drain(..known.receipts.len().saturating_sub(MAX_RECEIPTS - 1));
                known.receipts.push(new.clone());
                self.save_residence(&known)
            })
        })
    }
}
