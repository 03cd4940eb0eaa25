// SPDX-License-Identifier: GPL-2.0
//! Turns claims into items that do not overlap, and into notes and refusals.

use crate::claim::Claim;
use crate::claim::Sign;
use crate::discovered::Discovery;
use crate::discovered::Overrides;
use crate::doubt;
use crate::doubt::Rival;
use crate::host::existing;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::is_in_program_directory;
use crate::layout::Class;
use crate::processes::Processes;
use crate::tree;
use crate::tree::Tree;
use bytesize::ByteSize;
use pmig_core::obstacle::data::CHATTR_NEEDED;
use pmig_core::obstacle::source::CHATTR_LOST;
use pmig_core::obstacle::source::COPY_DIR_REFUSED;
use pmig_core::obstacle::source::DATA_COPIED;
use pmig_core::obstacle::source::DATA_IMMOVABLE;
use pmig_core::obstacle::source::DATA_MOVES;
use pmig_core::obstacle::source::FILE_NOT_COPIED;
use pmig_host::found::Found;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::Ancestor;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::iter;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

pub(crate) struct Facts<'a> {
    pub(crate) host: &'a Host,
    pub(crate) processes: &'a Processes,
    pub(crate) rivals: &'a [Rival<'a>],
}

fn is_managed(claim: &Claim) -> bool {
    claim.item.treatment == Treatment::Managed
}

/// Makes `inner` a part of `outer`.
fn absorb(outer: &mut Claim, inner: Claim) {
    if inner.item.treatment == Treatment::Moved && !is_managed(outer) {
        outer.item.treatment = Treatment::Moved;
    }
    if inner.item.path == outer.item.path {
        outer.sign = outer.sign.max(inner.sign);
        outer.item.doubt = outer.item.doubt.take().or(inner.item.doubt);
    } else if outer.sign == Sign::Read {
        outer.sign = inner.sign.min(Sign::Named);
    }
    outer.item.seen_at.extend(inner.item.seen_at);
}

/// Returns the findings on what a replica of `tree` lacks.
fn omissions(tree: &Tree) -> impl Iterator<Item = Found> + '_ {
    let reserved = tree.reserved.iter().filter(|path| !path.ends_with(HOLDER));
    let reserved = reserved.map(|path| {
        Found::at(
            &FILE_NOT_COPIED,
            path,
            "names that begin with .pmig- are reserved",
        )
    });
    let flagged = tree.flagged.iter().map(|(path, letters)| {
        let obstacle = match pmig_sys::metadata::is_protective(letters) {
            true => &CHATTR_NEEDED,
            false => &CHATTR_LOST,
        };
        Found::at(obstacle, path, format!("+{letters}"))
    });
    reserved.chain(flagged)
}

