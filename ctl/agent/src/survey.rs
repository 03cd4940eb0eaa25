// SPDX-License-Identifier: GPL-2.0
//! The result of the admission scan of running processes.

use pmig_core::obstacle::source::TIE_LISTENER;
use pmig_discovery::LateWrites;
use pmig_proto::printable;
use pmig_proto::CopyMode;
use pmig_proto::ObstacleReport;
use pmig_resources::container;
use pmig_resources::data::resource::workload_among;
use pmig_resources::ties::forwarding::port::Port;
use pmig_runtime::container::image::EngineKind;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;

/// The result of surveying running processes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Survey {
    /// The PID of the first process on its host, or 0 if unknown.
    pub(crate) pid: u32,
    /// Their state, as a record stream.
    pub(crate) records: Vec<u8>,
    /// The source's obstacles.
    pub(crate) obstacles: Vec<ObstacleReport>,
    /// Their resident memory in bytes, or 0 if unknown.
    pub(crate) memory_bytes: u64,
    /// Which of the offered files are copied; `None` if there are none.
    pub(crate) copies: Option<CopyMode>,
    /// Whether the records fail to form a valid tree, as happens for some refused processes.
    pub(crate) is_odd: bool,
    /// The requesting user on the source; empty for root.
    pub(crate) user: String,
    /// The surroundings of a job or of a container that its user moves, as JSON, or empty. A workload has them in its records.
    pub(crate) ports: Vec<u8>,
    /// On the source, for a service whose data goes along.
    pub(crate) late_writes: Option<LateWrites>,
    /// On the source, if it has anything to forward: the ports at which it goes on listening.
    pub(crate) forwarded_ports: Option<Vec<Port>>,
}

impl Survey {
    /// Returns whether this host will forward new clients to it.
    pub(crate) fn leaves_a_port(&self) -> bool {
        self.obstacles
            .iter()
            .any(|obstacle| obstacle.code == TIE_LISTENER.code)
            && self.has_workload()
    }

    /// Returns whether the destination fetches the log of its container apart from the archive, as it does Docker's.
    pub(crate) fn streams_log(&self) -> bool {
        container::codec::among(&self.records)
            .is_some_and(|image| image.engine == EngineKind::Docker)
    }

    /// Returns the number of containers in its pod, or 1.
    pub(crate) fn pod_size(&self) -> usize {
        container::codec::among(&self.records).map_or(1, |own| own.siblings.len() + 1)
    }

    /// Returns the name of its service or container. The admission refuses records that cannot be decoded.
    pub(crate) fn workload_name(&self) -> Option<String> {
        Some(printable(&workload_among(&self.records).ok()??.name))
    }

    pub(crate) fn has_workload(&self) -> bool {
        Reader::new(&self.records)
            .map_while(Result::ok)
            .any(|record| record.kind == Kind::Workload)
    }
}
