// SPDX-License-Identifier: GPL-2.0
//! Undoes what a [`Workspace`] records.

use crate::container::engine::Engine;
use crate::container::failures;
use crate::container::fence;
use crate::container::image::EngineKind;
use crate::container::networks;
use crate::container::replicas;
use crate::container::workspace::remove;
use crate::container::workspace::Workspace;
use crate::container::workspace::CREATED;
use crate::container::workspace::JOINED;
use crate::container::workspace::SUSPENDED;
use crate::container::workspace::SYSCTLS;
use pmig_sys::gone::UnlessGone;
use pmig_sys::stored;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

/// Removes a container where that cannot fail any more. Returns why the fence that it had replaced is not back.
pub(crate) fn remove_container(engine: &dyn Engine, id: &str, owned: &[String]) -> Option<String> {
    let (joined, owned) = networks::split(owned);
    let (fence, owned) = fence::split(&owned);
    if let Err(error) = engine.remove(id, &owned) {
        tracing::error!(%error, id, engine = engine.kind().name(), "cannot remove a stale container");
    }
    let fenced = fence::close(engine, fence.as_deref());
    networks::release(engine.networks(), &joined);
    let error = fenced.err()?;
    tracing::error!(%error, "cannot fence a container");
    Some(error.to_string())
}

/// Returns the engine of a kind.
pub(crate) type Engines<'a> = &'a dyn Fn(EngineKind) -> Box<dyn Engine>;

/// Undoes what `workspace` records. If that fails, its directory stays for the next agent.
pub(crate) fn undo(workspace: &Workspace, engines: Engines<'_>) {
    let is_undone = undo_records(&workspace.directory, &[], false, engines);
    workspace.is_kept.store(!is_undone, Ordering::Relaxed);
}

/// Undoes a record, given the ID of its container and its other lines.
type Step<'a> = dyn Fn(&dyn Engine, &str, &[String]) -> io::Result<()> + 'a;

/// Undoes what `directory` records, except for the containers in `claimed`. Returns whether that has worked. If it
/// `is_recovery`, the host may have booted since.
fn undo_records(
    directory: &Path,
    claimed: &[String],
    is_recovery: bool,
    engines: Engines<'_>,
) -> bool {
    let lines = |name: &str| {
        let text = fs::read_to_string(directory.join(name))
            .unless_gone()?
            .unwrap_or_default();
        io::Result::Ok(text.lines().map(str::to_owned).collect::<Vec<_>>())
    };
    let with = |name, step: &Step<'_>| match lines(name)?.split_first() {
        Some((qualified, rest)) if !claimed.contains(qualified) => {
            let (kind, id) = EngineKind::split(qualified)?;
            step(&*engines(kind), id, rest)
        }
        _ => Ok(()),
    };
    let work = || {
        for (path, value) in lines(SYSCTLS)?
            .iter()
            .filter_map(|line| line.split_once(' '))
        {
            fs::write(path, value)?;
        }
        // Never retried: by then these names may be those of a container that has arrived.
        with(CREATED, &|own, id, volumes| {
            if let Err(error) = replicas::withdraw(directory) {
                tracing::warn!(%error, id, "the replicas of its volumes are removed with a container");
            }
            if let Some(unfenced) = remove_container(own, id, volumes) {
                failures::report(&unfenced);
            }
            Ok(())
        })?;
        fs::remove_file(directory.join(CREATED)).unless_gone()?;
        if is_recovery {
            with(JOINED, &|engine, _, names| {
                networks::release(engine.networks(), names);
                Ok(())
            })?;
        }
        with(SUSPENDED, &|engine, id, policy| {
            engine.set_restart(id, &policy.concat())?;
            if is_recovery {
                engine.revive(id, &policy.concat())
            } else {
                Ok(())
            }
        })
    };
    let done = work().inspect_err(|error| {
        failures::report(&format!(
            "cannot undo a change to a container; the next agent tries again: {error}"
        ))
    });
    done.is_ok()
}

/// Undoes and removes the directories that a dead agent left below `place`. Undo logs take care of the containers in
/// `claimed`.
pub(crate) fn clean_up(place: &Path, claimed: &[String], engines: Engines<'_>) {
    let all = stored::entries(place).unwrap_or_else(|error| {
tracing::error!(%error, "cannot list the workspaces of containers, so the next agent undoes them");
Vec::new()
});
    for directory in all {
        // The next agent tries the others again.
        if undo_records(&directory, claimed, true, engines) {
            remove(&directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::Dispatch;

    #[test]
    fn a_failed_undo_is_reported() -> io::Result<()> {
        let (sender, reported) = std::sync::mpsc::channel();
        failures::report_to(move |text| drop(sender.send(text.to_owned())));
        let top = tempfile::tempdir()?;
        let workspace = Workspace::new(&top.path().join("work"))?;
        workspace.will_change(&[(top.path().display().to_string(), "1".to_owned())])?;
        undo(&workspace, &Dispatch::engine);
        assert!(reported
            .try_iter()
            .any(|text| text.contains("tries again: Is a directory")));
        Ok(())
    }
}
