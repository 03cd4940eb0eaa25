// SPDX-License-Identifier: GPL-2.0
//! Inspects and manages podman containers through the podman CLI.

use crate::container::engine;
use crate::container::failures;
use crate::container::fence;
use crate::container::image::ContainerImage;
use crate::container::image::POD_PREFIX;
use crate::container::json;
use crate::container::json::text;
use crate::podman::cli::Podman;
use crate::podman::rootless;
use nix::sys::signal::kill;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::Obstacle;
use pmig_host::view;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use serde_json::Value;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

const APPARMOR_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";

impl Podman {
    /// Inspects a container with this format template (podman-container-inspect(1)).
    pub(super) fn inspect_with(self, name: &str, format: &str) -> io::Result<String> {
        let words = ["container", "inspect", "--format", format];
        let found = self.run(&[&words[..], &["--", name]].concat())?;
        Ok(found.trim().to_owned())
    }

    /// Like [`Self::inspect_with`], but returns `None` if podman is not installed or has no such container. Its exit status does not tell
    /// that from other failures.
    pub(super) fn inspect_if_known(self, name: &str, format: &str) -> io::Result<Option<String>> {
        match self.inspect_with(name, format) {
            Ok(found) => Ok(Some(found)),
            Err(_) if !is_installed()? => Ok(None),
            Err(error) => match self
                .list_all()?
                .split_whitespace()
                .any(|word| json::is_named(word, word, name))
            {
                true => Err(error),
                false => Ok(None),
            },
        }
    }

    /// Returns the IDs and names of all containers.
    fn list_all(self) -> io::Result<String> {
        let format = "--format={{.ID}} {{.Names}}";
        self.run(&["ps", "--all", "--no-trunc", format])
    }

    /// Returns the PID of the init process of a container, unless none of that name runs.
    pub(crate) fn find_init(self, name: &str) -> io::Result<Option<u32>> {
        let answer = self.inspect_if_known(name, "{{.State.Pid}} {{.Id}} {{.Name}}")?;
        Ok(answer.and_then(|answer| pid_if_named(&answer, name)))
    }

    /// Returns the first obstacle to restoring a container on this host, and its object.
    pub(crate) fn lacks(self, one: &ContainerImage) -> Option<(&'static Obstacle, String)> {
        let is_ready = self.user.map_or(Ok(()), rootless::require_lingering);
        // A failure of `podman image exists` would not tell a missing image from a timeout.
        let images =
            match is_ready.and_then(|()| self.run(&["images", "--all", "--quiet", "--no-trunc"])) {
                Ok(images) => images,
                Err(error) => return Some((&destination::CONTAINER_TOOL, error.to_string())),
            };
        if !images
            .lines()
            .any(|id| id.trim_start_matches("sha256:") == one.image)
        {
            let short = one.image.get(..12).unwrap_or_default();
            return Some((&destination::IMAGE_MISSING, short.to_owned()));
        }
        match self.conflicting_name(one) {
            Ok(name) => name.map(|name| (&destination::CONTAINER_TAKEN, name.clone())),
            Err(error) => Some((&destination::CONTAINER_TOOL, error.to_string())),
        }
    }

    /// Returns the name of the container, of its pod or of one of its volumes, if it is in use on this host. `podman container exists`
    /// and `podman volume exists` cannot be used: they also match prefixes of IDs and of volume names.
    fn conflicting_name(self, one: &ContainerImage) -> io::Result<Option<&String>> {
        let containers = self.list_all()?;
        if is_listed(&containers, &one.id)
            || is_listed(&containers, &one.name) && fence::find(&self, &one.name)?.is_none()
        {
            return Ok(Some(&one.name));
        }
        if let Some(pod) = &one.pod {
            // A sibling may have brought it.
            let is_its = |all: &Vec<String>| {
                !all.is_empty() && all.iter().all(|id| one.siblings.contains(id))
            };
            if !self.members_of(pod)?.iter().all(is_its) {
                return Ok(Some(pod));
            }
        }
        if one.volumes.is_empty() {
            return Ok(None);
        }
        // An existing volume holds foreign or stale data.
        let volumes = self.run(&["volume", "ls", "--quiet"])?;
        Ok(one.volumes.iter().find(|name| is_listed(&volumes, name)))
    }

