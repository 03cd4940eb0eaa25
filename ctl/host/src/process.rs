// SPDX-License-Identifier: GPL-2.0
//! Reads process facts from `/proc`, to select processes and to recognize those that must never be migrated.

use crate::cgroup_tree;
pub use crate::cgroup_tree::CGROUPS;
use crate::found::Found;
use crate::process_tree;
use crate::unit_name;
use nix::unistd::getsid;
use pmig_core::obstacle::selection;
use pmig_proto::Target;
use pmig_relay::program;
use pmig_sys::gone::is_gone;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::procfs::status::Status;
use pmig_sys::procfs::tasks;
use std::collections::BTreeSet;
use std::collections::HashSet;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

/// Maximum number of ancestors that are followed.
const MAX_ANCESTORS: usize = 4096;

/// The hidden subcommand of pmigctl that runs a program of `doctor --self-test`, which may be saved.
pub const SELF_TEST_VERB: &str = "self-test-program";

/// One process of this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessFacts {
    /// Its PID.
    pub pid: u32,
    /// Thread group ID; differs from `pid` for a thread other than the leader.
    pub thread_group: u32,
    /// Its parent's PID.
    pub parent: u32,
    /// Session ID.
    pub session: u32,
    /// Effective UID.
    pub uid: u32,
    /// State letter, as `ps` shows it.
    pub state: char,
    /// Number of threads, including a zombie leader.
    pub threads: u32,
    /// Whether it is a kernel thread.
    pub kernel_thread: bool,
    /// Command name.
    pub comm: String,
    /// Command line, for display.
    pub command: String,
    /// Executable.
    pub executable: PathBuf,
    /// Path of its cgroup (version 2), or of its systemd cgroup (version 1).
    pub cgroup: String,
    /// Resident set size in bytes.
    pub resident: u64,
    /// `NSpid`: its PID in each PID namespace, outermost first; more than one inside a container.
    pub namespace_pids: Vec<u32>,
}

impl ProcessFacts {
    /// Reads the facts of the process `pid`. Returns `None` if it does not exist.
    pub fn read(pid: u32) -> io::Result<Option<Self>> {
        Self::read_in(Path::new(procfs::path::PROC), pid)
    }

    /// Like [`Self::read`], with procfs mounted at `proc`.
    fn read_in(proc: &Path, pid: u32) -> io::Result<Option<Self>> {
        let directory = proc.join(pid.to_string());
        let text = |name: &str| {
            let bytes = procfs::read(directory.join(name))?;
            io::Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        let stat = procfs::read(directory.join("stat")).map(Stat::from);
        let (stat, status) = match stat.and_then(|stat| Ok((stat, Status::from(text("status")?)))) {
            Ok(texts) => texts,
            Err(error) if is_gone(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut facts = Self {
            pid,
            ..Self::default()
        };
        if facts.parse_stat(&stat).is_none() || facts.parse_status(&status).is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("cannot parse /proc/{pid}"),
            ));
        }
        // The rest may vanish with the process, or be hidden from other users.
        facts.command = text("cmdline")
            .map(|line| command(&line))
            .unwrap_or_default();
        facts.executable = executable_in(&directory)?;
        let cgroups = procfs::read_to_string(directory.join("cgroup")).unless_unreadable()?;
        facts.cgroup = cgroup(&cgroups.unwrap_or_default());
        Ok(Some(facts))
    }

