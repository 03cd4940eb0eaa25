// SPDX-License-Identifier: GPL-2.0
//! Carries the `hostname`, `hosts` and `resolv.conf` that Docker and podman generate, and that a container may edit.
//!
//! They move as they are, except for what the engine takes from the host: addresses in `hosts`, and the settings of the resolver.
//! The calling thread must see the mounts of the container.

use crate::engine::prelude::*;
use pmig_host::addresses;
use pmig_host::paths::path_of;
use pmig_host::view::is_covered;
use pmig_image::records::charge;
use pmig_image::records::parse;
use pmig_image::references::invalid;
use pmig_sys::gone::UnlessGone;
use pmig_sys::setns;
use pmig_wire::container::etc_file;
use pmig_wire::container::EtcFile;
use pmig_wire::mount::property;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::net::IpAddr;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const FILES: [(u32, &str); 3] = [
    (etc_file::HOSTNAME, "hostname"),
    (etc_file::HOSTS, "hosts"),
    (etc_file::RESOLVER, "resolv.conf"),
];
/// Where the engines find the host's resolver.
const HOST_RESOLVERS: [&str; 3] = [
    "/etc/resolv.conf",
    "/run/systemd/resolve/resolv.conf",
    "/run/NetworkManager/no-stub-resolv.conf",
];
/// Where an administrator names other servers for all containers of a host.
const ENGINE_SETTINGS: [&str; 2] = ["/etc/docker/daemon.json", "/etc/containers/containers.conf"];
/// What they take if the host has only name servers on loopback.
const FALLBACK_SERVERS: &str = "8.8.8.8 8.8.4.4 2001:4860:4860::8888 2001:4860:4860::8844";
/// The container chooses their size, and may make them sparse.
const MAX_BYTES: usize = 16 << 20;
/// Bytes per record.
const CHUNK: usize = 32 << 10;

pub(super) fn decode(
    tree: &mut Tree,
    counts: &mut ByteCounts,
    record: &Record<'_>,
) -> Result<(), ImageError> {
    charge(counts.of(Kind::EtcFile), 4 * MAX_BYTES, record)?;
    let (header, bytes) = parse::<EtcFile>(record)?;
    let which = header.which.get();
    if !(etc_file::HOSTNAME..=etc_file::HOST_RESOLVER).contains(&which) {
        return invalid(Kind::EtcFile, which.into(), "unknown file");
    }
    tree.etc_files.entry(which).or_default().extend(bytes);
    Ok(())
}

pub(super) fn encode(tree: &Tree, out: &mut Buffer) {
    for (&which, bytes) in &tree.etc_files {
        let which = which.into();
        for chunk in bytes
            .chunks(CHUNK)
            .chain(bytes.is_empty().then_some(&[][..]))
        {
            out.record(&EtcFile { which }, chunk);
        }
    }
}

/// Returns those that the container can write, with their paths in it.
fn mounted(tree: &Tree) -> impl Iterator<Item = (u32, &Path)> {
    let generated = tree.mounts.iter().filter(|mount| {
        mount.flags & property::READ_ONLY == 0
            && tree.is_generated(&mount.path)
            && !is_covered(&mount.path)
    });
    generated.filter_map(|mount| {
        let (which, _) = FILES
            .iter()
            .find(|(_, name)| path_of(&mount.from).ends_with(name))?;
        Some((*which, path_of(&mount.path)))
    })
}

/// The user of a rootless container may have mounted anything there.
fn open(tree: &Tree, path: &Path, writes: bool) -> io::Result<File> {
    let mut options = File::options();
    options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY);
    let file = tree.confined(|| options.read(true).write(writes).open(path))?;
    let status = file.metadata()?;
    match status.is_file() && status.len() <= MAX_BYTES as u64 {
        true => Ok(file),
        false => Err(io::Error::other("it is no regular file of at most 16 MiB")),
    }
}

