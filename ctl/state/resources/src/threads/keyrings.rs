// SPDX-License-Identifier: GPL-2.0
//! Session, user and persistent keyrings stay on their host. Every login and service has them, so only their keys count.
//!
//! No system call tells which session keyring a process has. That of a service has its invocation ID, and that of an application
//! container is named after its ID. A job may have that of any login of its user, and any process may have joined a named one.

use pmig_core::obstacle::source::SESSION_KEYRING;
use pmig_host::found::Found;
use pmig_host::paths::split;
use pmig_host::process::cgroup_of;
use pmig_host::view;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_runtime::systemd::service;
use pmig_sys::credentials;
use pmig_sys::credentials::FileCredentials;
use pmig_sys::credentials::Privileges;
use pmig_sys::gone::is_gone;
use pmig_sys::gone::UnlessGone;
use pmig_sys::keyring;
use pmig_sys::procfs;
use std::collections::BTreeSet;
use std::fs;
use std::io;

/// systemd puts it into the session keyring of each service.
const INVOCATION_ID: &str = "invocation_id";
/// Where it has a symlink to that ID for each unit.
const UNITS: &str = "/run/systemd/units";
/// How the names of Kerberos's keyrings begin. [`kerberos_risks`] knows who uses those.
const KERBEROS: [&str; 2] = ["_krb", "_persistent."];

/// `KEY_POS_ALL | KEY_USR_READ`, which every session keyring is created with (security/keys/process_keys.c). `add_key()` does not
/// give the second, and the kernel's own keyrings of fscrypt and AFS lack the first.
const SESSION_PERMISSIONS: u32 = 0x3f02_0000;
/// The name of a session keyring that was given none.
const ANONYMOUS: &str = "_ses";

/// Whose session keyrings count.
#[derive(Clone, Copy)]
enum Holder<'a> {
    /// A service with this invocation ID, or else a job.
    Process(Option<&'a str>),
    /// An application container with this ID.
    Container(&'a str),
    /// A system container, which has services and logins of its own. The host's services have these invocation IDs.
    System(&'a [String]),
}

impl Holder<'_> {
    /// Returns whether it may have the keyring `name`.
    fn may_have(self, name: &str) -> bool {
        // runc has the prefix `_ses.`, and crun none.
        let id = name.strip_prefix("_ses.").unwrap_or(name);
        let is_of_container = id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        match self {
            Self::Container(own) => id == own,
            _ => !(is_of_container || name.starts_with('.') || is_routine(name)),
        }
    }
}

fn is_routine(name: &str) -> bool {
    name == INVOCATION_ID
        || name.starts_with("_uid")
        || KERBEROS.iter().any(|start| name.starts_with(start))
}

/// Returns the names of the keys that the processes may have. `pid` is the first.
fn keys_of(tree: &Tree, pid: u32) -> io::Result<Vec<String>> {
    let container = tree
        .container
        .as_ref()
        .filter(|image| !image.engine.is_sandbox());
    let invocation = match container {
        Some(_) => None,
        None => invocation_id(pid)?,
    };
    let mut uids = BTreeSet::from_iter(tree.processes.iter().map(|image| image.file_user().0));
    // A program that drops its privileges keeps the keyring that systemd or the engine has made.
    uids.extend(invocation.as_ref().map(|_| 0));
    let holder = match container {
        Some(image) if image.engine.is_system() => Holder::System(&invocation_ids()?),
        Some(image) => {
            uids.insert(image.engine.user().unwrap_or(0));
            Holder::Container(&image.id)
        }
        None => Holder::Process(invocation.as_deref()),
    };
    let init = tree.first().filter(|_| matches!(holder, Holder::System(_)));
    let manager = init.map_or(0, |init| init.file_user().0);
    let mut names = Vec::new();
    for uid in uids {
        names.extend(session_keys([uid, manager], holder)?);
    }
    Ok(names)
}

/// Returns the risks for what the processes would miss.
pub(super) fn risks(tree: &Tree) -> Vec<Found> {
    let mut found = kerberos_risks(tree);
    let Some(first) = tree.first() else {
        return found;
    };
    let objects = match keys_of(tree, first.host_pid()) {
        Ok(names) => Vec::from_iter(names.iter().map(|name| format!("the key {name:?}"))),
        Err(error) => vec![format!("keys that cannot be listed ({error})")],
    };
    found.extend(
        objects
            .into_iter()
            .map(|object| Found::new(&SESSION_KEYRING, object)),
    );
    found
}

/// Returns the invocation ID of the system service that `pid` is in, in hexadecimal. A user's manager has the keyring of a login.
fn invocation_id(pid: u32) -> io::Result<Option<String>> {
    let cgroup = cgroup_of(pid)?;
    let Some(unit) = service::name_of(&cgroup).filter(|unit| !unit.starts_with("user@")) else {
        return Ok(None);
    };
    let link = format!("{UNITS}/invocation:{unit}");
    let id = fs::read_link(view::on_host(link.as_ref())).unless_gone()?;
    Ok(id.map(|id| id.to_string_lossy().into_owned()))
}

/// Returns the invocation IDs of all units of the host.
fn invocation_ids() -> io::Result<Vec<String>> {
    let mut ids = Vec::new();
    let units = fs::read_dir(view::on_host(UNITS.as_ref())).unless_gone()?;
    for entry in units.into_iter().flatten() {
        let entry = entry?;
        if entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(b"invocation:")
        {
            let id = fs::read_link(entry.path()).unless_gone()?;
            ids.extend(id.map(|id| id.to_string_lossy().into_owned()));
        }
    }
    Ok(ids)
}

/// Returns `None` for a key that is gone, revoked or expired.
fn unless_dead<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::ENOKEY | libc::EKEYREVOKED | libc::EKEYEXPIRED)
            ) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Runs `call` with the rights of `uid` alone. No capability overrides those of a key.
