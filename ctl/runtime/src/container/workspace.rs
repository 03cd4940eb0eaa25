// SPDX-License-Identifier: GPL-2.0
//! The working directory of one migration of a container. It also names what the next agent must undo if this one dies
//! before it has an undo log.

use crate::container::engine;
use crate::container::engine::Engine;
use crate::container::image::EngineKind;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::fs;
use std::fs::DirBuilder;
use std::fs::File;
use std::io;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;

/// Lines: the qualified ID of the container that is being created, then its volumes.
const CREATED: &str = "container";
/// Lines: the qualified ID of a container whose restart policy is off, then that policy.
const SUSPENDED: &str = "restart";

/// A directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct Workspace(PathBuf);

impl Workspace {
    pub(crate) fn new(directory: &Path) -> io::Result<Self> {
        let _ = fs::remove_dir_all(directory);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        Ok(Self(directory.to_owned()))
    }

    /// Returns its path for the engine's programs, which cannot follow that of [`view::on_host`].
    pub(crate) fn path(&self) -> PathBuf {
        let inside = self.0.strip_prefix(view::on_host(Path::new("/")));
        inside.map_or_else(|_| self.0.clone(), |path| Path::new("/").join(path))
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

    /// Records a restart policy, before it is switched off.
    pub(crate) fn will_suspend(
        &self,
        engine: EngineKind,
        id: &str,
        policy: &str,
    ) -> io::Result<()> {
        self.write(SUSPENDED, &[engine.qualify(id), policy.to_owned()])
    }

    fn write(&self, name: &str, lines: &[String]) -> io::Result<()> {
        let new = self.0.join(name).with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(lines.join("\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(new, self.0.join(name))?;
        File::open(&self.0)?.sync_all()
    }

    /// Undoes what was recorded.
    pub(crate) fn undo(&self) {
        undo(&self.0, &[]);
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Undoes what `directory` records, except for the containers in `claimed`. Returns false if that cannot be read.
fn undo(directory: &Path, claimed: &[String]) -> bool {
    type Undo = fn(&dyn Engine, &str, &[String]);
    let steps: [(&str, Undo); 2] = [
        (CREATED, engine::remove),
        (SUSPENDED, |engine, id, policy| {
            engine::restore_restart(engine, id, &policy.concat())
        }),
    ];
    for (name, step) in steps {
        let Ok(text) = fs::read_to_string(directory.join(name)).unless_gone() else {
            return false;
        };
        let lines: Vec<String> = text
            .iter()
            .flat_map(|text| text.lines())
            .map(str::to_owned)
            .collect();
        let Some((qualified, rest)) = lines.split_first().filter(|(id, _)| !claimed.contains(id))
        else {
            continue;
        };
        for kind in EngineKind::ALL {
            kind.id_in(qualified)
                .inspect(|id| step(kind.engine(), id, rest));
        }
    }
    true
}

/// Undoes and removes the directories that a dead agent left below `place`. Undo logs take care of the containers in
/// `claimed`.
pub fn clean_up(place: &Path, claimed: &[String]) {
    let all = fs::read_dir(place).into_iter().flatten().flatten();
    // The next agent tries the others again.
    for directory in all
        .map(|entry| entry.path())
        .filter(|one| undo(one, claimed))
    {
        let _ = fs::remove_dir_all(directory);
    }
}
