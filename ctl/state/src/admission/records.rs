// SPDX-License-Identifier: GPL-2.0
//! Turns the module's records of a process into obstacles with messages.

use crate::admission::socket_causes;
use pmig_core::admission;
use pmig_core::admission::Context;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Object;
use pmig_host::found::Found;
use pmig_host::namespaces::HostNamespaces;
use pmig_host::process::ProcessFacts;
use pmig_host::process::CGROUPS;
use pmig_proto::Subject;
use pmig_resources::namespaces;
use pmig_resources::process::proc_settings;
use pmig_resources::registry::stage;
use pmig_wire::file::File;
use pmig_wire::mm::Vma;
use pmig_wire::process::Namespaces;
use pmig_wire::process::Process;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use std::cell::LazyCell;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::path::Path;

/// The processes in a record stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// Their PIDs on the source host, the requested process first.
    pub host_pids: Vec<u32>,
    /// Their PIDs in their own PID namespace, in ascending order.
    own_pids: Vec<u32>,
    /// The namespaces of the first process.
    namespaces: Option<Namespaces>,
}

impl Members {
    /// Collects the processes in `records`, up to the first unreadable record.
    pub fn of(records: &[u8]) -> Self {
        let mut members = Self::default();
        for record in Reader::new(records).map_while(Result::ok) {
            if let (Kind::Process, Ok((process, _))) = (record.kind, record.parse::<Process>()) {
                members.host_pids.push(process.host_pid.get());
                members.own_pids.push(process.pid.get());
            }
            if let (Kind::Namespaces, Ok((own, _))) = (record.kind, record.parse::<Namespaces>()) {
                members.namespaces.get_or_insert(*own);
            }
        }
        members.own_pids.sort_unstable();
        members
    }

    /// Returns the name of a process for messages, or `None` for the requested process and for PID 0.
    pub fn name(&self, host_pid: u32) -> Option<String> {
        let is_first = self.host_pids.first() == Some(&host_pid);
        let is_known = host_pid != 0;
        (is_known && !is_first).then(|| format!("process {host_pid}"))
    }
}

/// Returns all obstacles in the records of a survey or a capture, refusals first.
pub fn of_records(records: &[u8], members: &Members, is_frozen: bool) -> Vec<Found> {
    let own = HostNamespaces::own();
    // Most processes are in the host's namespaces, which saves further reads.
    let is_apart = |one: Namespaces| one.pid != own.pid || one.time != own.time;
    let pids_move = |pid: &u32| namespaces::capture::has_movable_pids(*pid);
    let context = Context {
        members: &members.own_pids,
        is_frozen,
        host: Some(own.into()),
        pids_move: members.namespaces.is_some_and(is_apart)
            && members.host_pids.first().is_some_and(pids_move),
        own_pid: std::process::id(),
    };
    let mut found = find_obstacles(records, members, &context);
    if !is_frozen {
        found.extend(proc_settings::notes(&members.host_pids, records));
    }
    found
}

fn find_obstacles(records: &[u8], members: &Members, context: &Context<'_>) -> Vec<Found> {
    let names = LazyCell::new(|| Names::of(records));
    let mut found = Vec::new();
    admission::records(
        &Reader::new(records),
        context,
        &mut |pid, obstacle, object| {
            let thing = match object {
                Object::Process => None,
                object => names.of_object(pid, object),
            };
            let mut finding = match (thing, members.name(pid)) {
                (Some(thing), Some(process)) => {
                    Found::new(obstacle, format!("{thing} of {process}"))
                }
                (Some(thing), None) => Found::new(obstacle, thing),
                (None, Some(process)) => {
                    Found::new(obstacle, process).about(Some(Subject::Process(pid)))
                }
                (None, None) => Found::process(obstacle),
            };
            if let Object::Descriptor { file, .. } | Object::File { file } = object
                && let Some(cause) = socket_causes::find(records, obstacle, file)
            {
                finding.message = format!("{} is a socket with {cause}", finding.object);
            }
            found.push(finding);
        },
    );
    let name = |file| {
        names
            .of_object(0, Object::File { file })
            .unwrap_or_default()
    };
    stage!(AdmitRecords).for_each(|run| run(records, &name, &mut found));
    // Several unnamed objects may yield the same obstacle.
    let mut seen = HashSet::new();
    found.retain(|found| seen.insert((found.obstacle.code, found.object.clone())));
    found.sort_by_key(|found| !found.refuses());
    found
}

/// Returns a note if the process leaves a cgroup that limits it.
pub fn notes(process: &ProcessFacts) -> Option<Found> {
    let limit =
        limit_of(&process.cgroup).filter(|_| !matches!(process.cgroup.as_str(), "" | "/"))?;
    Some(Found::new(
        &source::CGROUP_CHANGES,
        format!("the process (limited by {limit})"),
    ))
}

/// Returns the innermost control file that limits memory, CPU time or I/O in `cgroup`. `pids.max` does not count:
/// systemd sets it for every unit.
fn limit_of(cgroup: &str) -> Option<String> {
    const FILES: [&str; 4] = ["memory.max", "memory.high", "cpu.max", "io.max"];
    let ancestors = Path::new(cgroup.trim_start_matches('/')).ancestors();
    let mut files = ancestors.flat_map(|group| FILES.map(|name| group.join(name)));
    let found = files.find(|file| {
        let value = fs::read_to_string(Path::new(CGROUPS).join(file));
        value.is_ok_and(|value| value.starts_with(|c: char| c.is_ascii_digit()))
    });
    Some(found?.display().to_string())
}