fn as_user<T>(uid: u32, call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let _user = credentials::assume(Some(&FileCredentials {
        uid,
        privileges: Privileges::None,
        ..FileCredentials::default()
    }))?;
    call()
}

/// Runs `call` as the owner of a keyring, or else as the service manager, which owns the invocation ID in that of any user.
fn as_either<T>(
    [owner, manager]: [u32; 2],
    call: impl Fn() -> io::Result<T>,
) -> io::Result<Option<T>> {
    let attempt = |uid| as_user(uid, || unless_dead(call()));
    attempt(owner).or_else(|_| attempt(manager))
}

/// Returns the live keys in `ring`, each with its name, or its number if only its possessor may see that.
fn keys_in(users: [u32; 2], ring: i32) -> io::Result<Vec<(i32, String)>> {
    let mut keys = Vec::new();
    for key in as_either(users, || keyring::links(ring))?.unwrap_or_default() {
        let name = as_either(users, || keyring::name(key));
        let name = name.unwrap_or_else(|_| Some(key.to_string()));
        keys.extend(name.map(|name| (key, name)));
    }
    Ok(keys)
}

/// Returns the names of the keys in those session keyrings of the first of `users` that `holder` may have, and in his user keyring if
/// they link that. The second is the service manager's.
fn session_keys(users: [u32; 2], holder: Holder<'_>) -> io::Result<Vec<String>> {
    let [uid, _] = users;
    let table = as_user(uid, || procfs::read_to_string("/proc/keys").unless_gone())?;
    let owner = uid.to_string();
    let mut names = BTreeSet::new();
    for line in table.iter().flat_map(|table| table.lines()) {
        let fields = Vec::from_iter(line.split_ascii_whitespace());
        let [serial, _, _, _, permissions, user, _, "keyring", name, ..] = fields[..] else {
            continue;
        };
        let name = name.strip_suffix(':').unwrap_or(name);
        let permissions = u32::from_str_radix(permissions, 16).map_err(io::Error::other)?;
        if user != owner
            || (permissions & SESSION_PERMISSIONS != SESSION_PERMISSIONS && name != ANONYMOUS)
            || !holder.may_have(name)
        {
            continue;
        }
        let ring = i32::from_str_radix(serial, 16).map_err(io::Error::other)?;
        let mut keys = keys_in(users, ring)?;
        let marker = keys.iter().find(|(_, name)| name == INVOCATION_ID);
        let id = marker
            .map(|(key, _)| as_either(users, || keyring::read(*key)))
            .transpose()?;
        let id =
            id.map(|id| String::from_iter(id.iter().flatten().map(|byte| format!("{byte:02x}"))));
        let is_anothers = match holder {
            Holder::Process(invocation) => id.as_deref() != invocation,
            Holder::System(of_host) => id.is_some_and(|id| of_host.contains(&id)),
            Holder::Container(_) => false,
        };
        if name == ANONYMOUS && is_anothers {
            continue;
        }
        if let Some((user_ring, _)) = keys.iter().find(|(_, name)| *name == format!("_uid.{uid}")) {
            keys.extend(keys_in(users, *user_ring)?);
        }
        names.extend(keys.into_iter().map(|(_, name)| name));
    }
    Ok(names.into_iter().filter(|name| !is_routine(name)).collect())
}

