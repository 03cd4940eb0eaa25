// SPDX-License-Identifier: GPL-2.0
//! Containers of podman on this host, by podman itself.
//!
//! podman can take a container to another host, as `podman container checkpoint` and `restore`. It has its OCI runtime do what
//! concerns the processes: during these two commands that is [`crate::cmd::runtime`].

mod kit;

use super::tool;
use super::tree;
use super::view;
use crate::image::ContainerImage;
use crate::procfs;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::Obstacle;
use serde_json::Value;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub use kit::export;
pub use kit::Kit;

/// The verb of this program by which it takes the place of a runtime.
pub const RUNTIME_VERB: &str = "container-runtime";
/// The runtimes whose containers can be made without their processes, and where they note what they have started.
const RUNTIMES: [(&str, &str); 2] = [
    ("crun", "/run/crun/ID/status"),
    ("runc", "/run/runc/ID/state.json"),
];
/// What shows that a container was only made, beside these notes.
const FRESH: &str = "exec.fifo";
/// Length of the IDs that `podman ps` prints.
const SHORT_ID: usize = 12;

/// A container whose first process is one of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// What another host has to know.
    pub image: ContainerImage,
    /// PID of `conmon`, which waits for the end of the first process.
    pub monitor: u32,
    /// Where volumes are mounted in it.
    pub volumes: Vec<Vec<u8>>,
}

fn text<'a>(of: &'a Value, path: &str) -> &'a str {
    of.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

fn list<'a>(of: &'a Value, path: &str) -> &'a [Value] {
    let found = of.pointer(path).and_then(Value::as_array);
    found.map_or(&[], Vec::as_slice)
}

/// What podman tells of a container, in this format (podman-container-inspect(1)).
fn ask(name: &str, format: &str) -> io::Result<String> {
    let words = ["podman", "container", "inspect", "--format", format];
    let found = tool::run(&[&words[..], &["--", name]].concat())?;
    Ok(found.trim().to_owned())
}

/// PID of the first process of a container that runs.
pub fn first_process(name: &str) -> Option<u32> {
    pid_if_named(&ask(name, "{{.State.Pid}} {{.Id}} {{.Name}}").ok()?, name)
}

/// The PID in `PID ID NAME`, if `wanted` is that name, or that ID as podman prints it. podman itself takes any prefix of an ID, so it
/// answers for another container when asked for a missing one named `db` or `cafe`.
fn pid_if_named(answer: &str, wanted: &str) -> Option<u32> {
    let mut words = answer.split(' ');
    let (pid, id, name) = (words.next()?, words.next()?, words.next()?);
    let is_it = name == wanted || (wanted.len() >= SHORT_ID && id.starts_with(wanted));
    pid.parse().ok().filter(|pid| is_it && *pid != 0)
}

/// The container whose first process has this PID. None if podman knows none, or has not started it as root.
pub fn container(pid: u32) -> Option<Container> {
    let monitor = tree::parent(pid)?;
    let words = procfs::read(format!("/proc/{monitor}/cmdline")).ok()?;
    let mut words = words.split(|byte| *byte == 0);
    if !words.next()?.ends_with(b"conmon") {
        return None;
    }
    // `sharedConmonArgs()`, libpod/oci_conmon_common.go
    let id = words.skip_while(|word| *word != b"-c").nth(1)?;
    let id = std::str::from_utf8(id).ok()?;
    let known = tool::run(&["podman", "container", "inspect", "--", id]);
    let known = known.map_err(|error| tracing::debug!(%error, "no container of podman"));
    let known: Value = serde_json::from_str(&known.ok()?).ok()?;
    let own = known.get(0)?;
    let is_it = own.pointer("/State/Pid").and_then(Value::as_u64) == Some(pid.into());
    is_it.then(|| describe(own, monitor))
}

