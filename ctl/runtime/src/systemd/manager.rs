// SPDX-License-Identifier: GPL-2.0
//! Queries and controls the systemd system manager or a user manager (org.freedesktop.systemd1(5)).

use crate::systemd::dbus::decode;
use crate::systemd::dbus::Connection;
use crate::systemd::dbus::MANAGER;
use crate::systemd::dbus::MANAGER_PATH;
use pmig_host::unit_name;
use pmig_sys::process;
use pmig_sys::setns;
use pmig_sys::sync::lock;
use serde::Serialize;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::Weak;
use std::time::Instant;
use zbus::DynamicType;
use zbus::OwnedObjectPath;
use zbus::Variant;

/// GID of the group `nogroup`.
pub(super) const NOGROUP: u32 = 65534;
/// The properties that name units.
const UNIT_NAMES: &str =
    "Id,Names,Slice,After,Requires,Requisite,Wants,BindsTo,RequiredBy,WantedBy,BoundBy,UpheldBy,\
    ConsistsOf,TriggeredBy,OnSuccess,OnFailure";

/// A unit property to set, by its D-Bus name.
pub type Setting = (&'static str, Variant<'static>);

/// An instance of systemd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Manager {
    /// PID 1.
    System,
    /// `systemd --user` of this UID.
    User(u32),
}

/// The connection to the system manager, while a [`Lease`] exists.
static SHARED: Mutex<Weak<Slot>> = Mutex::new(Weak::new());

type Slot = Mutex<Option<Arc<Connection>>>;

/// Makes all threads share one connection to the system manager. Accepting one costs PID 1 more than most calls do, and it encodes
/// each signal anew for each. None is kept without a lease, since those signals would pile up.
#[derive(Debug)]
pub(super) struct Lease(Arc<Slot>);

impl Lease {
    pub(super) fn new() -> Self {
        let mut shared = lock(&SHARED);
        let slot = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&slot);
        Self(slot)
    }

    fn connection(&self) -> io::Result<Arc<Connection>> {
        let mut slot = lock(&self.0);
        // `daemon-reexec` closes it.
        match slot.as_ref().filter(|known| known.is_open()) {
            Some(known) => Ok(known.clone()),
            None => Ok(slot.insert(Manager::System.connect()?.into()).clone()),
        }
    }
}

/// Runs `work` with a [`Lease`].
pub fn with_one_connection<T>(work: impl FnOnce() -> T) -> T {
    let _lease = Lease::new();
    work()
}

impl Manager {
    /// Returns the manager that has the unit `name`.
    pub fn of(name: &str) -> Self {
        unit_name::split(name).0.map_or(Self::System, Self::User)
    }

    /// Returns pmig's name for the unit that this manager calls `local`. All methods take and return such names.
    pub(super) fn unit(self, local: &str) -> String {
        match self {
            Self::System => local.to_owned(),
            Self::User(uid) => unit_name::of_user(uid, local),
        }
    }

    /// Undoes [`Self::unit`]. The unit of another manager keeps a name that this one does not know.
    fn local(self, name: &str) -> &str {
        match Self::of(name) == self {
            true => unit_name::local(name),
            false => name,
        }
    }

    fn query(
        self,
        connection: &Connection,
        name: Option<&str>,
        wanted: &str,
    ) -> io::Result<Properties> {
        let mut found = query(connection, name.map(|name| self.local(name)), wanted)?;
        for key in UNIT_NAMES.split(',').filter(|_| self != Self::System) {
            if let Some(list) = found.get_mut(key) {
                *list =
                    Vec::from_iter(list.split_whitespace().map(|local| self.unit(local))).join(" ");
            }
        }
        Ok(found)
    }

    /// Returns a property of the manager that is a list of strings.
    pub(super) fn list(self, property: &str) -> io::Result<Vec<String>> {
        let value = self.talk(|connection| connection.property(MANAGER_PATH, "Manager", property));
        Vec::try_from(value.map_err(failed(property))?).map_err(io::Error::other)
    }

