// SPDX-License-Identifier: GPL-2.0
//! The [`Engine`] implementation for LXC. The ID of a container is its directory.

use crate::container::directories::Data;
use crate::container::engine;
use crate::container::engine::Engine;
use crate::container::engine::Placeholder;
use crate::container::image::Container;
use crate::container::image::ContainerImage;
use crate::container::image::EngineKind;
use crate::container::image::Storage;
use crate::container::networks::Provided;
use crate::container::transfer::Parts;
use crate::container::transfer::Sender;
use crate::container::workspace::Workspace;
use crate::lxc::config;
use crate::lxc::config::Settings;
use crate::lxc::directory;
use crate::lxc::hooks;
use crate::lxc::hooks::Hooks;
use crate::lxc::monitor;
use pmig_core::obstacle::destination;
use pmig_host::file_systems::is_shared;
use pmig_host::found::Found;
use pmig_host::view::on_host;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::process;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

/// The restart policies: with and without `lxc.start.auto`.
const AUTO: &str = "auto";
const MANUAL: &str = "manual";

pub(crate) struct Lxc;

/// What the source exports. Checkpoints hold it.
#[derive(Debug, Serialize, Deserialize)]
struct Archive {
    config: String,
    /// The `N` of each `lxc.net.N` that is a veth pair.
    veths: Vec<u32>,
}

/// Returns the `N` of each veth pair, and what is not supported about the network. `kinds` is `lxc.net`, which lacks the
/// numbers.
fn network(directory: &Path, kinds: &[String]) -> io::Result<(Vec<u32>, Option<String>)> {
    const MOST: u32 = 32;
    const KEYS: [&str; 3] = ["type", "link", "script.up"];
    let key = |index: u32, name: &str| format!("lxc.net.{index}.{name}");
    let keys: Vec<String> = (0..MOST)
        .flat_map(|index| KEYS.map(|name| key(index, name)))
        .collect();
    let (all, mut veths) = (Settings::of(directory, &keys)?, Vec::new());
    for index in 0..MOST {
        match KEYS.map(|name| all.get(&key(index, name))) {
            ["" | "empty" | "none", ..] => {}
            ["veth", bridge, ""] if !bridge.is_empty() => veths.push(index),
            ["veth", ..] => {
                return Ok((
                    veths,
                    Some(format!("lxc.net.{index} has a script.up, or no bridge")),
                ))
            }
            [kind, ..] => {
                return Ok((
                    veths,
                    Some(format!("lxc.net.{index} is of the type {kind}")),
                ))
            }
        }
    }
    let has_more = kinds
        .iter()
        .filter(|kind| !["empty", "none"].contains(&kind.as_str()))
        .count()
        != veths.len();
    Ok((
        veths,
        has_more.then(|| format!("it has a network whose number is {MOST} or more")),
    ))
}

fn settings(directory: &Path) -> io::Result<Settings> {
    let keys = [
        "lxc.rootfs.path",
        "lxc.start.auto",
        "lxc.ephemeral",
        "lxc.hook.start",
        "lxc.net",
        "lxc.mount.entry",
    ];
    Settings::of(directory, &keys.map(str::to_owned))
}

fn has_snapshots(directory: &Path) -> io::Result<bool> {
    let has = |name| on_host(&directory.join(name)).try_exists();
    Ok(has("snaps")? || has("lxc_snapshots")?)
}

fn has_uncopied_files(directory: &Path) -> io::Result<bool> {
    Ok(has_snapshots(directory)? || directory::copy_obstacle(directory)?.is_some())
}

fn describe(directory: &Path, init: u32) -> io::Result<ContainerImage> {
    let all = settings(directory)?;
    let root = all.get("lxc.rootfs.path");
    let root = Path::new(
        ["dir:", "btrfs:"]
            .iter()
            .find_map(|kind| root.strip_prefix(kind))
            .unwrap_or(root),
    );
    let mut odd = directory::obstacle(init, root)?;
    let storage = match odd.is_none() && is_shared(&on_host(root))? {
        true if is_shared(&on_host(directory))? => Storage::Shared,
        true => Storage::SharedRoot,
        false => Storage::Copied,
    };
    let mut note = |is_unsupported: bool, what: &str| {
        odd = odd.take().or(is_unsupported.then(|| what.to_owned()))
    };
    note(all.get("lxc.ephemeral") == "1", "it is ephemeral");
    note(
        !all.get("lxc.hook.start").is_empty(),
        "lxc.hook.start would run a second time",
    );
    note(
        storage != Storage::Shared && has_snapshots(directory)?,
        "it has snapshots",
    );
    if storage == Storage::Copied {
        note(
            root != directory.join(directory::ROOT),
            "its root file system is neither shared nor the rootfs of its directory",
        );
        odd = odd.or(directory::copy_obstacle(directory)?);
    }
    let restart = match (storage, all.get("lxc.start.auto")) {
        // Both hosts would edit one file.
        (Storage::Shared, _) => "",
        (_, "1") => AUTO,
        _ => MANUAL,
    };
    Ok(ContainerImage {
        engine: EngineKind::Lxc,
        id: directory.display().to_string(),
        name: directory
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned(),
        odd: odd.or(network(directory, all.list("lxc.net"))?.1),
        restart: restart.to_owned(),
        binds: Vec::from_iter((storage != Storage::Copied).then(|| root.display().to_string())),
        storage,
        ..ContainerImage::default()
    })
}

