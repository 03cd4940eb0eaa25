// SPDX-License-Identifier: GPL-2.0
//! Merges the copied trees into the directories of this host. What only this host has stays as it is.

use crate::manifest::is_elsewhere;
use crate::nodes::make_node;
use crate::plan;
use crate::plan::Verdict;
use crate::stale_copies;
use crate::stale_copies::restore::StaleCopies;
use crate::trees::walk::walk;
use crate::undo_log::files::Access;
use crate::undo_log::files::DirectoryChanges;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::path_of;
use pmig_host::process_tree::lineage;
use pmig_host::symlinks;
use pmig_host::symlinks::Parent;
use pmig_image::filesync::ManifestEntry;
use pmig_image::filesync::StaleCopy;
use pmig_image::mounts;
use pmig_image::tree::Tree;
use pmig_image::trees::Node;
use pmig_sys::file;
use pmig_sys::file::Status;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::tasks;
use pmig_wire::filesync::REMNANT_CONFLICT;
use pmig_wire::filesync::REMNANT_DIRECTORY;
use pmig_wire::ghost_files::CONTENTS_REPLACES;
use pmig_wire::ghost_files::CONTENTS_YIELDS;
use pmig_wire::mount::MountNode;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::collections::HashSet;
use std::ffi::CString;
use std::fs;
use std::io;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use zerocopy::FromZeros;

const OTHER_TYPE: &str = "another file type here";

/// The decisions for the closed files and the nodes of the copied trees.
pub(crate) struct TreePlan<'a> {
    tree: &'a Tree,
    stale: HashMap<&'a [u8], Vec<&'a StaleCopy>>,
    /// The paths at which this host keeps what it has, with all below them.
    kept: HashSet<&'a [u8]>,
    /// The closed files that are created or replace another, by file ID.
    verdicts: HashMap<u32, Verdict>,
    /// The directories that are here with another owner or mode, and whether each is a stale copy.
    differing: Vec<(&'a Node, bool)>,
    written: OnceCell<io::Result<HashSet<Vec<u8>>>>,
    /// The directories to create.
    pub(crate) missing: BTreeSet<&'a [u8]>,
    /// The symlinks and hard links to create.
    pub(crate) links: Vec<&'a Node>,
    /// Notes and refusals.
    pub(crate) findings: Vec<Found>,
}

impl<'a> TreePlan<'a> {
    pub(crate) fn new(tree: &'a Tree) -> Self {
        let mut plan = Self {
            tree,
            stale: HashMap::new(),
            kept: HashSet::new(),
            verdicts: HashMap::new(),
            differing: Vec::new(),
            written: OnceCell::new(),
            missing: BTreeSet::new(),
            links: Vec::new(),
            findings: Vec::new(),
        };
        if tree.copied.roots.is_empty() {
            return plan;
        }
        for one in &tree.remnants {
            plan.stale.entry(&one.path).or_default().push(one);
        }
        let nodes = tree.copied.nodes.iter();
        let (directories, links): (Vec<_>, Vec<_>) =
            nodes.partition(|one| one.kind() == libc::S_IFDIR);
        directories.into_iter().for_each(|one| plan.directory(one));
        for offer in tree.offered() {
            if tree.is_closed_in_copied_tree(offer.first) {
                plan.file(&offer);
            }
        }
        let unchanged = plan.unchanged_targets(&links);
        links
            .into_iter()
            .for_each(|one| plan.link(one, unchanged.get(one.target.as_slice())));
        // Otherwise this host would keep its files in an optional tree, with only a note.
        if let Some(Err(error)) = plan.written.get() {
            let text = format!("a copied directory (cannot tell who writes to it: {error})");
            plan.findings
                .push(Found::new(&destination::FILE_BUSY, text));
        }
        plan
    }

