// SPDX-License-Identifier: GPL-2.0
//! Restores migrated processes into the systemd service that they belonged to.
//!
//! The service is started with a placeholder, which has its limits but none of its commands, while the processes are
//! created in its cgroup. Before they run, systemd is told which is the main process.

use crate::systemd::credentials;
use crate::systemd::dependencies;
use crate::systemd::drop_in::DropIn;
use crate::systemd::drop_in::ARRIVED;
use crate::systemd::dynamic_user::UidHint;
use crate::systemd::fence;
use crate::systemd::fence::Fenced;
use crate::systemd::hooks::INERT;
use crate::systemd::image::UnitImage;
use crate::systemd::manager::is_inactive;
use crate::systemd::manager::properties;
use crate::systemd::manager::word;
use crate::systemd::manager::Manager;
use crate::systemd::manager::Properties;
use crate::systemd::pid_namespace;
use crate::systemd::runtime_directory;
use crate::systemd::service::is_managed;
use crate::systemd::service::main_process;
use crate::systemd::service::notify;
use crate::systemd::triggers;
use crate::systemd::volatile;
use crate::systemd::watchdog;
use nix::unistd::gethostname;
use pmig_host::process::is_removed;
use pmig_host::process::CGROUPS;
use pmig_host::process_tree::is_below;
use pmig_host::process_tree::is_ending;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_host::workload::Workload;
use pmig_sys::deadline::Deadline;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use pmig_sys::procfs;
use pmig_sys::sync::lock;
use std::collections::BTreeSet;
use std::fs;
use std::fs::OpenOptions;
use std::io;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::sync::PoisonError;
use std::time::Duration;

/// `argv[0]` of the placeholder.
const PLACEHOLDER: &str = "pmig-placeholder";
/// Unit overrides that apply until the thaw, with [`INERT`]. `NotifyAccess=all` lets any process in the service set `MAINPID`.
pub(super) const STANDBY: &str = "[Service]
Type=exec
NotifyAccess=all
ExecCondition=
ExecStartPre=
ExecStart=
ExecStart=+@/usr/bin/sleep pmig-placeholder infinity
ExecStartPost=
KillMode=control-group
KillSignal=SIGKILL
";
/// How long systemd may take to reach a requested state.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the directories that systemd will create for the service `name`, or `None` if the service is unknown or
/// already running.
pub(crate) fn directories(name: &str) -> io::Result<Option<Vec<PathBuf>>> {
    if !is_managed() {
        return Ok(None);
    }
    let roots = Manager::of(name).directory_roots()?;
    let kinds = Vec::from_iter(roots.iter().map(|(kind, _)| *kind)).join(",");
    let wanted = format!("LoadState,ActiveState,DynamicUser,{kinds}");
    let deadline = Deadline::after(SYSTEMD_TIMEOUT);
    loop {
        let found = properties(Some(name), &wanted)?;
        // An earlier attempt may still be stopping.
        let passes = found
            .get("ActiveState")
            .is_some_and(|state| state == "deactivating");
        if !passes || !deadline.pause(Duration::from_millis(50)) {
            return Ok(is_idle(&found).then(|| directories_of(&found, &roots)));
        }
    }
}

/// Returns the `RuntimeDirectory=` paths of the service `name`.
pub fn runtime_directories(name: &str) -> io::Result<Vec<PathBuf>> {
    let roots = [("RuntimeDirectory", Manager::of(name).runtime_root())];
    Ok(directories_of(
        &properties(Some(name), "RuntimeDirectory")?,
        &roots,
    ))
}

/// Like [`directories`], for a service whose unit file may be yet to arrive: with its data if that `has_unit_file`, or as `unit`.
pub(super) fn future_directories(
    name: &str,
    unit: Option<&UnitImage>,
    has_unit_file: bool,
) -> io::Result<Option<Vec<PathBuf>>> {
    let mut known = directories(name)?;
    known
        .iter_mut()
        .for_each(|all| all.push(credentials::directory(name)));
    let is_unknown = known.is_none()
        && is_managed()
        && word(&properties(Some(name), "LoadState")?, "LoadState") == "not-found";
    let fragment = unit
        .and_then(|unit| unit.own.files.first())
        .filter(|file| file.path.ends_with(unit_name::local(name)));
    if is_unknown
        && (has_unit_file || fragment.is_some_and(|file| volatile::is_brought(name, &file.path)))
    {
        let roots = Manager::of(name).directory_roots()?;
        return Ok(Some(roots.into_iter().map(|(_, root)| root).collect()));
    }
    // A transient unit needs a name that is free.
    Ok(known.filter(|_| !unit.is_some_and(|unit| volatile::is_transient(&unit.own))))
}

