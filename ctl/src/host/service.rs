// SPDX-License-Identifier: GPL-2.0
//! Services of systemd on this host, by systemd's own tools. On a host without systemd there are none.

mod hooks;
mod manager;
mod obstacles;

use super::process;
pub use super::tool::run as tool;
use super::tree;
use super::view;
use crate::procfs;
use crate::proto::Target;
use std::collections::BTreeMap;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;
use std::time::Instant;

pub(crate) use hooks::has_hooks;
pub(crate) use hooks::hides_hooks;
pub(crate) use hooks::NO_HOOKS;
use manager::Manager;
pub use obstacles::hooks_missing;
pub(crate) use obstacles::obstacles;

/// It is there if systemd manages the host (`sd_booted(3)`). What is in it lasts until the next boot.
const MANAGED: &str = "/run/systemd/system";
/// Settings of a unit come from several files; the last one wins.
const SETTINGS: &str = "zz-pmig.conf";
/// How long the end of a service may take when its processes are dead.
const ENDING: Duration = Duration::from_secs(10);
/// The processes of the service go on elsewhere: their end here is no failure, and nothing follows from it.
const LEAVING: &str = "[Service]
Restart=no
RestartForceExitStatus=
RemainAfterExit=no
SuccessExitStatus=SIGKILL
ExecStop=
ExecStopPost=
";

/// A service whose main process is one of some others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The name of its unit.
    pub name: String,
    /// PID on this host of its main process.
    pub main: u32,
    /// It has more processes than the others, or they are not it alone, or it is just starting or ending.
    pub is_parted: bool,
}

/// What systemd says of a unit, or of itself.
pub type Properties = HashMap<String, String>;

/// Whether systemd manages this host.
pub fn is_managed() -> bool {
    view::on_host(Path::new(MANAGED)).exists()
}

/// Asks for properties of a service; without a name for those of systemd itself.
pub fn properties(name: Option<&str>, wanted: &str) -> io::Result<Properties> {
    Manager::System.properties(name, wanted)
}

/// Asks for properties of several units at once; one answer for each, in their order.
pub fn properties_of_each(names: &[&str], wanted: &str) -> io::Result<Vec<Properties>> {
    Manager::System.properties_of_each(names, wanted)
}

/// The value of a property; empty if it is missing.
pub(crate) fn word<'a>(found: &'a Properties, name: &str) -> &'a str {
    found.get(name).map_or("", String::as_str)
}

/// PID of the main process of a service, 0 without one.
pub fn main_process(name: &str) -> io::Result<u32> {
    let found = properties(Some(name), "MainPID")?;
    Ok(word(&found, "MainPID").parse().unwrap_or(0))
}

/// The service that a cgroup belongs to. Those of a user are the business of the user's own service manager, whose service
/// comes first.
pub(crate) fn name_of(cgroup: &str) -> Option<&str> {
    cgroup.split('/').find(|part| part.ends_with(".service"))
}

/// The services whose main processes are among `pids`.
pub fn among(pids: &[u32]) -> io::Result<Vec<Service>> {
    if !is_managed() {
        return Ok(Vec::new());
    }
    let mut names: BTreeMap<String, u32> = BTreeMap::new();
    for pid in pids {
        if let Some(name) = name_of(&process::cgroup_of(*pid)) {
            names.entry(name.to_owned()).or_insert(*pid);
        }
    }
    let mut found = Vec::new();
    for (name, first) in names {
        let state = properties(Some(&name), "MainPID,ActiveState,SubState")?;
        let (active, sub) = (word(&state, "ActiveState"), word(&state, "SubState"));
        let main = match word(&state, "MainPID").parse().unwrap_or(0) {
            // Some do not say which one it is, and end with the last one.
            0 if sub == "running" => first,
            main => main,
        };
        if !pids.contains(&main) {
            continue;
        }
        let members = tree::below(&tree::roots(&Target::Unit(name.clone()))?);
        let is_settled = main != 0 && matches!(active, "active" | "reloading");
        // Since `pids` were found some may have ended, and others may have been made.
        let now = tree::below(pids);
        let is_of =
            |pid: &u32| members.contains(pid) || name_of(&process::cgroup_of(*pid)) == Some(&name);
        let is_whole = members
            .iter()
            .all(|pid| now.contains(pid) || tree::is_ending(*pid))
            && now.iter().all(|pid| is_of(pid) || tree::is_ending(*pid));
        found.push(Service {
            name,
            main,
            is_parted: !is_settled || !is_whole,
        });
    }
    if found.len() > 1 {
        found.iter_mut().for_each(|one| one.is_parted = true);
    }
    Ok(found)
}

/// Tells systemd something in the name of a process (`sd_notify(3)`).
pub fn notify(pid: u32, words: &[&str]) -> io::Result<()> {
    let who = format!("--pid={pid}");
    tool(&[&["systemd-notify", "--no-block", &who], words].concat()).map(drop)
}

/// The time after which systemd takes a process for dead that says nothing, in microseconds as the process was told it; none if that
/// is not watched.
fn watchdog(pid: u32) -> Option<String> {
    let all = procfs::read(format!("/proc/{pid}/environ")).ok()?;
    let value = |name: &str| {
        let mut all = all.split(|byte| *byte == 0);
        let found = all.find_map(|one| one.strip_prefix(name.as_bytes()))?;
        String::from_utf8(found.to_vec()).ok()
    };
    let whose = value("WATCHDOG_PID=")?;
    value("WATCHDOG_USEC=").filter(|_| whose == process::own_pid_of(pid).to_string())
}

