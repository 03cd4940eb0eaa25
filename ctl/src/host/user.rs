// SPDX-License-Identifier: GPL-2.0
//! Users who are not root, and what they may have moved: processes that are entirely theirs on both hosts, and that need nothing which only
//! root gives.

use super::tool;
use super::Found;
use crate::image::inet::address_of;
use crate::image::Image;
use crate::image::ThreadCredentials;
use crate::image::ThreadImage;
use crate::image::Tree;
use crate::proto::Failure;
use crate::proto::FailureCode;
use crate::proto::ObstacleReport;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::selection;
use pmig_wire::copy::Access;
use pmig_wire::file::open;
use pmig_wire::file::FileKind;
use serde::Deserialize;
use serde::Serialize;
use std::ffi::OsStr;
use std::fs;
use std::fs::Metadata;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The first port that needs no rights.
const FIRST_FREE_PORT: u32 = 1024;

/// A user of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The login name.
    pub name: String,
    /// UID.
    pub uid: u32,
    /// All groups that he is in.
    pub groups: Vec<u32>,
}

impl User {
    /// The user with this UID.
    pub fn with_uid(uid: u32) -> io::Result<Self> {
        // With the sign it is never taken for a name.
        let uid = format!("+{uid}");
        Self::named(tool::run(&["id", "-un", "--", &uid])?.trim())
    }

    /// The user with this name.
    pub fn named(name: &str) -> io::Result<Self> {
        let ask = |what: &str| tool::run(&["id", what, "--", name]);
        let odd = |_| io::Error::new(io::ErrorKind::InvalidData, "id(1) prints no numbers");
        // A number would be a name as well.
        if ask("-un")?.trim() != name {
            return Err(io::ErrorKind::NotFound.into());
        }
        let groups = ask("-G")?;
        let groups = groups.split_ascii_whitespace().map(str::parse);
        Ok(Self {
            name: name.to_owned(),
            uid: ask("-u")?.trim().parse().map_err(odd)?,
            groups: groups.collect::<Result<_, _>>().map_err(odd)?,
        })
    }

    /// Whether a process is his, as far as a look at it from outside says: the kernel gives what was told to dump no core to root.
    pub fn has(&self, pid: u32) -> bool {
        fs::metadata(format!("/proc/{pid}")).is_ok_and(|status| status.uid() == self.uid)
    }

    /// Whether somebody with these credentials can do no more than the user.
    fn covers(&self, own: &ThreadCredentials) -> bool {
        let one = &own.credentials;
        let capabilities = [one.inheritable, one.permitted, one.effective, one.ambient];
        let users = [one.uid, one.euid, one.suid, one.fsuid];
        let groups = [one.gid, one.egid, one.sgid, one.fsgid];
        let groups = groups.iter().map(|gid| gid.get());
        capabilities.iter().all(|set| set.get() == 0)
            && users.iter().all(|uid| uid.get() == self.uid)
            && groups
                .chain(own.groups.iter().copied())
                .all(|gid| self.groups.contains(&gid))
    }

    /// Whether a process can do no more than the user, and may be looked into by him (`__ptrace_may_access()`, kernel/ptrace.c).
    fn owns(&self, image: &Image) -> bool {
        let covers = |one: &ThreadImage| {
            let own = image.credentials_of(one);
            own.is_some_and(|own| self.covers(own))
        };
        image.process.dumpable == 1 && image.threads.iter().all(covers)
    }