    /// Sets the restart policy of a container.
    pub(crate) fn set_restart(self, id: &str, when: &str) -> io::Result<()> {
        if !engine::restarts(when) {
            return Ok(());
        }
        let policy = format!("--restart={when}");
        self.run(&["container", "update", &policy, id]).map(drop)
    }

    /// Restarts the periodic health check of a container. podman schedules it on start but not on restore, and reschedules
    /// it when the interval changes.
    pub(crate) fn check_health(self, id: &str) -> io::Result<()> {
        let interval = self.inspect_with(id, "{{with .Config.Healthcheck}}{{.Interval}}{{end}}")?;
        if ["", "0s"].contains(&interval.as_str()) {
            return Ok(());
        }
        for time in ["1001s", &interval] {
            let time = format!("--health-interval={time}");
            self.run(&["container", "update", &time, id])?;
        }
        Ok(())
    }

    /// Describes those of these volumes that exist, and that no other container than `id` uses.
    pub(super) fn private_volumes(self, id: &str, names: &[String]) -> io::Result<Vec<Value>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let is_any_shared = |names: &[String]| {
            let filters: Vec<String> = names
                .iter()
                .map(|name| format!("--filter=volume={name}"))
                .collect();
            let mut words = vec!["ps", "--all", "--quiet", "--no-trunc"];
            words.extend(filters.iter().map(String::as_str));
            io::Result::Ok(self.run(&words)?.lines().any(|user| user != id))
        };
        let (may_be_shared, mut private) = (is_any_shared(names)?, Vec::new());
        for volume in
            serde_json::from_str::<Vec<Value>>(&self.run(&["volume", "ls", "--format=json"])?)?
        {
            let name = text(&volume, "/Name").to_owned();
            if names.contains(&name) && !(may_be_shared && is_any_shared(&[name])?) {
                private.push(volume);
            }
        }
        Ok(private)
    }

    /// Removes a container and what it [owns](ContainerImage::owned). It may have removed itself.
    pub(crate) fn try_remove(self, id: &str, owned: &[String]) -> io::Result<()> {
        let (pods, known): (Vec<_>, Vec<_>) = owned
            .iter()
            .cloned()
            .partition(|name| name.starts_with(POD_PREFIX));
        let volumes = "{{range .Mounts}}{{if eq .Type \"volume\"}}{{println .Name}}{{end}}{{end}}";
        let volumes = self.inspect_with(id, volumes);
        let words = ["rm", "--force", "--ignore", "--time=0", "--", id];
        // podman fails once when it notices that conmon is gone.
        self.run(&words).or_else(|_| self.run(&words))?;
        let volumes = volumes.unwrap_or_else(|_| known.join("\n"));
        let names: Vec<String> = volumes.split_whitespace().map(str::to_owned).collect();
        // By exact name, since `volume rm` takes that of a missing volume for a prefix.
        let private = self.private_volumes(id, &names)?;
        let private: Vec<&str> = private.iter().map(|volume| text(volume, "/Name")).collect();
        if !private.is_empty() {
            self.run(&[&["volume", "rm", "--"], &private[..]].concat())?;
        }
        pods.iter()
            .try_for_each(|name| self.remove_empty_pod(&name[POD_PREFIX.len()..]))
    }

    /// Rewrites the runtime's state file so that `pid` is the container's init process.
    pub(crate) fn adopt(self, id: &str, pid: u32) -> io::Result<()> {
        self.with_state(id, |state| state.set_init(pid))
    }
}

pub(super) fn is_installed() -> io::Result<bool> {
    view::has_program("podman")
}

/// Returns the PID in `PID ID NAME` if that is the container `wanted`.
fn pid_if_named(answer: &str, wanted: &str) -> Option<u32> {
    let mut words = answer.split(' ');
    let (pid, id, name) = (words.next()?, words.next()?, words.next()?);
    let is_it = json::is_named(id, name, wanted);
    pid.parse().ok().filter(|pid| is_it && *pid != 0)
}

/// Returns the container ID in a command line of `conmon` (`sharedConmonArgs()`, libpod/oci_conmon_common.go).
fn watched_id(words: &[u8]) -> Option<&str> {
    let mut words = words.split(|byte| *byte == 0);
    words.next().filter(|name| name.ends_with(b"conmon"))?;
    std::str::from_utf8(words.skip_while(|word| *word != b"-c").nth(1)?).ok()
}

