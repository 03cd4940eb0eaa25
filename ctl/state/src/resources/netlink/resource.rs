// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for netlink sockets.

use crate::authz::demands::Violations;
use crate::authz::user::User;
use crate::capture::error::CaptureError;
use crate::codec::records::Buffer;
use crate::codec::records::ByteCounts;
use crate::image::error::ImageError;
use crate::image::tree::Tree;
use crate::resource::Capture;
use crate::resource::CaptureStage;
use crate::resource::Check;
use crate::resource::CheckStage;
use crate::resource::OpenStage;
use crate::resource::Resource;
use crate::resources::netlink;
use crate::resources::sockopt::capture::is_unprivileged_option;
use crate::restorer::error::VesselError;
use crate::restorer::fdstore::FileRestorer;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

pub(crate) struct NetlinkResource;

impl Resource for NetlinkResource {
    fn kinds(&self) -> &'static [Kind] {
        &[Kind::NetlinkSocket]
    }

    fn decode(
        &self,
        tree: &mut Tree,
        counts: &mut ByteCounts,
        record: &Record<'_>,
    ) -> Result<(), ImageError> {
        // IP, netlink and packet sockets share one limit.
        netlink::codec::take(tree, counts.of(Kind::InetSocket), record)
    }

    fn sort(&self, tree: &mut Tree) {
        tree.netlink_sockets
            .sort_by_key(netlink::image::NetlinkSocketImage::id);
    }

    fn encode(&self, tree: &Tree, out: &mut Buffer) {
        netlink::codec::encode(tree, out);
    }

    fn validate(&self, tree: &Tree) -> Result<(), ImageError> {
        netlink::codec::validate(tree)
    }

    fn authorize(&self, _: &User, tree: &Tree, found: &mut Violations) {
        let mut options = tree.netlink_sockets.iter().flat_map(|end| &end.options);
        found.add_if("a netlink socket", !options.all(is_unprivileged_option));
    }

    fn capture(
        &self,
        stage: CaptureStage,
        tree: &mut Tree,
        capture: &mut Capture<'_>,
    ) -> Result<(), CaptureError> {
        match stage {
            CaptureStage::OpenFiles => netlink::capture::describe(tree, capture.mode),
            _ => Ok(()),
        }
    }

    fn check(&self, stage: CheckStage, tree: &Tree, check: &mut Check<'_>) {
        if stage == CheckStage::Host {
            netlink::restore::check(tree, &mut check.report);
        }
    }

    fn open(&self, stage: OpenStage, restorer: &FileRestorer<'_>) -> Result<(), VesselError> {
        match stage {
            OpenStage::Channels => netlink::restore::make(restorer),
            _ => Ok(()),
        }
    }
}