    /// What of these processes is not his on this host, or was given to them by root.
    fn lacks(&self, tree: &Tree) -> Vec<String> {
        let ranked = |image: &&Image| {
            let is_usual = |one: &ThreadImage| {
                let policy = one.thread.policy.get() as i32;
                let usual = [libc::SCHED_OTHER, libc::SCHED_BATCH, libc::SCHED_IDLE];
                usual.contains(&policy) && one.thread.nice.get() >= 0
            };
            !image.threads.iter().all(is_usual)
        };
        let processes = tree.processes.iter();
        let foreign = processes.clone().filter(|image| !self.owns(image));
        let foreign = foreign.map(|image| format!("process {}", image.pid()));
        let ranked = processes.filter(ranked);
        let ranked = ranked.map(|image| format!("the priority of process {}", image.pid()));
        let ports = tree.inet_sockets.iter().map(|end| end.socket.port.get());
        let ports = ports.filter(|port| (1..FIRST_FREE_PORT).contains(port));
        let ports = ports.map(|port| format!("port {port}"));
        let addresses = tree
            .addresses
            .iter()
            .map(|one| address_of(one.family.get(), one.address));
        let addresses = addresses.map(|address| format!("the address {address}"));
        let files = tree.access.iter().filter(|one| !self.may_open(tree, one));
        let files = files.filter_map(|one| Some(tree.file(one.file.get())?.display()));
        let services = tree.services.iter().map(|one| one.name.clone());
        let kinds = [
            ("a container", tree.container.is_some()),
            (
                "what is mounted",
                !tree.mounts.is_empty() || !tree.spaces.is_empty(),
            ),
            ("a user namespace", tree.user_namespace.is_some()),
            ("a network", tree.network.is_some() || !tree.tuns.is_empty()),
            ("a packet socket", !tree.packet_sockets.is_empty()),
            ("a BPF map", !tree.bpf_maps.is_empty()),
            ("a fanotify group", !tree.fanotifies.is_empty()),
        ];
        let kinds = kinds.into_iter().filter(|(_, is_there)| *is_there);
        let kinds = kinds.map(|(name, _)| name.to_owned());
        let all = foreign.chain(ranked).chain(ports).chain(addresses);
        all.chain(files).chain(services).chain(kinds).collect()
    }

    /// What stands against moving these processes of this host for him.
    pub fn judge(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
        let lacks = self.lacks(&tree_of(records)?).into_iter();
        let found = lacks.map(|object| Found::new(&selection::NOT_OWN, object).report());
        Ok(found.collect())
    }

    /// What the mode of a file lets him do: 4 to read, 2 to write, 1 to execute or search.
    fn rights(&self, mode: u32, uid: u32, gid: u32) -> u32 {
        let shift = match uid == self.uid {
            true => 6,
            false if self.groups.contains(&gid) => 3,
            false => 0,
        };
        mode >> shift & 7
    }

    /// Whether he could have opened a file himself, and not only somebody who left it to him.
    fn may_open(&self, tree: &Tree, one: &Access) -> bool {
        let Some(of) = tree.file(one.file.get()) else {
            return false;
        };
        let rights = self.rights(one.mode.get(), one.uid.get(), one.gid.get());
        // A program that runs, or a directory that somebody is in, need not be readable.
        (!of.has(open::WRITE) || rights & 2 != 0) && (!of.has(open::READ) || rights & 5 != 0)
    }

    /// Whether he could make a file of the user `owner` at `path`, if there is none.
    fn could_make(&self, path: &Path, owner: u32) -> bool {
        if fs::symlink_metadata(path).is_ok() {
            return true;
        }
        let mut above = path.ancestors().skip(1);
        let status = above.find_map(|directory| fs::metadata(directory).ok());
        let may_write =
            |status: Metadata| self.rights(status.mode(), status.uid(), status.gid()) & 3 == 3;
        owner == self.uid && status.is_some_and(|status| status.is_dir() && may_write(status))
    }

