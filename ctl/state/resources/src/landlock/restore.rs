// SPDX-License-Identifier: GPL-2.0
//! Restores Landlock domains. Vessels run unconfined. A short-lived thread of the agent enters each domain and creates
//! a file there, whose credentials pin the domain; the module assigns it to the frozen threads and to their open files.

use crate::cgroup;
use crate::engine::fdstore::FdStore;
use crate::engine::task::Task;
use nix::fcntl::openat2;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use nix::sys::eventfd::EfdFlags;
use nix::sys::eventfd::EventFd;
use pmig_compat::kernel_features;
use pmig_core::obstacle::destination;
use pmig_files::plan::Plan;
use pmig_host::error::VesselError;
use pmig_host::paths::path_of;
use pmig_host::report::Report;
use pmig_image::credentials;
use pmig_image::landlock::Landlock;
use pmig_image::landlock::RuleImage;
use pmig_image::tree::Tree;
use pmig_sys::landlock;
use pmig_sys::landlock::Object;
use pmig_sys::landlock::Ruleset;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::setns;
use pmig_vessels::vessel::Vessel;
use pmig_wire::landlock::domain;
use pmig_wire::landlock::rule;
use pmig_wire::landlock::Access;
use pmig_wire::landlock::LandlockDomain;
use pmig_wire::landlock::LandlockFile;
use pmig_wire::landlock::LandlockThread;
use pmig_wire::landlock::Subject;
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::AsRawFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use zerocopy::FromZeros;

/// Returns the features that the domains use and this kernel lacks. A domain is never restored without one of them.
fn missing_features(all: &Landlock, report: &mut Report) -> Vec<&'static str> {
    let any = |uses: fn(&LandlockDomain) -> bool| all.domains.iter().any(uses);
    let rights = [
        (
            "LANDLOCK_ACCESS_FS_RESOLVE_UNIX",
            any(|layer| layer.handled.fs.get() & (1 << 16) != 0),
        ),
        (
            "LANDLOCK_ACCESS_NET_BIND_UDP",
            any(|layer| layer.handled.net.get() & (1 << 2) != 0),
        ),
        (
            "LANDLOCK_ACCESS_NET_CONNECT_SEND_UDP",
            any(|layer| layer.handled.net.get() & (1 << 3) != 0),
        ),
    ];
    let has_log_flags = any(|layer| layer.flags.get() != domain::LOG_SAME_EXEC)
        || all
            .threads
            .iter()
            .any(|thread| thread.subject.flags.get() != 0);
    let logging = [
        (
            "LANDLOCK_LOG",
            "LANDLOCK_RESTRICT_SELF_LOG_*",
            has_log_flags,
        ),
        (
            "LANDLOCK_QUIET",
            "LANDLOCK_ADD_RULE_QUIET",
            any(|layer| layer.quiet != Access::new_zeroed()),
        ),
    ];
    let rights = rights.map(|(name, is_used)| (name, name, is_used));
    let features = rights.into_iter().chain(logging);
    features
        .filter(|(name, _, is_used)| {
            *is_used && report.checked(name, kernel_features::is_supported(name)) == Some(false)
        })
        .map(|(_, description, _)| description)
        .collect()
}