/// Makes systemd read the unit files that have arrived for the service `name`.
pub(super) fn load(name: &str) -> io::Result<()> {
    let unit = properties(Some(name), "LoadState,NeedDaemonReload")?;
    match (word(&unit, "LoadState"), word(&unit, "NeedDaemonReload")) {
        ("loaded", "no") => Ok(()),
        _ => Manager::of(name).reload()?.wait(),
    }
}

fn is_idle(found: &Properties) -> bool {
    let of = |name: &str| found.get(name).map(String::as_str);
    of("LoadState") == Some("loaded") && matches!(of("ActiveState"), Some("inactive" | "failed"))
}

fn directories_of(found: &Properties, roots: &[(&str, PathBuf)]) -> Vec<PathBuf> {
    let below = |(kind, root): (&str, PathBuf)| {
        let names = found.get(kind).cloned().unwrap_or_default();
        let names: Vec<String> = names.split_whitespace().map(str::to_owned).collect();
        let is_dynamic = word(found, "DynamicUser") == "yes";
        names.into_iter().flat_map(move |name| {
            // An entry may also name a symlink, after a colon.
            let name = name.split(':').next().unwrap_or_default().to_owned();
            let private = is_dynamic.then(|| root.join("private").join(&name));
            private.into_iter().chain([root.join(name)])
        })
    };
    roots.iter().cloned().flat_map(below).collect()
}

/// Returns the cgroup directory of a service, if it runs.
pub(crate) fn cgroup(name: &str) -> io::Result<Option<PathBuf>> {
    let found = properties(Some(name), "ControlGroup")?;
    let path = found.get("ControlGroup").filter(|path| !path.is_empty());
    // A user's manager may name any path.
    if let Some((path, uid)) = path.zip(unit_name::split(name).0)
        && (path.contains("/..") || !is_below(path, &unit_name::manager_cgroup(uid)))
    {
        return Err(io::Error::other(format!(
            "{name} is outside its manager's cgroup"
        )));
    }
    Ok(path.map(|path| Path::new(CGROUPS).join(path.trim_start_matches('/'))))
}

/// Returns the processes of a service, including those in child cgroups.
fn processes(name: &str) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    let mut rest = Vec::from_iter(cgroup(name)?);
    while let Some(directory) = rest.pop() {
        match read_cgroup(&directory) {
            Ok((pids, below)) => {
                found.extend(pids);
                rest.extend(below);
            }
            Err(error) if is_removed(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Returns the processes and the children of a cgroup.
fn read_cgroup(directory: &Path) -> io::Result<(Vec<u32>, Vec<PathBuf>)> {
    let text = match procfs::read_to_string(directory.join("cgroup.procs")) {
        // The root of a threaded subtree lists all its processes.
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => String::new(),
        text => text?,
    };
    let mut below = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        below.extend(entry.file_type()?.is_dir().then(|| entry.path()));
    }
    Ok((
        text.lines().filter_map(|line| line.parse().ok()).collect(),
        below,
    ))
}

fn is_placeholder(pid: u32) -> io::Result<bool> {
    let line = procfs::read(format!("/proc/{pid}/cmdline")).unless_gone()?;
    Ok(line.is_some_and(|line| line.starts_with(PLACEHOLDER.as_bytes())))
}

/// Returns whether a service has a main process other than the placeholder.
fn has_real_main(name: &str) -> io::Result<bool> {
    let main = main_process(name)?;
    Ok(main != 0 && !is_placeholder(main)?)
}

/// Returns the placeholder of a service, and whether any other process runs in it.
fn members(name: &str) -> io::Result<(Option<u32>, bool)> {
    let (mut placeholder, mut has_others) = (None, false);
    for pid in processes(name)? {
        match is_placeholder(pid)? {
            true => placeholder = Some(pid),
            false => has_others |= !is_ending(pid),
        }
    }
    Ok((placeholder, has_others))
}

/// The services that are being changed.
static LOCKED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
static UNLOCKED: Condvar = Condvar::new();

/// Serializes changes to one service, since two migrations may want it. The members of a group share their reloads.
struct ServiceLock<'a>(&'a str);

impl<'a> ServiceLock<'a> {
    fn new(name: &'a str) -> Self {
        let locked = UNLOCKED.wait_while(lock(&LOCKED), |locked| locked.contains(name));
        locked
            .unwrap_or_else(PoisonError::into_inner)
            .insert(name.to_owned());
        Self(name)
    }
}

impl Drop for ServiceLock<'_> {
    fn drop(&mut self) {
        lock(&LOCKED).remove(self.0);
        UNLOCKED.notify_all();
    }
}