/// Lets systemd watch the main process of a service again, or no longer: a frozen one says nothing.
pub fn watch(main: u32, is_watched: bool) {
    let Some(time) = watchdog(main).filter(|_| is_managed()) else {
        return;
    };
    let time = if is_watched { time.as_str() } else { "0" };
    if let Err(error) = notify(main, &[&format!("WATCHDOG_USEC={time}")]) {
        tracing::warn!(%error, main, "systemd may take a process for dead");
    }
}

/// Settings that a service has for a while instead of its own.
#[derive(Debug)]
#[must_use]
pub struct Settings {
    name: String,
    file: PathBuf,
}

impl Settings {
    /// Those of the service `name`, whether it has any or not.
    pub fn of(name: &str) -> Self {
        let directory = Path::new(MANAGED).join(format!("{name}.d"));
        Self {
            name: name.to_owned(),
            file: view::on_host(&directory.join(SETTINGS)),
        }
    }

    /// Their text; none if the service has its own.
    pub(crate) fn text(&self) -> Option<String> {
        fs::read_to_string(&self.file).ok()
    }

    /// The services that have some.
    pub fn all() -> Vec<String> {
        let entries = fs::read_dir(view::on_host(Path::new(MANAGED)));
        let entries = entries.into_iter().flatten().flatten();
        let settled = entries.filter(|entry| entry.path().join(SETTINGS).exists());
        let name = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            name.strip_suffix(".d").map(str::to_owned)
        };
        settled.filter_map(name).collect()
    }

    /// Gives the service these.
    pub fn set(self, text: &str) -> io::Result<Self> {
        if let Some(directory) = self.file.parent() {
            fs::create_dir_all(directory)?;
        }
        fs::write(&self.file, text)?;
        match tool(&["systemctl", "daemon-reload"]) {
            Ok(_) => Ok(self),
            Err(error) => {
                self.forget();
                Err(error)
            }
        }
    }

    /// Gives the service its own back.
    pub fn forget(self) {
        let removed = match fs::remove_file(&self.file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        if let Some(directory) = self.file.parent() {
            // Somebody else may have settings there.
            let _ = fs::remove_dir(directory);
        }
        let reloaded = removed.and_then(|()| tool(&["systemctl", "daemon-reload"]));
        if let Err(error) = reloaded {
            tracing::warn!(%error, service = self.name, "a service has not got its own settings back");
        }
    }
}

/// A service whose processes are being moved away. If they stay after all, it is as before when this value is gone.
#[derive(Debug)]
#[must_use]
pub struct Departure {
    name: String,
    main: u32,
    /// The service keeps its own settings until [`Self::commit`], because its job may end before that.
    has_hooks: bool,
}

impl Departure {
    /// Tells systemd that the end of the service `name` is no failure, and nothing follows from it; and that its main process may be
    /// silent.
    pub fn begin(name: &str, main: u32) -> io::Result<Option<Self>> {
        let has_hooks = has_hooks(name)?;
        // A host that goes down starts nothing again, but still runs hooks.
        if !has_hooks && Manager::System.is_stopping()? {
            return Ok(None);
        }
        let departure = Self {
            name: name.to_owned(),
            main,
            has_hooks,
        };
        if !has_hooks {
            let _settings = Settings::of(name).set(LEAVING)?;
        }
        watch(main, false);
        Ok(Some(departure))
    }

    /// Turns the hooks of the service off. Its processes must be frozen, so that its job cannot end meanwhile.
    pub fn commit(&self) -> io::Result<()> {
        match self.has_hooks {
            true => hide_hooks(&self.name),
            false => Ok(()),
        }
    }

    /// Leaves it to somebody else to finish or to call it off.
    pub fn release(mut self) -> (String, u32) {
        (std::mem::take(&mut self.name), self.main)
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        if !self.name.is_empty() {
            stay(&self.name, self.main);
        }
    }
}

/// Tells systemd that nothing follows from the end of a service with hooks.
pub(crate) fn hide_hooks(name: &str) -> io::Result<()> {
    let _settings = Settings::of(name).set(&[LEAVING, NO_HOOKS].concat())?;
    hooks::ensure_hidden(name)
}

/// A service has not gone away after all.
pub fn stay(name: &str, main: u32) {
    Settings::of(name).forget();
    watch(main, true);
}

/// The processes of a service are elsewhere, and have been killed here. Waits until systemd has taken notice: from then on it can be
/// started again.
pub fn left(name: &str) {
    let end = Instant::now() + ENDING;
    while Instant::now() < end && !has_ended(name) {
        thread::sleep(Duration::from_millis(20));
    }
    if !has_ended(name) {
        // Much memory takes long to be freed. What was told to stop is not started again.
        let words = ["systemctl", "stop", "--no-block", "--", name];
        if let Err(error) = tool(&words) {
            tracing::warn!(%error, service = name, "a service may be started again that lives elsewhere");
        }
    }
    Settings::of(name).forget();
}

fn has_ended(name: &str) -> bool {
    let found = properties(Some(name), "ActiveState").unwrap_or_default();
    matches!(word(&found, "ActiveState"), "inactive" | "failed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_are_known_by_their_cgroups() {
        for (cgroup, name) in [
            ("/system.slice/a.service", Some("a.service")),
            (
                "/system.slice/system-b.slice/b@1.service/worker",
                Some("b@1.service"),
            ),
            (
                "/user.slice/user-1.slice/user@1.service/app.slice/c.service",
                Some("user@1.service"),
            ),
            ("/user.slice/user-1.slice/session-2.scope", None),
            ("/", None),
            ("", None),
        ] {
            assert_eq!(name_of(cgroup), name, "{cgroup}");
        }
    }
}