    /// Queries properties of a unit, or of the manager if `name` is `None`.
    pub fn properties(self, name: Option<&str>, wanted: &str) -> io::Result<Properties> {
        self.talk(|connection| self.query(connection, name, wanted))
    }

    /// Queries properties of several units, in the order of `names`.
    pub fn properties_of_each(self, names: &[&str], wanted: &str) -> io::Result<Vec<Properties>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let wanted = format!("Id,{wanted}");
        self.talk(|connection| {
            let each = |name: &&str| self.query(connection, Some(name), &wanted);
            names.iter().map(each).collect()
        })
    }

    /// Returns whether the manager is shutting down, and so starts no units.
    pub fn is_stopping(self) -> io::Result<bool> {
        let state = self.properties(None, "SystemState")?;
        Ok(word(&state, "SystemState") == "stopping")
    }

    /// Begins to reload the unit files, like `systemctl daemon-reload`.
    pub fn reload(self) -> io::Result<Reload> {
        self.reload_after(Instant::now())
    }

    /// Like [`Self::reload`], for files that were last `changed` then. A reload that has begun since will do.
    pub(super) fn reload_after(self, changed: Instant) -> io::Result<Reload> {
        static LATEST: LatestReload = Mutex::new(None);
        let send = || {
            // On the shared one, the signal of an earlier reload may still be unread.
            let connection = self.connect()?;
            let serial = connection
                .send((MANAGER_PATH, MANAGER, "Reload"), &())
                .map_err(failed("Reload"))?;
            Ok(Reload::from(ReloadState::Sent(connection, serial)))
        };
        match self {
            Self::System => Reload::coalesce(&LATEST, changed, send),
            Self::User(_) => send(),
        }
    }

    /// Returns one property of a unit, from an `interface` such as `Service`.
    pub(super) fn value<T>(self, name: &str, interface: &str, property: &str) -> io::Result<T>
    where
        T: TryFrom<Variant<'static>, Error = zbus::Error>,
    {
        let value =
            self.talk(|own| own.property(&unit_path(self.local(name)), interface, property));
        T::try_from(value.map_err(failed(name))?.into()).map_err(io::Error::other)
    }

    /// Returns the assignments that `systemctl show-environment` prints.
    pub(super) fn environment(self) -> io::Result<Vec<String>> {
        let value =
            self.talk(|connection| connection.property(MANAGER_PATH, "Manager", "Environment"));
        Vec::try_from(Variant::from(value.map_err(failed("Environment"))?))
            .map_err(io::Error::other)
    }

    /// Starts a unit without those that it requires or wants, and waits for the job.
    pub(super) fn start_alone(self, name: &str) -> io::Result<()> {
        self.run_job(
            "StartUnit",
            name,
            &(self.local(name), "ignore-requirements"),
        )
    }

    /// Stops a unit without its dependents, and ahead of the stop jobs of a shutdown. Waits for the job.
    pub(super) fn stop_alone(self, name: &str) -> io::Result<()> {
        self.run_job("StopUnit", name, &(self.local(name), "ignore-dependencies"))
    }

    /// Returns the services that are active although their commands have exited.
    pub(crate) fn exited_services(self) -> io::Result<Vec<String>> {
        self.services(&["exited"])
    }

    /// Returns the services that are in one of these states or substates.
    pub(super) fn services(self, states: &[&str]) -> io::Result<Vec<String>> {
        type Unit = (
            String,
            String,
            String,
            String,
            String,
            String,
            OwnedObjectPath,
            u32,
            String,
            OwnedObjectPath,
        );
        let reply = self.talk(|connection| {
            connection.call_manager("ListUnitsByPatterns", &(states.to_vec(), vec!["*.service"]))
        });
        let units: Vec<Unit> = decode(&reply.map_err(failed("ListUnitsByPatterns"))?)?;
        Ok(units.into_iter().map(|unit| self.unit(&unit.0)).collect())
    }

    /// Returns what `systemctl is-enabled` prints. The property `UnitFileState` is cached until the next reload.
    pub(super) fn unit_file_state(self, name: &str) -> io::Result<String> {
        let reply = self
            .talk(|connection| connection.call_manager("GetUnitFileState", &(self.local(name),)));
        decode(&reply.map_err(failed("GetUnitFileState"))?)
    }

    /// Returns the commands of a service's `setting`, such as `ExecStop`.
    pub(crate) fn commands(self, name: &str, setting: &str) -> io::Result<Vec<ExecCommand>> {
        let value = self.talk(|connection| {
            connection.property(
                &unit_path(self.local(name)),
                "Service",
                &format!("{setting}Ex"),
            )
        });
        ExecCommand::list(value.map_err(failed(name))?.into())
    }

    /// Starts a unit and waits for the job.
    pub fn start(self, name: &str) -> io::Result<()> {
        self.run_job("StartUnit", name, &(self.local(name), "replace"))
    }

    /// Restarts a unit and waits for the job.
    pub(super) fn restart(self, name: &str) -> io::Result<()> {
        self.run_job("RestartUnit", name, &(self.local(name), "replace"))
    }

    /// Stops a unit and waits for the job.
    pub fn stop(self, name: &str) -> io::Result<()> {
        self.run_job("StopUnit", name, &(self.local(name), "replace"))
    }

    /// Queues a job that stops only this unit, and does not wait for it.
    pub(crate) fn queue_stop(self, name: &str) -> io::Result<()> {
        self.call("StopUnit", &(self.local(name), "ignore-dependencies"))
    }

    /// Creates a transient unit, starts it with this job mode, and waits for the job. Fails if the unit exists.
    pub(crate) fn start_transient(
        self,
        name: &str,
        mode: &str,
        settings: &[Setting],
    ) -> io::Result<()> {
        let auxiliary_units: &[(&str, &[Setting])] = &[];
        self.run_job(
            "StartTransientUnit",
            name,
            &(self.local(name), mode, settings, auxiliary_units),
        )
    }

    /// Sets properties of a unit until the next boot, like `systemctl set-property --runtime`.
    pub fn set_properties(self, name: &str, settings: &[Setting]) -> io::Result<()> {
        self.call("SetUnitProperties", &(self.local(name), true, settings))
    }

    /// Makes `name` inactive if it has failed. Only such a unit is sure to be loaded.
    pub(super) fn reset_failed(self, name: &str) -> io::Result<()> {
        if word(&self.properties(Some(name), "ActiveState")?, "ActiveState") == "failed" {
            self.call("ResetFailedUnit", &(self.local(name),))?;
        }
        Ok(())
    }

    pub(super) fn call(
        self,
        method: &str,
        arguments: &(impl Serialize + DynamicType),
    ) -> io::Result<()> {
        self.talk(|own| own.call_manager(method, arguments).map_err(failed(method)))
            .map(drop)
    }

    fn run_job(
        self,
        method: &str,
        name: &str,
        arguments: &(impl Serialize + DynamicType),
    ) -> io::Result<()> {
        let what = format!("{method} {name}");
        let result = self.talk(|own| own.run_job(method, arguments).map_err(failed(&what)))?;
        match result.as_str() {
            "done" | "skipped" => Ok(()),
            result => Err(io::Error::other(format!(
                "systemd: {what}: the job's result is `{result}`; see `systemctl status {name}`"
            ))),
        }
    }

    fn talk<T>(self, work: impl FnOnce(&Connection) -> io::Result<T>) -> io::Result<T> {
        match self {
            Self::System => {
                let lease = Lease::new();
                work(&*lease.connection()?)
            }
            Self::User(_) => work(&self.connect()?),
        }
    }

    fn connect(self) -> io::Result<Connection> {
        let (path, uid) = match self {
            Self::System => ("/run/systemd/private".to_owned(), 0),
            Self::User(uid) => (format!("/run/user/{uid}/systemd/private"), uid),
        };
        let connection = setns::outside(|| {
            if self != Self::System {
                // The socket is in a directory that the user controls, so connect without root privileges.
                process::set_thread_groups(&[])?;
                process::set_thread_effective_ids(uid, NOGROUP)?;
            }
            Connection::open(&path, uid)
        });
        connection.map_err(failed(&path))
    }
}