fn obstacle(one: &ContainerImage) -> io::Result<Option<Found>> {
    command::run(&["lxc-start", "--version"])?;
    let directory = Path::new(&one.id);
    let has_config = config::read(directory)?.is_some();
    let is_taken = match one.storage {
        Storage::Copied => on_host(directory).try_exists()?,
        Storage::SharedRoot => has_config,
        _ => false,
    };
    if is_taken || monitor::find(|own| own == directory)?.is_some() {
        return Ok(Some(Found::new(&destination::CONTAINER_TAKEN, &one.name)));
    }
    for root in one.binds.iter().filter(|_| one.storage != Storage::Kept) {
        if is_shared(&on_host(Path::new(root))).unless_gone()? != Some(true) {
            return Ok(Some(Found::new(&destination::MOUNT_MISSING, root)));
        }
    }
    Ok(match one.storage {
        Storage::Copied => Some(Found::new(&destination::IMAGE_SENT, &one.name)),
        own if own.is_in_place() && !has_config => {
            Some(Found::new(&destination::MOUNT_MISSING, &one.id))
        }
        _ => None,
    })
}

/// Starts the container. A daemonized LXC tells only its log why that has failed.
fn start(one: &ContainerImage, archive: &Archive, workspace: &Workspace) -> io::Result<u32> {
    let (hooks, log) = (Hooks::new(workspace)?, workspace.path().join("log"));
    let mut start = config::tool("lxc-start", Path::new(&one.id));
    // lxc-ls asks the monitor, which would keep the value of the mark.
    start.args((one.restart == AUTO).then_some("--define=lxc.start.auto=1"));
    start.arg(format!(
        "--define=lxc.hook.start-host={}",
        hooks.command(hooks::START)?
    ));
    for index in &archive.veths {
        start.arg(format!(
            "--define=lxc.net.{index}.script.up={}",
            hooks.command(hooks::VETH)?
        ));
    }
    if !archive.config.contains("lxc.log.file") {
        start.arg("--logfile").arg(&log);
    }
    let started = hooks.serve(
        (one, workspace),
        || command::run_within(&mut start, "lxc-start", command::LONG).map(drop),
        || Ok(()),
    );
    started.map_err(|error| {
        let log = fs::read_to_string(&log).unwrap_or_default();
        let first = log
            .lines()
            .filter(|line| line.contains(" ERROR "))
            .find_map(|line| line.splitn(3, " - ").nth(2));
        let error = error.to_string();
        io::Error::other(
            [error.lines().next(), first]
                .into_iter()
                .flatten()
                .collect::<Vec<_>>()
                .join(": "),
        )
    })
}

/// Kills the container, and waits until its monitor has cleaned up.
fn stop(directory: &Path) -> io::Result<()> {
    let monitor = monitor::find(|own| own == directory)?.map(process::pidfd_open);
    let Some(monitor) = monitor.transpose().unless_gone()?.flatten() else {
        return Ok(());
    };
    // It fails for a container that is stopping by itself.
    let stopped = command::run_within(
        config::tool("lxc-stop", directory).arg("--kill"),
        "lxc-stop",
        command::LONG,
    );
    match process::pidfd_wait(monitor.as_fd(), command::LONG) {
        true => Ok(()),
        false => stopped.and(Err(io::ErrorKind::TimedOut.into())),
    }
}

impl Engine for Lxc {
    fn kind(&self) -> EngineKind {
        EngineKind::Lxc
    }

    fn bind_sources(&self, one: &ContainerImage) -> io::Result<Vec<String>> {
        let all = settings(Path::new(&one.id))?;
        // As in fstab(5).
        let sources = all
            .list("lxc.mount.entry")
            .iter()
            .filter_map(|entry| Some(entry.split_whitespace().next()?.replace("\\040", " ")));
        Ok(sources.filter(|path| path.starts_with('/')).collect())
    }

    fn init_of(&self, name: &str) -> io::Result<Option<u32>> {
        monitor::find_init(|own| {
            own.file_name() == Some(name.as_ref()) && on_host(&own.join(config::FILE)).exists()
        })
    }

    fn find(&self, pid: u32) -> io::Result<Option<Container>> {
        match monitor::of_init(pid)? {
            // Incus and LXD keep their configuration elsewhere.
            Some((monitor, directory)) if config::read(&directory)?.is_some() => {
                Ok(Some(Container {
                    image: describe(&directory, pid)?,
                    monitor,
                    volumes: Vec::new(),
                    log: None,
                }))
            }
            _ => Ok(None),
        }
    }