    /// Refuses each data directory of a service in which this host has a file that the service neither brings nor has left.
    pub(crate) fn refuse_mixtures(&mut self) {
        let tree = self.tree;
        // After a checkpoint, the files that are here are the service's own.
        if !tree.is_plain_service() || tree.has_registers() {
            return;
        }
        let brought: HashSet<&[u8]> = tree.files.iter().map(|file| &file.path[..]).collect();
        for root in &tree.copied.roots {
            if root.is_optional || root.is_shared || self.is_kept(&root.path) {
                continue;
            }
            let walked = walk(&root.path, &HashSet::new(), None, |entry| {
                let path = &entry.path[..];
                let is_known = brought.contains(path)
                    || tree.copied.has_node(path)
                    || self.is_stale(path, &entry.status);
                match is_known || entry.skipped.is_some() || entry.status.kind() == libc::S_IFDIR {
                    true => Ok(()),
                    false => Err(io::Error::other(path_of(path).display().to_string())),
                }
            });
            if let Err(cause) = walked {
                // Its single files would only repeat the cause.
                let root = path_of(&root.path);
                let is_inside = |path: &Path| path != root && path.starts_with(root);
                self.findings
                    .retain(|found| !found.path().is_some_and(is_inside));
                self.findings
                    .push(Found::at(&destination::DATA_MIXED, root, cause));
            }
        }
    }

    /// Like [`plan::judge`], but returns `None` for a closed file of a tree that is not copied.
    pub(crate) fn judge(&self, offer: &ManifestEntry<'_>) -> Option<Verdict> {
        match self.tree.is_closed_in_copied_tree(offer.first) {
            true => self.verdicts.get(&offer.first.id()).cloned(),
            false => Some(plan::judge(self.tree, offer)),
        }
    }

    /// Classifies the stale copies. What was not copied here must lose its records, or a return would take it for
    /// deleted.
    pub(crate) fn fate(&self) -> StaleCopies {
        let mut fate = stale_copies::restore::fate(self.tree);
        let copied = &self.tree.copied;
        if copied.roots.is_empty() {
            return fate;
        }
        fate.removed.retain(|(path, _)| {
            let stays = || copied.has_node(path) || self.is_kept(path) || self.is_written(path);
            !copied.contains(path) || !stays()
        });
        let theirs = self.differing.iter().filter(|(_, is_stale)| !is_stale);
        let theirs: HashSet<&[u8]> = theirs.map(|(one, _)| one.path.as_slice()).collect();
        let (mut conflicts, mut seen) = (BTreeSet::new(), HashSet::new());
        fate.elsewhere.reverse();
        fate.elsewhere.retain(|one| {
            if one.size == REMNANT_CONFLICT || self.is_kept(&one.path) {
                conflicts.insert(one.path.clone());
                return false;
            }
            let is_directory = one.size == REMNANT_DIRECTORY;
            // The last record of a copied directory is the source's, even if this host's has the same inode number.
            let is_sources =
                is_directory && copied.has_node(&one.path) && seen.insert(one.path.clone());
            !is_directory || !(theirs.contains(one.path.as_slice()) || !is_sources && is_here(one))
        });
        fate.elsewhere.reverse();
        let marker = |path: &Vec<u8>| StaleCopy::marker(path, REMNANT_CONFLICT);
        fate.elsewhere.extend(conflicts.iter().map(marker));
        fate
    }

    /// Returns what the commit does to existing directories. `created` are those of this migration.
    pub(crate) fn changes(&self, created: &[Vec<u8>]) -> DirectoryChanges {
        let copied = &self.tree.copied;
        let is_removed = |one: &&StaleCopy| {
            one.size == REMNANT_DIRECTORY
                && copied.contains(&one.path)
                && !copied.has_node(&one.path)
                && !self.is_kept(&one.path)
                && is_here(one)
        };
        let removed = self.tree.remnants.iter().filter(is_removed);
        let own = self.differing.iter();
        let own = own.filter(|(one, is_stale)| *is_stale || created.contains(&one.path));
        DirectoryChanges {
            previous: Vec::new(),
            removed: removed.map(|one| one.path.clone()).collect(),
            updated: own
                .map(|(one, _)| (one.path.clone(), access(one)))
                .collect(),
        }
    }

