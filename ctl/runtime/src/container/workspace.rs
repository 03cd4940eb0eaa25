// SPDX-License-Identifier: GPL-2.0
//! The working directory of one migration of a container. It also names what the next agent must undo if this one dies
//! before it has an undo log.

use crate::container::image::EngineKind;
use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use std::fs;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

/// Lines: the qualified ID of the container that is being created, then its volumes.
pub(super) const CREATED: &str = "container";
/// Lines: the qualified ID of a container whose restart policy is off, then that policy.
pub(super) const SUSPENDED: &str = "restart";
/// Lines: the engine, as an empty qualified ID, then the networks of the container that is being created.
pub(super) const JOINED: &str = "networks";
/// Lines: the path of a sysctl, a space and its value.
pub(super) const SYSCTLS: &str = "sysctls";

/// A directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct Workspace {
    pub(super) directory: PathBuf,
    pub(super) is_kept: AtomicBool,
}

impl Workspace {
    pub(crate) fn new(directory: &Path) -> io::Result<Self> {
        fs::remove_dir_all(directory).unless_gone()?;
        stored::create_private_directory(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            is_kept: AtomicBool::new(false),
        })
    }

    /// Returns its path for the engine's programs, which cannot follow that of [`view::on_host`].
    pub(crate) fn path(&self) -> PathBuf {
        let inside = self.directory.strip_prefix(view::on_host(Path::new("/")));
        inside.map_or_else(|_| self.directory.clone(), |path| Path::new("/").join(path))
    }

    /// Creates a directory for the programs of a user, who can read it. It is removed with this one.
    pub(crate) fn public(&self) -> io::Result<PathBuf> {
        let path = public_of(&self.directory);
        fs::create_dir(view::on_host(&path))?;
        fs::set_permissions(view::on_host(&path), Permissions::from_mode(0o755))?;
        Ok(path)
    }

    /// Records a container and its volumes, before they are created.
    pub(crate) fn will_create(
        &self,
        engine: EngineKind,
        id: &str,
        volumes: &[String],
    ) -> io::Result<()> {
        self.write(CREATED, &[&[engine.qualify(id)], volumes].concat())
    }

    /// Records networks for the next agent to release, before they are created.
    pub(crate) fn will_join(&self, engine: EngineKind, names: &[String]) -> io::Result<()> {
        self.write(JOINED, &[&[engine.qualify("")], names].concat())
    }

    /// Withdraws [`Self::will_create`], because that container is another's.
    pub(crate) fn has_not_created(&self) -> io::Result<()> {
        self.write(CREATED, &[])
    }

    /// Records a restart policy, before it is switched off.
    pub(crate) fn will_suspend(
        &self,
        engine: EngineKind,
        id: &str,
        policy: &str,
    ) -> io::Result<()> {
        self.write(SUSPENDED, &[engine.qualify(id), policy.to_owned()])
    }

    /// Leaves what it records to the next agent.
    pub(crate) fn keep(mut self) {
        *self.is_kept.get_mut() = true;
    }

    fn write(&self, name: &str, lines: &[String]) -> io::Result<()> {
        let (path, text) = (self.directory.join(name), lines.join("\n"));
        atomic_file::replace(&path, text.as_bytes(), 0o666, Durability::Full).map(drop)
    }

    /// Records sysctls and their values, before they are changed; none, once they have them again.
    pub(crate) fn will_change(&self, sysctls: &[(String, String)]) -> io::Result<()> {
        let lines = sysctls
            .iter()
            .map(|(path, value)| format!("{path} {}", value.trim()));
        self.write(SYSCTLS, &lines.collect::<Vec<_>>())
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if !*self.is_kept.get_mut() {
            remove(&self.directory);
        }
    }
}

/// Its name has only a part of the migration ID, which is a secret.
fn public_of(directory: &Path) -> PathBuf {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    format!("/run/pmig-engine-{name:.12}").into()
}

pub(super) fn remove(directory: &Path) {
    for path in [&view::on_host(&public_of(directory)), directory] {
        if let Err(error) = fs::remove_dir_all(path).unless_gone() {
            tracing::warn!(%error, ?path, "cannot remove the workspace of a container");
        }
    }
}