/// Reports access rights that this host cannot enforce, and rules whose files it lacks.
pub(crate) fn check(tree: &Tree, plan: &Plan, report: &mut Report) {
    let all = &tree.landlock;
    if all.domains.is_empty() && all.threads.is_empty() {
        return;
    }
    let mut domains = all.domains.iter();
    let missing = missing_features(all, report);
    if !missing.is_empty() {
        report.add(
            &destination::LANDLOCK_MISSING,
            format!("it lacks {}", missing.join(", ")),
        );
    } else if let Some(error) = domains.find_map(|one| Ruleset::new(one.handled, one.quiet).err()) {
        report.add(&destination::LANDLOCK_MISSING, error.to_string());
    } else if !landlock::is_first().unwrap_or(false) {
        let object = "it is not the first security module".to_owned();
        report.add(&destination::LANDLOCK_MISSING, object);
    } else {
        kernel_features::DOMAINS.require(true, report);
    }
    let is_made = |one: &RuleImage| {
        plan.directories.contains(&one.path) || cgroup::restore::is_in_own_cgroups(tree, &one.path)
    };
    let by_path =
        |one: &&RuleImage| one.has(rule::LOCATED) && one.rule.file.get() == 0 && !is_made(one);
    for one in all.rules.iter().filter(by_path) {
        if let Err(error) = File::open("/").and_then(|root| open(tree, &root, one)) {
            let obstacle = match error.kind() {
                io::ErrorKind::InvalidData => &destination::FILE_KIND_DIFFERS,
                _ => &destination::FILE_MISSING,
            };
            report.add_at(obstacle, &one.path, "a Landlock rule");
        }
    }
}

/// Opens the file of a rule. The path had no symbolic link on the source; one here would widen the rule to whatever it points at.
fn open(tree: &Tree, root: &File, one: &RuleImage) -> io::Result<File> {
    if !one.has(rule::LOCATED) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let file = credentials::act(tree, || {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS);
        Ok(File::from(openat2(root, path_of(&one.path), how)?))
    })?;
    match file.metadata()?.mode() & libc::S_IFMT == one.rule.mode.get() {
        true => Ok(file),
        false => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// The domains of a tree on this host.
#[derive(Debug, Default)]
pub(crate) struct Domains {
    /// The restore helper's root directory, in which rule paths are resolved.
    root: Option<File>,
    /// Open files that have a domain or are the object of a rule, by ID.
    files: HashMap<u32, OwnedFd>,
    /// A file that was opened in each domain, by domain ID.
    handles: HashMap<u32, OwnedFd>,
    /// The Landlock state of threads and zombies, by TID.
    subjects: HashMap<u32, Subject>,
}

impl Domains {
    /// Takes from the restore helper what [`Domains::create`] needs after it has exited.
    pub(crate) fn prepare(
        restore_helper: &Vessel,
        tree: &Tree,
        store: &FdStore,
    ) -> Result<Self, VesselError> {
        let all = &tree.landlock;
        let mut domains = Self {
            subjects: all
                .threads
                .iter()
                .map(|one| (one.tid.get(), one.subject))
                .collect(),
            ..Self::default()
        };
        if !all.rules.is_empty() {
            let root = File::open(procfs::path::root(restore_helper.pid()));
            domains.root = Some(root.map_err(VesselError::agent(
                "open the root directory of the restore helper",
            ))?);
        }
        let of_rules = all.rules.iter().map(|one| one.rule.file.get());
        for id in all
            .files
            .iter()
            .map(|one| one.file.get())
            .chain(of_rules)
            .filter(|id| *id != 0)
        {
            let file = process::pidfd_getfd(restore_helper.pidfd(), store.fd_of(id)?);
            domains.files.insert(
                id,
                file.map_err(VesselError::agent(
                    "get a file descriptor of the restore helper",
                ))?,
            );
        }
        Ok(domains)
    }

    /// Creates the domains. All mounts must be in place.
    pub(crate) fn create(&mut self, tree: &Tree) -> Result<(), VesselError> {
        let mut handles = HashMap::new();
        let created = self.nest(tree, 0, &mut handles);
        created.map_err(VesselError::agent("create a Landlock domain"))?;
        (self.handles, self.root) = (handles, None);
        Ok(())
    }

    /// Creates the domains below `parent`, which the calling thread is in. Landlock does not restrict `O_PATH`.
    fn nest(
        &self,
        tree: &Tree,
        parent: u32,
        handles: &mut HashMap<u32, OwnedFd>,
    ) -> io::Result<()> {
        for one in tree
            .landlock
            .domains
            .iter()
            .filter(|one| one.parent.get() == parent)
        {
            let ruleset = self.ruleset(tree, one)?;
            let mut flags = 0;
            if one.flags.get() & domain::LOG_SAME_EXEC == 0 {
                flags |= landlock::LOG_SAME_EXEC_OFF;
            }
            if one.flags.get() & domain::LOG_NEW_EXEC != 0 {
                flags |= landlock::LOG_NEW_EXEC_ON;
            }
            setns::aside(|| {
                ruleset.restrict_thread(flags)?;
                handles.insert(
                    one.id.get(),
                    EventFd::from_flags(EfdFlags::EFD_CLOEXEC)?.into(),
                );
                self.nest(tree, one.id.get(), handles)
            })?;
        }
        Ok(())
    }

    fn ruleset(&self, tree: &Tree, domain: &LandlockDomain) -> io::Result<Ruleset> {
        let ruleset = Ruleset::new(domain.handled, domain.quiet)?;
        for one in tree
            .landlock
            .rules
            .iter()
            .filter(|one| one.rule.domain == domain.id)
        {
            let allow = |object: Object<'_>| {
                ruleset.allow(object, one.rule.access.get(), one.has(rule::QUIET))
            };
            let added = match (self.files.get(&one.rule.file.get()), &self.root) {
                _ if one.has(rule::PORT) => allow(Object::Port(one.rule.object.get())),
                (Some(file), _) => allow(Object::Beneath(file.as_fd())),
                (None, Some(root)) => {
                    open(tree, root, one).and_then(|file| allow(Object::Beneath(file.as_fd())))
                }
                (None, None) => Err(io::ErrorKind::NotFound.into()),
            };
            added.map_err(|error| {
                io::Error::other(format!("{}: {error}", path_of(&one.path).display()))
            })?;
        }
        Ok(ruleset)
    }

    /// Fills in the fd of the file that pins the domain. A missing one makes the module fail.
    fn here(&self, mut subject: Subject) -> Subject {
        subject.domain_fd = number(self.handles.get(&subject.domain.get())).into();
        subject
    }

    /// Returns the record that makes the module confine a task, if it is confined.
    pub(crate) fn of_task(&self, task: Task) -> Option<LandlockThread> {
        Some(LandlockThread {
            tid: task.tid.into(),
            exited: task.exited.into(),
            subject: self.here(*self.subjects.get(&task.tid)?),
        })
    }

    /// Returns the record that makes the module confine an open file.
    pub(crate) fn of_file(&self, one: &LandlockFile) -> LandlockFile {
        LandlockFile {
            fd: number(self.files.get(&one.file.get())).into(),
            subject: self.here(one.subject),
            ..*one
        }
    }
}