pub(super) fn volumes(own: &Value) -> Vec<String> {
    json::mounts(own, "volume")
        .map(|one| text(one, "/Name").to_owned())
        .collect()
}

/// Returns whether a process is a `conmon`.
pub(super) fn is_monitor(pid: u32) -> io::Result<bool> {
    Ok(container_of(pid)?.is_some())
}

/// Returns the ID of the container whose `conmon` is `pid`.
pub(crate) fn container_of(pid: u32) -> io::Result<Option<String>> {
    let words = procfs::read(procfs::path::of(pid, "cmdline")).unless_gone()?;
    Ok(words.as_deref().and_then(watched_id).map(str::to_owned))
}

pub(super) fn ports(own: &Value) -> Vec<SocketAddr> {
    json::ports(own, "/HostConfig/PortBindings")
}

/// Returns the host ports published by containers other than `id`, whether or not podman has bound them.
pub(crate) fn published_by_others(id: &str) -> io::Result<Vec<SocketAddr>> {
    if !is_installed()? {
        return Ok(Vec::new());
    }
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

pub(super) fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|word| word == name)
}

/// Has podman load its default AppArmor profile, if `archive` names that. It does so for a start, but not for a restore.
pub(super) fn load_profile(image: &str, archive: &[u8]) -> io::Result<()> {
    let names_it = |text: &[u8]| memchr::memmem::find(text, b"containers-default-").is_some();
    let loaded = fs::read(view::on_host(Path::new(APPARMOR_PROFILES))).unless_gone()?;
    if names_it(archive) && loaded.is_some_and(|all| !names_it(&all)) {
        // It fails, since nothing is to run. The restore reports a profile that is still missing.
        let _ = command::run(&[
            "podman",
            "run",
            "--rm",
            "--network=none",
            "--no-healthcheck",
            "--entrypoint=/proc/none",
            "--",
            image,
        ]);
    }
    Ok(())
}

/// Returns whether the process `monitor` is the `conmon` of this container.
fn watches(monitor: u32, id: &str) -> io::Result<bool> {
    let words = procfs::read(procfs::path::of(monitor, "cmdline")).unless_gone()?;
    let mut words = words
        .as_deref()
        .unwrap_or_default()
        .split(|byte| *byte == 0);
    Ok(words.next().is_some_and(|name| name.ends_with(b"conmon"))
        && words.any(|word| word == id.as_bytes()))
}

/// Stops `conmon`. The container may exit here while the outcome of the migration is in doubt, and `conmon` would
/// restart it.
pub fn hold(id: &str, monitor: u32) {
    signal_monitor(id, monitor, Signal::SIGSTOP);
}

/// Continues `conmon` after [`hold`].
pub(crate) fn resume_monitor(id: &str, monitor: u32) {
    signal_monitor(id, monitor, Signal::SIGCONT);
}

fn signal_monitor(id: &str, monitor: u32, what: Signal) {
    match watches(monitor, id) {
        // It may have exited meanwhile.
        Ok(true) => kill(Pid::from_raw(monitor as i32), what).unwrap_or_default(),
        Ok(false) => {}
        Err(error) => failures::report(&format!(
            "cannot send {what} to the conmon of the container {id}: {error}"
        )),
    }
}

/// Kills `conmon` before the processes of a migrated container are killed here, so that nothing restarts it.
pub(crate) fn abandon(id: &str, monitor: u32) {
    signal_monitor(id, monitor, Signal::SIGKILL);
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "db41c7a0e5f2993d6b1c7a0e5f2993d6b1c7a0e5f2993d6b1c7a0e5f2993d6b1";

    #[test]
    fn a_name_does_not_match_the_prefix_of_an_id() {
        let answer = format!("77 {ID} web");
        for wanted in ["web", ID, &ID[..json::SHORT_ID]] {
            assert_eq!(pid_if_named(&answer, wanted), Some(77), "{wanted}");
        }
        assert_eq!(pid_if_named(&answer, "db"), None);
        assert_eq!(pid_if_named(&format!("0 {ID} web"), "web"), None);
        let list = format!("{ID} web\n");
        assert!(is_listed(&list, "web") && is_listed(&list, ID));
        assert!(!is_listed(&list, "db") && !is_listed(&list, "we"));
    }
}
