// SPDX-License-Identifier: GPL-2.0
//! Image records of io_uring instances, their registered resources and their ring memory.

use pmig_core::ring;
use pmig_wire::io_uring::Ring;
use pmig_wire::io_uring::RingCredentials;
use pmig_wire::io_uring::RingData;
use pmig_wire::io_uring::RingGroup;
use pmig_wire::io_uring::RingMemory;
use pmig_wire::io_uring::RingPoller;
use pmig_wire::io_uring::RingSlot;
use pmig_wire::io_uring::GROUP_MAPPED;
use pmig_wire::io_uring::REGION_BUFFERS;

/// An io_uring instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingImage {
    /// The fixed part.
    pub ring: Ring,
    /// Its registered files and buffers, each kind in ascending order.
    pub slots: Vec<RingSlot>,
    /// Its provided buffer groups in ascending order, each with its buffer list.
    pub groups: Vec<(RingGroup, Vec<u8>)>,
    /// Its SQPOLL thread.
    pub poller: Option<RingPoller>,
    /// The addresses of its rings, if the program supplied the memory (`IORING_SETUP_NO_MMAP`).
    pub memory: Option<RingMemory>,
    /// The credentials under which it runs submissions.
    pub credentials: Vec<RingCredentials>,
    /// The contents of its ring memory; empty in a survey.
    pub data: Vec<(RingData, Vec<u8>)>,
}

impl From<Ring> for RingImage {
    fn from(ring: Ring) -> Self {
        Self {
            ring,
            slots: Vec::new(),
            groups: Vec::new(),
            poller: None,
            memory: None,
            credentials: Vec::new(),
            data: Vec::new(),
        }
    }
}

impl RingImage {
    /// Returns the ID of its open file.
    pub fn id(&self) -> u32 {
        self.ring.file.get()
    }

    /// Returns the IDs of its registered files and its eventfd.
    pub fn targets(&self) -> impl Iterator<Item = u32> + '_ {
        let files = self.slots.iter().map(|one| one.target.get());
        let files = files.chain([self.ring.eventfd.get()]);
        files.filter(|id| *id != 0)
    }

    /// Returns the size in bytes of the region that `data` belongs to.
    pub fn size(&self, data: &RingData) -> u64 {
        if data.region.get() != REGION_BUFFERS {
            return ring::size(&self.ring, data.region.get());
        }
        let mut groups = self.groups.iter().map(|(group, _)| group);
        let group = groups.find(|group| group.group == data.group);
        let group = group.filter(|group| group.flags.get() & GROUP_MAPPED != 0);
        group.map_or(0, ring::group_size)
    }
}