impl Facts<'_> {
    pub(crate) fn settle(
        &self,
        mut claims: Vec<Claim>,
        overrides: &Overrides,
    ) -> io::Result<Discovery> {
        let mut discovery = Discovery::default();
        let mut excluded = Vec::new();
        for path in &overrides.excluded {
            if path.is_relative() {
                let message = format!("--leave-dir needs an absolute path, not {}", path.display());
                return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
            }
            excluded.push(path.components().collect());
            excluded.extend(self.host.resolve(path)?.map(|target| target.path));
        }
        for path in &overrides.added {
            if let Some(cause) = self.add(path, &excluded, &mut claims)? {
                discovery.found.push(Found::new(
                    &COPY_DIR_REFUSED,
                    format!("{}: {cause}", path.display()),
                ));
            }
        }
        let mut remote_mounts = BTreeSet::new();
        for (claim, tree) in self.merge(claims, &excluded, &mut remote_mounts)? {
            let mut paths = claim
                .item
                .excluded
                .iter()
                .chain(iter::once(&claim.item.path));
            if let Some(path) = paths.find(|path| path.to_str().is_none()) {
                let path = claim.item.path.join(path);
                discovery
                    .found
                    .push(Found::at(&DATA_IMMOVABLE, &path, "its name is not UTF-8"));
                continue;
            }
            discovery.found.extend(omissions(&tree));
            let item = self.complete(claim, &tree, overrides, &mut discovery.sharers)?;
            let note = if item.treatment == Treatment::Copied {
                &DATA_COPIED
            } else {
                &DATA_MOVES
            };
            let caveat = match self.host.is_subvolume(&item.path)? {
                true => "; a btrfs subvolume, copied as a plain directory",
                false => "",
            };
            let detail = format!("{}, {}{caveat}", ByteSize(item.bytes), item.reason);
            discovery.found.push(Found::at(note, &item.path, detail));
            discovery.workload.items.push(item);
        }
        remote_mounts.retain(|point| !excluded.iter().any(|left| point.starts_with(left)));
        discovery.workload.remote_mounts = Vec::from_iter(remote_mounts);
        discovery.workload.added.clone_from(&overrides.added);
        discovery.workload.left = excluded;
        Ok(discovery)
    }

    /// Claims a path of the administrator's, or returns why it cannot move.
    fn add(
        &self,
        path: &Path,
        excluded: &[PathBuf],
        claims: &mut Vec<Claim>,
    ) -> io::Result<Option<&'static str>> {
        if path.is_relative() {
            return Ok(Some("the path is not absolute"));
        }
        let Some(target) = self.host.resolve(path)? else {
            return Ok(Some(
                "no such directory or regular file is on a local file system",
            ));
        };
        let is_claimed = claims
            .iter()
            .any(|claim| target.path.starts_with(&claim.item.path));
        Ok(match classify(&target.path) {
            _ if excluded.contains(&target.path) => Some("--leave-dir names it too"),
            Class::Host if !is_claimed && !is_in_program_directory(&target.path) => {
                Some("it belongs to this host's operating system, identity or logs")
            }
            Class::Parent => Some("it holds the files of other programs too"),
            _ => {
                claims.extend(Claim::links(&target));
                claims.push(Claim::new(
                    &target.path,
                    Sign::Added,
                    "added by the administrator",
                ));
                None
            }
        })
    }

    /// Walks the outermost claims, which absorb the others. A walk may find further claims.
    fn merge(
        &self,
        mut pending: Vec<Claim>,
        excluded: &[PathBuf],
        remote_mounts: &mut BTreeSet<PathBuf>,
    ) -> io::Result<Vec<(Claim, Tree)>> {
        let managed: Vec<PathBuf> = pending
            .iter()
            .filter(|claim| is_managed(claim))
            .map(|claim| claim.item.path.clone())
            .collect();
        let mut merged: Vec<(Claim, Tree)> = Vec::new();
        while !pending.is_empty() {
            pending.sort_by_cached_key(|claim| {
                (
                    claim.item.path.clone(),
                    !is_managed(claim),
                    Reverse(claim.sign),
                )
            });
            for mut claim in std::mem::take(&mut pending) {
                let path = claim.item.path.clone();
                if !is_managed(&claim) {
                    if self.host.is_foreign_mount(&path)? {
                        remote_mounts.insert(path);
                        continue;
                    }
                    if let Some((outer, _)) = merged
                        .iter_mut()
                        .find(|(outer, _)| outer.item.covers(&path))
                    {
                        absorb(outer, claim);
                        continue;
                    }
                    if claim.sign != Sign::Added
                        && excluded.iter().any(|left| path.starts_with(left))
                    {
                        continue;
                    }
                }
                let below = excluded
                    .iter()
                    .chain(&managed)
                    .filter(|left| **left != path && left.starts_with(&path));
                let skipped: Vec<PathBuf> = below
                    .cloned()
                    .chain(claim.item.excluded.iter().map(|part| path.join(part)))
                    .collect();
                let Some(tree) = tree::walk(self.host, &path, &skipped, &self.processes.own)?
                else {
                    if is_managed(&claim) {
                        return Err(io::Error::other(format!(
                            "{} does not exist",
                            path.display()
                        )));
                    }
                    continue;
                };
                let left = skipped.iter().chain(&tree.boundaries).chain(&tree.reserved);
                claim.item.excluded = left
                    .filter_map(|left| left.strip_prefix(&path).ok())
                    .map(Into::into)
                    .collect();
                claim.item.excluded.sort();
                claim.item.excluded.dedup();
                pending.extend(self.beyond(&claim, &tree)?);
                let inside: Vec<_> = merged
                    .extract_if(.., |(inner, _)| {
                        !is_managed(inner) && claim.item.covers(&inner.item.path)
                    })
                    .collect();
                for (inner, _) in inside {
                    absorb(&mut claim, inner);
                }
                merged.push((claim, tree));
            }
        }
        merged.sort_by(|(first, _), (second, _)| first.item.path.cmp(&second.item.path));
        Ok(merged)
    }

    /// Claims the local file systems within a tree, and what a service's symlinks lead to, such as a tablespace.
    fn beyond(&self, claim: &Claim, tree: &Tree) -> io::Result<Vec<Claim>> {
        let mut claims = Vec::new();
        let mounts = &self.host.mounts;
        for point in &tree.boundaries {
            claims.extend(Claim::remote(self.host, point)?);
            // A chroot has bind mounts of the operating system.
            let is_system = mounts
                .translate(point, mounts)
                .iter()
                .any(|alias| alias != point && classify(alias) == Class::Host);
            if !is_system && self.host.resolve(point)?.is_some() {
                let mut inner = Claim::new(
                    point,
                    claim.sign,
                    &format!("a file system within {}", claim.item.path.display()),
                );
                if claim.item.treatment != Treatment::Copied {
                    inner.item.treatment = Treatment::Moved;
                }
                claims.push(inner);
            }
        }
        // A container's symlinks do not lead to the host's paths.
        if claim.sign == Sign::Read || self.processes.own.is_empty() {
            return Ok(claims);
        }
        for (link, owner) in &tree.links {
            let Some(target) = self.host.resolve(link)? else {
                claims.extend(Claim::remote(self.host, link)?);
                continue;
            };
            // Whoever can plant a symlink must not be able to send another's files away.
            let is_trusted = *owner == 0 || *owner == target.metadata.uid();
            if is_trusted
                && !target.path.starts_with(&claim.item.path)
                && classify(&target.path) == Class::Data
            {
                let sign = if is_configuration(&target.path) {
                    Sign::Read
                } else {
                    Sign::Named
                };
                claims.extend(Claim::links(&target));
                claims.push(Claim::new(
                    &target.path,
                    sign,
                    &format!("the target of {}", link.display()),
                ));
            }
        }
        Ok(claims)
    }

    /// Returns whether a service is taken to write what it has no file open in.
    fn is_written(&self, claim: &Claim, tree: &Tree) -> bool {
        let own = &self.processes.own;
        let roots = own.iter().filter(|process| process.uid == 0).count();
        match claim.sign {
            Sign::Read => false,
            _ if tree.is_writable => true,
            // Root may write anything, but a daemon that has unprivileged workers leaves its content to them.
            Sign::Account | Sign::Named => !tree.is_file && roots > 0 && roots == own.len(),
            // The host needs its /var/mail, and loses nothing while that is empty.
            _ => {
                roots > 0
                    && (tree.has_entries || claim.item.path.parent() != Some(Path::new("/var")))
            }
        }
    }

    fn complete(
        &self,
        mut claim: Claim,
        tree: &Tree,
        overrides: &Overrides,
        sharers: &mut Vec<(u32, PathBuf)>,
    ) -> io::Result<DataItem> {
        let group_writes = overrides
            .written_by_group
            .iter()
            .any(|path| claim.item.covers(path));
        if claim.item.treatment == Treatment::Copied
            && (group_writes || self.is_written(&claim, tree))
        {
            claim.item.treatment = Treatment::Moved;
        }
        let others = doubt::sharers(&claim, self.host, self.processes, self.rivals);
        let of_path = doubt::of_path(&claim, self.host);
        // A directory of the whole host does not make its users one application.
        if of_path.is_none() {
            sharers.extend(
                others
                    .iter()
                    .map(|(pid, _)| (*pid, claim.item.path.clone())),
            );
        }
        let doubt = match claim.sign {
            Sign::Added => None,
            _ => others
                .into_iter()
                .next()
                .map(|(_, cause)| cause)
                .or(of_path)
                .or(claim.item.doubt.take()),
        };
        let mut item = DataItem {
            is_file: tree.is_file,
            bytes: tree.bytes,
            ..claim.item
        };
        for directory in item.path.ancestors().skip(1) {
            let status = self.host.lstat(directory)?.ok_or(io::ErrorKind::NotFound)?;
            item.ancestors.push(Ancestor {
                uid: status.uid(),
                gid: status.gid(),
                mode: status.mode() & 0o7777,
            });
        }
        let path = item.path.to_string_lossy();
        let quoted = shlex::try_quote(&path).map_err(io::Error::other)?;
        item.doubt = doubt.map(|cause| match item.treatment {
            Treatment::Managed => format!("{cause}; add --copy-dir {quoted}"),
            _ => format!("{cause}; add --copy-dir {quoted} or --leave-dir {quoted}"),
        });
        // A copy that is equal now will not be at the freeze, if the workload is writing.
        let mut written = self
            .processes
            .own
            .iter()
            .flat_map(|process| &process.written);
        if (item.treatment == Treatment::Copied || item.doubt.is_some())
            && !overrides.skips_digests
            && !written.any(|file| item.covers(file))
        {
            let digest = pmig_replica::digest(&self.host.reach(&item.path), &item.excluded);
            item.digest = existing(digest, &item.path)?.flatten();
        }
        for view in &self.processes.views {
            match view {
                Some(view) => {
                    item.seen_at
                        .extend(self.host.mounts.seen_at(&item.path, &item.excluded, view))
                }
                None => item.seen_at.push(item.path.clone()),
            }
        }
        item.seen_at.sort();
        item.seen_at.dedup();
        Ok(item)
    }
}