/// A command of a service, before the expansion of variables.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ExecCommand {
    pub(crate) program: String,
    /// `argv[0]`.
    pub(crate) name: String,
    /// Without `argv[0]`.
    pub(crate) arguments: Vec<String>,
    /// Its prefixes, such as `ignore-failure` for `-`.
    pub(crate) flags: Vec<String>,
}

impl ExecCommand {
    pub(super) fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|found| found == flag)
    }

    /// Quotes `wrapper`, the program and its arguments for a unit file, each after a space.
    pub(super) fn quoted_after(&self, wrapper: &[&str]) -> String {
        let dollar = if self.has("no-env-expand") { "$$" } else { "$" };
        let own = [&self.program].into_iter().chain(&self.arguments);
        let quote = |word: &str| {
            let escaped = word
                .replace('\\', r"\\")
                .replace('"', "\\\"")
                .replace('\n', r"\n")
                .replace('%', "%%")
                .replace('$', dollar);
            format!(" \"{escaped}\"")
        };
        wrapper
            .iter()
            .copied()
            .chain(own.map(String::as_str))
            .map(quote)
            .collect()
    }

    fn list(value: Variant<'_>) -> io::Result<Vec<Self>> {
        type Entry = (
            String,
            Vec<String>,
            Vec<String>,
            u64,
            u64,
            u64,
            u64,
            u32,
            i32,
            i32,
        );
        let entries = Vec::<Entry>::try_from(value).map_err(io::Error::other)?;
        let command = |(program, argv, flags, ..): Entry| Self {
            program,
            name: argv.first().cloned().unwrap_or_default(),
            arguments: argv.into_iter().skip(1).collect(),
            flags,
        };
        Ok(entries.into_iter().map(command).collect())
    }
}