    /// Returns all processes of this host, by ascending PID.
    pub fn all() -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for pid in tasks::processes()? {
            all.extend(Self::read(pid?)?);
        }
        all.sort_by_key(|facts| facts.pid);
        Ok(all)
    }

    fn parse_stat(&mut self, stat: &Stat) -> Option<()> {
        self.comm = String::from_utf8_lossy(stat.comm()?).into_owned();
        self.state = stat.state()?;
        self.parent = stat.ppid()?;
        self.session = stat.session()?;
        self.kernel_thread = stat.has_any_flag(libc::PF_KTHREAD)?;
        Some(())
    }

    fn parse_status(&mut self, status: &Status) -> Option<()> {
        self.thread_group = status.tgid()?;
        [_, self.uid, _, _] = status.uids()?;
        self.threads = status.threads().unwrap_or(0);
        self.resident = status.resident_bytes().unwrap_or(0);
        self.namespace_pids = status.namespace_pids();
        Some(())
    }

    /// Returns whether this is the placeholder init of a PID namespace that pmig created. It is not migrated: the next
    /// host creates its own if needed.
    pub fn is_keeper(&self) -> bool {
        let is_init = self.pid != 1 && self.namespace_pids.last() == Some(&1);
        is_init && self.uid == 0 && self.comm == "pmig-init"
    }

    /// Returns whether this guards the program of a visitor, which is its executable.
    fn is_guard(&self) -> bool {
        self.uid == 0 && self.comm.as_bytes() == program::GUARD.to_bytes()
    }

    fn is_self_test(&self) -> bool {
        self.command.split(' ').rev().nth(1) == Some(SELF_TEST_VERB)
    }

    /// Returns why this process must never be migrated, if that is so. `own` describes pmigctl itself.
    pub fn protected(&self, own: &OwnProcess) -> Option<Found> {
        let obstacle = if self.thread_group != self.pid {
            return Some(Found::new(&selection::NOT_A_PROCESS, self.pid));
        } else if self.kernel_thread {
            &selection::KERNEL_THREAD
        } else if self.pid == 1 || self.is_keeper() {
            &selection::INIT
        } else if program::is_relay(&self.executable) || self.is_guard() {
            &selection::MIGRATED
        } else if own.line.contains(&self.pid)
            // The twin of another server. A copy of it would be a second owner of that one's work.
            || self.cgroup.contains("/pmig-twin@")
            || (self.executable == own.executable
                && self.executable.is_absolute()
                && !self.is_self_test())
        {
            &selection::PMIG_ITSELF
        } else if matches!(self.state, 'Z' | 'X') && self.threads <= 1 {
            &selection::EXITING
        } else {
            return None;
        };
        Some(Found::process(obstacle))
    }
}

/// The identity of this pmigctl process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnProcess {
    /// PIDs of this process and its ancestors.
    pub line: Vec<u32>,
    /// The pmigctl executable, which the agent runs as well.
    pub executable: PathBuf,
    /// Session of this process.
    pub session: u32,
}

impl OwnProcess {
    /// Reads the identity of this process.
    pub fn read() -> io::Result<Self> {
        let own = std::process::id();
        let above = |pid: &u32| process_tree::parent(*pid).filter(|parent| *parent != 0);
        // Reparenting races with the walk, so it is bounded.
        let line = std::iter::successors(Some(own), above).take(MAX_ANCESTORS);
        Ok(Self {
            line: line.collect(),
            executable: std::env::current_exe().unwrap_or_default(),
            session: getsid(None)?.as_raw().unsigned_abs(),
        })
    }
}

fn executable_in(directory: &Path) -> io::Result<PathBuf> {
    let link = fs::read_link(directory.join("exe")).unless_unreadable()?;
    Ok(link.unwrap_or_default())
}

/// Returns whether a process runs the same executable as this one.
pub fn is_pmig(pid: u32) -> bool {
    let own = std::env::current_exe();
    let theirs = executable_in(Path::new(&procfs::path::task(pid)));
    let is_self_test = || matches!(ProcessFacts::read(pid), Ok(Some(own)) if own.is_self_test());
    matches!((own, theirs), (Ok(own), Ok(theirs)) if own == theirs) && !is_self_test()
}

fn command(line: &str) -> String {
    line.trim_end_matches('\0')
        .chars()
        .map(|character| {
            if character.is_control() {
                ' '
            } else {
                character
            }
        })
        .collect()
}

/// Returns the cgroup of a process, as in [`ProcessFacts`]; empty if it has exited.
pub fn cgroup_of(pid: u32) -> io::Result<String> {
    let text = procfs::cgroup::read(pid).unless_gone()?;
    Ok(cgroup(&text.unwrap_or_default()))
}

/// Returns the PID of a process in its own PID namespace, or 0 if it has exited.
pub fn own_pid_of(pid: u32) -> io::Result<u32> {
    let status = Status::read(pid).unless_gone()?.unwrap_or_default();
    Ok(status.namespace_pids().pop().unwrap_or(0))
}

/// Returns the cgroup directory of a process.
pub fn cgroup_directory(pid: u32) -> io::Result<PathBuf> {
    let cgroup = cgroup_of(pid)?;
    Ok(Path::new(CGROUPS).join(names::unescape_path(cgroup.trim_start_matches('/'))))
}

/// Returns the path in the unified hierarchy, or else in the `name=systemd` hierarchy.
fn cgroup(text: &str) -> String {
    let path = |hierarchy| procfs::cgroup::path_in(text, hierarchy);
    path("")
        .or_else(|| path("name=systemd"))
        .unwrap_or_default()
}

/// Returns whether an error proves that a cgroup, or the controller of one of its files, has been removed.
pub fn is_removed(error: &io::Error) -> bool {
    let gone = [libc::ENOENT, libc::ENODEV];
    error.raw_os_error().is_some_and(|own| gone.contains(&own))
}