fn describe(own: &Value, monitor: u32) -> Container {
    let volumes = list(own, "/Mounts").iter();
    let volumes = || volumes.clone().filter(|one| text(one, "/Type") == "volume");
    let is_set = |path| own.pointer(path).and_then(Value::as_bool) == Some(true);
    let runtime = text(own, "/OCIRuntime");
    let mut odd = None;
    let mut note = |is_odd: bool, what: &str| {
        if is_odd && odd.is_none() {
            odd = Some(what.to_owned());
        }
    };
    note(!text(own, "/Pod").is_empty(), "it is in a pod");
    note(
        !list(own, "/Dependencies").is_empty(),
        "it depends on another container",
    );
    note(is_set("/Config/Tty"), "it has a terminal: --tty");
    note(
        is_set("/Config/OpenStdin"),
        "it has an input: --interactive",
    );
    note(
        text(own, "/GraphDriver/Name") != "overlay",
        "it is not kept by overlayfs",
    );
    note(
        !RUNTIMES.iter().any(|(name, _)| *name == runtime),
        "its runtime is neither crun nor runc",
    );
    // podman would do that while the container stands still, too.
    let action = text(own, "/Config/HealthcheckOnFailureAction");
    note(
        !["", "none"].contains(&action),
        "podman ends or restarts it when it is not healthy: --health-on-failure",
    );
    // Then systemd waits for its monitor, and starts it again.
    note(
        !text(own, "/Config/Labels/PODMAN_SYSTEMD_UNIT").is_empty(),
        "it is a service of systemd",
    );
    for one in volumes() {
        let name = text(one, "/Name");
        let filter = format!("volume={name}");
        let users = tool::run(&["podman", "ps", "--all", "--quiet", "--filter", &filter]);
        let is_shared = !users.is_ok_and(|users| users.lines().count() == 1);
        note(is_shared, &format!("others have its volume {name} as well"));
        let format = "{{.Driver}} {{len .Options}}";
        let kind = tool::run(&[
            "podman", "volume", "inspect", "--format", format, "--", name,
        ]);
        let is_usual = kind.is_ok_and(|kind| kind.trim() == "local 0");
        note(
            !is_usual,
            &format!("its volume {name} has options of its own"),
        );
    }
    let policy = text(own, "/HostConfig/RestartPolicy/Name");
    let count = own.pointer("/HostConfig/RestartPolicy/MaximumRetryCount");
    let restart = match count.and_then(Value::as_u64) {
        Some(count) if count != 0 => format!("{policy}:{count}"),
        _ => policy.to_owned(),
    };
    Container {
        image: ContainerImage {
            id: text(own, "/Id").to_owned(),
            image: text(own, "/Image").to_owned(),
            name: text(own, "/Name").to_owned(),
            odd,
            restart,
            volumes: volumes().map(|one| text(one, "/Name").to_owned()).collect(),
            ports: ports(own),
            outputs: outputs(monitor),
            changes: text(own, "/GraphDriver/Data/UpperDir").into(),
        },
        monitor,
        volumes: volumes()
            .map(|one| text(one, "/Destination").as_bytes().to_vec())
            .collect(),
    }
}

/// The ports of the host that lead to a container.
fn ports(own: &Value) -> Vec<SocketAddr> {
    let all = own.pointer("/HostConfig/PortBindings");
    let all = all.and_then(Value::as_object).into_iter().flatten();
    let all = all.filter_map(|(_, hosts)| hosts.as_array()).flatten();
    let port = |one: &Value| {
        let address = match text(one, "/HostIp") {
            "" => IpAddr::from([0; 4]),
            address => address.parse().ok()?,
        };
        Some(SocketAddr::new(
            address,
            text(one, "/HostPort").parse().ok()?,
        ))
    };
    all.filter_map(port).collect()
}

/// The ports of this host that lead to other containers than `id`, whether podman has them open or not.
pub fn ports_of_others(id: &str) -> Vec<SocketAddr> {
    let all = tool::run(&["podman", "container", "ls", "--quiet", "--no-trunc"]);
    let all = all.unwrap_or_default();
    let others: Vec<&str> = all.lines().filter(|other| *other != id).collect();
    if others.is_empty() {
        return Vec::new();
    }
    let words = ["podman", "container", "inspect", "--"];
    let found = tool::run(&[&words, others.as_slice()].concat());
    let found = serde_json::from_str(&found.unwrap_or_default());
    let found: Vec<Value> = found.unwrap_or_default();
    found.iter().flat_map(ports).collect()
}