/// A reload that systemd has been asked for.
#[derive(Debug)]
#[must_use]
pub struct Reload(Arc<SharedReload>);

/// Lock order: `has_started`, then `state`, which is held while waiting for systemd.
#[derive(Debug)]
struct SharedReload {
    has_started: Mutex<bool>,
    state: Mutex<ReloadState>,
}

#[derive(Debug)]
enum ReloadState {
    /// With the serial of the call.
    Sent(Connection, u32),
    Finished(Result<(), String>),
}

/// With a time before it was sent.
type LatestReload = Mutex<Option<(Instant, Weak<SharedReload>)>>;

impl From<ReloadState> for Reload {
    fn from(state: ReloadState) -> Self {
        Self(Arc::new(SharedReload {
            has_started: Mutex::new(false),
            state: Mutex::new(state),
        }))
    }
}

impl Reload {
    /// Returns a reload that was sent after `requested`. All who ask during one reload share the next.
    fn coalesce(
        latest: &LatestReload,
        requested: Instant,
        send: impl FnOnce() -> io::Result<Self>,
    ) -> io::Result<Self> {
        let mut latest = lock(latest);
        match latest
            .as_ref()
            .and_then(|(sent, state)| Some((*sent, Self(state.upgrade()?))))
        {
            Some((sent, reload)) if sent > requested => return Ok(reload),
            // Its sender gets the result too.
            Some((_, earlier)) => drop(earlier.wait()),
            None => {}
        }
        let (sent, reload) = (Instant::now(), send()?);
        *latest = Some((sent, Arc::downgrade(&reload.0)));
        Ok(reload)
    }

    /// Waits until the manager is reloading. It handles no exit of a process until it has finished (`manager_reload()`,
    /// src/core/manager.c), so from here on the new settings decide what an exit causes.
    pub(super) fn wait_for_start(&self) -> io::Result<()> {
        let mut has_started = lock(&self.0.has_started);
        if *has_started {
            return Ok(());
        }
        let mut state = lock(&self.0.state);
        if let ReloadState::Sent(connection, serial) = &*state {
            match connection.await_reloading(*serial) {
                Ok(true) => {
                    *has_started = true;
                    return Ok(());
                }
                ended => {
                    let result = ended.map(drop);
                    *state = ReloadState::Finished(
                        result.map_err(|error| format!("systemd: Reload: {error}")),
                    );
                }
            }
        }
        drop(state);
        Self(self.0.clone()).wait()
    }

