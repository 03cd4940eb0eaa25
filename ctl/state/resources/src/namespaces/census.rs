// SPDX-License-Identifier: GPL-2.0
//! Lists who is in a tree's namespaces just before its freeze, so that the capture need not scan the host.
//!
//! The capture still sees every process that was forked since. It misses an older one that calls `setns` meanwhile, as any scan
//! misses one that does so later.

use pmig_host::view::namespace;
use pmig_image::tree::Tree;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::system::last_pid;
use pmig_sys::procfs::tasks;
use pmig_sys::sync::lock;
use std::io;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;

/// To try more PIDs costs more than a scan.
const MAX_NEW: u32 = 1024;

static CURRENT: Mutex<Vec<Weak<Census>>> = Mutex::new(Vec::new());

/// Captures use it for as long as it exists.
#[derive(Debug)]
pub struct Census {
    /// The last PID that was allocated before the scan.
    last_pid: Option<u32>,
    /// The inodes of the namespaces, each with its processes.
    members: Vec<(u64, Vec<u32>)>,
}

impl Census {
    /// Takes it for the namespaces that must have no other process than those of `survey`.
    pub fn take(survey: &Tree) -> io::Result<Arc<Self>> {
        let kinds = [
            ("pid", survey.place_of(1).is_some()),
            ("ipc", survey.ipc_namespace.is_some()),
            ("net", survey.network.is_some()),
            (
                "mnt",
                survey.mounts.iter().any(|one| one.source.has_own_files()),
            ),
        ];
        let kinds = kinds.into_iter().filter(|(_, is_own)| *is_own);
        let tid = survey.first().map_or(0, |first| first.host_tid());
        Self::of(tid, kinds.map(|(kind, _)| kind))
    }

    fn of<'a>(tid: u32, kinds: impl Iterator<Item = &'a str>) -> io::Result<Arc<Self>> {
        let (last_pid, mut members) = (last_pid(), Vec::new());
        for kind in kinds {
            if let Some(inode) = namespace(tid, kind)? {
                members.push((inode, among(tasks::processes()?, kind, inode)?));
            }
        }
        let census = Arc::new(Self { last_pid, members });
        let mut current = lock(&CURRENT);
        current.retain(|one| one.strong_count() > 0);
        current.push(Arc::downgrade(&census));
        Ok(census)
    }

    /// Returns the processes that may be in the namespace `inode`, if it can tell.
    fn candidates(&self, inode: u64) -> io::Result<Option<Vec<u32>>> {
        let known = self.members.iter().find(|(own, _)| *own == inode);
        let new = self.last_pid.zip(last_pid());
        let new = new.filter(|(before, now)| {
            now.checked_sub(*before)
                .is_some_and(|count| count <= MAX_NEW)
        });
        let Some(((_, known), (before, now))) = known.zip(new) else {
            known.inspect(|_| {
                tracing::info!(
                    "many PIDs were allocated during the freeze, so the host is scanned again"
                )
            });
            return Ok(None);
        };
        let mut all = known.clone();
        // The fork of the last one may not have been complete. Threads take PIDs too.
        for pid in before..=now {
            let status = Status::read(pid).unless_unreadable()?;
            all.extend(
                status
                    .and_then(|status| status.tgid())
                    .filter(|tgid| *tgid == pid),
            );
        }
        all.sort_unstable();
        all.dedup();
        Ok(Some(all))
    }
}

fn among(
    pids: impl Iterator<Item = io::Result<u32>>,
    kind: &str,
    inode: u64,
) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    for pid in pids {
        let pid = pid?;
        if namespace(pid, kind)? == Some(inode) {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Returns the processes in the namespace `inode` of this `kind`.
pub(super) fn members(kind: &str, inode: u64) -> io::Result<Vec<u32>> {
    let current = Vec::from_iter(lock(&CURRENT).iter().filter_map(Weak::upgrade));
    for census in current.iter().rev() {
        if let Some(pids) = census.candidates(inode)? {
            return among(pids.into_iter().map(Ok), kind, inode);
        }
    }
    among(tasks::processes()?, kind, inode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::process::Child;
    use std::process::Command;
    use std::process::Stdio;

    /// Returns once the shell runs. It ends with its input.
    fn shell(command: &str, option: &str) -> io::Result<Child> {
        let mut child = Command::new(command)
            .args([option, "sh", "-c", "echo; read line"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        child.stdout.take().expect("a pipe").read_exact(&mut [0])?;
        Ok(child)
    }

    #[test]
    #[ignore = "needs root"]
    fn a_process_that_has_entered_since_is_found_and_one_that_has_left_is_not() -> io::Result<()> {
        let mut first = shell("unshare", "--ipc")?;
        let inode = namespace(first.id(), "ipc")?.expect("alive");
        let option = format!("--ipc=/proc/{}/ns/ipc", first.id());
        let mut early = shell("nsenter", &option)?;
        let _census = Census::of(first.id(), ["ipc"].into_iter())?;
        let mut late = shell("nsenter", &option)?;
        early.wait()?;
        let mut expected = [first.id(), late.id()];
        expected.sort_unstable();
        assert_eq!(members("ipc", inode)?, expected);
        late.wait().and(first.wait()).map(drop)
    }
}