fn read(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(MAX_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(super) fn capture(tree: &mut Tree) -> io::Result<()> {
    // Admission refuses a container whose mounts this thread has not entered.
    if tree.unsupported_mounts().next().is_some() {
        return Ok(());
    }
    let contents = |(which, path)| {
        let bytes = open(tree, path, false).and_then(|file| read(&file));
        Ok((which, bytes.map_err(at(path))?))
    };
    tree.etc_files = mounted(tree).map(contents).collect::<io::Result<_>>()?;
    if tree.etc_files.contains_key(&etc_file::RESOLVER) {
        tree.etc_files
            .insert(etc_file::HOST_RESOLVER, host_resolver()?.into());
    }
    Ok(())
}

/// Writes the files over those that this host's engine has generated. `renumbered` pairs the container's old and new addresses.
pub fn restore(tree: &Tree, renumbered: &[(IpAddr, IpAddr)]) -> io::Result<()> {
    mounted(tree)
        .try_for_each(|(which, path)| replace(tree, which, path, renumbered).map_err(at(path)))
}

fn replace(
    tree: &Tree,
    which: u32,
    path: &Path,
    renumbered: &[(IpAddr, IpAddr)],
) -> io::Result<()> {
    let Some(carried) = tree.etc_files.get(&which) else {
        return Ok(());
    };
    let locked = open(tree, path, false)?;
    // The members of a pod share it.
    locked.lock()?;
    let generated = read(&locked)?;
    let bytes = match which {
        _ if *carried == generated => return Ok(()),
        etc_file::HOSTS => {
            let of_host = setns::outside(addresses::all)?;
            let of_host = Vec::from_iter(of_host.iter().map(|assigned| assigned.address));
            &renumber_hosts(carried, &generated, renumbered, &of_host)
        }
        etc_file::RESOLVER => {
            let of_source = tree.etc_files.get(&etc_file::HOST_RESOLVER);
            let of_source = String::from_utf8_lossy(of_source.map_or(&[], Vec::as_slice));
            // Docker stops updating a file that differs from the one that it has written.
            if !is_edited([carried, &generated], [&of_source, &host_resolver()?]) {
                return Ok(());
            }
            carried
        }
        _ => carried,
    };
    if *bytes != generated {
        let file = open(tree, path, true)?;
        file.write_all_at(bytes, 0)?;
        file.set_len(bytes.len() as u64)?;
    }
    Ok(())
}

/// Returns the address and the first name on a line of hosts(5).
fn host_entry(line: &str) -> Option<(IpAddr, &str)> {
    let mut words = line.split('#').next()?.split_whitespace();
    Some((words.next()?.parse().ok()?, words.next()?))
}

/// Gives a name the address that it has in the `generated` file, if that is the container's new one, or one `of_host`.
fn renumber_hosts(
    carried: &[u8],
    generated: &[u8],
    renumbered: &[(IpAddr, IpAddr)],
    of_host: &[IpAddr],
) -> Vec<u8> {
    let generated = String::from_utf8_lossy(generated);
    let generated = Vec::from_iter(generated.lines().filter_map(host_entry));
    let renumber = |line: &[u8]| {
        let line = str::from_utf8(line).ok()?;
        let (old, name) = host_entry(line).filter(|entry| !generated.contains(entry))?;
        let own = renumbered
            .iter()
            .filter(|(own, _)| *own == old)
            .map(|(_, new)| new);
        let of_host = of_host
            .iter()
            .filter(|new| !new.is_loopback() && new.is_ipv4() == old.is_ipv4());
        let new = own
            .chain(of_host)
            .find(|new| generated.contains(&(**new, name)))?;
        let names = line
            .trim_start()
            .trim_start_matches(|letter: char| !letter.is_whitespace());
        Some(format!("{new}{names}").into_bytes())
    };
    let lines = carried.split_inclusive(|byte| *byte == b'\n');
    lines
        .flat_map(|line| renumber(line).unwrap_or_else(|| line.to_vec()))
        .collect()
}

/// Returns each value in a resolv.conf(5) file, with its keyword.
fn settings(file: &str) -> impl Iterator<Item = (&str, &str)> {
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

/// Returns the values that an engine may take from this host's resolver, separated by spaces.
fn host_resolver() -> io::Result<String> {
    let read = |paths: &[&str]| {
        let each = paths.iter().map(|path| {
            fs::read(path)
                .unless_unreadable()
                .map(Option::unwrap_or_default)
        });
        Ok(
            String::from_utf8_lossy(&each.collect::<io::Result<Vec<_>>>()?.join(&b'\n'))
                .into_owned(),
        )
    };
    let text = setns::outside(|| read(&HOST_RESOLVERS))?;
    let of_engines = setns::outside(|| read(&ENGINE_SETTINGS))?;
    let mut values = Vec::from_iter(settings(&text).map(|(_, value)| value));
    let is_usable =
        |value: &&str| matches!(value.parse(), Ok(IpAddr::V4(server)) if !server.is_loopback());
    if !values.iter().any(is_usable) {
        values.push(FALLBACK_SERVERS);
    }
    values.extend(
        of_engines
            .split('"')
            .filter(|word| word.parse::<IpAddr>().is_ok()),
    );
    Ok(values.join(" "))
}

/// Returns whether two resolv.conf `files` differ in more than the [resolvers of their `hosts`](host_resolver) explain.
fn is_edited(files: [&[u8]; 2], hosts: [&str; 2]) -> bool {
    let is_own = |(_, value): &(&str, &str)| {
        hosts[0] == hosts[1]
            || !hosts
                .iter()
                .flat_map(|host| host.split(' '))
                .any(|other| other == *value)
    };
    let [carried, generated] = files.map(String::from_utf8_lossy);
    settings(&carried)
        .filter(is_own)
        .ne(settings(&generated).filter(is_own))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::mounts::MountPoint;
    use pmig_wire::mount::MountSource;
    use pmig_wire::record::Reader;

    #[test]
    #[ignore = "needs root"]
    fn edits_replace_what_the_next_engine_generates() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let engine = format!("/var/lib/docker/containers/{}", "0f".repeat(32));
        let long = "0.0.0.0 blocked\n".repeat(CHUNK);
        let generated = "nameserver 192.0.2.1\nnameserver 192.0.2.2\n";
        let reordered = "nameserver 192.0.2.2\nnameserver 192.0.2.1\n";
        let files = [
            ("hostname", &*engine, 0, "", ""),
            ("hosts", &engine, 0, &long, &*long),
            ("resolv.conf", &engine, 0, reordered, reordered),
            (
                "hosts",
                &engine,
                property::READ_ONLY,
                "read-only",
                generated,
            ),
            ("hosts", "/etc", 0, "of the host", generated),
        ];
        let path = |index: usize| root.path().join(index.to_string());
        let mut tree = Tree {
            container: Some(Default::default()),
            ..Tree::default()
        };
        for (index, (name, directory, flags, edited, _)) in files.into_iter().enumerate() {
            fs::write(path(index), edited)?;
            tree.mounts.push(MountPoint {
                source: MountSource::Bind,
                flags,
                path: path(index).into_os_string().into_encoded_bytes(),
                from: format!("{directory}/{name}").into(),
            });
        }
        let (mut source, mut records) = (tree.clone(), Buffer::default());
        capture(&mut source)?;
        encode(&source, &mut records);
        for record in Reader::new(&records.0) {
            decode(
                &mut tree,
                &mut ByteCounts::default(),
                &record.expect("a record"),
            )
            .expect("decoded");
        }
        (0..files.len()).try_for_each(|index| fs::write(path(index), generated))?;
        restore(&tree, &[])?;
        for (index, (.., expected)) in files.into_iter().enumerate() {
            assert!(fs::read_to_string(path(index))? == expected, "{index}");
        }
        Ok(())
    }

    #[test]
    fn hosts_gets_only_the_new_addresses_of_the_container_and_its_host() {
        let address = |text: &str| text.parse().expect("an address");
        let carried = "10.1.2.3 far # moved\n172.17.0.2\tbox alias\n172.17.0.2 other\n172.17.0.1 gateway\n127.0.0.2 localhost";
        let generated = "127.0.0.1 localhost\n10.9.9.9 far\n10.0.0.5 removed\n172.18.0.1 gateway\n172.18.0.7 box\n";
        let renumbered = [(address("172.17.0.2"), address("172.18.0.7"))];
        let of_host = ["127.0.0.1", "172.18.0.1"].map(address);
        assert_eq!(
            String::from_utf8_lossy(&renumber_hosts(carried.as_ref(), generated.as_ref(), &renumbered, &of_host)),
            "10.1.2.3 far # moved\n172.18.0.7\tbox alias\n172.17.0.2 other\n172.18.0.1 gateway\n127.0.0.2 localhost"
        );
    }

    #[test]
    fn the_resolver_of_another_host_is_no_edit() {
        let (here, elsewhere) = ("10.0.0.1 10.0.0.2 here.example", "10.1.0.1 there.example");
        let generated = "# Generated\nnameserver 10.0.0.1\nnameserver 10.0.0.2\nsearch dns.podman here.example\n";
        for (source, carried, expected) in [
            (
                here,
                "nameserver 10.0.0.1\nnameserver 10.0.0.2\nsearch dns.podman here.example",
                false,
            ),
            (
                here,
                "nameserver 10.0.0.2\nsearch dns.podman here.example",
                true,
            ),
            (
                elsewhere,
                "nameserver 10.1.0.1\nsearch dns.podman there.example",
                false,
            ),
            (
                elsewhere,
                "nameserver 8.8.8.8\nsearch dns.podman there.example",
                true,
            ),
            (elsewhere, "nameserver 10.1.0.1\nsearch there.example", true),
        ] {
            assert_eq!(
                is_edited([carried, generated].map(str::as_bytes), [source, here]),
                expected,
                "{carried}"
            );
        }
    }
}