fn number(file: Option<&OwnedFd>) -> u32 {
    file.map_or(u32::MAX, |file| file.as_raw_fd() as u32)
}

#[cfg(test)]
mod tests {
    use crate::host_check;
    use pmig_fixtures::landlock_tree;
    use pmig_image::capture_mode::CaptureMode;
    use pmig_image::tree::Tree;
    use std::os::unix::ffi::OsStrExt;

    fn found(tree: &Tree, code: &str) -> Vec<String> {
        let all = host_check::check(tree, CaptureMode::Running, 0).into_iter();
        all.filter(|one| one.code == code)
            .map(|one| one.object)
            .collect()
    }

    #[test]
    fn rights_that_this_kernel_lacks_are_refused() {
        let mut tree = landlock_tree();
        tree.landlock.domains[0].handled.fs.set(1 << 63);
        assert_eq!(found(&tree, "landlock-missing").len(), 1);
    }

    #[test]
    fn a_symbolic_link_does_not_widen_a_rule() {
        let directory = pmig_fixtures::directory();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink("/", &link).expect("a link");
        for (path, code) in [
            (link.join("etc"), "file-missing"),
            (link, "file-kind-differs"),
        ] {
            let mut tree = landlock_tree();
            tree.landlock.rules[0].path = path.as_os_str().as_bytes().to_vec();
            let object = format!("{} (a Landlock rule)", path.display());
            assert!(found(&tree, code).contains(&object), "{object}");
        }
    }
}
