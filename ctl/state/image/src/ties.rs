// SPDX-License-Identifier: GPL-2.0
//! The image of a tree's ties.

use pmig_relay::setup::Job;
use pmig_relay::setup::RelayState;
use pmig_relay::spec::ChannelId;
use pmig_relay::spec::ChannelSpec;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;
use pmig_wire::ties::Ties;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// An open file that is relayed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayedFile {
    /// Its file ID.
    pub file: u32,
    /// Its channel. Open files of one terminal, or of one end of a pipe, have the same.
    pub channel: ChannelId,
    /// The level, name and value of each of its socket options that is set.
    pub options: Vec<((i32, i32), Vec<u8>)>,
}

/// The ties of a tree.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TiesImage {
    /// The process that has the deputy, and its process groups.
    pub job: Job,
    /// Whether a parent waits for the deputy.
    pub has_parent: bool,
    /// The leader of the session that has the relayed controlling terminal, or 0 if the proxy leads it.
    pub leader: u32,
    /// The relayed open files, sorted by file ID.
    pub files: Vec<RelayedFile>,
    /// The state of the proxy.
    pub state: RelayState,
}

impl TiesImage {
    /// Returns the empty image of a service or container. It names no job, and its host need not connect back.
    pub fn forwarded() -> Self {
        let mut image = Self::default();
        image.state.is_drained = true;
        image
    }

    /// Returns whether forwarders relay it, instead of a deputy and a proxy.
    pub fn is_forwarded(&self) -> bool {
        self.job.pid == 0
    }

    /// Returns the ties in the records of a tree. A tree without any is not decoded.
    pub fn among(records: &[u8]) -> Option<Self> {
        let all = Reader::new(records).map_while(Result::ok);
        let own = all.filter(|record| record.kind == Kind::Ties);
        let chunks = own.map(|record| Some(record.parse::<Ties>().ok()?.1));
        postcard::from_bytes(&chunks.collect::<Option<Vec<_>>>()?.concat()).ok()
    }

    /// Returns the channels.
    pub fn channels(&self) -> impl Iterator<Item = &ChannelSpec> + Clone {
        self.state.channels.iter().map(|(spec, _)| spec)
    }

    /// Indexes its open files.
    pub fn files_by_channel(&self) -> ChannelFiles<'_> {
        let mut all = Vec::from_iter(&self.files);
        all.sort_by_key(|one| one.channel);
        ChannelFiles(all)
    }
}

/// The open files of each channel.
pub struct ChannelFiles<'a>(Vec<&'a RelayedFile>);

impl<'a> ChannelFiles<'a> {
    /// Returns the open files of a channel.
    pub fn of(&self, channel: ChannelId) -> impl Iterator<Item = &'a RelayedFile> + '_ {
        let first = self.0.partition_point(|one| one.channel < channel);
        let rest = self.0[first..].iter().copied();
        rest.take_while(move |one| one.channel == channel)
    }
}

/// The ties of a tree, while they are decoded and after.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TieRecords {
    /// `None` if the tree has no ties.
    pub image: Option<TiesImage>,
    /// The chunks of an image that is not complete yet.
    pub chunks: Vec<u8>,
    /// On the source: whether the image continues a relay, so that another host is the home node.
    pub is_continued: bool,
    /// Set by the home node, if the process takes its deputy's place.
    pub place: Option<Arc<DeputyPlace>>,
    pub provided: ProvidedSockets,
}

impl TieRecords {
    /// Returns the image, if the processes have a proxy.
    pub fn of_job(&self) -> Option<&TiesImage> {
        self.image.as_ref().filter(|image| !image.is_forwarded())
    }
}

/// The sockets that the destination's agent has for a workload, by file ID. They are never encoded.
#[derive(Debug, Clone, Default)]
pub struct ProvidedSockets(pub BTreeMap<u32, Arc<OwnedFd>>);

impl PartialEq for ProvidedSockets {
    fn eq(&self, other: &Self) -> bool {
        self.0.keys().eq(other.0.keys())
    }
}

impl Eq for ProvidedSockets {}

/// What a process gets of its deputy. It is never encoded.
#[derive(Debug)]
pub struct DeputyPlace {
    /// The PID of both.
    pub pid: u32,
    /// The deputy's process group, which replaces the one that the process has led.
    pub group: u32,
    /// Whether [`Job::foreground`] has to be given the terminal.
    pub sets_foreground: bool,
    /// The open file for each file ID in [`TiesImage::files`].
    pub files: Vec<(u32, OwnedFd)>,
}

impl PartialEq for DeputyPlace {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for DeputyPlace {}
