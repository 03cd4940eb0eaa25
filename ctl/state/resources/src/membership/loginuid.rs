// SPDX-License-Identifier: GPL-2.0
//! Restores login UIDs and audit sessions.
//!
//! A session ID of the source may belong to another login here, so each session gets a new one. A thread of the agent,
//! the donor, opens it by writing its own `loginuid`, which the kernel checks and logs like any login. The module
//! copies both values from the donor.

use crate::engine::task::Task;
use pmig_image::tree::Tree;
use pmig_sys::procfs;
use pmig_sys::procfs::path::THREAD_SELF;
use pmig_wire::membership::Login;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::sync::mpsc;
use std::thread;

/// A login UID and a session ID of the source.
type Session = (u32, u32);

/// The values of a task that descends from no login.
const UNSET: Session = (u32::MAX, u32::MAX);

/// A thread in a new audit session. It exits on drop.
#[derive(Debug)]
struct Donor {
    tid: u32,
    session: u32,
    _alive: mpsc::Sender<()>,
}

fn own(name: &str) -> io::Result<u32> {
    let text = procfs::read_to_string(procfs::path::of(THREAD_SELF, name))?;
    text.trim().parse().map_err(io::Error::other)
}

impl Donor {
    fn new(uid: u32) -> io::Result<Self> {
        let (alive, end) = mpsc::channel();
        let (tell, told) = mpsc::channel();
        thread::Builder::new().spawn(move || {
            let session = fs::write(procfs::path::of(THREAD_SELF, "loginuid"), uid.to_string())
                .and_then(|()| own("sessionid"));
            let _ =
                tell.send(session.map(|session| (nix::unistd::gettid().as_raw() as u32, session)));
            let _ = end.recv();
        })?;
        let (tid, session) = told.recv().map_err(io::Error::other)??;
        Ok(Self {
            tid,
            session,
            _alive: alive,
        })
    }
}

/// The audit sessions of a tree on this host.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    /// By TID.
    sessions: HashMap<u32, Session>,
    donors: HashMap<Session, Donor>,
}

/// Returns the session that each task is to have, by TID.
///
/// The processes of a restricted peer or an unprivileged user get the login UID of that user, as after an ssh login.
/// Another UID would attribute their actions to another user, and an unset one lets a process choose any.
fn wanted(tree: &Tree) -> HashMap<u32, Session> {
    let logins = tree.memberships.logins.iter();
    let theirs: HashMap<u32, Session> = logins
        .map(|one| (one.tid.get(), (one.uid.get(), one.session.get())))
        .collect();
    let of = |tid: u32| theirs.get(&tid).copied().unwrap_or(UNSET);
    let forced = tree.guest.as_ref().map(|user| (user.uid, of(tree.pid()).1));
    tree.numbers()
        .map(|tid| (tid, forced.unwrap_or_else(|| of(tid))))
        .collect()
}

impl Logins {
    /// Opens the sessions, and notes the changes that the processes and the audit trail will see.
    pub(crate) fn open(tree: &Tree, notes: &mut Vec<String>) -> Self {
        let sessions = wanted(tree);
        let mut donors = HashMap::new();
        // Vessels inherit the login of an agent that was started by hand.
        let inherited = own("loginuid").unwrap_or(UNSET.0);
        let distinct: BTreeSet<Session> = sessions.values().copied().collect();
        for (uid, before) in distinct
            .into_iter()
            .filter(|one| *one != UNSET || inherited != UNSET.0)
        {
            match Donor::new(uid) {
                Ok(donor) => {
                    let now = donor.session;
                    if before != UNSET.1 && before != now {
                        notes.push(format!("audit session {before} of login UID {uid} is session {now} on the destination"));
                    }
                    donors.insert((uid, before), donor);
                }
                Err(error) => {
                    notes.push(format!("the login UID {uid} becomes {inherited}: {error}"))
                }
            }
        }
        if let Some(user) = &tree.guest {
            let uids = tree.memberships.logins.iter().map(|one| one.uid.get());
            for uid in uids.filter(|uid| *uid != user.uid).collect::<BTreeSet<_>>() {
                notes.push(format!(
                    "the login UID {uid} becomes {}, that of {}",
                    user.uid, user.name
                ));
            }
        }
        Self { sessions, donors }
    }

    /// Returns the record that makes the module put a task into its session, or `None` if the task keeps the inherited
    /// one.
    pub(crate) fn of_task(&self, task: Task) -> Option<Login> {
        let session = self.sessions.get(&task.tid)?;
        let donor = self.donors.get(session)?;
        Some(Login {
            tid: task.tid.into(),
            uid: session.0.into(),
            session: donor.session.into(),
            donor: donor.tid.into(),
            exited: task.exited.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::process::Image;
    use pmig_image::user::User;
    use zerocopy::FromZeros;

    #[test]
    fn a_restricted_peer_cannot_choose_the_login_uid() {
        let mut tree = Tree::from(Image::empty(5));
        tree.processes.push(Image::empty(6));
        tree.memberships.logins.push(Login {
            tid: 5.into(),
            session: 9.into(),
            ..Login::new_zeroed()
        });
        assert_eq!(wanted(&tree), HashMap::from([(5, (0, 9)), (6, UNSET)]));
        tree.guest = Some(User {
            container_ids: None,
            name: "alice".to_owned(),
            uid: 1500,
            groups: vec![1500],
        });
        assert_eq!(
            wanted(&tree),
            HashMap::from([(5, (1500, 9)), (6, (1500, 9))])
        );
    }
}