    fn is_kept(&self, path: &[u8]) -> bool {
        let is_it = |path: &[u8]| self.kept.contains(path);
        !self.kept.is_empty() && (is_it(path) || ancestor_directories(path).into_iter().any(is_it))
    }

    /// Returns whether the processes have left this file here, and it has not changed since.
    fn is_stale(&self, path: &[u8], status: &Status) -> bool {
        let now = StaleCopy::of(path, status);
        self.stale
            .get(path)
            .is_some_and(|all| all.iter().any(|copy| copy.has_version_of(&now)))
    }

    fn is_written(&self, path: &[u8]) -> bool {
        let written = self.written.get_or_init(|| written_files_except(&[], &[]));
        written.as_ref().map_or(true, |all| all.contains(path))
    }

    fn keep(&mut self, path: &'a [u8], obstacle: &'static Obstacle, reason: &str) {
        self.findings
            .push(Found::at(obstacle, path_of(path), reason));
        self.kept.insert(path);
    }

    /// Keeps this host's file: with a note if the tree is optional, and otherwise by refusing.
    fn conflict(&mut self, path: &'a [u8], refusal: &'static Obstacle, reason: &str) {
        match self.tree.copied.is_optional(path) {
            true => self.keep(path, &destination::FILE_KEPT, reason),
            false => self.keep(path, refusal, reason),
        }
    }

