// SPDX-License-Identifier: GPL-2.0
//! Keeps a user logged in while he has jobs without a session. When his last one ends, systemd-logind removes his runtime
//! directory and all his System V and POSIX IPC objects (`RemoveIPC=`; `user_finalize()`, src/login/logind-user.c).

use crate::container::account::Account;
use crate::systemd::boot::await_start;
use crate::systemd::manager::Manager;
use crate::systemd::scope;
use crate::systemd::service::is_managed;
use pmig_host::process::CGROUPS;
use pmig_host::view;
use pmig_relay::program;
use pmig_relay::program::Spawned;
use pmig_relay::program::LAST_SYSTEM_UID;
use pmig_relay::setup::Setup;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::setns;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Mutex;
use zbus::Connection;
use zbus::OwnedObjectPath;
use zbus::Proxy;
use zbus::Variant;

/// logind makes it when it starts.
const SESSIONS: &str = "/run/systemd/sessions";
/// Has a file for each user whose manager runs without a session.
const LINGERING: &str = "/var/lib/systemd/linger";

/// Held while a session is opened, so that a user gets only one.
static OPENING: Mutex<()> = Mutex::new(());

/// The reply to `CreateSession`, whose fourth field is the FIFO.
type Created = (
    String,
    OwnedObjectPath,
    String,
    zbus::OwnedFd,
    u32,
    String,
    u32,
    bool,
);

/// Returns whether the manager of `user` outlives his sessions on this host. It then runs.
pub(crate) fn lingers(user: &Account) -> io::Result<bool> {
    let lingers = view::on_host(&Path::new(LINGERING).join(&user.name)).try_exists()?;
    // logind may still be starting it, as after a boot.
    if lingers && !Manager::User(user.uid).is_running() {
        command::run(&["systemctl", "start", &format!("user@{}.service", user.uid)])?;
    }
    Ok(lingers)
}

/// Opens a session for the user `uid`, if he has none.
pub fn hold_session(uid: u32) -> io::Result<()> {
    if uid <= LAST_SYSTEM_UID || !is_managed() {
        return Ok(());
    }
    setns::outside(|| open(uid))
}

/// Does that for the user of a file server, also for a system user if he has a runtime directory.
pub fn hold_served_session(uid: u32) -> io::Result<()> {
    match setns::outside(|| runtime_directory(uid).try_exists())? && is_managed() {
        true => setns::outside(|| open(uid)),
        false => hold_session(uid),
    }
}

/// Returns the `XDG_RUNTIME_DIR` of the user `uid`.
pub fn runtime_directory(uid: u32) -> PathBuf {
    format!("/run/user/{uid}").into()
}

/// Has logind make that directory as for a login, early in a boot too.
pub fn make_runtime_directory(uid: u32) -> io::Result<()> {
    await_start("systemd-logind.service")?;
    setns::outside(|| open(uid))?;
    await_start(&format!("user-runtime-dir@{uid}.service"))
}

fn has_session(uid: u32) -> io::Result<bool> {
    let slice = Path::new(CGROUPS).join(format!("user.slice/user-{uid}.slice"));
    for entry in fs::read_dir(slice).unless_gone()?.into_iter().flatten() {
        let path = entry?.path();
        let is_session = path
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"session-"));
        let pids = if is_session {
            fs::read_to_string(path.join("cgroup.procs")).unless_gone()?
        } else {
            None
        };
        for pid in pids
            .iter()
            .flat_map(|all| all.lines())
            .filter_map(|pid| pid.parse().ok())
        {
            if program::is_named(pid, program::SESSION)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn open(uid: u32) -> io::Result<()> {
    let _lock = OPENING.lock();
    if !Path::new(SESSIONS).try_exists()? || has_session(uid)? {
        return Ok(());
    }
    zbus::block_on(create_session(uid))
}

async fn create_session(uid: u32) -> io::Result<()> {
    let bus = Connection::system().await.map_err(io::Error::other)?;
    let logind = Proxy::new(
        &bus,
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
        "org.freedesktop.login1.Manager",
    )
    .await
    .map_err(io::Error::other)?;

    let leader = Spawned::new(program::SESSION)?;
    // logind refuses a leader that is in a session, as an agent may be.
    scope::adopt_relay(leader.pid)?;
    let create = async |class: &str| {
        let properties: &[(&str, Variant<'_>)] = &[];
        let arguments = (
            uid,
            leader.pid,
            "pmig",
            "unspecified",
            class,
            "",
            "",
            0u32,
            "",
            "",
            false,
            "",
            "",
            properties,
        );
        logind
            .call::<_, _, Created>("CreateSession", &arguments)
            .await
    };
    // The first starts no user manager, and needs systemd 256.
    let created = match create("background-light").await {
        Err(_) => create("background").await,
        created => created,
    };
    let fifo = created.map_err(io::Error::other)?.3;
    leader.set_up(&Setup::Session { uid }, &[fifo.into()])
}
