// SPDX-License-Identifier: GPL-2.0
//! Infers which processes wait for a container. The API only tells whether it was created for a client.

use crate::container::clients;
use crate::container::clients::value;
use crate::container::clients::CommandLine;
use crate::container::foreground;
use crate::container::image::EngineKind;
use crate::container::json;
use crate::container::json::text;
use crate::docker::api;
use crate::docker::create::PREVIOUS_ID;
use pmig_host::process;
use pmig_host::process_tree;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use serde_json::Value;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The files that Compose looks for, from its working directory upwards. `.env` can name others.
const PROJECT_FILES: [&str; 5] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
    ".env",
];

fn compose_label<'a>(container: &'a Value, name: &str) -> &'a str {
    text(
        container,
        &format!("/Config/Labels/com.docker.compose.{name}"),
    )
}

/// Returns whether the process `pid` can have started the container, and asked for its streams.
fn may_have_started(pid: u32, container: &Value, monitor: u32) -> bool {
    let asks = |name: &&str| json::is_set(container, &format!("/Config/Attach{name}"));
    // Compose always asks.
    ["Stdin", "Stdout", "Stderr"].iter().any(asks)
        && compose_label(container, "oneoff") != "False"
        && process_tree::start_time(pid)
            .is_some_and(|time| Some(time) <= process_tree::start_time(monitor))
}

/// Returns whether the Compose process `pid`, with these global `options`, is of the container's project.
fn is_of_project(pid: u32, options: &[String], container: &Value) -> io::Result<bool> {
    let environment = procfs::read(procfs::path::of(pid, "environ"))?;
    let environment = String::from_utf8_lossy(&environment);
    let variable = |prefix| {
        environment
            .split('\0')
            .find_map(|entry| entry.strip_prefix(prefix))
            .filter(|value| !value.is_empty())
    };
    if let Some(name) =
        value(options, &["-p", "--project-name"]).or(variable("COMPOSE_PROJECT_NAME="))
    {
        return Ok(name == compose_label(container, "project"));
    }
    let cwd = fs::read_link(procfs::path::of(pid, "cwd"))?;
    let file =
        value(options, &["-f", "--file"]).or_else(|| variable("COMPOSE_FILE=")?.split(':').next());
    let has_project = |path: &&Path| {
        PROJECT_FILES
            .iter()
            .any(|name| view::on_host(&path.join(name)).exists())
    };
    let directory = value(options, &["--project-directory"])
        .map(Path::new)
        .or_else(|| Path::new(file?).parent())
        .or_else(|| cwd.ancestors().find(has_project));
    let directory = cwd.join(directory.unwrap_or(&cwd));
    let inode =
        |path: &Path| fs::metadata(view::on_host(path)).map(|status| (status.dev(), status.ino()));
    // A project is named after its directory by default, and may have been created from another one.
    Ok(directory.ends_with(compose_label(container, "project"))
        || inode(&directory)? == inode(compose_label(container, "project.working_dir").as_ref())?)
}

/// Returns whether `command` waits for the container.
fn waits(command: &CommandLine, container: &Value, monitor: u32) -> io::Result<bool> {
    let Some((options, verb, arguments)) = command.subcommand() else {
        return Ok(false);
    };
    let name = text(container, "/Name").trim_start_matches('/');
    Ok(if command.is_of("docker-compose") {
        let oneoff = if verb == "run" { "True" } else { "False" };
        compose_label(container, "oneoff") == oneoff
            && is_of_project(command.pid, options, container).unless_unreadable()? == Some(true)
    } else if !command.is_of("docker") || options.iter().any(|word| word == "compose") {
        false
    } else if verb == "run" {
        let image = arguments
            .iter()
            .rposition(|word| word == text(container, "/Config/Image"));
        image.is_some_and(|image| {
            value(&arguments[..image], &["--name"]).is_none_or(|given| given == name)
        }) && may_have_started(command.pid, container, monitor)
    } else {
        command.names(text(container, "/Id"), name)
    })
}

/// Returns the PIDs of the commands of Docker and Compose that wait for the container.
pub(super) fn waiters(container: &Value, monitor: u32) -> io::Result<Vec<u32>> {
    let mut all = Vec::new();
    for command in CommandLine::all()? {
        all.extend(waits(&command, container, monitor)?.then_some(command.pid));
    }
    Ok(all)
}

