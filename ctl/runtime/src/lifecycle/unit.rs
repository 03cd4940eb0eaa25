// SPDX-License-Identifier: GPL-2.0
//! Finds the system service that migrates with a container: its quadlet, or a unit that does nothing but run its client.

use crate::compose;
use crate::container::clients::value;
use crate::container::clients::CommandLine;
use crate::container::image::Container;
use crate::container::image::EngineKind;
use crate::container::json::text;
use crate::engines::Dispatch;
use crate::lifecycle::supervisor::of_waiting_client;
use crate::lifecycle::supervisor::services_of;
use crate::lifecycle::supervisor::session;
use crate::systemd::launcher::WAITER;
use crate::systemd::manager::properties;
use crate::systemd::manager::with_one_connection;
use crate::systemd::manager::word;
use crate::systemd::manager::ExecCommand;
use crate::systemd::manager::Manager;
use crate::systemd::obstacles::triggers;
use crate::systemd::service;
use pmig_core::obstacle::source;
use pmig_host::found::Found;
use pmig_host::process;
use pmig_host::view;
use pmig_host::workload::DataItem;
use pmig_host::workload::Launcher;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const CLIENTS: [&str; 4] = ["docker", "docker-compose", "podman", "podman-compose"];

/// What a container's workload gets from its service.
#[derive(Debug, Default)]
pub struct ContainerUnit {
    unit: Option<String>,
    launcher: Option<Launcher>,
    found: Vec<Found>,
}

impl ContainerUnit {
    /// Finds the service of a container, and adds the administrator's files of it to `items`.
    pub fn of(
        container: &Container,
        protects_clients: bool,
        items: &mut Vec<DataItem>,
    ) -> io::Result<Self> {
        let (image, mut own) = (&container.image, Self::default());
        if !service::is_managed()
            || !matches!(image.engine, EngineKind::Docker | EngineKind::Podman)
        {
            return Ok(own);
        }
        with_one_connection(|| {
            own.unit.clone_from(&image.unit);
            if own.unit.is_none() && image.pod.is_none() {
                own.launcher = launcher(container, protects_clients, &mut own.found)?;
                let leads = |launcher: &&Launcher| launcher.containers.first() == Some(&image.name);
                own.unit = own
                    .launcher
                    .as_ref()
                    .filter(leads)
                    .map(|launcher| launcher.unit.clone());
            }
            if let Some(name) = &own.unit {
                let unit = properties(Some(name), "TriggeredBy,UpheldBy")?;
                own.found.extend(triggers(Manager::System, &unit)?);
                for name in word(&unit, "TriggeredBy")
                    .split_whitespace()
                    .chain([name.as_str()])
                {
                    items.extend(files(name)?);
                }
            }
            Ok(own)
        })
    }

    /// Returns the service that runs the container's client.
    pub fn launcher(&self) -> Option<&str> {
        self.launcher
            .as_ref()
            .map(|launcher| launcher.unit.as_str())
    }

    /// Makes it the unit of `workload`, and returns its obstacles.
    pub fn assign(self, workload: &mut Workload) -> Vec<Found> {
        (workload.unit, workload.launcher) = (self.unit, self.launcher);
        self.found
    }
}

/// Returns the processes that could be the main one of a launcher.
pub fn plain_clients() -> io::Result<Vec<u32>> {
    let all = CommandLine::all()?.into_iter();
    Ok(all
        .filter(|command| is_compose_client(command).is_some())
        .map(|command| command.pid)
        .collect())
}

/// Refuses a container whose launcher also runs one that stays.
pub fn parted(engine: EngineKind, workload: &Workload) -> Option<Found> {
    let launcher = workload.launcher.as_ref()?;
    let mut names = launcher
        .containers
        .iter()
        .map(|name| engine.workload_name(name));
    names
        .any(|name| {
            name != workload.name && workload.group.iter().all(|member| member.name != name)
        })
        .then(|| Found::new(&source::CONTAINER_UNIT_PARTED, &launcher.unit))
}

