// SPDX-License-Identifier: GPL-2.0
//! Finds the administrator's cron jobs and timers that depend on a workload. Those of packages are on both hosts.

use crate::declarations::Declaration;
use crate::dpkg::Status;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use crate::mentions::commands_in;
use crate::mentions::paths_in;
use crate::surroundings::texts::scripts;
use pmig_host::surroundings::Dependent;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_runtime::systemd::manager::word;
use pmig_runtime::systemd::manager::Properties;
use std::collections::BTreeSet;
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

pub(super) struct Job {
    /// Its file or its timer.
    name: String,
    /// The service that runs it.
    unit: String,
    /// Its commands and their scripts.
    texts: Vec<String>,
    paths: BTreeSet<PathBuf>,
}

impl Job {
    fn dependent(&self, description: String) -> Dependent {
        Dependent {
            unit: self.unit.clone(),
            description,
        }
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
            let name = file.display().to_string();
            let text = Some(host.text(&target.path)?).filter(|text| !text.contains('\0'));
            commands.extend(text.map(|text| (name, CRON.to_owned(), text)));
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
            commands.push((name.into(), unit.into(), settings.join("\n")));
        }
    }
    let job = |(name, unit, text): (String, String, String)| {
        let mut paths = paths_in(&text);
        let texts = [scripts(host, &status, &mut paths)?, vec![text]].concat();
        Ok(Job {
            name,
            unit,
            texts,
            paths,
        })
    };
    commands.into_iter().map(job).collect()
}

/// Returns whether a job would miss `item`, or work on a copy that is no longer in use.
fn is_data(item: &&DataItem) -> bool {
    item.doubt.is_none()
        && (item.treatment != Treatment::Copied || !(item.is_file || is_configuration(&item.path)))
}

/// Returns those of `jobs` that name `workload` or its data.
pub(super) fn using(host: &Host, jobs: &[Job], workload: &Workload) -> io::Result<Vec<Dependent>> {
    let is_used = |path: &Path| {
        workload.items.iter().filter(is_data).any(|item| {
            item.covers(path) || item.path.starts_with(path) && classify(path) == Class::Data
        })
    };
    let name = workload.name.rsplit('/').next().unwrap_or(&workload.name);
    let controls = |line: &str| {
        let words = BTreeSet::from_iter(commands_in(line));
        MANAGERS.iter().any(|program| words.contains(program))
            && (words.contains(name) || words.contains(name.trim_end_matches(".service")))
    };
    let mut found = Vec::new();
    for job in jobs {
        let mut used = None;
        for path in &job.paths {
            if is_used(path) || host.resolve(path)?.is_some_and(|own| is_used(&own.path)) {
                used = Some(path.display().to_string());
                break;
            }
        }
        let mut lines = job.texts.iter().flat_map(|text| text.lines());
        let used = used.or_else(|| lines.any(controls).then(|| name.to_owned()));
        found.extend(used.map(|used| job.dependent(format!("{} (it names {used})", job.name))));
    }
    Ok(found)
}

/// Returns the `running` services and the `jobs` that use a command which needs `workload` on the same host.
pub(super) fn local_clients(
    declarations: &[Declaration],
    workload: &Workload,
    running: &BTreeSet<String>,
    jobs: &[Job],
) -> Vec<Dependent> {
    let mut found = Vec::new();
    for declaration in declarations.iter().filter(|own| own.covers(&workload.name)) {
        let Some(command) = declaration.commands.first() else {
            continue;
        };
        let describe = |user: &str| {
            format!(
                "the command {command}, which works only where the service runs ({user} uses it)"
            )
        };
        let is_caller = |unit: &&String| {
            let mut callers = declaration.callers.iter();
            callers.any(|caller| match caller.strip_suffix('*') {
                Some(prefix) => unit.starts_with(prefix),
                None => caller == *unit,
            })
        };
        found.extend(running.iter().filter(is_caller).map(|unit| Dependent {
            unit: unit.clone(),
            description: format!("{}: `systemctl stop {unit}`", describe(unit)),
        }));
        for job in jobs {
            let mut words = job.texts.iter().flat_map(|text| commands_in(text));
            if words.any(|word| declaration.commands.iter().any(|command| command == word)) {
                found.push(job.dependent(describe(&job.name)));
            }
        }
    }
    found
}
