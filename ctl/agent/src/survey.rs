// SPDX-License-Identifier: GPL-2.0
//! The result of the admission scan of running processes.

use pmig_core::obstacle::destination::CONTAINER_TOOL;
use pmig_core::obstacle::source::DIRECTORY_LOST;
use pmig_core::obstacle::source::PARENT_WAITS;
use pmig_core::obstacle::source::TIE_LISTENER;
use pmig_core::obstacle::source::VISIT_IMPOSSIBLE;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::printable;
use pmig_proto::CopyMode;
use pmig_proto::HomeMode;
use pmig_proto::MigrateOptions;
use pmig_proto::ObstacleReport;
use pmig_state::compat::facts::HostFacts;
use pmig_state::files::trees::select;
use pmig_state::image::homefs::HomefsImage;
use pmig_state::image::private_copies::InstalledFiles;
use pmig_state::image::ties::TiesImage;
use pmig_state::resources::container;
use pmig_state::resources::data::resource::workload_among;
use pmig_wire::record::Kind;
use pmig_wire::record::Reader;

/// The result of surveying running processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
}

impl Survey {
    /// Returns whether it uses a feature that the destination may lack.
    pub(crate) fn depends_on_peer(&self) -> bool {
        InstalledFiles::has_deleted(&self.records)
            || self.has_workload()
            || select::has_selected(&self.obstacles)
            || TiesImage::among(&self.records).is_some()
            || HomefsImage::among(&self.records).is_some()
            || container::codec::among(&self.records).is_some_and(|own| own.is_attached)
            || self.has(&[&DIRECTORY_LOST, &VISIT_IMPOSSIBLE])
    }

    /// Returns whether this host will forward new clients to it.
    pub(crate) fn leaves_a_port(&self) -> bool {
        self.has(&[&TIE_LISTENER]) && self.has_workload()
    }

    /// Returns the refusal of a container whose records a destination with these `facts` could not parse.
    pub(crate) fn unknown_container(&self, facts: &[u8]) -> Option<ObstacleReport> {
        let own = container::codec::among(&self.records).filter(|own| !own.is_plain_podman())?;
        let knows = HostFacts::from_bytes(facts).is_ok_and(|facts| {
            if own.engine.is_system() {
                facts.knows_system_containers
            } else if own.engine.user().is_some() || own.pod.is_some() {
                facts.knows_rootless_containers
            } else {
                facts.knows_engines
            }
        });
        (!knows).then(|| Found::new(&CONTAINER_TOOL, "its pmig is an earlier release").report())
    }

    /// Returns the number of containers in its pod, or 1.
    pub(crate) fn pod_size(&self) -> usize {
        container::codec::among(&self.records).map_or(1, |own| own.siblings.len() + 1)
    }

    fn has(&self, wanted: &[&Obstacle]) -> bool {
        let mut all = self.obstacles.iter();
        all.any(|one| wanted.iter().any(|own| own.code == one.code))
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

    /// The part of [`Self::narrow`] that the released library has.
    pub(crate) fn narrow_options(
        &self,
        options: &mut MigrateOptions,
        address: &PeerAddress,
        facts: &[u8],
    ) -> bool {
        options.without_directories |= select::is_unknown_to(facts);
        let facts = HostFacts::from_bytes(facts).ok();
        options.without_private_copies |= !facts
            .as_ref()
            .is_some_and(|facts| facts.takes_private_copies);
        options.redirects_vdso = facts
            .as_ref()
            .zip(HostFacts::lasting().ok())
            .is_some_and(|(there, here)| !here.has_vdso_of(there));
        // Behind ssh it could not connect back.
        let facts = facts.filter(|_| !address.is_by_ssh());
        let container = container::codec::among(&self.records);
        let relays = facts
            .as_ref()
            .is_some_and(|facts| facts.relay != 0 && (facts.knows_engines || container.is_none()));
        options.without_view |= !facts.as_ref().is_some_and(|facts| facts.has_view);
        options.without_homefs |= !facts.is_some_and(|facts| facts.has_homefs);
        if !relays {
            options.without_deputy = address.is_by_ssh() && options.protects_parent();
            if options.home != HomeMode::Always {
                options.home = HomeMode::Never;
            }
        }
        let has_view = HomefsImage::among(&self.records).map(|image| image.view.is_some());
        (options.without_directories && select::has_selected(&self.obstacles))
            || (!relays && TiesImage::among(&self.records).is_some())
            || (!relays && self.has(&[&PARENT_WAITS, &TIE_LISTENER]))
            || (!relays && container.is_some_and(|own| own.is_attached))
            || (options.without_private_copies && InstalledFiles::has_deleted(&self.records))
            || (options.without_homefs && has_view == Some(false))
            || (options.without_view
                && (has_view == Some(true) || self.has(&[&DIRECTORY_LOST, &VISIT_IMPOSSIBLE])))
    }
}