fn files(name: &str) -> io::Result<Vec<DataItem>> {
    let unit = properties(
        Some(name),
        "FragmentPath,SourcePath,DropInPaths,EnvironmentFiles",
    )?;
    let paths = ["FragmentPath", "SourcePath", "DropInPaths"]
        .into_iter()
        .flat_map(|setting| word(&unit, setting).split_whitespace());
    // Drop-ins in service.d apply to all services of the host.
    let is_own = |path: &&str| !path.contains("/service.d/") && !path.contains("-pmig");
    // Each entry reads `("path", false)`.
    let environment = word(&unit, "EnvironmentFiles")
        .split('"')
        .skip(1)
        .step_by(2);
    let item = |path: &str| DataItem {
        path: path.into(),
        treatment: Treatment::Copied,
        reason: "its unit".into(),
        ..DataItem::default()
    };
    Ok(paths
        .filter(is_own)
        .chain(environment)
        .filter(|path| !path.starts_with("/run/"))
        .map(item)
        .collect())
}

fn launcher(
    container: &Container,
    protects_clients: bool,
    found: &mut Vec<Found>,
) -> io::Result<Option<Launcher>> {
    let (image, engine) = (&container.image, container.image.engine.foreground()?);
    let inspected = engine.inspect(&image.id)?;
    let (mut waiting, mut has_other_clients) = (BTreeSet::new(), false);
    for pid in engine
        .waiters(image, container.monitor)?
        .into_iter()
        .filter(|pid| !process::is_pmig(*pid))
    {
        let mut is_of_service = false;
        for (manager, name) in services_of(pid)? {
            let main: u32 = word(&manager.properties(Some(&name), "MainPID")?, "MainPID")
                .parse()
                .map_err(io::Error::other)?;
            if session(main)? == session(pid)? {
                waiting.insert((manager, name, main));
                is_of_service = true;
            }
        }
        has_other_clients |= !is_of_service;
    }
    let project = compose::project(&inspected);
    let (unit, is_compose, has_exited) = match &Vec::from_iter(waiting)[..] {
        [] => match exited_unit(&inspected, found)? {
            Some((unit, is_compose)) => (unit, is_compose, true),
            None => return Ok(None),
        },
        [(Manager::System, unit, main)] => {
            let command = CommandLine::all()?
                .into_iter()
                .find(|command| command.pid == *main);
            match command.as_ref().and_then(is_compose_client) {
                Some(is_compose) => (unit.clone(), is_compose, false),
                None => return Ok(None),
            }
        }
        _ => return Ok(None),
    };
    let state = properties(Some(&unit), "ActiveState,Transient")?;
    if word(&state, "ActiveState") != "active" || word(&state, "Transient") == "yes" {
        return Ok(None);
    }
    let containers = match project.filter(|_| is_compose) {
        Some(project) => compose::containers(image.engine, project)?
            .iter()
            .filter(|member| compose::init(member).is_some())
            .map(|member| name_of(member).to_owned())
            .collect(),
        None => vec![image.name.clone()],
    };
    // A container that moves with its unit leaves no deputy.
    found.extend(has_other_clients.then(|| {
        let object = format!("{} (outside {unit})", image.name);
        of_waiting_client(&object, protects_clients)
    }));
    Ok(Some(Launcher {
        unit,
        containers,
        is_compose,
        has_exited,
    }))
}

fn name_of(container: &Value) -> &str {
    text(container, "/Name").trim_start_matches('/')
}

/// Returns whether a main process is Compose, or `None` if attaching cannot replace it: a script may have more to do.
fn is_compose_client(command: &CommandLine) -> Option<bool> {
    if command.is_of(WAITER) {
        return Some(true);
    }
    let (_, verb, _) = command
        .subcommand()
        .filter(|_| CLIENTS.iter().any(|client| command.is_of(client)))?;
    ["attach", "run", "start", "up"]
        .contains(&verb)
        .then_some(verb == "up")
}

