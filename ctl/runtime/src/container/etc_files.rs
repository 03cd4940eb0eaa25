// SPDX-License-Identifier: GPL-2.0
//! Keeps the files that Docker and podman generate for a container's `/etc`. The destination generates its own, with its
//! addresses and name servers, and the source's engine deletes these with whatever the container has written to them.

use crate::container::failures;
use crate::container::json;
use crate::container::json::text;
use pmig_core::obstacle::data::HOSTS_EDITED;
use pmig_host::found::Found;
use pmig_proto::printable;
use pmig_sys::gone::UnlessGone;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;

/// The key of each in `inspect`, and its name in `/etc`.
const FILES: [(&str, &str); 3] = [
    ("/HostsPath", "hosts"),
    ("/HostnamePath", "hostname"),
    ("/ResolvConfPath", "resolv.conf"),
];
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

/// Returns the risk if the `/etc/hosts` of root's `container` has an entry that its engine does not generate. An engine may copy
/// the entries of the host, and those of a pod name all its containers.
pub(crate) fn edited_hosts(container: &Value) -> io::Result<Option<Found>> {
    let mut binds = json::mounts(container, "bind");
    if binds.any(|mount| mount["Destination"] == "/etc/hosts")
        || !text(container, "/Pod").is_empty()
    {
        return Ok(None);
    }
    let read = |path: &str| {
        let mut bytes = Vec::new();
        if let Some(file) = File::open(path).unless_gone()? {
            file.take(MAX_BYTES).read_to_end(&mut bytes)?;
        }
        io::Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    let (of_host, hosts) = (read("/etc/hosts")?, read(text(container, "/HostsPath"))?);
    let mut generated = Vec::from_iter(host_names(&of_host).flatten());
    let added = json::list(container, "/HostConfig/ExtraHosts").iter();
    generated.extend(added.flat_map(|entry| text(entry, "").split([':', '=', ';'])));
    generated.extend([
        "localhost",
        "host.containers.internal",
        "host.docker.internal",
    ]);
    let is_generated = |name: &&str| generated.contains(name) || name.starts_with("ip6-");
    // The line of its own address also has its ID and its domain.
    let own_names = ["/Name", "/Config/Hostname"].map(|key| text(container, key));
    let lines =
        host_names(&hosts).filter(|names| !names.iter().any(|name| own_names.contains(name)));
    let name = lines.flatten().find(|name| !is_generated(name));
    Ok(name.map(|name| Found::new(&HOSTS_EDITED, printable(name))))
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

    #[test]
    fn an_entry_that_no_engine_generates_is_a_risk() -> io::Result<()> {
        let hosts = tempfile::NamedTempFile::new()?;
        let container = serde_json::json!({
            "HostsPath": hosts.path(),
            "Config": { "Hostname": "0f0f" },
            "HostConfig": { "ExtraHosts": ["gateway:host-gateway"] },
        });
        let generated =
            "# 1 note\n127.0.0.1\tlocalhost\nff02::1 ip6-allnodes\n\n10.88.0.1 gateway\n\
            10.88.0.1 host.containers.internal host.docker.internal\n10.88.0.2 0f0f box\n";
        for (edit, expected) in [
            ("", None),
            ("10.0.0.5 ledger", Some("ledger")),
            ("127.0.0.1 localhost ledger", Some("ledger")),
        ] {
            fs::write(&hosts, [generated, edit].concat())?;
            let risk = edited_hosts(&container)?;
            assert_eq!(
                risk.as_ref()
                    .map(|risk| (risk.obstacle.code, &*risk.object)),
                expected.map(|name| ("hosts-edited", name))
            );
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
