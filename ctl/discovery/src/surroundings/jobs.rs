// SPDX-License-Identifier: GPL-2.0
//! Finds the administrator's cron jobs and timers that use a workload, on either host. Those of packages are on both.

use crate::dpkg::Status;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use crate::mentions::commands_in;
use crate::mentions::paths_in;
use crate::surroundings::accounts::entry;
use crate::surroundings::comparison::Comparison;
use crate::surroundings::texts::scripts;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::fcntl::AT_FDCWD;
use nix::unistd::faccessat;
use nix::unistd::getgrouplist;
use nix::unistd::AccessFlags;
use nix::unistd::Group;
use nix::unistd::User;
use pmig_core::obstacle::surroundings::DATA_EXPOSED;
use pmig_core::obstacle::surroundings::SCHEDULED_JOB;
use pmig_host::found::Found;
use pmig_host::surroundings::Dependent;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Properties;
use pmig_sys::process;
use pmig_sys::setns;
use std::collections::BTreeSet;
use std::ffi::CString;
use std::io;
use std::path::Path;
use std::path::PathBuf;

const CRON: &str = "cron.service";
const CRONTAB: &str = "/etc/crontab";
const USERS_CRONTABS: &str = "/var/spool/cron/crontabs";
#[rustfmt::skip]
const CRON_DIRECTORIES: [&str; 7] = [
    "/etc/cron.d", "/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly", "/etc/cron.yearly",
    USERS_CRONTABS,
];
const TIMER_DIRECTORIES: [&str; 2] = ["/etc/systemd/system", "/run/systemd/transient"];
/// An instance of a template has no file but its link there.
const TIMER_LINKS: &str = "/etc/systemd/system/timers.target.wants";
const COMMANDS: &str = "ExecStartPre,ExecStart,ExecStartPost,WorkingDirectory,Environment";
/// The programs by which a job controls a workload by its name.
const MANAGERS: [&str; 5] = ["docker", "incus", "podman", "service", "systemctl"];
/// The programs by which a job saves all that is below a directory.
#[rustfmt::skip]
const ARCHIVERS: [&str; 12] = [
    "borg", "bup", "cp", "dar", "duplicity", "kopia", "proxmox-backup-client", "rclone", "rdiff-backup", "restic", "rsync", "tar",
];
/// The groups whose members can act as root.
const ADMINISTRATORS: [&str; 4] = ["docker", "incus-admin", "sudo", "wheel"];

pub(super) struct Job {
    /// Its file or its timer.
    name: String,
    /// The service that runs it.
    unit: String,
    /// Its commands and their scripts.
    texts: Vec<String>,
    paths: BTreeSet<PathBuf>,
    /// The user whose crontab it is. What that cannot do to a workload, its job cannot miss.
    user: Option<Unprivileged>,
}

/// An account that cannot act as root.
struct Unprivileged {
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
}

impl Unprivileged {
    /// Returns `None` for root and the administrators.
    fn of(host: &Host, user: &User) -> io::Result<Option<Self>> {
        let groups = getgrouplist(&CString::new(user.name.as_str())?, user.gid)?;
        let mut is_privileged = user.uid.is_root();
        for name in ADMINISTRATORS {
            let group = entry(Group::from_name(name))?;
            is_privileged |= group.is_some_and(|group| groups.contains(&group.gid));
        }
        let mut rules = host.children(Path::new("/etc/sudoers.d"))?;
        rules.push("/etc/sudoers".into());
        for file in rules {
            if let Some(file) = host.resolve(&file)?.filter(|file| file.metadata.is_file()) {
                is_privileged |= commands_in(&host.text(&file.path)?).any(|word| word == user.name);
            }
        }
        Ok((!is_privileged).then(|| Self {
            uid: user.uid.into(),
            gid: user.gid.into(),
            groups: groups.into_iter().map(Into::into).collect(),
        }))
    }

