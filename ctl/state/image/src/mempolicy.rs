// SPDX-License-Identifier: GPL-2.0
//! Image records of the NUMA memory policies of threads, mappings and tmpfs files.

use pmig_wire::mempolicy::MemoryPolicy;
use pmig_wire::mempolicy::PolicyMode;
use pmig_wire::mempolicy::BALANCING;
use pmig_wire::mempolicy::MAX_NODE_SET;
use pmig_wire::mempolicy::NO_NODE;
use pmig_wire::mempolicy::RELATIVE_NODES;
use pmig_wire::mempolicy::STATIC_NODES;

/// The NUMA memory policy of a thread, a mapping or a file range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePolicy {
    /// The fixed part.
    pub policy: MemoryPolicy,
    /// The node mask, encoded as [`MemoryPolicy`] describes.
    pub nodes: Vec<u8>,
}

impl NodePolicy {
    /// Returns the sort key of policies in an image: mappings first.
    pub fn key(&self) -> (u32, u64) {
        (self.policy.tid.get(), self.policy.start.get())
    }

    /// Returns why the kernel would reject the policy, if it would.
    pub fn flaw(&self) -> Option<&'static str> {
        let policy = &self.policy;
        let Some(mode) = PolicyMode::from_wire(policy.mode) else {
            return Some("unknown mode");
        };
        let binds = [PolicyMode::Bind, PolicyMode::PreferredMany].contains(&mode);
        let both = STATIC_NODES | RELATIVE_NODES;
        if policy.flags & !(both | BALANCING) != 0
            || policy.flags & both == both
            || (policy.flags & BALANCING != 0 && !binds)
            || (policy.flags != 0 && mode == PolicyMode::Local)
        {
            return Some("the flags contradict each other");
        }
        let is_empty = self.nodes.iter().all(|byte| *byte == 0);
        if self.nodes.len() > MAX_NODE_SET || is_empty != (mode == PolicyMode::Local) {
            return Some("invalid node mask");
        }
        let home = policy.home_node.get();
        let is_node = (home as usize) < MAX_NODE_SET * 8;
        if home != NO_NODE && (policy.tid.get() != 0 || !binds || !is_node) {
            return Some("invalid home node");
        }
        None
    }
}

/// The NUMA policy of a file range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RangePolicy {
    /// ID of an open file of the inode.
    pub file: u32,
    /// The policy, with its byte range.
    pub own: NodePolicy,
}
