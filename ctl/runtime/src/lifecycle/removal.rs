// SPDX-License-Identifier: GPL-2.0
//! Removes a container that has left, after setting its files aside.
//!
//! Except under LXC they are set aside while it is still frozen: at its exit, an engine deletes those of `--rm`, and Incus
//! unmounts them.

use crate::container::directories::Data;
use crate::container::fence;
use crate::container::image::is_kept;
use crate::container::image::EngineKind;
use crate::container::networks;
use crate::engines::Dispatch;
use crate::runtime::Entries;
use pmig_host::set_aside::Store;
use pmig_sys::setns;
use std::io;

/// The removal of a container whose processes run elsewhere, or are in a checkpoint.
#[derive(Debug)]
pub struct Removal {
    kind: EngineKind,
    id: String,
    owned: Vec<String>,
    networks: Vec<String>,
    fence: Option<String>,
    data: Data,
    store: Option<Store>,
    /// Why its files are not all set aside.
    failure: Option<io::Error>,
}

impl Removal {
    /// Sets aside the files of the container that `entries` name as leaving, if there is a `store`. After an error the
    /// container must stay frozen, because its exit may delete them.
    pub fn begin(entries: &Entries, store: Option<Store>) -> io::Result<Option<Self>> {
        let Some((qualified, _)) = &entries.left_container else {
            return Ok(None);
        };
        let (kind, id) = EngineKind::split(qualified)?;
        let (networks, owned) = networks::split(&entries.volumes);
        let (fence, owned) = fence::split(&owned);
        let data = store
            .as_ref()
            .map(|_| setns::outside(|| kind.engine().data(id, &owned)));
        let data = data.transpose()?.unwrap_or_default();
        let mut removal = Self {
            kind,
            id: id.to_owned(),
            owned,
            networks,
            fence,
            data,
            store,
            failure: None,
        };
        if removal.data.cleanup.is_some() {
            return Ok(Some(removal));
        }
        if let Err(error) = removal.set_aside() {
            // A quadlet's unit removes its container, and a relay its deputy.
            if removal.data.is_ephemeral
                || entries.departs.is_some()
                || entries.attached_to.is_some()
            {
                return Err(error);
            }
            kind.engine().forbid_restart(id)?;
            removal.failure = Some(error);
        }
        Ok(Some(removal))
    }

    /// Removes a container whose processes are dead already. After an error it remains, unable to start and without its name.
    pub fn resume(entries: &Entries, store: Option<Store>) -> io::Result<()> {
        match (Self::begin(entries, store), &entries.left_container) {
            (Err(cause), Some((qualified, _))) => {
                let (kind, id) = EngineKind::split(qualified)?;
                let (fence, owned) = fence::split(&entries.volumes);
                Err(disable((kind, id), &owned, fence.as_deref(), cause))
            }
            (begun, _) => begun?.map_or(Ok(()), Self::finish),
        }
    }

    fn set_aside(&self) -> io::Result<()> {
        let Some(store) = &self.store else {
            return Ok(());
        };
        let owner = self.kind.workload_name(&self.data.name);
        // The layer is last, so that `disable` finds it after a failure.
        self.data
            .directories
            .iter()
            .rev()
            .try_for_each(|directory| {
                let added = setns::outside(|| {
                    let found = directory.open(self.kind.user())?;
                    found.map_or(Ok(()), |candidate| {
                        store.add(&candidate, &owner, "migrated or checkpointed")
                    })
                });
                added.map_err(|error| {
                    io::Error::other(format!(
                        "cannot set aside {}: {error}",
                        directory.path.display()
                    ))
                })
            })
    }

    /// Has the engine remove the container, whose processes are dead, unless it still has files. An error says what remains.
    pub fn finish(mut self) -> io::Result<()> {
        let kept = match self.data.cleanup {
            Some(wait) => wait(&self.id).and_then(|()| self.set_aside()),
            None => self.failure.take().map_or(Ok(()), Err),
        };
        let removed = kept.and_then(|()| self.kind.engine().remove(&self.id, &self.owned));
        let removed = match removed {
            Ok(()) => fence::close(&*self.kind.engine(), self.fence.as_deref()),
            Err(cause) => Err(disable(
                (self.kind, &self.id),
                &self.owned,
                self.fence.as_deref(),
                cause,
            )),
        };
        networks::release(self.kind.engine().networks(), &self.networks);
        removed.map_err(|error| {
            io::Error::other(format!("{} {} ({error})", self.kind.label(), self.id))
        })
    }
}

/// Keeps anything from starting what remains of the container `id`, or another of its name. Returns the `cause` of that.
fn disable(
    (kind, id): (EngineKind, &str),
    owned: &[String],
    fence: Option<&str>,
    cause: io::Error,
) -> io::Error {
    // Its restore needs it as it is.
    if is_kept(owned) {
        return cause;
    }
    let engine = kind.engine();
    // Compose finds it by its labels, and a pod by its ID.
    let block = || kind.engine().data(id, &[])?.block_start(kind.user());
    match engine
        .forbid_restart(id)
        .and(engine.unmount(id))
        .and(setns::outside(block))
        .and(fence::close_over(&*engine, fence, id))
    {
        Ok(()) => cause,
        Err(error) => io::Error::other(format!("{cause}; it may start again: {error}")),
    }
}
