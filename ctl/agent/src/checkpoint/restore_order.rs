// SPDX-License-Identifier: GPL-2.0
//! What the caller of a restore has asked for, and with which rights.

use crate::agent::Agent;
use crate::api::checkpoint::RestoreRequest;
use crate::shared::folder::Folder;
use pmig_host::stored_process::Process;
use pmig_image::user::User;
use pmig_net::cancel::Cancel;
use pmig_vessels::spawn_options::PreparedNamespaces;
use std::sync::Arc;

/// One checkpoint to restore.
pub(super) struct Restore<'a> {
    pub(super) agent: &'a Agent,
    pub(super) request: &'a RestoreRequest,
    pub(super) folder: Option<&'a Folder>,
    pub(super) user: Option<&'a User>,
    /// The `pmigctl` that asks.
    pub(super) caller: &'a Process,
    /// Its mount namespace, unless the job gets the host's.
    pub(super) mounts: Option<Arc<PreparedNamespaces>>,
    pub(super) cancel: &'a Cancel,
}