/// The pipes from which `conmon` reads: it makes the one for the output first (`main()`, src/conmon.c).
fn outputs(monitor: u32) -> [u64; 2] {
    let all = fs::read_dir(format!("/proc/{monitor}/fd"));
    let mut ends: Vec<(u32, u64, bool)> = Vec::new();
    for entry in all.into_iter().flatten().flatten() {
        let number = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok());
        let link = fs::read_link(entry.path()).unwrap_or_default();
        let inode = link.to_str().and_then(|link| {
            let inode = link.strip_prefix("pipe:[")?.strip_suffix(']')?;
            inode.parse().ok()
        });
        if let Some((number, inode)) = Option::zip(number, inode) {
            // The permissions of the link are the mode of the open file (`tid_fd_update_inode()`, fs/proc/fd.c).
            let mode = entry.metadata().map_or(0, |found| found.mode());
            ends.push((number, inode, mode & 0o200 != 0));
        }
    }
    ends.sort_unstable();
    let is_written = |inode: u64| ends.iter().any(|one| one.1 == inode && one.2);
    let mut read = ends
        .iter()
        .filter(|one| !is_written(one.1))
        .map(|one| one.1);
    [(); 2].map(|()| read.next().unwrap_or(0))
}

/// What stands against taking a container over on this host, if there is something: an obstacle, and what it is about.
pub fn lacks(one: &ContainerImage) -> Option<(&'static Obstacle, String)> {
    for program in ["podman", "criu"] {
        if let Err(error) = tool::run(&[program, "--version"]) {
            return Some((&destination::CONTAINER_TOOL, error.to_string()));
        }
    }
    if tool::run(&["podman", "image", "exists", "--", &one.image]).is_err() {
        let short = one.image.get(..12).unwrap_or_default();
        return Some((&destination::IMAGE_MISSING, short.to_owned()));
    }
    match taken(one) {
        Ok(name) => name.map(|name| (&destination::CONTAINER_TAKEN, name.clone())),
        Err(error) => Some((&destination::CONTAINER_TOOL, error.to_string())),
    }
}

/// The name of the container, or of one of its volumes, if it is in use on this host. `podman container exists` and `podman volume exists`
/// cannot tell: they also match prefixes of IDs and of volume names.
fn taken(one: &ContainerImage) -> io::Result<Option<&String>> {
    let format = "--format={{.ID}} {{.Names}}";
    let containers = tool::run(&["podman", "ps", "--all", "--no-trunc", format])?;
    if is_listed(&containers, &one.name) || is_listed(&containers, &one.id) {
        return Ok(Some(&one.name));
    }
    if one.volumes.is_empty() {
        return Ok(None);
    }
    // What is in one is somebody else's, or older.
    let volumes = tool::run(&["podman", "volume", "ls", "--quiet"])?;
    Ok(one.volumes.iter().find(|name| is_listed(&volumes, name)))
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|word| word == name)
}

/// Lets podman start a container again when it ends, as it is wanted.
pub fn set_restart(id: &str, when: &str) -> io::Result<()> {
    if when.is_empty() || when == "no" {
        return Ok(());
    }
    let policy = format!("--restart={when}");
    tool::run(&["podman", "container", "update", &policy, id]).map(drop)
}

/// Lets podman look again now and then whether a container is healthy. It begins that when it starts one, not when it restores one, and
/// anew when the time in between changes.
pub fn check_health(id: &str) -> io::Result<()> {
    let interval = ask(id, "{{with .Config.Healthcheck}}{{.Interval}}{{end}}")?;
    if ["", "0s"].contains(&interval.as_str()) {
        return Ok(());
    }
    for time in ["1001s", &interval] {
        let time = format!("--health-interval={time}");
        tool::run(&["podman", "container", "update", &time, id])?;
    }
    Ok(())
}