    /// Waits until the manager has reloaded.
    pub fn wait(self) -> io::Result<()> {
        let mut state = lock(&self.0.state);
        let result = match &*state {
            ReloadState::Sent(connection, serial) => connection
                .reply(*serial)
                .map(drop)
                .map_err(|error| format!("systemd: Reload: {error}")),
            ReloadState::Finished(result) => result.clone(),
        };
        *state = ReloadState::Finished(result.clone());
        result.map_err(io::Error::other)
    }
}

/// Returns whether a unit neither runs, starts nor stops.
pub(super) fn is_inactive(name: &str) -> io::Result<bool> {
    let found = properties(Some(name), "ActiveState")?;
    Ok(matches!(word(&found, "ActiveState"), "inactive" | "failed"))
}

/// Properties of a unit or of the manager, as text: booleans are `yes` or `no`, and lists are separated by spaces.
pub type Properties = HashMap<String, String>;

/// Returns the value of a property; empty if it is missing.
pub fn word<'a>(found: &'a Properties, name: &str) -> &'a str {
    found.get(name).map_or("", String::as_str)
}

/// Queries properties of a service, or of the manager if `name` is `None`.
pub fn properties(name: Option<&str>, wanted: &str) -> io::Result<Properties> {
    name.map_or(Manager::System, Manager::of)
        .properties(name, wanted)
}

/// Queries properties of several units of one manager at once. The results are in the order of `names`.
pub fn properties_of_each(names: &[&str], wanted: &str) -> io::Result<Vec<Properties>> {
    let manager = names
        .first()
        .map_or(Manager::System, |name| Manager::of(name));
    manager.properties_of_each(names, wanted)
}

/// Returns a function that prefixes an error with what failed.
fn failed(what: &str) -> impl Fn(io::Error) -> io::Error + '_ {
    move |error| io::Error::other(format!("systemd: {what}: {error}"))
}

/// Returns those of the comma-separated properties `wanted` that a unit, or the manager, has.
fn query(connection: &Connection, name: Option<&str>, wanted: &str) -> io::Result<Properties> {
    let path = name.map_or_else(|| MANAGER_PATH.to_owned(), unit_path);
    if let Some(interface) = interface_of(name, wanted) {
        let value = connection
            .property(&path, interface, wanted)
            .map_err(failed(name.unwrap_or(MANAGER_PATH)))?;
        return Ok([(wanted.to_owned(), text(&value))].into());
    }
    let all = connection.properties(&path);
    let all = all.map_err(failed(name.unwrap_or(MANAGER_PATH)))?;
    let property = |key: &str| Some((key.to_owned(), text(all.get(key)?)));
    Ok(wanted.split(',').filter_map(property).collect())
}

/// Returns the interface of a property that is often queried alone. `GetAll` computes hundreds, some from files.
fn interface_of(name: Option<&str>, property: &str) -> Option<&'static str> {
    match property {
        "SystemState" if name.is_none() => Some("Manager"),
        "ActiveState" | "DropInPaths" | "FragmentPath" | "TriggeredBy" if name.is_some() => {
            Some("Unit")
        }
        "MainPID" | "ControlGroup" | "PIDFile" | "IPAddressDeny" | "RuntimeDirectory"
            if name?.ends_with(".service") =>
        {
            Some("Service")
        }
        _ => None,
    }
}

/// Returns the object path of a unit. Using it makes systemd load the unit.
fn unit_path(name: &str) -> String {
    let escape = |byte: u8| match byte {
        _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        b':' | b'-' | b'_' | b'.' | b'\\' | b'@' => format!("_{byte:02x}"),
        // A cgroup may have a name that no unit can have. systemctl escapes it as `\xNN`, and finds no such unit.
        _ => format!("_5cx{byte:02x}"),
    };
    let label: String = name.bytes().map(escape).collect();
    format!("{MANAGER_PATH}/unit/{label}")
}