    fn directory(&mut self, one: &'a Node) {
        let path = one.path.as_slice();
        if self.is_kept(path) {
            return;
        }
        let is_root = self.tree.copied.roots.iter().any(|root| root.path == path);
        if is_root && !self.root(path) {
            return;
        }
        // This host may have a root elsewhere, behind a symlink of root.
        let found = status_of(path, false).map(|own| match is_root {
            true => status_of(path, true).unwrap_or(own),
            false => own,
        });
        match found {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.missing.extend(plan::missing_ancestors(path).0);
                self.missing.insert(path);
            }
            Err(error) => self.conflict(path, &destination::FILE_PERMISSION, &error.to_string()),
            Ok(status) if status.kind() != libc::S_IFDIR => {
                self.conflict(path, &destination::FILE_KIND_DIFFERS, OTHER_TYPE);
            }
            Ok(status) if !is_root && status.is_mount() => {
                self.keep(path, &destination::FILE_KEPT, "a mount point here");
            }
            Ok(status) if (status.mode, status.uid, status.gid) != access(one) => {
                self.differing.push((one, self.is_stale(path, &status)));
            }
            Ok(_) => {}
        }
    }

    /// Returns whether a tree can be copied to `path`.
    fn root(&mut self, path: &'a [u8]) -> bool {
        let nearest = match path_of(path).exists() {
            true => path,
            false => plan::missing_ancestors(path).1,
        };
        let name = CString::new(nearest).unwrap_or_default();
        if symlinks::is_foreign(nearest, true) {
            self.conflict(path, &destination::FILE_PERMISSION, symlinks::FOREIGN);
        } else if self
            .tree
            .copied
            .root_of(path)
            .is_some_and(|root| root.is_shared)
        {
            // Its mount may be missing.
            if nearest != path {
                self.keep(path, &destination::FILE_MISSING, "");
            }
        } else if is_elsewhere(&name) {
            // The source may be the file server.
            self.keep(path, &source::DIRECTORY_SHARED, "");
        } else if file::mount_flags(&name).unwrap_or_default().read_only {
            self.conflict(path, &destination::FILE_PERMISSION, "mounted read-only");
        }
        !self.kept.contains(path)
    }

    fn file(&mut self, offer: &ManifestEntry<'a>) {
        let path = offer.first.path.as_slice();
        if self.is_kept(path) {
            return;
        }
        let verdict = plan::judge(self.tree, offer);
        let contents = &offer.contents;
        let objection = match &verdict {
            Verdict::Same(_) => return,
            Verdict::Made => None,
            // Whoever accepts this risk vouches for the file.
            Verdict::Refused(risk, _) if risk.is_risk() && !self.tree.copied.is_optional(path) => {
                return self.findings.push(Found::at(risk, path_of(path), ""))
            }
            Verdict::Refused(obstacle, reason) => return self.conflict(path, obstacle, reason),
            Verdict::Replaces(status, _) => {
                self.objection(path, status, contents.uid.get(), contents.flags.get())
            }
        };
        match objection {
            Some((obstacle, reason)) => self.conflict(path, obstacle, reason),
            None => drop(self.verdicts.insert(offer.first.id(), verdict)),
        }
    }

    /// Returns why this host's file must stay although its age allows replacing it by one of the user `uid`.
    fn objection(
        &self,
        path: &[u8],
        status: &Status,
        uid: u32,
        flags: u32,
    ) -> Option<(&'static Obstacle, &'static str)> {
        let is_forced = flags & CONTENTS_REPLACES != 0;
        if status.uid != uid && !is_forced && !self.is_stale(path, status) {
            Some((&destination::FILE_DIFFERS, "it has another owner here"))
        } else if self.is_written(path) {
            Some((&destination::FILE_BUSY, "a process here is writing to it"))
        } else if self.tree.watches.iter().any(|one| one.path == path) {
            Some((
                &destination::FILE_DIFFERS,
                "a watched file cannot be copied",
            ))
        } else {
            None
        }
    }

    /// Returns the targets of hard links that keep their inodes on this host.
    fn unchanged_targets(&self, links: &[&'a Node]) -> HashMap<&'a [u8], Status> {
        let hard = links.iter().filter(|one| one.kind() == libc::S_IFREG);
        let mut all: HashMap<_, _> = hard
            .filter_map(|one| Some((one.target.as_slice(), status_of(&one.target, false).ok()?)))
            .collect();
        for offer in self.tree.offered() {
            let path = offer.first.path.as_slice();
            if all.contains_key(path) && matches!(self.judge(&offer), Some(Verdict::Replaces(..))) {
                all.remove(path);
            }
        }
        all
    }

    fn link(&mut self, one: &'a Node, unchanged_target: Option<&Status>) {
        let path = one.path.as_slice();
        if self.is_kept(path) {
            return;
        }
        let is_hard = one.kind() == libc::S_IFREG;
        if is_hard && self.is_kept(&one.target) {
            return self.conflict(
                path,
                &destination::FILE_DIFFERS,
                "a hard link to a kept file",
            );
        }
        let status = match status_of(path, false) {
            Ok(status) => status,
            Err(error) if error.kind() == ErrorKind::NotFound => return self.links.push(one),
            Err(error) => {
                return self.conflict(path, &destination::FILE_PERMISSION, &error.to_string());
            }
        };
        let mtime = (status.mtime_seconds, status.mtime_nanoseconds);
        let is_same_inode = |own: &Status| (own.device, own.inode) == (status.device, status.inode);
        let is_same = match is_hard {
            true => unchanged_target.is_some_and(is_same_inode),
            false => fs::read_link(path_of(path)).is_ok_and(|own| own == path_of(&one.target)),
        };
        if is_same && status.kind() == one.kind() {
            return;
        }
        let (flags, is_stale) = (one.node.flags.get(), self.is_stale(path, &status));
        // A second name of this host's target shares its fate. Equal size and mtime alone would not prove that.
        let follows_target =
            is_hard && status_of(&one.target, false).is_ok_and(|own| is_same_inode(&own));
        let gives_way = follows_target || mtime < one.mtime() && flags & CONTENTS_YIELDS == 0;
        let objection =
            if status.kind() == libc::S_IFDIR || status.kind() != one.kind() && !is_stale {
                Some((&destination::FILE_KIND_DIFFERS, OTHER_TYPE))
            } else if !is_stale && !gives_way && flags & CONTENTS_REPLACES == 0 {
                Some((&destination::FILE_NEWER, "another link here"))
            } else {
                self.objection(path, &status, one.node.uid.get(), flags)
            };
        if let Some((obstacle, reason)) = objection {
            return self.conflict(path, obstacle, reason);
        }
        self.findings
            .push(Found::at(&destination::FILE_REPLACED, path_of(path), ""));
        self.links.push(one);
    }
}

fn access(one: &Node) -> Access {
    (one.node.mode.get(), one.node.uid.get(), one.node.gid.get())
}

fn status_of(path: &[u8], follow: bool) -> io::Result<Status> {
    file::status_of_path(&CString::new(path)?, follow)
}

/// Returns whether the stale copy is on this host, unchanged.
fn is_here(one: &StaleCopy) -> bool {
    status_of(&one.path, false).is_ok_and(|now| StaleCopy::of(&one.path, &now).has_version_of(one))
}

/// Returns the paths that processes of this host have open for writing. The mode of a procfs link is the access mode of
/// its file (`tid_fd_update_inode()`, fs/proc/fd.c).
///
/// The processes `exempt` do not count, nor do those of `job` and their descendants.
pub fn written_files_except(exempt: &[u32], job: &[u32]) -> io::Result<HashSet<Vec<u8>>> {
    // The job runs, so a list of its descendants would lack those that are forked during the scan.
    let is_of_job = |pid| !job.is_empty() && lineage(pid).iter().any(|one| job.contains(one));
    let mut written = HashSet::new();
    for pid in tasks::processes()? {
        let pid = pid?;
        if exempt.contains(&pid) || is_of_job(pid) {
            continue;
        }
        for link in tasks::fd_links(pid)? {
            let is_written = |own: fs::Metadata| own.mode() & libc::S_IWUSR != 0;
            if fs::symlink_metadata(&link)
                .unless_unreadable()?
                .is_some_and(is_written)
            {
                let path = fs::read_link(&link).unless_unreadable()?;
                written.extend(path.map(|path| path.into_os_string().into_vec()));
            }
        }
    }
    Ok(written)
}

/// Creates the link `one` under the name `temporary`. A hard link names the file that is now at `target`.
pub(crate) fn make_link(one: &Node, temporary: &[u8], target: &[u8]) -> io::Result<()> {
    if one.kind() == libc::S_IFREG {
        let (from, to) = (Parent::of(target)?, Parent::of(temporary)?);
        return fs::hard_link(from.reach(target), to.reach(temporary));
    }
    let mut node = MountNode::new_zeroed();
    (node.mode, node.uid, node.gid) = (one.node.mode, one.node.uid, one.node.gid);
    node.mtime_seconds = one.node.mtime_seconds;
    node.mtime_nanoseconds = one.node.mtime_nanoseconds;
    make_node(&mounts::Node {
        node,
        path: temporary.to_vec(),
        target: one.target.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn children_that_a_job_forks_during_the_scan_are_no_other_writers() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let log = directory.path().canonicalize()?.join("log");
        let mut job = Command::new("sh")
            .args(["-c", "exec 3>\"$0\"; echo; while :; do sleep 0.002; done"])
            .arg(&log)
            .stdout(Stdio::piped())
            .spawn()?;
        job.stdout
            .take()
            .ok_or(io::ErrorKind::BrokenPipe)?
            .read_exact(&mut [0])?;
        let log = log.into_os_string().into_vec();
        let has_writer = |job: &[u32]| {
            written_files_except(&[], job)
                .expect("a list")
                .contains(&log)
        };
        let is_seen = has_writer(&[]);
        let mistakes = (0..500).filter(|_| has_writer(&[job.id()])).count();
        job.kill()?;
        job.wait()?;
        assert!(is_seen);
        assert_eq!(mistakes, 0);
        Ok(())
    }
}