/// Returns the service that has started a container and exited, and whether it ran Compose.
fn exited_unit(container: &Value, found: &mut Vec<Found>) -> io::Result<Option<(String, bool)>> {
    for name in Manager::System.exited_services()? {
        let all = Manager::System.commands(&name, "ExecStart")?;
        let commands: Vec<_> = all.iter().filter_map(start_command).collect();
        let script = all.iter().map(script_of).collect::<io::Result<String>>()?;
        if !CLIENTS.iter().any(|client| script.contains(*client)) {
            continue;
        }
        let unit = properties(Some(&name), "WorkingDirectory,UnitFileState")?;
        let directory =
            Path::new("/").join(word(&unit, "WorkingDirectory").trim_start_matches(['!', '-']));
        let Some((_, verb, arguments)) = commands
            .iter()
            .find(|command| starts(command, &directory, container))
            .and_then(CommandLine::subcommand)
        else {
            // A script may do more than that, so its unit cannot move.
            if !["disabled", "linked", "masked", "transient"]
                .contains(&word(&unit, "UnitFileState"))
                && script_starts(&script, &directory, container)
            {
                found.push(Found {
                    message: format!("a script of {name} starts the container, and would start a second copy at boot"),
                    ..Found::new(&source::CONTAINER_SUPERVISED, &name)
                });
            }
            continue;
        };
        if commands.len() == 1 && (verb != "start" || arguments.len() == 1) {
            return Ok(Some((name, verb == "up")));
        }
        found.push(Found::new(&source::CONTAINER_UNIT_PARTED, name));
    }
    Ok(None)
}

/// Returns a command as a line of text, followed by the script files that it runs.
fn script_of(command: &ExecCommand) -> io::Result<String> {
    const MAX_BYTES: u64 = 64 << 10;
    let mut script = format!("{} {}\n", command.program, command.arguments.join(" "));
    let is_shell = ["sh", "bash", "dash"]
        .iter()
        .any(|shell| Path::new(&command.program).ends_with(shell));
    let arguments = command.arguments.iter().filter(|_| is_shell);
    for path in arguments.chain([&command.program]) {
        let path = view::on_host(Path::new(path));
        if path
            .metadata()
            .is_ok_and(|status| status.is_file() && status.len() <= MAX_BYTES)
        {
            let content = fs::read(path)?;
            if !content.contains(&0) {
                script.push_str(&String::from_utf8_lossy(&content));
                script.push('\n');
            }
        }
    }
    Ok(script)
}

/// Returns whether a line of `script` starts the container, in `directory` or at a path that the script names.
fn script_starts(script: &str, directory: &Path, container: &Value) -> bool {
    let script = script.replace("\\\n", " ").replace(['"', '\''], "");
    let lines = script.lines().filter_map(|line| line.split('#').next());
    let (mut directories, mut commands) = (vec![directory], Vec::new());
    for line in lines.flat_map(|line| line.split([';', '&', '|', '(', ')'])) {
        for path in line
            .split([' ', '\t', '='])
            .map(Path::new)
            .filter(|path| path.is_absolute())
        {
            // A script may change to its own directory.
            directories.extend(path.parent().filter(|_| view::on_host(path).is_file()));
            directories.push(path);
        }
        commands.extend(start_command(&ExecCommand {
            arguments: line.split_whitespace().map(str::to_owned).collect(),
            ..ExecCommand::default()
        }));
    }
    commands.iter().any(|command| {
        directories
            .iter()
            .any(|directory| starts(command, directory, container))
    })
}

/// Returns the words of a command that starts containers, also through `env` or `sh -c`.
fn start_command(command: &ExecCommand) -> Option<CommandLine> {
    let words = [&command.program]
        .into_iter()
        .chain(&command.arguments)
        .flat_map(|word| word.split([' ', '=']));
    let words = words.skip_while(|word| {
        !CLIENTS
            .iter()
            .any(|client| Path::new(word).ends_with(client))
    });
    let command = CommandLine {
        pid: 0,
        words: words.map(str::to_owned).collect(),
    };
    matches!(command.subcommand(), Some((_, "run" | "start" | "up", _))).then_some(command)
}