fn dockerd() -> io::Result<u32> {
    let pid = fs::read_to_string(view::on_host(Path::new(api::PID_FILE)))?;
    pid.trim().parse().map_err(io::Error::other)
}

/// `docker system dial-stdio` does not: it is the end of a connection through ssh.
fn shows_its_request(command: &CommandLine) -> bool {
    (command.is_of("docker") || command.is_of("docker-compose"))
        && command.words.iter().all(|word| word != "dial-stdio")
}

/// Returns whether a remote client, or a program with an SDK, is connected.
pub(super) fn has_api_clients() -> io::Result<bool> {
    let dockerd = dockerd()?;
    let connected = clients::peers(dockerd, api::SOCKET)?;
    let is_opaque = |command: &CommandLine| {
        connected.contains(&command.pid)
            && !shows_its_request(command)
            && !process::is_pmig(command.pid)
    };
    Ok(CommandLine::all()?.iter().any(is_opaque) || clients::has_tcp_peer(dockerd)?)
}

/// Returns whether a client may be attached. In doubt one is, which costs only a deputy.
pub(super) fn has_client(container: &Value, monitor: u32) -> io::Result<bool> {
    let previous = text(container, &format!("/Config/Labels/{PREVIOUS_ID}"));
    let relay = [
        foreground::VERB.to_owned(),
        EngineKind::Docker.qualify(previous),
    ];
    let dockerd = dockerd()?;
    // dockerd stands for its remote clients. With live-restore it may be younger than the container, and they are too.
    if may_have_started(dockerd, container, monitor) && clients::has_tcp_peer(dockerd)? {
        return Ok(true);
    }
    let connected = clients::peers(dockerd, api::SOCKET)?;
    for command in CommandLine::all()? {
        // The container may have been renamed, and a program with an SDK does not show which is its own.
        let starts_containers = if shows_its_request(&command) {
            matches!(command.subcommand(), Some((_, "run" | "start", _)))
        } else {
            connected.contains(&command.pid) && !process::is_pmig(command.pid)
        };
        if starts_containers && may_have_started(command.pid, container, monitor)
            || waits(&command, container, monitor)?
            || command.words.windows(2).any(|pair| pair == relay)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_command_waits_only_for_its_own_container() -> io::Result<()> {
        let plain = json!({ "Id": "0123456789abcdef", "Name": "/web", "Config": { "Image": "nginx", "AttachStdout": true } });
        let mut composed = plain.clone();
        composed["Config"]["Labels"] = json!({
            "com.docker.compose.oneoff": "False",
            "com.docker.compose.project": "shop",
            "com.docker.compose.project.working_dir": "/usr",
        });
        for (container, line, expected) in [
            (&plain, "/usr/bin/docker run --rm nginx", true),
            (&plain, "docker container run --name web nginx", true),
            (&plain, "docker run nginx serve --name other", true),
            (&plain, "docker run --name other nginx", false),
            (&plain, "docker run redis web", false),
            (&plain, "docker start -a web", true),
            (&plain, "docker start -a other", false),
            (&plain, "docker wait 0123456789ab", true),
            (&plain, "docker logs -tf web", true),
            (&plain, "docker logs --follow web", true),
            (&plain, "docker logs --tail 5 web", false),
            (&plain, "docker exec other start web", false),
            (&plain, "docker compose logs web", false),
            (&plain, "docker-compose -p shop up", false),
            (&composed, "docker run nginx", false),
            (&composed, "docker-compose compose -p shop up", true),
            (&composed, "docker-compose -p other -f /usr/a.yml up", false),
            (
                &composed,
                "python3 /bin/docker-compose -f /usr/a.yml up",
                true,
            ),
            (&composed, "docker-compose -f /etc/a.yml up", false),
            (&composed, "docker-compose -p shop run web", false),
        ] {
            let (pid, words) = (
                std::process::id(),
                line.split(' ').map(str::to_owned).collect(),
            );
            let command = CommandLine { pid, words };
            assert_eq!(waits(&command, container, pid)?, expected, "{line}");
        }
        Ok(())
    }

    #[test]
    fn a_client_through_ssh_hides_its_request() {
        for (line, expected) in [("docker system dial-stdio", false), ("docker events", true)] {
            let words = line.split(' ').map(str::to_owned).collect();
            assert_eq!(shows_its_request(&CommandLine { pid: 0, words }), expected);
        }
    }
}
