// SPDX-License-Identifier: GPL-2.0
//! Inspects and manages podman containers through the podman CLI.
//!
//! podman moves a container with `podman container checkpoint` and `restore`, and leaves the processes to its OCI
//! runtime. During these two commands the runtime is `pmigctl container-runtime`.

use crate::podman::image::ContainerImage;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::Obstacle;
use pmig_host::process_tree;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::stat::Stat;
use serde_json::Value;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The pmigctl subcommand that acts as the OCI runtime.
pub const RUNTIME_VERB: &str = "container-runtime";
/// The OCI runtimes that can create a container without its processes, and the paths of their state files.
pub const OCI_RUNTIMES: [(&str, &str); 2] = [
    ("crun", "/run/crun/ID/status"),
    ("runc", "/run/runc/ID/state.json"),
];
/// The FIFO next to the state file that marks a container as created but not started.
const EXEC_FIFO: &str = "exec.fifo";
/// Length of the IDs that `podman ps` prints.
const SHORT_ID: usize = 12;

/// A container whose init process runs on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// The description that is sent to the destination.
    pub image: ContainerImage,
    /// PID of `conmon`, which waits for the init process to exit.
    pub monitor: u32,
    /// Mount points of its volumes.
    pub volumes: Vec<Vec<u8>>,
}

fn text<'a>(of: &'a Value, path: &str) -> &'a str {
    of.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

fn list<'a>(of: &'a Value, path: &str) -> &'a [Value] {
    let found = of.pointer(path).and_then(Value::as_array);
    found.map_or(&[], Vec::as_slice)
}

/// Inspects a container with this format template (podman-container-inspect(1)).
pub fn inspect(name: &str, format: &str) -> io::Result<String> {
    let words = ["podman", "container", "inspect", "--format", format];
    let found = command::run(&[&words[..], &["--", name]].concat())?;
    Ok(found.trim().to_owned())
}

/// Like [`inspect`], but returns `None` if podman is not installed or has no such container. Its exit status does not tell
/// that from other failures.
fn inspect_if_known(name: &str, format: &str) -> io::Result<Option<String>> {
    match inspect(name, format) {
        Ok(found) => Ok(Some(found)),
        Err(_) if !is_installed()? => Ok(None),
        Err(error) => match list_all()?
            .split_whitespace()
            .any(|word| is_named(word, name))
        {
            true => Err(error),
            false => Ok(None),
        },
    }
}

fn is_installed() -> io::Result<bool> {
    let path = std::env::var_os("PATH").unwrap_or("/bin:/usr/bin".into());
    for directory in std::env::split_paths(&path) {
        match view::on_host(&directory.join("podman")).try_exists() {
            Ok(false) => {}
            // execvp(3) skips these too.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EACCES | libc::ENOTDIR)) => {}
            found => return found,
        }
    }
    Ok(false)
}

/// Returns the IDs and names of all containers.
fn list_all() -> io::Result<String> {
    let format = "--format={{.ID}} {{.Names}}";
    command::run(&["podman", "ps", "--all", "--no-trunc", format])
}

fn is_named(word: &str, wanted: &str) -> bool {
    word == wanted || (wanted.len() >= SHORT_ID && word.starts_with(wanted))
}

/// Returns the PID of the init process of a container, unless none of that name runs.
pub fn find_init(name: &str) -> io::Result<Option<u32>> {
    let answer = inspect_if_known(name, "{{.State.Pid}} {{.Id}} {{.Name}}")?;
    Ok(answer.and_then(|answer| pid_if_named(&answer, name)))
}

/// Returns the PID in `PID ID NAME` if `wanted` is that name, or that ID as podman prints it. podman accepts any prefix
/// of an ID, so it returns another container when asked for a missing one named `db` or `cafe`.
fn pid_if_named(answer: &str, wanted: &str) -> Option<u32> {
    let mut words = answer.split(' ');
    let (pid, id, name) = (words.next()?, words.next()?, words.next()?);
    let is_it = name == wanted || (wanted.len() >= SHORT_ID && id.starts_with(wanted));
    pid.parse().ok().filter(|pid| is_it && *pid != 0)
}

/// Returns the container whose init process is `pid`, or `None` if podman knows none or did not start it as root.
pub fn find(pid: u32) -> io::Result<Option<Container>> {
    let stat = Stat::read(pid).unless_gone()?;
    let Some(monitor) = stat.and_then(|stat| stat.ppid()) else {
        return Ok(None);
    };
    let words = procfs::read(procfs::path::of(monitor, "cmdline")).unless_gone()?;
    let Some(id) = words.as_deref().and_then(watched_id) else {
        return Ok(None);
    };
    let Some(known) = inspect_if_known(id, "json")? else {
        return Ok(None);
    };
    let known: Value = serde_json::from_str(&known)?;
    let is_it =
        |own: &&Value| own.pointer("/State/Pid").and_then(Value::as_u64) == Some(pid.into());
    Ok(known.get(0).filter(is_it).map(|own| describe(own, monitor)))
}