/// A service that waits for its processes. It is stopped on drop.
#[derive(Debug)]
pub(crate) struct StandbyService {
    name: String,
    cgroup: PathBuf,
    /// The drop-in that it needs if it gets a PID namespace.
    pid_namespace: Option<String>,
}

impl StandbyService {
    /// Starts the service `name` with the placeholder, and the triggers of the `workload`. A dynamic user gets `uid`. Fails if it is
    /// already running.
    pub(crate) fn start_as(
        name: &str,
        uid: Option<u32>,
        workload: Option<&Workload>,
        unit: Option<&UnitImage>,
    ) -> io::Result<Self> {
        let _guard = ServiceLock::new(name);
        if future_directories(name, unit, false)?.is_none() {
            return Err(io::Error::other(format!(
                "{name} is missing, masked or already running there"
            )));
        }
        let none = Workload::default();
        let workload = workload.unwrap_or(&none);
        if pid_namespace::remove(name)? {
            load(name)?;
        }
        let is_transient = unit.is_some_and(|unit| volatile::is_transient(&unit.own));
        let mut pid_namespace = None;
        let mut start = || {
            unit.iter()
                .try_for_each(|unit| volatile::install(&unit.own))?;
            if workload.name == name {
                pid_namespace = pid_namespace::settings(name, workload)?;
            }
            let hint = UidHint::create(name, uid)?;
            let directory = hint.as_ref().map(UidHint::setting).unwrap_or_default();
            let conditions = match fence::state_of(name)? {
                Some(Fenced::Arriving) => "[Unit]\nConditionPathExists=\n",
                Some(Fenced::Away) => return Err(io::Error::other(format!(
                    "{name} has left that host, and comes back without its data: run `pmigctl set-aside --take-back {name}` there, or --forget"
                ))),
                None => "",
            };
            let shared = match runtime_directory::settings(name)? {
                // Its files came with the boot, and the restore may take another attempt.
                "" if workload.is_in_place => "[Service]\nRuntimeDirectoryPreserve=yes\n",
                "" if is_transient => "[Service]\nRuntimeDirectoryPreserve=restart\n",
                shared => shared,
            };
            let triggers = triggers::to_start(workload)?;
            // `ExecCondition=` runs as it would at the next restart, since the data has arrived. But its home has
            // started it before, and must take it back.
            let host = gethostname()?;
            let surroundings = workload.surroundings.as_ref();
            let is_abroad = surroundings.is_some_and(|source| host != source.home.as_str());
            let standby = match is_abroad && unit.is_some() && workload.name == name {
                true => &STANDBY.replace("ExecCondition=\n", ""),
                false => STANDBY,
            };
            let settings = DropIn::of(name)
                .set(&[INERT, standby, &directory, shared, conditions, &triggers].concat())?;
            let (sockets, others): (Vec<_>, Vec<_>) = settings
                .triggers()?
                .into_iter()
                .partition(|trigger| trigger.ends_with(".socket"));
            let start = |unit: &String| dependencies::start(unit, workload);
            sockets.iter().try_for_each(start)?;
            match is_transient {
                // A stop would delete it.
                true => Manager::of(name).restart(name)?,
                false => dependencies::start(name, workload)?,
            }
            watchdog::pause(name, unit.and_then(|unit| unit.watchdog_us))?;
            others.iter().try_for_each(start)?;
            let main = main_process(name)?;
            if main == 0 {
                return Err(io::Error::other(
                    "systemd has skipped it: meet its ExecCondition= and other conditions there, or remove them",
                ));
            }
            hint.iter().try_for_each(|hint| hint.verify(name))?;
            unit.iter()
                .try_for_each(|unit| credentials::require(name, &unit.credentials))?;
            match is_placeholder(main)? {
                true => {
                    cgroup(name)?.ok_or_else(|| io::Error::other(format!("{name} has no cgroup")))
                }
                false => Err(io::Error::other(format!("{name} was started concurrently"))),
            }
        };
        match start() {
            Ok(cgroup) => Ok(Self {
                name: name.to_owned(),
                cgroup,
                pid_namespace,
            }),
            Err(error) => {
                end(name);
                Err(error)
            }
        }
    }