    /// Returns whether it may read or write `path`, or else the innermost directory on the way that exists.
    fn may_use(&self, host: &Host, path: &Path) -> io::Result<bool> {
        setns::aside(|| {
            process::set_thread_groups(&self.groups)?;
            process::set_thread_effective_ids(self.uid, self.gid)?;
            for path in path.ancestors().map(|path| host.reach(path)) {
                let check = |how| faccessat(AT_FDCWD, &path, how, AtFlags::AT_EACCESS);
                match check(AccessFlags::R_OK).or_else(|_| check(AccessFlags::W_OK)) {
                    Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ENAMETOOLONG) => {}
                    Err(Errno::EACCES | Errno::ELOOP | Errno::EPERM | Errno::EROFS) => break,
                    result => return Ok(result.map(|()| true)?),
                }
            }
            Ok(false)
        })
    }
}

/// Returns the jobs of the host. `query` returns properties of a unit.
pub(super) fn all(
    host: &Host,
    query: impl Fn(Option<&str>, &str) -> io::Result<Properties>,
) -> io::Result<Vec<Job>> {
    let (status, mut commands) = (Status::load(host)?, Vec::new());
    let mut files = vec![PathBuf::from(CRONTAB)];
    for directory in CRON_DIRECTORIES {
        // cron(8) and run-parts(8) skip names such as `backup.dpkg-old`.
        let is_run = |file: &PathBuf| {
            directory == USERS_CRONTABS
                || !name_of(file).contains(['.', '~']) && !status.is_conffile(file)
        };
        let children = host.children(Path::new(directory))?;
        files.extend(children.into_iter().filter(is_run));
    }
    for file in files {
        if let Some(target) = host.resolve(&file)?.filter(|own| own.metadata.is_file()) {
            let (name, mut user) = (file.display().to_string(), None);
            if file.starts_with(USERS_CRONTABS) {
                // cron skips the crontab of an account that is gone.
                let Some(owner) = entry(User::from_name(name_of(&file)))? else {
                    continue;
                };
                user = Unprivileged::of(host, &owner)?;
            }
            let text = Some(host.text(&target.path)?).filter(|text| !text.contains('\0'));
            commands.extend(text.map(|text| (name, CRON.to_owned(), text, user)));
        }
    }
    let mut timers = host.children(Path::new(TIMER_LINKS))?;
    timers.retain(|link| name_of(link).contains('@'));
    for directory in TIMER_DIRECTORIES {
        timers.extend(host.children(Path::new(directory))?);
    }
    let mut names = BTreeSet::new();
    for file in &timers {
        let name = name_of(file);
        // A masked unit leads to no regular file.
        if name.ends_with(".timer") && !name.ends_with("@.timer") && host.resolve(file)?.is_some() {
            names.insert(name);
        }
    }
    for name in names {
        let timer = query(Some(name), "ActiveState,Unit")?;
        if word(&timer, "ActiveState") == "active" {
            let unit = word(&timer, "Unit");
            let settings = Vec::from_iter(query(Some(unit), COMMANDS)?.into_values());
            commands.push((name.into(), unit.into(), settings.join("\n"), None));
        }
    }
    let job = |(name, unit, text, user): (String, String, String, _)| {
        let mut paths = paths_in(&text);
        let texts = [scripts(host, &status, &mut paths)?, vec![text]].concat();
        Ok(Job {
            name,
            unit,
            texts,
            paths,
            user,
        })
    };
    commands.into_iter().map(job).collect()
}

/// Returns whether a job would miss `item`, or work on a copy that is no longer in use.
fn is_data(item: &&DataItem) -> bool {
    item.doubt.is_none()
        && (item.treatment != Treatment::Copied || !(item.is_file || is_configuration(&item.path)))
}

impl Job {
    fn lines(&self) -> impl Iterator<Item = &str> {
        self.texts.iter().flat_map(|text| text.lines())
    }

