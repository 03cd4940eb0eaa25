// SPDX-License-Identifier: GPL-2.0
//! Keeps the files that Docker and podman generate for a container's `/etc`. The destination generates its own, with its
//! addresses and name servers, and the source's engine deletes these with whatever the container has written to them.

use crate::container::failures;
use crate::container::json;
use crate::container::json::text;
use nix::fcntl::openat2;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use pmig_core::obstacle::data::HOSTS_EDITED;
use pmig_host::addresses;
use pmig_host::found::Found;
use pmig_proto::printable;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The key of each in `inspect`, and its name in `/etc`.
const FILES: [(&str, &str); 3] = [
    ("/HostsPath", "hosts"),
    ("/HostnamePath", "hostname"),
    ("/ResolvConfPath", "resolv.conf"),
];
/// Where the engines find the host's resolver, and their own settings for it.
const RESOLVER_FILES: [&str; 3] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
];
const ENGINE_FILES: [&str; 2] = ["/etc/docker/daemon.json", "/etc/containers/containers.conf"];
/// What Docker, podman, pasta and slirp4netns add by themselves.
#[rustfmt::skip]
const ENGINE_SETTINGS: [&str; 8] = [
    "127.0.0.11", "ndots:0", ".", "dns.podman", "169.254.0.1", "169.254.1.1", "10.0.2.3", "fd00::3",
];
/// What they take if the host has only name servers on loopback.
#[rustfmt::skip]
const FALLBACK_SERVERS: [&str; 4] = ["8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844"];
/// The container chooses their size, and may make them sparse.
const MAX_BYTES: u64 = 16 << 20;
/// Takes the layer, and then each path and name. With `--backup`, cp follows no symlink of the container.
const COPY_SCRIPT: &str = r#"layer=$1 status=0; shift
while [ $# != 0 ] && [ -d "$layer" ]; do
    [ ! -f "$1" ] || cp -T --backup=numbered -- "$1" "$layer/pmig-etc-$2" || status=1
    shift 2
done
exit $status"#;

/// Returns the names on each line of a hosts(5) file.
fn host_names(hosts: &str) -> impl Iterator<Item = Vec<&str>> {
    let entries = hosts.lines().filter_map(|line| line.split('#').next());
    entries.map(|entry| entry.split_whitespace().skip(1).collect())
}

/// Returns the ID of the infra container whose files a member of a pod shares.
pub(crate) fn infra_of(container: &Value) -> Option<&str> {
    let id = text(container, "/HostConfig/NetworkMode").strip_prefix("container:");
    id.filter(|_| !text(container, "/Pod").is_empty())
}

/// Returns the risks for what the generated files of `container`, whose root directory is `root`, would lose. The engine has
/// generated them for `owner`, which is that container or its [infra container](infra_of).
pub(crate) fn edits(container: &Value, owner: &Value, root: &Path) -> io::Result<Vec<Found>> {
    let read = |key: &str, path: &str| {
        let mut binds = json::mounts(container, "bind");
        match text(container, key).is_empty() || binds.any(|mount| mount["Destination"] == path) {
            true => Ok(String::new()),
            false => read_within(root, path)
                .unless_gone()
                .map(Option::unwrap_or_default),
        }
    };
    let name = added_host(container, owner, &read("/HostsPath", "/etc/hosts")?)?;
    let setting = added_resolver_setting(owner, &read("/ResolvConfPath", "/etc/resolv.conf")?)?;
    let mut edits = Vec::from_iter(name.map(|name| format!("{name} in /etc/hosts")));
    edits.extend(setting.map(|setting| format!("{setting} in /etc/resolv.conf")));
    Ok(Vec::from_iter(
        edits
            .iter()
            .map(|edit| Found::new(&HOSTS_EDITED, printable(edit))),
    ))
}

/// Reads a container's file. Its user may have mounted anything there, so that must be a regular file that all can read.
fn read_within(root: &Path, path: &str) -> io::Result<String> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let handle = File::from(openat2(File::open(root)?, path, how)?);
    let (status, mut bytes) = (handle.metadata()?, Vec::new());
    if status.is_file() && status.mode() & libc::S_IROTH != 0 {
        let file = File::open(procfs::path::own_fd(handle.as_raw_fd()))?;
        file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads a file of the host. One that is missing or closed to the caller is empty.
fn read_of_host(path: &str) -> io::Result<String> {
    let bytes = fs::read(path).unless_unreadable()?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the keyword and each value of the lines of a resolv.conf(5) file.
fn resolver_settings(file: &str) -> impl Iterator<Item = (&str, &str)> {
    file.lines().flat_map(|line| {
        let mut words = line
            .split(['#', ';'])
            .next()
            .unwrap_or_default()
            .split_whitespace();
        let keyword = words.next().unwrap_or_default();
        words.map(move |value| (keyword, value))
    })
}

/// Returns a setting in `file` that the engine has neither from the host, nor from its configuration or that of `container`.
fn added_resolver_setting(container: &Value, file: &str) -> io::Result<Option<String>> {
    let of_host = RESOLVER_FILES.map(read_of_host).into_iter();
    let of_host = of_host.collect::<io::Result<Vec<_>>>()?.join("\n");
    let mut generated = Vec::from_iter(resolver_settings(&of_host).map(|(_, value)| value));
    let is_usable = |server: &&str| {
        server
            .parse()
            .is_ok_and(|server: IpAddr| server.is_ipv4() && !server.is_loopback())
    };
    if !generated.iter().any(is_usable) {
        generated.extend(FALLBACK_SERVERS);
    }
    generated.extend(ENGINE_SETTINGS);
    // JSON and TOML have each value in quotes.
    let keys = ["Dns", "DnsOptions", "DnsSearch"].map(|key| &container["HostConfig"][key]);
    let mut configured = format!(
        "{} {}",
        serde_json::json!(keys),
        container["NetworkSettings"]
    );
    for path in ENGINE_FILES {
        configured += &read_of_host(path)?;
    }
    generated.extend(configured.split(['"', '\'']));
    // podman's name server listens on the bridge.
    let of_bridges = Vec::from_iter(
        addresses::all()?
            .iter()
            .map(|assigned| assigned.address.to_string()),
    );
    generated.extend(of_bridges.iter().map(String::as_str));
    let added = resolver_settings(file).find(|(_, value)| !generated.contains(value));
    Ok(added.map(|(keyword, value)| format!("{keyword} {value}")))
}

/// Returns a name in `hosts` that the engine of `container` does not generate. It may copy the entries of the host.
fn added_host(container: &Value, owner: &Value, hosts: &str) -> io::Result<Option<String>> {
    let of_host = read_of_host("/etc/hosts")?;
    let mut generated = Vec::from_iter(host_names(&of_host).flatten());
    let added = json::list(owner, "/HostConfig/ExtraHosts").iter();
    generated.extend(added.flat_map(|entry| text(entry, "").split([':', '=', ';'])));
    generated.extend([
        "localhost",
        "host.containers.internal",
        "host.docker.internal",
    ]);
    let is_generated = |name: &&str| generated.contains(name) || name.starts_with("ip6-");
    // The line of its own address also has its ID and its domain.
    let names_of = |inspected| ["/Name", "/Config/Hostname"].map(|key| text(inspected, key));
    let own_names = [names_of(container), names_of(owner)].concat();
    // Each member of a pod has a line with the pod's host name, or else with its own short ID.
    let is_in_pod = !text(container, "/Pod").is_empty();
    let is_id = |name: &str| name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_own = |name: &&str| own_names.contains(name) || is_in_pod && is_id(name);
    let lines = host_names(hosts).filter(|names| !names.iter().any(is_own));
    let name = lines.flatten().find(|name| !is_generated(name));
    Ok(name.map(str::to_owned))
}

/// Returns the command that does the work of [`keep`] in the user namespace of a rootless engine.
pub(crate) fn keep_command<'a>(container: &'a Value, layer: &'a str) -> Vec<&'a str> {
    let mut words = vec!["sh", "-c", COPY_SCRIPT, "sh", layer];
    for (key, name) in FILES {
        words.extend([text(container, key), name]);
    }
    words
}

/// Copies them to the top of the writable `layer` of root's `container`, unless that is set aside already.
pub(crate) fn keep(container: &Value, layer: &Path) {
    for (key, name) in FILES {
        if let Err(error) = copy(
            Path::new(text(container, key)),
            &layer.join(format!("pmig-etc-{name}")),
        )
        .unless_gone()
        {
            let owner = text(container, "/Name").trim_start_matches('/');
            failures::report(&format!(
                "cannot set aside /etc/{name} of the container {owner}: {error}"
            ));
        }
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let status = fs::metadata(from)?;
    // A user's bind mount can be anything, and a container may report no layer.
    if !status.is_file() || to.is_relative() {
        return Ok(());
    }
    if status.len() > MAX_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    // This follows no symlink of the container.
    match File::create_new(to) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => io::copy(&mut File::open(from)?, &mut created?).map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// Returns the objects of the risks of `container`, which has the `contents` as `/etc/NAME`.
    fn edits_of(container: &Value, name: &str, contents: &str) -> io::Result<Vec<String>> {
        let root = tempfile::tempdir()?;
        fs::create_dir(root.path().join("etc"))?;
        fs::write(root.path().join("etc").join(name), contents)?;
        let risks = edits(container, container, root.path())?;
        assert!(risks
            .iter()
            .all(|risk| risk.obstacle.code == "hosts-edited"));
        Ok(Vec::from_iter(risks.into_iter().map(|risk| risk.object)))
    }

    #[test]
    fn an_entry_that_no_engine_generates_is_a_risk() -> io::Result<()> {
        let container = serde_json::json!({
            "HostsPath": "/generated",
            "Config": { "Hostname": "0f0f" },
            "HostConfig": { "ExtraHosts": ["gateway:host-gateway"] },
        });
        let generated =
            "# 1 note\n127.0.0.1\tlocalhost\nff02::1 ip6-allnodes\n\n10.88.0.1 gateway\n\
            10.88.0.1 host.containers.internal host.docker.internal\n10.88.0.2 0f0f box\n";
        for (edit, expected) in [
            ("", ""),
            ("10.0.0.5 ledger", "ledger in /etc/hosts"),
            ("127.0.0.1 localhost ledger", "ledger in /etc/hosts"),
        ] {
            let edits = edits_of(&container, "hosts", &[generated, edit].concat())?;
            assert_eq!(edits.concat(), expected);
        }
        Ok(())
    }

    #[test]
    fn the_entries_of_a_pod_are_those_of_its_infra_container() -> io::Result<()> {
        let member = serde_json::json!({
            "Pod": "0a",
            "Config": { "Hostname": "inner" },
            "HostConfig": { "NetworkMode": "container:0b" },
        });
        let infra = serde_json::json!({ "Name": "0a-infra", "HostConfig": { "ExtraHosts": ["far:10.1.2.3"] } });
        assert_eq!((infra_of(&member), infra_of(&infra)), (Some("0b"), None));
        let generated =
            "10.1.2.3 far\n10.88.0.2 0a-infra\n127.0.0.1 inner box\n127.0.0.1 0123456789ab other\n";
        assert_eq!(added_host(&member, &infra, generated)?, None);
        let edited = [generated, "10.0.0.5 ledger"].concat();
        assert_eq!(
            added_host(&member, &infra, &edited)?.as_deref(),
            Some("ledger")
        );
        Ok(())
    }

    #[test]
    fn a_resolver_setting_that_no_engine_generates_is_a_risk() -> io::Result<()> {
        let container = serde_json::json!({
            "ResolvConfPath": "/generated",
            "HostConfig": { "Dns": ["198.51.100.53"], "DnsSearch": ["shop.example"] },
            "NetworkSettings": { "Networks": { "shop": { "Gateway": "10.89.0.1" } } },
        });
        let generated = read_of_host("/etc/resolv.conf")?
            + "\n# Generated by an engine\nnameserver 127.0.0.11\nnameserver 10.89.0.1\n\
            nameserver 198.51.100.53\nsearch dns.podman shop.example\noptions ndots:0\n";
        for (edit, expected) in [
            ("", ""),
            (
                "nameserver 198.51.100.5",
                "nameserver 198.51.100.5 in /etc/resolv.conf",
            ),
            (
                "search shop.example lab.example",
                "search lab.example in /etc/resolv.conf",
            ),
        ] {
            let edits = edits_of(&container, "resolv.conf", &[&generated, edit].concat())?;
            assert_eq!(edits.concat(), expected);
        }
        Ok(())
    }

    #[test]
    fn an_edit_is_kept_within_the_layer() -> io::Result<()> {
        assert_keeps(keep)?;
        assert_keeps(|container, layer| {
            pmig_sys::command::run(&keep_command(container, &layer.to_string_lossy()))
                .expect("copies");
        })
    }

    fn assert_keeps(keep: fn(&Value, &Path)) -> io::Result<()> {
        let (engine, layer) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let [edited, outside] = ["edited", "outside"].map(|name| engine.path().join(name));
        fs::write(&edited, "10.1.2.3 far")?;
        symlink(&outside, layer.path().join("pmig-etc-hostname"))?;
        keep(
            &serde_json::json!({ "HostsPath": edited, "HostnamePath": edited }),
            layer.path(),
        );
        assert_eq!(
            fs::read(layer.path().join("pmig-etc-hosts"))?,
            b"10.1.2.3 far"
        );
        assert!(!outside.exists());
        Ok(())
    }
}