/// Returns a risk for each process that has loaded Kerberos, and has its credential cache in a keyring.
fn kerberos_risks(tree: &Tree) -> Vec<Found> {
    let is_kerberos = |path| split(path).is_some_and(|(_, name)| name.starts_with(b"libkrb5.so"));
    let libraries = tree.files.iter().filter(|file| is_kerberos(&file.path));
    let libraries = Vec::from_iter(libraries.map(|file| file.id()));
    let has_kerberos = |image: &&Image| {
        image
            .vmas
            .iter()
            .any(|vma| libraries.contains(&vma.file.get()))
    };
    let has_keyring =
        |image: &&Image| match procfs::read(procfs::path::of(image.host_tid(), "environ")) {
            Ok(environment) => environment
                .split(|byte| *byte == 0)
                .any(|variable| variable.starts_with(b"KRB5CCNAME=KEYRING:")),
            Err(error) => !is_gone(&error),
        };
    let users = tree
        .processes
        .iter()
        .filter(has_kerberos)
        .filter(has_keyring);
    users
        .map(|image| {
            Found::new(
                &SESSION_KEYRING,
                format!("the Kerberos tickets of process {}", image.host_pid()),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::file::FileKind;
    use std::io::BufRead;
    use std::io::BufReader;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn only_a_user_of_kerberos_misses_a_keyring() -> std::io::Result<()> {
        for (library, cache, expected) in [
            (
                "/lib/libkrb5.so.3.3",
                "KEYRING:persistent:7",
                "session-keyring",
            ),
            ("/lib/libkrb5.so.3.3", "FILE:/tmp/tickets", ""),
            ("/lib/libc.so.6", "KEYRING:persistent:7", ""),
        ] {
            let mut command = Command::new("sh");
            command
                .args(["-c", "echo; read line"])
                .env("KRB5CCNAME", cache);
            let mut job = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            BufReader::new(job.stdout.as_mut().expect("a pipe")).read_line(&mut String::new())?;
            let mut tree = pmig_fixtures::image(job.id());
            let id = pmig_fixtures::add_file(&mut tree, FileKind::Regular, library.as_ref(), 0);
            pmig_fixtures::add_vma(&mut tree.processes[0], 0x1000, 1, 0);
            tree.processes[0].vmas[0].file.set(id);
            assert_eq!(
                String::from_iter(
                    kerberos_risks(&tree)
                        .iter()
                        .map(|found| found.obstacle.code)
                ),
                expected
            );
            job.wait()?;
        }
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn only_keys_that_a_program_has_added_to_its_session_count() -> io::Result<()> {
        // It joins a new session keyring of the name $RING, links the user keyring, and adds a key for each argument.
        // As with systemd, the real UID owns the keyrings, and root the invocation ID.
        const SESSION: &str = "import ctypes, os, sys
call, long = ctypes.CDLL(None).syscall, ctypes.c_long
os.setresuid(int(os.environ['OWNER']), 0, 0)
assert call(250, 1, os.environb[b'RING'] or None) > 0 and call(250, 8, long(-4), long(-3)) == 0
for name in sys.argv[1:]:
    os.seteuid(0 if name == 'invocation_id' else os.getuid())
    assert call(250, 5, call(248, b'user', name.encode(), b'\\xab', long(1), long(-3)), 0x3f030000) == 0
print(flush=True)
sys.stdin.read()";
        let uid = 3_000_000 + std::process::id();
        let start = |ring: &str, keys: &[&str]| {
            let mut command = Command::new("/usr/bin/python3");
            command
                .args(["-c", SESSION])
                .args(keys)
                .env("RING", ring)
                .env("OWNER", uid.to_string());
            let mut job = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            let mut output = BufReader::new(job.stdout.as_mut().expect("a pipe"));
            assert_eq!(output.read_line(&mut String::new())?, 1);
            io::Result::Ok(job)
        };
        let mut jobs = vec![start("", &[])?, start("", &[INVOCATION_ID, "of-service"])?];
        let (job, id) = (Holder::Process(None), "c".repeat(64));
        assert_eq!(session_keys([uid, 0], job)?, [""; 0]);
        assert_eq!(
            session_keys([uid, 0], Holder::Process(Some("ab")))?,
            ["of-service"]
        );
        assert_eq!(
            session_keys([uid, 0], Holder::Process(Some("cd")))?,
            [""; 0]
        );
        assert_eq!(session_keys([uid, 0], Holder::System(&[]))?, ["of-service"]);
        assert_eq!(
            session_keys([uid, 0], Holder::System(&["ab".into()]))?,
            [""; 0]
        );
        jobs.push(start("", &["of-login"])?);
        jobs.push(start(&id, &["of-container"])?);
        assert_eq!(session_keys([uid, 0], job)?, ["of-login"]);
        jobs.push(start("a name", &["of-named"])?);
        assert_eq!(session_keys([uid, 0], job)?, ["of-login", "of-named"]);
        assert_eq!(
            session_keys([uid, 0], Holder::Container(&id))?,
            ["of-container"]
        );
        jobs.iter_mut().try_for_each(|job| job.wait().map(drop))
    }
}