/// Formats the value of a property. Lists are separated by spaces.
fn text(value: &Variant<'_>) -> String {
    match value {
        Variant::Str(string) => string.as_str().to_owned(),
        Variant::Bool(true) => "yes".to_owned(),
        Variant::Bool(false) => "no".to_owned(),
        Variant::U32(number) => number.to_string(),
        Variant::I32(number) => number.to_string(),
        Variant::U64(number) => number.to_string(),
        Variant::Array(list) => list.iter().map(text).collect::<Vec<_>>().join(" "),
        other => other.to_string(),
    }
}

/// Reads `NAME=VALUE` lines.
pub(crate) fn parse(text: &str) -> Properties {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns whether systemd is shutting this host down.
pub fn is_shutting_down() -> io::Result<bool> {
    Ok(is_init() && Manager::System.is_stopping()?)
}

/// Returns whether systemd has yet to start some units of this boot.
pub fn is_booting() -> io::Result<bool> {
    Ok(is_init()
        && matches!(
            word(&properties(None, "SystemState")?, "SystemState"),
            "initializing" | "starting"
        ))
}

/// Returns whether systemd's shutdown ends in a reboot.
pub fn is_rebooting() -> io::Result<bool> {
    const TARGETS: [&str; 3] = ["reboot.target", "kexec.target", "soft-reboot.target"];
    /// The ID, unit, type and state, and the paths of the job and of the unit.
    type Job = (
        u32,
        String,
        String,
        String,
        OwnedObjectPath,
        OwnedObjectPath,
    );
    let reply = Manager::System.talk(|connection| connection.call_manager("ListJobs", &()));
    let jobs: Vec<Job> = decode(&reply.map_err(failed("ListJobs"))?)?;
    Ok(jobs
        .iter()
        .any(|job| TARGETS.contains(&job.1.as_str()) && job.2 == "start"))
}

/// Returns whether systemd is the init of this host, as sd_booted(3) does.
pub fn is_init() -> bool {
    std::path::Path::new("/run/systemd/system").is_dir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_serves_only_the_requests_before_it() -> io::Result<()> {
        let (latest, early) = (
            Mutex::new(None),
            Instant::now() - std::time::Duration::from_millis(1),
        );
        let request = |time, name: &str| {
            Reload::coalesce(&latest, time, || {
                Ok(ReloadState::Finished(Err(name.into())).into())
            })
        };
        let reloads = [
            request(early, "a")?,
            request(early, "b")?,
            request(Instant::now(), "c")?,
        ];
        assert_eq!(
            reloads.map(|reload| reload.wait().expect_err("its name").to_string()),
            ["a", "a", "c"]
        );
        Ok(())
    }

    #[test]
    fn commands_are_decoded() -> io::Result<()> {
        let entry = (
            "/bin/a",
            vec!["a", "b c"],
            vec!["privileged"],
            0u64,
            0u64,
            0u64,
            0u64,
            0u32,
            0,
            0,
        );
        let expected = ExecCommand {
            program: "/bin/a".into(),
            name: "a".into(),
            arguments: vec!["b c".into()],
            flags: vec!["privileged".into()],
        };
        assert_eq!(ExecCommand::list(vec![entry].into())?, [expected]);
        Ok(())
    }

    #[test]
    fn unit_names_are_escaped_in_object_paths() {
        for (name, label) in [
            ("a-b@1.service", "a_2db_401_2eservice"),
            (r"a\x2d_.service", "a_5cx2d_5f_2eservice"),
            ("a b.service", "a_5cx20b_2eservice"),
        ] {
            assert_eq!(unit_path(name), format!("{MANAGER_PATH}/unit/{label}"));
        }
    }

    #[test]
    fn only_an_empty_list_of_commands_is_empty_text() {
        assert_eq!(text(&Vec::<(&str, bool)>::new().into()), "");
        assert_ne!(text(&vec![("", false)].into()), "");
        assert_eq!(
            text(&vec!["a.socket", "b.timer"].into()),
            "a.socket b.timer"
        );
        assert_eq!(text(&7u32.into()), "7");
        assert_eq!(text(&false.into()), "no");
    }
}