    fn obstacle(&self, one: &ContainerImage) -> Option<Found> {
        obstacle(one).unwrap_or_else(|error| Some(Found::new(&destination::CONTAINER_TOOL, error)))
    }

    fn export(&self, own: &mut Container, _: &Path) -> io::Result<Vec<u8>> {
        let directory = Path::new(&own.image.id);
        let (config, _) = config::read(directory)?.ok_or(io::ErrorKind::NotFound)?;
        let (veths, _) = network(directory, settings(directory)?.list("lxc.net"))?;
        Ok(serde_json::to_vec(&Archive { config, veths })?)
    }

    fn send(&self, own: &Container, has_replica: bool) -> io::Result<Sender> {
        directory::send(Path::new(&own.image.id), config::FILE, has_replica)
    }

    fn create(
        &self,
        one: &ContainerImage,
        parts: Parts<'_>,
        _: &[Provided],
        workspace: &Workspace,
    ) -> io::Result<Placeholder> {
        let (directory, archive): (_, Archive) =
            (Path::new(&one.id), serde_json::from_slice(parts.archive)?);
        match one.storage {
            // This fails if another migration has taken the name meanwhile.
            Storage::Copied => fs::create_dir(on_host(directory))?,
            _ => fs::create_dir_all(on_host(directory))?,
        }
        workspace.will_create(self.kind(), &one.id, &one.owned())?;
        if !one.storage.is_in_place() {
            config::write(directory, &archive.config, true)?;
        }
        if one.storage == Storage::Copied {
            directory::fill(directory, parts, workspace)?;
        }
        Ok(Placeholder {
            id: one.id.clone(),
            pid: start(one, &archive, workspace)?,
            ..Placeholder::default()
        })
    }

    fn set_restart(&self, id: &str, policy: &str) -> io::Result<()> {
        let (directory, is_off) = (Path::new(id), !engine::restarts(policy));
        match config::read(directory)? {
            Some((text, is_marked)) if is_marked != is_off && !policy.is_empty() => {
                config::write(directory, &text, is_off)
            }
            _ => Ok(()),
        }
    }

    fn restarts_at_boot(&self) -> bool {
        true
    }

    fn revive(&self, id: &str, policy: &str) -> io::Result<()> {
        match policy == AUTO && config::read(Path::new(id))?.is_some() {
            true => self.start(id),
            false => Ok(()),
        }
    }

    fn start(&self, id: &str) -> io::Result<()> {
        let directory = Path::new(id);
        if monitor::find(|own| own == directory)?.is_none() {
            command::run_within(
                &mut config::tool("lxc-start", directory),
                "lxc-start",
                command::LONG,
            )?;
        }
        Ok(())
    }

    fn watches(&self, monitor: u32, id: &str) -> io::Result<bool> {
        Ok(monitor::directory_of(monitor)?.as_deref() == Some(Path::new(id)))
    }

    fn data(&self, id: &str, owned: &[String]) -> io::Result<Data> {
        let directory = Path::new(id);
        let is_marked = config::read(directory)?.is_some_and(|(_, is_marked)| is_marked);
        if owned != [Storage::Copied.name()] || !is_marked || has_uncopied_files(directory)? {
            return Ok(Data::default());
        }
        let name = directory.file_name().unwrap_or_default().to_string_lossy();
        Ok(Data {
            // Its hooks and its AppArmor profile are in the directory.
            cleanup: Some(|id| stop(Path::new(id))),
            ..Data::system(&name, directory.to_owned(), 0)
        })
    }

    fn remove(&self, id: &str, owned: &[String]) -> io::Result<()> {
        let (directory, storage) = (
            Path::new(id),
            owned.first().and_then(|name| Storage::named(name)),
        );
        if storage.is_none_or(Storage::is_in_place) {
            return if monitor::runs_anew(directory, owned)? {
                Ok(())
            } else {
                stop(directory)
            };
        }
        let is_marked = config::read(directory)?.map(|(_, is_marked)| is_marked);
        if is_marked == Some(false) {
            return Err(io::Error::other("it has been replaced meanwhile"));
        }
        stop(directory)?;
        let has_files = storage == Some(Storage::Copied) && is_marked.is_some();
        if has_files && has_uncopied_files(directory)? {
            return Err(io::Error::other(
                "it has got a snapshot or a mount meanwhile",
            ));
        }
        let directory = on_host(directory);
        if has_files {
            // The mark goes last, so that the next agent can go on.
            for entry in fs::read_dir(&directory)? {
                match entry? {
                    entry if entry.file_type()?.is_dir() => fs::remove_dir_all(entry.path())?,
                    entry if entry.file_name() != config::FILE => fs::remove_file(entry.path())?,
                    _ => {}
                }
            }
        }
        fs::remove_file(directory.join(config::FILE)).unless_gone()?;
        // A shared root file system may be mounted in it.
        let _ = fs::remove_dir(directory);
        Ok(())
    }
}