    /// Adapts the unit's commands to the PID namespace of `main`, if it has one.
    pub(super) fn follow(&self, main: u32) -> io::Result<()> {
        self.pid_namespace
            .iter()
            .try_for_each(|settings| pid_namespace::install(&self.name, main, settings))
    }

    /// Returns the directory of the service's cgroup.
    pub(crate) fn cgroup(&self) -> &Path {
        &self.cgroup
    }

    /// Leaves it to the caller to stop the service or set its main process. Returns its name.
    pub(crate) fn release(mut self) -> String {
        std::mem::take(&mut self.name)
    }
}

impl Drop for StandbyService {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            dismiss(&self.name);
        }
    }
}

/// Stops a service whose processes will not arrive, killing everything in it.
pub(crate) fn dismiss(name: &str) {
    let _guard = ServiceLock::new(name);
    end(name);
}

/// Like [`dismiss`], with the lock held. A service with a real main process is someone else's, and keeps running.
fn end(name: &str) {
    let stopped = has_real_main(name).and_then(|is_foreign| match is_foreign {
        true => Ok(()),
        false => {
            for trigger in DropIn::of(name).triggers()? {
                if !is_inactive(&trigger)? {
                    Manager::of(name).stop_alone(&trigger)?;
                }
            }
            pid_namespace::remove(name)?;
            Manager::of(name).stop_alone(name)?;
            // A placeholder that was killed is no failure of the service, which runs elsewhere.
            Manager::of(name).reset_failed(name)?;
            volatile::remove(name)
        }
    });
    if let Err(error) = stopped {
        // The drop-in stays, so that the next agent finds the service.
        tracing::error!(%error, service = name, "cannot stop the placeholder of a service");
        return;
    }
    watchdog::resume(name);
    DropIn::of(name).forget();
}

/// Makes the frozen `main` the main process, and removes the drop-in. The caller reloads systemd, and kills the placeholder that
/// this returns only then: systemd would first tell all its clients of that exit.
pub(super) fn take_over_frozen(name: &str, main: u32) -> io::Result<Option<Placeholder>> {
    let _guard = ServiceLock::new(name);
    // The thaw of a dead process fails, and then the source goes on. So nothing may restart it here.
    if !DropIn::of(name).is_absent() {
        if !set_main(name, main) || is_ending(main) {
            return Ok(None);
        }
        DropIn::of(name).withdraw()?;
    }
    Ok(Placeholder::of(name))
}

/// Finishes [`take_over_frozen`] after the thaw, or makes up for it. If `main` has already exited, the placeholder dies in its stead.
pub(super) fn take_over(name: &str, main: u32) {
    let _guard = ServiceLock::new(name);
    if Manager::of(name) != Manager::System
        && let Err(error) = DropIn::named(name, ARRIVED).store("")
    {
        tracing::error!(%error, service = name, "if it is disabled, it will leave without its unit");
    }
    if DropIn::of(name).is_absent() {
        watchdog::resume(name);
    } else if set_main(name, main) {
        settle(name);
    }
}

/// Makes `main` the main process, unless it has exited. Returns whether the service can do without its placeholder.
fn set_main(name: &str, main: u32) -> bool {
    let is_alive = || !is_ending(main);
    let is_known = || main_process(name).is_ok_and(|found| found == main);
    let deadline = Deadline::after(SYSTEMD_TIMEOUT);
    let tell = || notify(name, main, &format!("MAINPID={main}"));
    let mut told = tell();
    while is_alive() && !is_known() {
        if !deadline.pause(Duration::from_millis(100)) {
            tracing::error!(service = name, main, ?told,
                "systemd did not accept the main process of a service; the process runs in it regardless");
            return false;
        }
        told = tell();
    }
    if is_alive()
        && let Err(error) = write_pid_file(name, main)
    {
        tracing::warn!(%error, service = name, "cannot write the PID file of a service");
    }
    true
}