/// Whether a process is the monitor of this container.
pub fn watches(monitor: u32, id: &str) -> bool {
    let words = procfs::read(format!("/proc/{monitor}/cmdline")).unwrap_or_default();
    let mut words = words.split(|byte| *byte == 0);
    words.next().is_some_and(|name| name.ends_with(b"conmon"))
        && words.any(|word| word == id.as_bytes())
}

/// Keeps the monitor of a container from noticing its end, which may come while nobody knows yet where it runs: it would start it again.
pub fn hold(id: &str, monitor: u32) {
    tell(id, monitor, Signal::SIGSTOP);
}

/// Lets the monitor go on after all.
pub fn let_go(id: &str, monitor: u32) {
    tell(id, monitor, Signal::SIGCONT);
}

fn tell(id: &str, monitor: u32, what: Signal) {
    if watches(monitor, id) {
        let _ = kill(Pid::from_raw(monitor as i32), what);
    }
}

/// Ends the care for a container that goes elsewhere, before its processes end here: nobody shall start it again.
pub fn abandon(id: &str, monitor: u32) {
    tell(id, monitor, Signal::SIGKILL);
}

/// Removes a container and the volumes that only it has.
pub fn remove(id: &str) {
    let volumes = "{{range .Mounts}}{{if eq .Type \"volume\"}}{{println .Name}}{{end}}{{end}}";
    let volumes = ask(id, volumes);
    let words = ["podman", "rm", "--force", "--ignore", "--time=0", "--", id];
    // podman refuses once when it notices that the monitor is gone.
    if let Err(error) = tool::run(&words).or_else(|_| tool::run(&words)) {
        tracing::error!(%error, id, "podman still has a container that is not here");
        return;
    }
    let volumes = volumes.unwrap_or_default();
    for name in volumes.lines().filter(|name| !name.trim().is_empty()) {
        // podman keeps one that somebody else has by now.
        let _ = tool::run(&["podman", "volume", "rm", "--", name]);
    }
}

/// Lets the runtime take `pid` for the first process of a container that it has made with another one. It knows its processes by
/// their start times too, so this comes whenever that has changed.
pub fn adopt(id: &str, pid: u32) -> io::Result<()> {
    let start = tree::start_time(pid).ok_or_else(|| io::Error::other("it has ended"))?;
    for (name, notes) in RUNTIMES {
        let path = view::on_host(Path::new(&notes.replace("ID", id)));
        let Ok(text) = fs::read(&path) else {
            continue;
        };
        let mut state: Value = serde_json::from_slice(&text)?;
        let [number, time] = match name {
            "crun" => ["pid", "process-start-time"],
            _ => ["init_process_pid", "init_process_start"],
        };
        let before = state.get(number).and_then(Value::as_u64).unwrap_or(0);
        if let Some(spaces) = state
            .get_mut("namespace_paths")
            .and_then(Value::as_object_mut)
        {
            let (old, new) = (format!("/proc/{before}/"), format!("/proc/{pid}/"));
            for path in spaces.values_mut() {
                *path = text_of(path).replace(&old, &new).into();
            }
        }
        state[number] = pid.into();
        state[time] = start.into();
        let new = path.with_extension("new");
        fs::write(&new, serde_json::to_vec(&state)?)?;
        fs::rename(&new, &path)?;
        let _ = fs::remove_file(path.with_file_name(FRESH));
        return Ok(());
    }
    Err(io::Error::other("no runtime has made this container"))
}

fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "db41c7a0e5f2993d6b1c7a0e5f2993d6b1c7a0e5f2993d6b1c7a0e5f2993d6b1";

    #[test]
    fn a_name_does_not_match_the_prefix_of_an_id() {
        let answer = format!("77 {ID} web");
        for wanted in ["web", ID, &ID[..SHORT_ID]] {
            assert_eq!(pid_if_named(&answer, wanted), Some(77), "{wanted}");
        }
        assert_eq!(pid_if_named(&answer, "db"), None);
        assert_eq!(pid_if_named(&format!("0 {ID} web"), "web"), None);
        let list = format!("{ID} web\n");
        assert!(is_listed(&list, "web") && is_listed(&list, ID));
        assert!(!is_listed(&list, "db") && !is_listed(&list, "we"));
    }
}