    /// Files that would be made here for the processes, in directories in which the user may make none.
    fn misplaced(&self, tree: &Tree) -> Vec<Found> {
        let offered = tree.offered();
        let offered = offered.iter();
        let offered = offered.map(|one| (one.first.path.as_slice(), one.contents.uid.get()));
        let pipes = tree.files.iter().filter(|of| of.kind() == FileKind::Pipe);
        let pipes = pipes.map(|of| (of.path.as_slice(), self.uid));
        let sockets = tree.unix_sockets.iter().filter(|end| end.file.is_some());
        let sockets = sockets.map(|end| (end.name.as_slice(), self.uid));
        let paths = offered.chain(pipes).chain(sockets);
        let paths = paths.map(|(path, owner)| (Path::new(OsStr::from_bytes(path)), owner));
        let odd =
            paths.filter(|(path, owner)| path.is_absolute() && !self.could_make(path, *owner));
        odd.map(|(path, _)| Found::new(&destination::USER_PLACE, path.display()))
            .collect()
    }
}

/// The processes that somebody has described.
pub fn tree_of(records: &[u8]) -> Result<Tree, Failure> {
    let tree = Tree::from_records(records);
    tree.map_err(|error| Failure::new(FailureCode::ProtocolError, error.to_string()))
}

/// What stands against taking in processes here that the user `name` of another host sends; nothing for the empty name, which is root's.
pub fn judge_guest(name: &str, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let found = match User::named(name) {
        Err(_) => vec![Found::new(&destination::USER_MISSING, name)],
        Ok(user) => {
            let tree = tree_of(records)?;
            let lacks = user.lacks(&tree).into_iter();
            let lacks = lacks.map(|object| Found::new(&destination::USER_RIGHTS, object));
            lacks.chain(user.misplaced(&tree)).collect()
        }
    };
    Ok(found.iter().map(Found::report).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user() -> User {
        User {
            name: "alice".to_owned(),
            uid: 1500,
            groups: vec![1500, 2000],
        }
    }

    /// A process of that user, changed.
    fn lacks(change: impl Fn(&mut Tree)) -> Vec<String> {
        let mut image = Image::empty(5);
        let own = image.threads[0].credentials.as_mut().expect("credentials");
        own.groups = vec![2000];
        let one = &mut own.credentials;
        for id in [&mut one.uid, &mut one.euid, &mut one.suid, &mut one.fsuid] {
            id.set(1500);
        }
        for id in [&mut one.gid, &mut one.egid, &mut one.sgid, &mut one.fsgid] {
            id.set(1500);
        }
        let mut tree = Tree::from(image);
        change(&mut tree);
        user().lacks(&tree)
    }

    #[test]
    fn only_what_is_entirely_his_is_his() {
        fn own(tree: &mut Tree) -> &mut ThreadCredentials {
            let thread = &mut tree.processes[0].threads[0];
            thread.credentials.as_mut().expect("credentials")
        }
        let none: [String; 0] = [];
        assert_eq!(lacks(|_| {}), none);
        let foreign = ["process 5"];
        assert_eq!(lacks(|tree| own(tree).credentials.suid.set(0)), foreign);
        assert_eq!(lacks(|tree| own(tree).credentials.sgid.set(27)), foreign);
        assert_eq!(
            lacks(|tree| own(tree).credentials.permitted.set(1)),
            foreign
        );
        assert_eq!(lacks(|tree| own(tree).groups.push(27)), foreign);
        assert_eq!(
            lacks(|tree| tree.processes[0].process.dumpable = 0),
            foreign
        );
        let ranked = lacks(|tree| tree.processes[0].threads[0].thread.nice.set(-1));
        assert_eq!(ranked, ["the priority of process 5"]);
    }

    #[test]
    fn rights_are_those_of_the_first_that_fits() {
        let user = user();
        assert_eq!(user.rights(0o641, 1500, 2000), 6);
        assert_eq!(user.rights(0o641, 0, 2000), 4);
        assert_eq!(user.rights(0o641, 0, 0), 1);
    }

    #[test]
    fn users_are_known_by_name_only() {
        let root = User::named("root").expect("root");
        assert_eq!(
            (root.uid, User::with_uid(0).expect("root")),
            (0, root.clone())
        );
        for odd in ["0", "+0", "--help", "", "no such user"] {
            assert!(User::named(odd).is_err(), "{odd}");
        }
    }
}