    /// Returns the first of `paths` that leads into the data of `workload`, or to a directory above it that `counts`.
    fn first_reaching<'a>(
        &self,
        host: &Host,
        workload: &Workload,
        paths: impl Iterator<Item = &'a Path>,
        counts: fn(&Path) -> bool,
    ) -> io::Result<Option<String>> {
        for path in paths {
            let target = host.resolve(path)?.map(|target| target.path);
            for named in [path].into_iter().chain(target.as_deref()) {
                for item in workload.items.iter().filter(is_data) {
                    let reached = match item.covers(named) {
                        true => named,
                        false if item.path.starts_with(named) && counts(named) => &item.path,
                        false => continue,
                    };
                    let user = self.user.as_ref();
                    if user.map_or(Ok(true), |user| user.may_use(host, reached))? {
                        return Ok(Some(path.display().to_string()));
                    }
                }
            }
        }
        Ok(None)
    }

    /// `name` is the last part of that of `workload`.
    fn controls(&self, workload: &Workload, name: &str) -> bool {
        let owns = |user: &Unprivileged| workload.name.contains(&format!("@{}/", user.uid));
        let controls = |line: &str| {
            let words = BTreeSet::from_iter(commands_in(line));
            MANAGERS.iter().any(|program| words.contains(program))
                && (words.contains(name) || words.contains(name.trim_end_matches(".service")))
        };
        self.user.as_ref().is_none_or(owns) && self.lines().any(controls)
    }

    /// Returns the directory above the data of `workload` that it saves.
    fn wider_backup(&self, host: &Host, workload: &Workload) -> io::Result<Option<String>> {
        let mut words = self.lines().flat_map(commands_in);
        if !words.any(|word| ARCHIVERS.contains(&word)) {
            return Ok(None);
        }
        let saves_all = self.lines().any(|line| {
            let words = line
                .split_whitespace()
                .take_while(|word| !word.starts_with('#'));
            let mut pairs = [""].into_iter().chain(words.clone()).zip(words);
            pairs.any(|(before, word)| word == "/" && !["-C", "cd", "df", "-h"].contains(&before))
        });
        let paths = self.paths.iter().map(PathBuf::as_path);
        let paths = paths.chain(saves_all.then_some(Path::new("/")));
        self.first_reaching(host, workload, paths, |_| true)
    }
}

/// Returns those of `jobs` that name `workload` or its data, or save a directory above that.
pub(super) fn using(host: &Host, jobs: &[Job], workload: &Workload) -> io::Result<Vec<Dependent>> {
    let name = workload.name.rsplit('/').next().unwrap_or(&workload.name);
    let mut found = Vec::new();
    for job in jobs {
        let paths = job.paths.iter().map(PathBuf::as_path);
        let used =
            job.first_reaching(host, workload, paths, |path| classify(path) == Class::Data)?;
        let (verb, object) =
            match used.or_else(|| job.controls(workload, name).then(|| name.to_owned())) {
                Some(used) => ("names", Some(used)),
                None => ("saves", job.wider_backup(host, workload)?),
            };
        found.extend(object.map(|object| Dependent {
            unit: job.unit.clone(),
            description: format!("{} (it {verb} {object})", job.name),
            is_wider_backup: verb == "saves",
        }));
    }
    Ok(found)
}

/// Refuses the jobs of the source that would lose the workload, and those of this host that would take it for this host's own.
pub(super) fn compare(
    host: &Host,
    comparison: Comparison<'_>,
    jobs: &[Job],
) -> io::Result<Vec<Found>> {
    let (workload, theirs) = (comparison.workload, &comparison.source.jobs);
    let (here, is_home) = (using(host, jobs, workload)?, comparison.former.is_some());
    let stays = |job: &&Dependent| !comparison.moves_along(&job.unit);
    let mut found = Vec::new();
    for job in theirs.iter().filter(stays) {
        // A visited host has its own data back when the workload goes home.
        let remedy = match job.is_wider_backup {
            true if is_home || here.iter().any(|other| other.is_wider_backup) => continue,
            true => "; the destination has no such backup, and a copy of the job will do",
            false if is_home && here.contains(job) => continue,
            false => "",
        };
        let object = format!("{}{remedy}", job.description);
        found.push(Found::new(&SCHEDULED_JOB, object));
    }
    // Without data of this host at those paths, a job is there for the workload.
    let mut has_own_data = false;
    for item in workload.items.iter().filter(is_data) {
        has_own_data |= !is_home && host.lstat(&item.path)?.is_some();
    }
    for job in here.iter().filter(stays) {
        if has_own_data && !job.is_wider_backup && !theirs.contains(job) {
            let object = format!(
                "{}; if it is meant for them, add it after the move",
                job.description
            );
            found.push(Found::new(&DATA_EXPOSED, object));
        }
    }
    Ok(found)
}