/// Returns whether `command` starts the container if it runs in `directory`.
fn starts(command: &CommandLine, directory: &Path, container: &Value) -> bool {
    match (command.subcommand(), compose::project(container)) {
        (Some((options, "up", _)), Some(project)) => {
            if let Some(name) = value(options, &["-p", "--project-name"]) {
                return name == project;
            }
            let given = value(options, &["--project-directory"])
                .map(Path::new)
                .or_else(|| Path::new(value(options, &["-f", "--file"])?).parent());
            let inode = |path: &Path| {
                view::on_host(path)
                    .metadata()
                    .ok()
                    .map(|status| (status.dev(), status.ino()))
            };
            let labelled = inode(compose::label(container, "project.working_dir").as_ref());
            labelled.is_some() && labelled == inode(&directory.join(given.unwrap_or(directory)))
        }
        (Some((_, "run", arguments)), _) => {
            value(arguments, &["--name"]) == Some(name_of(container))
        }
        _ => command.names(text(container, "/Id"), name_of(container)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_launcher_moves_with_all_its_containers() {
        let launcher = Launcher {
            containers: vec!["a".into(), "b".into()],
            ..Launcher::default()
        };
        let mut workload = Workload {
            name: "container:docker/a".into(),
            launcher: Some(launcher),
            ..Workload::default()
        };
        assert_eq!(
            parted(EngineKind::Docker, &workload).map(|found| found.obstacle.code),
            Some("container-unit-parted")
        );
        workload.group.push(pmig_host::workload::Member {
            name: "container:docker/b".into(),
            ..Default::default()
        });
        assert!(parted(EngineKind::Docker, &workload).is_none());
    }

    #[test]
    fn an_exited_unit_is_known_by_its_command() {
        let container = json!({ "Id": "0123456789ab", "Name": "/web", "Config": { "Labels": {
            "com.docker.compose.config-hash": "1",
            "com.docker.compose.project": "shop",
            "com.docker.compose.project.working_dir": "/usr",
        }}});
        for (script, expected) in [
            ("cd '/usr' && docker compose up -d", true),
            ("cd /etc\ndocker compose up -d", false),
            ("#!/bin/sh\ndocker run -d \\\n\t--name \"web\" nginx", true),
            ("# docker start web\ndocker start db; echo web", false),
        ] {
            assert_eq!(
                script_starts(script, Path::new("/"), &container),
                expected,
                "{script}"
            );
        }
        for (line, directory, expected) in [
            ("/usr/bin/docker compose up -d", "/usr", true),
            ("docker compose up -d", "/etc", false),
            ("docker-compose --file=/usr/a.yaml up -d", "/", true),
            ("docker compose -p other up -d", "/usr", false),
            ("docker compose pull", "/usr", false),
            ("env docker run -d --name=web nginx", "/", true),
            ("docker start web", "/", true),
            ("podman start --all", "/", false),
            ("systemctl start web", "/", false),
        ] {
            let command = start_command(&ExecCommand {
                program: line.into(),
                ..ExecCommand::default()
            });
            assert_eq!(
                command.is_some_and(|command| starts(&command, directory.as_ref(), &container)),
                expected,
                "{line}"
            );
        }
    }

    #[test]
    fn only_a_plain_client_is_replaced() {
        for (line, expected) in [
            ("/usr/bin/docker compose up", Some(true)),
            ("podman start -a web", Some(false)),
            ("docker attach --no-stdin web", Some(false)),
            ("docker logs -f web", None),
            ("sh -c docker run nginx", None),
        ] {
            let words = line.split(' ').map(str::to_owned).collect();
            assert_eq!(
                is_compose_client(&CommandLine { pid: 0, words }),
                expected,
                "{line}"
            );
        }
    }
}
