// SPDX-License-Identifier: GPL-2.0
//! A decoded checkpoint.

use crate::api::checkpoint::Settings;
use pmig_checkpoint::error::ReadError;
use pmig_checkpoint::format::Object;
use pmig_checkpoint::reader::Checkpoint;
use pmig_compat::facts::HostFacts;
use pmig_host::stored_process::Process;
use pmig_image::process::Image;
use pmig_image::ranges;
use pmig_image::tree::Tree;
use pmig_proto::Target;
use pmig_state::checkpoint::feed;
use serde::Deserialize;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::sync::Arc;

/// The largest summary. JSON grows many times when it is parsed.
const MAX_SUMMARY: usize = 16 << 20;

/// When, where and how a checkpoint was taken. Keys are only ever added, with a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Summary {
    /// The release of pmig.
    pub release: String,
    /// The time of the freeze, in nanoseconds of `CLOCK_REALTIME`.
    pub frozen_at_ns: i64,
    /// The host.
    pub host: HostFacts,
    pub(super) target: Target,
    pub(super) process: Process,
    /// Whether the processes ended with it.
    pub stopped: bool,
    pub(super) settings: Settings,
    #[serde(default)]
    pub(super) with_data: bool,
    /// The saved files that other processes had open for writing.
    pub(super) shared_files: Vec<Vec<u8>>,
}

/// The contents of a checkpoint.
#[derive(Debug)]
pub struct Saved {
    /// Its pages.
    pub checkpoint: Arc<Checkpoint>,
    /// Its origin.
    pub summary: Summary,
    /// Its processes.
    pub tree: Tree,
}

impl Saved {
    /// Opens and verifies a full checkpoint and its increments, oldest first.
    pub fn open(chain: Vec<File>) -> Result<Self, ReadError> {
        let checkpoint = Checkpoint::open(chain)?;
        if checkpoint.description.summary.len() > MAX_SUMMARY {
            return Err(ReadError::damaged("its summary is too large"));
        }
        Ok(Self {
            summary: serde_json::from_slice(&checkpoint.description.summary)
                .map_err(ReadError::damaged)?,
            tree: feed::tree_of(&checkpoint)?,
            checkpoint: Arc::new(checkpoint),
        })
    }

    /// Returns the bytes of private memory that are saved for a process.
    pub fn memory_of(&self, image: &Image) -> u64 {
        ranges::bytes(self.checkpoint.extents(Object::memory(image.host_pid())))
    }

    /// Returns the environment with which the first process was started, as far as it is saved.
    pub fn environment(&self) -> io::Result<Vec<u8>> {
        feed::environment(&self.checkpoint, &self.tree)
    }

    /// Returns the bytes of shared memory and deleted files.
    pub fn shared_bytes(&self) -> u64 {
        feed::ghost_bytes(&self.checkpoint, &self.tree)
    }
}