/// Display names of the objects in a record stream.
struct Names {
    files: HashMap<u32, String>,
    /// File IDs by PID and start address.
    mappings: HashMap<(u32, u64), u32>,
}

impl Names {
    fn of(records: &[u8]) -> Self {
        let mut names = Self {
            files: HashMap::new(),
            mappings: HashMap::new(),
        };
        let mut pid = 0;
        for record in Reader::new(records).map_while(Result::ok) {
            match record.kind {
                Kind::Process => {
                    if let Ok((process, _)) = record.parse::<Process>() {
                        pid = process.host_pid.get();
                    }
                }
                Kind::File => {
                    if let Ok((file, path)) = record.parse::<File>() {
                        names.files.insert(file.id.get(), printable(path));
                    }
                }
                Kind::Vma => {
                    if let Ok((vma, _)) = record.parse::<Vma>() {
                        names
                            .mappings
                            .insert((pid, vma.start.get()), vma.file.get());
                    }
                }
                _ => {}
            }
        }
        names
    }

    fn path(&self, file: u32) -> Option<&str> {
        self.files
            .get(&file)
            .map(String::as_str)
            .filter(|path| !path.is_empty())
    }

    /// Returns the name of `object`, or `None` for the process as a whole.
    fn of_object(&self, pid: u32, object: Object) -> Option<String> {
        let path = match object {
            Object::Process => return None,
            Object::File { file } => {
                return Some(
                    self.path(file)
                        .map_or_else(|| object.to_string(), str::to_owned),
                )
            }
            Object::Descriptor { file, .. } => self.path(file),
            Object::Mapping { start, .. } => self
                .mappings
                .get(&(pid, start))
                .and_then(|file| self.path(*file)),
            _ => None,
        };
        Some(match path {
            Some(path) => format!("{object} ({path})"),
            None => object.to_string(),
        })
    }
}

/// Replaces control characters, so that a path cannot inject terminal escape sequences.
fn printable(path: &[u8]) -> String {
    String::from_utf8_lossy(path)
        .chars()
        .map(|character| {
            if character.is_control() {
                '\u{fffd}'
            } else {
                character
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::file::OpenFile;
    use pmig_image::process::Image;
    use pmig_image::tree::Tree;
    use pmig_resources::codec::tree::TreeCodec;
    use pmig_wire::file::Descriptor;
    use pmig_wire::file::FileKind;
    use zerocopy::FromZeros;

    fn with_socket(path: &[u8]) -> Vec<u8> {
        let mut tree = Tree::from(Image::empty(1000));
        let mut file = File::new_zeroed();
        file.id.set(1);
        file.kind.set(FileKind::Socket as u16);
        tree.files.push(OpenFile {
            file,
            path: path.to_vec(),
        });
        let mut descriptor = Descriptor::new_zeroed();
        descriptor.fd.set(5);
        descriptor.file.set(1);
        tree.processes[0].descriptors.push(descriptor);
        tree.to_records()
    }

    fn obstacles_in(records: &[u8]) -> Vec<Found> {
        find_obstacles(records, &Members::of(records), &Context::default())
    }

    #[test]
    fn objects_have_names() {
        let found = obstacles_in(&with_socket(b"/run/\x1b[31mx"));
        assert_eq!(
            found[0].message,
            "descriptor 5 (/run/\u{fffd}[31mx) is a socket of a kind that cannot be moved yet"
        );
        let found = obstacles_in(&with_socket(b""));
        assert_eq!(found[0].object, "descriptor 5");
    }

    #[test]
    fn refusals_come_first() {
        let found = obstacles_in(&with_socket(b""));
        assert!(found[0].refuses());
        assert!(found[1..].iter().all(|found| !found.refuses()), "{found:?}");
    }

    #[test]
    fn a_refused_socket_names_its_cause() {
        use pmig_wire::unix;
        for (flags, errno, cause) in [
            (unix::property::URGENT, 0, "unread out-of-band data"),
            (0, 32, "a pending error: Broken pipe (os error 32)"),
        ] {
            let mut socket = unix::UnixSocket::new_zeroed();
            socket.file.set(1);
            socket.flags.set(flags);
            socket.error.set(errno);
            let mut records = pmig_image::records::Buffer(Vec::new());
            records.record(&socket, &[]);
            let found = obstacles_in(&[records.0, with_socket(b"")].concat());
            let message = format!("descriptor 5 is a socket with {cause}");
            assert!(
                found
                    .iter()
                    .any(|found| found.obstacle.code == "unix-state" && found.message == message),
                "{found:?}"
            );
        }
    }

    #[test]
    fn a_special_socket_has_the_cause_that_the_module_gives() {
        use pmig_wire::inet;
        let mut socket = inet::InetSocket::new_zeroed();
        socket.socket.set(1);
        socket.flags.set(inet::property::SPECIAL);
        let mut records = pmig_image::records::Buffer(Vec::new());
        records.record(&socket, &[]);
        for (id, text) in [(2, "urgent data"), (1, "corked data")] {
            records.record(&inet::SocketCause { socket: id.into() }, text.as_bytes());
        }
        let found = obstacles_in(&[records.0, with_socket(b"")].concat());
        let names_it = |found: &Found| {
            found.obstacle.code == "socket-state"
                && found.message == "descriptor 5 is a socket with corked data"
        };
        assert!(found.iter().any(names_it), "{found:?}");
    }
}