/// Returns whether the cgroup at `path` belongs to the unit `name`.
fn is_of_unit(path: &str, name: &str) -> bool {
    path.split('/').any(|part| part == name)
        || unit_name::user_service(path).is_some_and(|(service, _)| service == name)
}

/// Returns the processes whose cgroup `is_wanted`, each with that, by ascending PID.
pub fn in_cgroups(is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<(u32, String)>> {
    let pids = match cgroup_tree::members(&is_wanted)? {
        Some(all) => BTreeSet::from_iter(all.concat()),
        None => tasks::processes()?.collect::<io::Result<_>>()?,
    };
    let mut all = Vec::new();
    for pid in pids {
        let path = cgroup_of(pid).unless_unreadable()?;
        all.extend(path.filter(|path| is_wanted(path)).map(|path| (pid, path)));
    }
    Ok(all)
}

/// Returns whether the process `pid` is in the session, cgroup or unit that `target` names.
fn is_selected(target: &Target, pid: u32) -> io::Result<bool> {
    let own_cgroup = || {
        let text = procfs::cgroup::read(pid).unless_unreadable()?;
        io::Result::Ok(text.map(|text| cgroup(&text)))
    };
    Ok(match target {
        Target::Session(session) => {
            let stat = Stat::read(pid).unless_gone()?;
            stat.and_then(|stat| stat.session()) == Some(*session)
        }
        Target::Cgroup(path) => own_cgroup()?.is_some_and(|own| process_tree::is_below(&own, path)),
        Target::Unit(name) => own_cgroup()?.is_some_and(|own| is_of_unit(&own, name)),
        Target::Process(_) | Target::Container(_) => false,
    })
}

/// Returns the processes of a cgroup that has no children. Among several, one that moves could be missed.
fn members_of_leaf(path: &str) -> io::Result<Option<Vec<u32>>> {
    let directory = Path::new(CGROUPS).join(names::unescape_path(path.trim_start_matches('/')));
    let read = || {
        let text = std::fs::read_to_string(directory.join("cgroup.procs"))?;
        let is_leaf = std::os::unix::fs::MetadataExt::nlink(&directory.metadata()?) == 2;
        io::Result::Ok(is_leaf.then(|| procfs::numbers(&text)))
    };
    match read() {
        // Also without the unified hierarchy, and for a threaded cgroup.
        Err(error) if is_removed(&error) || error.kind() == io::ErrorKind::Unsupported => Ok(None),
        members => members,
    }
}

/// Returns whether the cgroup that `target` names has just had a process besides `pids`. That may have forked and exited since.
pub fn has_others(target: &Target, pids: &[u32]) -> io::Result<bool> {
    let Target::Cgroup(path) = target else {
        return Ok(false);
    };
    let known: HashSet<&u32> = pids.iter().collect();
    for pid in members_of_leaf(path)?
        .iter()
        .flatten()
        .filter(|pid| !known.contains(pid))
    {
        if !ProcessFacts::read(*pid)?.is_some_and(|own| own.is_keeper()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the cgroup of a unit, if all its processes are in one, and otherwise `target`. That spares [`selected`] a scan
/// of the host.
pub fn narrowed(target: &Target) -> io::Result<Target> {
    let Target::Unit(name) = target else {
        return Ok(target.clone());
    };
    let mut all = Vec::new();
    for pid in selected(target)? {
        let path = cgroup_of(pid)?;
        let mut ancestors = Path::new(&path).ancestors();
        all.extend(
            ancestors
                .find(|own| own.ends_with(unit_name::local(name)))
                .map(Path::to_owned),
        );
    }
    all.dedup();
    Ok(match &all[..] {
        [only] => Target::Cgroup(only.to_string_lossy().into_owned()),
        _ => target.clone(),
    })
}

/// Returns the PIDs of the session, cgroup or unit that `target` names, in ascending order.
pub fn selected(target: &Target) -> io::Result<Vec<u32>> {
    let members = match target {
        Target::Cgroup(path) => members_of_leaf(path)?,
        Target::Unit(name) => {
            let all = cgroup_tree::members(|path| is_of_unit(path, name))?;
            all.filter(|all| all.len() <= 1).map(|all| all.concat())
        }
        _ => None,
    };
    let mut all = Vec::new();
    let scan = members.is_none().then(tasks::processes).transpose()?;
    for pid in members
        .into_iter()
        .flatten()
        .map(Ok)
        .chain(scan.into_iter().flatten())
    {
        let pid = pid?;
        if is_selected(target, pid)? && ProcessFacts::read(pid)?.is_some_and(|own| !own.is_keeper())
        {
            all.push(pid);
        }
    }
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(stat: &str, status: &str) -> Option<ProcessFacts> {
        let directory = tempfile::tempdir().expect("a directory");
        let own = directory.path().join("7");
        fs::create_dir(&own).expect("a directory");
        fs::write(own.join("stat"), stat).expect("a file");
        fs::write(own.join("status"), status).expect("a file");
        fs::write(own.join("cmdline"), "a\0b c\0").expect("a file");
        fs::write(
            own.join("cgroup"),
            "1:name=systemd:/old\n0::/system.slice/x.service\n",
        )
        .expect("a file");
        ProcessFacts::read_in(directory.path(), 7).ok().flatten()
    }

    const STATUS: &str = "Name:\tx\nTgid:\t7\nUid:\t1\t1000\t1\t1\nVmRSS:\t  8 kB\nNSpid:\t7\n";

    #[test]
    fn a_name_may_contain_parentheses() {
        let facts = process("7 (a) R 1 (b) S 3 4 5 0 -1 2097152 0", STATUS).expect("a process");
        assert_eq!(facts.comm, "a) R 1 (b");
        assert_eq!((facts.state, facts.parent, facts.session), ('S', 3, 5));
        assert!(facts.kernel_thread);
        assert_eq!((facts.uid, facts.resident), (1000, 8192));
        assert_eq!(facts.command, "a b c");
        assert_eq!(facts.cgroup, "/system.slice/x.service");
    }

    #[test]
    fn malformed_proc_files_are_rejected() {
        assert_eq!(process("7 x", STATUS), None);
        assert_eq!(process("7 (x) S 1 2 3 4 5 6 7", "Name: x\n"), None);
    }

    #[test]
    fn this_process_is_pmig() {
        let own = OwnProcess::read().expect("a process");
        assert_eq!(own.line.first(), Some(&std::process::id()));
        let facts = ProcessFacts::read(std::process::id())
            .expect("readable")
            .expect("alive");
        let found = facts.protected(&own).expect("protected");
        assert_eq!(found.obstacle.code, "pmig-itself");
        assert!(ProcessFacts::all().expect("readable").contains(&facts) || facts.resident > 0);
    }

    #[test]
    fn a_session_and_a_cgroup_select_their_processes() -> io::Result<()> {
        use std::io::Read;
        use std::process::Stdio;
        let mut leader = std::process::Command::new("setsid")
            .args(["sh", "-c", "echo; read -r line"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        leader.stdout.take().expect("a pipe").read_exact(&mut [0])?;
        let (own, pid) = (std::process::id(), leader.id());
        assert_eq!(selected(&Target::Session(pid))?, [pid]);
        let neighbours = selected(&Target::Cgroup(cgroup_of(own)?))?;
        assert!(
            neighbours.contains(&own) && neighbours.contains(&pid),
            "{neighbours:?}"
        );
        assert_eq!(selected(&Target::Unit("no-such.service".into()))?, [0; 0]);
        leader.wait().map(drop)
    }

    #[test]
    fn protected_processes_are_recognized() {
        let own = OwnProcess {
            line: vec![50, 40],
            executable: "/usr/bin/pmigctl".into(),
            session: 40,
        };
        let user = ProcessFacts {
            pid: 60,
            thread_group: 60,
            state: 'S',
            ..ProcessFacts::default()
        };
        let code = |facts: ProcessFacts| facts.protected(&own).map(|found| found.obstacle.code);
        assert_eq!(code(user.clone()), None);
        assert_eq!(
            code(ProcessFacts {
                thread_group: 59,
                ..user.clone()
            }),
            Some("not-a-process")
        );
        assert_eq!(
            code(ProcessFacts {
                kernel_thread: true,
                ..user.clone()
            }),
            Some("kernel-thread")
        );
        assert_eq!(
            code(ProcessFacts {
                pid: 1,
                thread_group: 1,
                ..user.clone()
            }),
            Some("init-process")
        );
        assert_eq!(
            code(ProcessFacts {
                namespace_pids: vec![60, 1],
                comm: "pmig-init".into(),
                ..user.clone()
            }),
            Some("init-process")
        );
        let container = ProcessFacts {
            namespace_pids: vec![60, 1],
            uid: 0,
            ..user.clone()
        };
        assert_eq!(code(container), None);
        assert_eq!(
            code(ProcessFacts {
                pid: 40,
                thread_group: 40,
                ..user.clone()
            }),
            Some("pmig-itself")
        );
        let agent = ProcessFacts {
            executable: "/usr/bin/pmigctl".into(),
            ..user.clone()
        };
        assert_eq!(code(agent), Some("pmig-itself"));
        let ended = ProcessFacts { state: 'Z', ..user };
        assert_eq!(code(ended.clone()), Some("exiting"));
        let threads = 2;
        assert_eq!(code(ProcessFacts { threads, ..ended }), None);
    }
}
