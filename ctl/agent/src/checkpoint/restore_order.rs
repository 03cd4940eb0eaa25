// SPDX-License-Identifier: GPL-2.0
//! What the caller of a restore has asked for, and with which rights.

use crate::agent::Agent;
use crate::api::checkpoint::RestoreRequest;
use crate::migrate::group::Group;
use crate::shared::folder::Folder;
use pmig_host::stored_process::Process;
use pmig_image::user::User;
use pmig_net::cancel::Cancel;
use pmig_proto::MigrationId;
use pmig_vessels::spawn_options::PreparedNamespaces;
use std::sync::Arc;

/// One checkpoint to restore.
pub(crate) struct Restore<'a> {
    pub(crate) agent: &'a Agent,
    pub(crate) request: &'a RestoreRequest,
    pub(crate) folder: Option<&'a Folder>,
    pub(crate) user: Option<&'a User>,
    /// The `pmigctl` that asks.
    pub(crate) caller: &'a Process,
    /// Its mount namespace, unless the job gets the host's.
    pub(crate) mounts: Option<Arc<PreparedNamespaces>>,
    pub(crate) cancel: &'a Cancel,
    pub(crate) group: Option<Together<'a>>,
}

/// The part of a restore in a group that has one thaw.
#[derive(Clone, Copy)]
pub(crate) struct Together<'a> {
    pub(crate) id: MigrationId,
    pub(crate) group: &'a Group,
    pub(crate) index: usize,
    /// Whether it is created only after those at lower indexes. An engine hands out addresses in that order.
    pub(crate) takes_turn: bool,
    /// One member calls it when all are ready to be thawed.
    pub(crate) release: &'a dyn Fn(),
}