/// Returns the container ID in a command line of `conmon` (`sharedConmonArgs()`, libpod/oci_conmon_common.go).
fn watched_id(words: &[u8]) -> Option<&str> {
    let mut words = words.split(|byte| *byte == 0);
    words.next().filter(|name| name.ends_with(b"conmon"))?;
    std::str::from_utf8(words.skip_while(|word| *word != b"-c").nth(1)?).ok()
}

fn describe(own: &Value, monitor: u32) -> Container {
    let volumes = list(own, "/Mounts").iter();
    let volumes = || volumes.clone().filter(|one| text(one, "/Type") == "volume");
    let is_set = |path| own.pointer(path).and_then(Value::as_bool) == Some(true);
    let runtime = text(own, "/OCIRuntime");
    let mut odd = None;
    let mut note = |is_unsupported: bool, what: &str| {
        if is_unsupported && odd.is_none() {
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
        "its stdin is open: --interactive",
    );
    note(
        text(own, "/GraphDriver/Name") != "overlay",
        "its storage driver is not overlay",
    );
    note(
        !OCI_RUNTIMES.iter().any(|(name, _)| *name == runtime),
        "its runtime is neither crun nor runc",
    );
    // podman would also do that while the container is frozen.
    let action = text(own, "/Config/HealthcheckOnFailureAction");
    note(
        !["", "none"].contains(&action),
        "podman stops or restarts it when it is unhealthy: --health-on-failure",
    );
    // systemd would see conmon exit and restart the container.
    note(
        !text(own, "/Config/Labels/PODMAN_SYSTEMD_UNIT").is_empty(),
        "it is a systemd service",
    );
    for one in volumes() {
        let name = text(one, "/Name");
        let filter = format!("volume={name}");
        let users = command::run(&["podman", "ps", "--all", "--quiet", "--filter", &filter]);
        let is_shared = !users.is_ok_and(|users| users.lines().count() == 1);
        note(is_shared, &format!("its volume {name} is shared"));
        let format = "{{.Driver}} {{len .Options}}";
        let kind = command::run(&[
            "podman", "volume", "inspect", "--format", format, "--", name,
        ]);
        let is_usual = kind.is_ok_and(|kind| kind.trim() == "local 0");
        note(
            !is_usual,
            &format!("its volume {name} has a custom driver or options"),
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

/// Returns the host ports that a container publishes.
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

/// Returns the host ports published by containers other than `id`, whether or not podman has bound them.
pub fn published_by_others(id: &str) -> io::Result<Vec<SocketAddr>> {
    let ask = || {
        let all = command::run(&["podman", "container", "ls", "--quiet", "--no-trunc"])?;
        let others: Vec<&str> = all.lines().filter(|other| *other != id).collect();
        if others.is_empty() {
            return Ok(Vec::new());
        }
        let words = ["podman", "container", "inspect", "--"];
        let found = command::run(&[&words, others.as_slice()].concat())?;
        let found: Vec<Value> = serde_json::from_str(&found)?;
        io::Result::Ok(found.iter().flat_map(ports).collect())
    };
    // One of them may be removed between the two commands.
    ask().or_else(|_| ask()).or_else(|_| ask())
}

/// Returns the inodes of the stdout and stderr pipes that `conmon` reads. It creates the stdout pipe first (`main()`,
/// src/conmon.c).
fn outputs(monitor: u32) -> [u64; 2] {
    let all = fs::read_dir(procfs::path::fds(monitor));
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
            // The permissions of the link reflect the access mode of the open file (`tid_fd_update_inode()`,
            // fs/proc/fd.c).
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

/// Returns the first obstacle to restoring a container on this host, and its object.
pub fn lacks(one: &ContainerImage) -> Option<(&'static Obstacle, String)> {
    for program in ["podman", "criu"] {
        if let Err(error) = command::run(&[program, "--version"]) {
            return Some((&destination::CONTAINER_TOOL, error.to_string()));
        }
    }
    if command::run(&["podman", "image", "exists", "--", &one.image]).is_err() {
        let short = one.image.get(..12).unwrap_or_default();
        return Some((&destination::IMAGE_MISSING, short.to_owned()));
    }
    match conflicting_name(one) {
        Ok(name) => name.map(|name| (&destination::CONTAINER_TAKEN, name.clone())),
        Err(error) => Some((&destination::CONTAINER_TOOL, error.to_string())),
    }
}

/// Returns the name of the container, or of one of its volumes, if it is in use on this host. `podman container exists`
/// and `podman volume exists` cannot be used: they also match prefixes of IDs and of volume names.
fn conflicting_name(one: &ContainerImage) -> io::Result<Option<&String>> {
    let containers = list_all()?;
    if is_listed(&containers, &one.name) || is_listed(&containers, &one.id) {
        return Ok(Some(&one.name));
    }
    if one.volumes.is_empty() {
        return Ok(None);
    }
    // An existing volume holds foreign or stale data.
    let volumes = command::run(&["podman", "volume", "ls", "--quiet"])?;
    Ok(one.volumes.iter().find(|name| is_listed(&volumes, name)))
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|word| word == name)
}

/// Sets the restart policy of a container.
pub fn set_restart(id: &str, when: &str) -> io::Result<()> {
    if when.is_empty() || when == "no" {
        return Ok(());
    }
    let policy = format!("--restart={when}");
    command::run(&["podman", "container", "update", &policy, id]).map(drop)
}

/// Restarts the periodic health check of a container. podman schedules it on start but not on restore, and reschedules
/// it when the interval changes.
pub fn check_health(id: &str) -> io::Result<()> {
    let interval = inspect(id, "{{with .Config.Healthcheck}}{{.Interval}}{{end}}")?;
    if ["", "0s"].contains(&interval.as_str()) {
        return Ok(());
    }
    for time in ["1001s", &interval] {
        let time = format!("--health-interval={time}");
        command::run(&["podman", "container", "update", &time, id])?;
    }
    Ok(())
}

/// Returns whether the process `monitor` is the `conmon` of this container.
pub fn watches(monitor: u32, id: &str) -> bool {
    let words = procfs::read(procfs::path::of(monitor, "cmdline")).unwrap_or_default();
    let mut words = words.split(|byte| *byte == 0);
    words.next().is_some_and(|name| name.ends_with(b"conmon"))
        && words.any(|word| word == id.as_bytes())
}

/// Stops `conmon`. The container may exit here while the outcome of the migration is in doubt, and `conmon` would
/// restart it.
pub fn hold(id: &str, monitor: u32) {
    signal_monitor(id, monitor, Signal::SIGSTOP);
}

/// Continues `conmon` after [`hold`].
pub fn resume_monitor(id: &str, monitor: u32) {
    signal_monitor(id, monitor, Signal::SIGCONT);
}

fn signal_monitor(id: &str, monitor: u32, what: Signal) {
    if watches(monitor, id) {
        let _ = kill(Pid::from_raw(monitor as i32), what);
    }
}

/// Kills `conmon` before the processes of a migrated container are killed here, so that nothing restarts it.
pub fn abandon(id: &str, monitor: u32) {
    signal_monitor(id, monitor, Signal::SIGKILL);
}

/// Removes a container and the volumes that no other container uses.
pub fn remove(id: &str) {
    let volumes = "{{range .Mounts}}{{if eq .Type \"volume\"}}{{println .Name}}{{end}}{{end}}";
    let volumes = inspect(id, volumes);
    let words = ["podman", "rm", "--force", "--ignore", "--time=0", "--", id];
    // podman fails once when it notices that conmon is gone.
    if let Err(error) = command::run(&words).or_else(|_| command::run(&words)) {
        tracing::error!(%error, id, "cannot remove a stale podman container");
        return;
    }
    let volumes = volumes.unwrap_or_default();
    for name in volumes.lines().filter(|name| !name.trim().is_empty()) {
        // podman refuses to remove a volume that another container has started to use.
        let _ = command::run(&["podman", "volume", "rm", "--", name]);
    }
}

/// Rewrites the runtime's state file so that `pid` is the container's init process. The runtime also identifies
/// processes by start time, so call this whenever that changes.
pub fn adopt(id: &str, pid: u32) -> io::Result<()> {
    let start =
        process_tree::start_time(pid).ok_or_else(|| io::Error::other("the process has exited"))?;
    for (name, state_file) in OCI_RUNTIMES {
        let path = view::on_host(Path::new(&state_file.replace("ID", id)));
        let Ok(text) = fs::read(&path) else {
            continue;
        };
        let mut state: Value = serde_json::from_slice(&text)?;
        let [number, time] = match name {
            "crun" => ["pid", "process-start-time"],
            _ => ["init_process_pid", "init_process_start"],
        };
        let before = state.get(number).and_then(Value::as_u64).unwrap_or(0);
        if let Some(namespaces) = state
            .get_mut("namespace_paths")
            .and_then(Value::as_object_mut)
        {
            let (old, new) = (format!("/proc/{before}/"), format!("/proc/{pid}/"));
            for path in namespaces.values_mut() {
                *path = text_of(path).replace(&old, &new).into();
            }
        }
        state[number] = pid.into();
        state[time] = start.into();
        let new = path.with_extension("new");
        fs::write(&new, serde_json::to_vec(&state)?)?;
        fs::rename(&new, &path)?;
        let _ = fs::remove_file(path.with_file_name(EXEC_FIFO));
        return Ok(());
    }
    Err(io::Error::other(
        "no OCI runtime has created this container",
    ))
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