/// Restores the unit's own settings and kills the placeholder. A service without another main process then stops.
fn settle(name: &str) {
    DropIn::of(name).forget();
    Placeholder::of(name).inspect(Placeholder::kill);
    watchdog::resume(name);
}

/// The pidfd of a service's placeholder.
#[derive(Clone, Debug)]
pub(super) struct Placeholder(Arc<OwnedFd>);

impl Placeholder {
    pub(super) fn of(name: &str) -> Option<Self> {
        let open = |(pid, _): (Option<u32>, _)| {
            Ok(pid
                .map(process::pidfd_open)
                .transpose()
                .unless_gone()?
                .flatten())
        };
        let found = members(name).and_then(open).inspect_err(|error| {
            tracing::warn!(%error, service = name, "cannot find the placeholder of a service")
        });
        Some(Self(found.ok()??.into()))
    }

    pub(super) fn kill(&self) {
        // It may have ended.
        let _ = process::pidfd_send_signal(self.0.as_fd(), libc::SIGKILL);
    }
}

/// Writes the service's PID file, which was not open and so did not migrate.
fn write_pid_file(name: &str, main: u32) -> io::Result<()> {
    let found = properties(Some(name), "PIDFile")?;
    let Some(path) = found.get("PIDFile").filter(|path| !path.is_empty()) else {
        return Ok(());
    };
    let (_user, mut options) = (Manager::of(name).assume()?, OpenOptions::new());
    // The service may own the directory.
    let file = options
        .write(true)
        .create_new(true)
        .mode(0o644)
        .open(view::on_host(Path::new(path)));
    match file {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        file => writeln!(file?, "{main}"),
    }
}

/// Cleans up the services that a dead agent left. `claimed` are those whose processes await a commit decision.
pub(crate) fn clean_up(claimed: &[String]) {
    let left = DropIn::all().into_iter();
    for name in left.filter(|name| !claimed.contains(name)) {
        let _guard = ServiceLock::new(&name);
        match members(&name).and_then(|members| Ok((members, has_real_main(&name)?))) {
            Ok(((Some(_), true), false)) => tracing::warn!(
                service = name,
                "systemd does not know the main process of a service that was moved here"
            ),
            Ok(((Some(_), false), false)) => end(&name),
            Ok(_) => match DropIn::of(&name).text() {
                Ok(Some(text)) if text == volatile::INSTALLING => end(&name),
                Ok(_) => settle(&name),
                Err(error) => {
                    tracing::error!(%error, service = name, "cannot read its drop-in, so the next agent recovers it")
                }
            },
            Err(error) => {
                tracing::error!(%error, service = name, "cannot inspect a service; it keeps its drop-in")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(text: &[(&str, &str)]) -> Properties {
        let pairs = text.iter();
        pairs
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect()
    }

    #[test]
    fn only_a_known_service_that_does_not_run_is_taken_over() {
        let states = |load, active| found(&[("LoadState", load), ("ActiveState", active)]);
        assert!(is_idle(&states("loaded", "inactive")));
        assert!(is_idle(&states("loaded", "failed")));
        assert!(!is_idle(&states("loaded", "active")));
        assert!(!is_idle(&states("not-found", "inactive")));
        assert!(!is_idle(&states("masked", "inactive")));
        assert!(!is_idle(&found(&[])));
    }

    #[test]
    fn systemd_makes_directories_for_services() {
        let properties = [("RuntimeDirectory", "a b/c"), ("StateDirectory", "d:e")];
        let roots = Manager::System.directory_roots().expect("the roots");
        let made = directories_of(&found(&properties), &roots);
        assert_eq!(
            made,
            ["/run/a", "/run/b/c", "/var/lib/d"].map(PathBuf::from)
        );
    }

    #[test]
    fn the_placeholder_is_found_by_its_name() {
        assert!(STANDBY.contains(&format!("sleep {PLACEHOLDER} ")));
    }
}
