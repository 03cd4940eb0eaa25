// SPDX-License-Identifier: GPL-2.0
//! Gives each task its own rights.
//!
//! The server acts with the credentials that come with a request. But all tasks share the kernel's caches, so for root's job
//! this host's kernel checks too, against the home node's modes and ACLs.
//! So root's job is denied what only an NFSv4 ACL allows, and names are not cached for a user's job with capabilities or
//! several IDs. Capabilities in the job's own user namespaces do not count, and a program must be readable to be executed.

use crate::client::callers::Caller;
use crate::client::callers::Subject;
use crate::client::nodes::NodeId;
use crate::client::nodes::Pin;
use crate::client::replies::reply_xattr;
use crate::client::state::Answered;
use crate::client::state::Client;
use crate::credentials::Credentials;
use crate::credentials::ALL_CAPABILITIES;
use crate::protocol::Context;
use crate::protocol::Outcome;
use crate::protocol::Request;
use fuser::Errno;
use fuser::ReplyXattr;
use std::io;

pub(super) const ACCESS_ACL: &str = "system.posix_acl_access";

/// Returns the ACL in an answer, or the error number. The kernel would fail every access with the error of a file system
/// without ACLs, or with that for a file that has just been replaced.
pub(super) fn acl_of(answer: Answered) -> Result<Vec<u8>, i32> {
    match answer.outcome {
        Outcome::Failed(libc::EOPNOTSUPP | libc::ENOENT) => Err(libc::ENODATA),
        Outcome::Failed(number) => Err(number),
        _ => Ok(answer.data),
    }
}

impl Client {
    /// Returns whether this host's kernel checks permissions.
    pub(super) fn checks_permissions(&self) -> bool {
        self.setup.user.uid == 0
    }

    /// Returns the credentials for a request, unless it has those of the job's user.
    pub(super) fn credentials_for(
        &self,
        caller: Caller,
        request: &Request,
    ) -> io::Result<Option<Credentials>> {
        let Some(can_differ) = self.impersonation.filter(|_| request.needs_credentials()) else {
            return Ok(None);
        };
        let user = &self.setup.user;
        Ok(match caller.subject {
            Subject::Opener => request
                .handle()
                .and_then(|handle| self.files.get(&handle)?.opener.clone()),
            // A restore opens the files of all tasks.
            _ if self.origin.is_none() => (can_differ && user.uid != 0).then(|| Credentials {
                user: user.clone(),
                capabilities: ALL_CAPABILITIES,
            }),
            Subject::Job => None,
            Subject::Ids(uid, gid) if !can_differ && (uid, gid) == (user.uid, user.gid) => None,
            Subject::Ids(..) | Subject::Task => Some(caller.credentials()?),
        })
    }

    /// Answers the kernel's request for the ACL of a node. For a pinned one the last known ACL does while home is away.
    pub(super) fn get_acl(&mut self, caller: Caller, id: NodeId, size: u32, reply: ReplyXattr) {
        // This saves a restore the round trip: the kernel goes on to root's capabilities, and caches nothing.
        if self.origin.is_none() && matches!(caller.subject, Subject::Ids(0, _)) {
            return reply.error(Errno::EACCES);
        }
        let known = move |client: &Self| {
            client
                .nodes
                .get(id)
                .and_then(|node| node.acl.clone())
                .ok_or(libc::ENODATA)
        };
        let pin = self.nodes.get(id).and_then(|node| node.pin);
        let is_local =
            pin.is_some_and(|pin| pin == Pin::MountPoint || self.is_away() || self.is_overdue);
        let Some(target) = self.target(id).filter(|_| !is_local) else {
            return reply_xattr(known(self), size, reply);
        };
        self.impatient.extend(pin.map(|_| caller.id));
        let sequel = move |client: &mut Self, answer| {
            let mut acl = acl_of(answer);
            if let Some(node) = client.nodes.get_mut(id).filter(|_| pin.is_some()) {
                match &acl {
                    Ok(bytes) => node.acl = Some(bytes.clone()),
                    Err(libc::ENODATA) => node.acl = None,
                    // The paths to this host's own files must not fail. The home node checks those to its files itself.
                    Err(_) => acl = known(client),
                }
            }
            reply_xattr(acl, size, reply);
        };
        let request = Request::GetXattr(target, Some(ACCESS_ACL.into()));
        self.call(caller, (request, Context::default()), &[], Box::new(sequel));
    }
}
