// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of the NUMA memory policies of threads, mappings and tmpfs files.

use pmig_image::error::ImageError;
use pmig_image::limits::MAX_VMAS;
use pmig_image::mempolicy::NodePolicy;
use pmig_image::mempolicy::RangePolicy;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::mempolicy::FilePolicy;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use pmig_wire::PAGE_SIZE;

/// Decodes a `FilePolicy` record.
pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let (one, nodes) = record.parse::<FilePolicy>().map_err(ImageError::Decode)?;
    if tree.file_policies.len() >= MAX_VMAS {
        return Err(ImageError::TooMany(record.kind));
    }
    tree.file_policies.push(RangePolicy {
        file: one.file.get(),
        own: NodePolicy {
            policy: one.policy,
            nodes: nodes.to_vec(),
        },
    });
    Ok(())
}

/// Appends the `FilePolicy` records.
pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for one in &tree.file_policies {
        let record = FilePolicy {
            file: one.file.into(),
            policy: one.own.policy,
        };
        buffer.record(&record, &one.own.nodes);
    }
}

/// Checks that the policies are valid, and their ranges page-aligned, sorted and disjoint.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let mut last = (0, 0);
    for one in &tree.file_policies {
        let id = one.file;
        let wrong = |reason| invalid(Kind::FilePolicy, id.into(), reason);
        resolve(tree, Kind::FilePolicy, id.into(), id)?;
        let (start, end) = (one.own.policy.start.get(), one.own.policy.end.get());
        if start >= end || (start | end) % PAGE_SIZE != 0 || one.own.policy.tid.get() != 0 {
            return wrong("invalid page range");
        }
        if (id, start) < last {
            return wrong("the ranges are not in order");
        }
        last = (id, end);
        if let Some(reason) = one.own.flaw() {
            return wrong(reason);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::file;
    use pmig_image::process::Image;
    use pmig_wire::file::FileKind;
    use pmig_wire::mempolicy::MemoryPolicy;
    use pmig_wire::mempolicy::PolicyMode;
    use pmig_wire::mempolicy::NO_NODE;
    use zerocopy::FromZeros;

    fn range(file: u32, start: u64, end: u64) -> RangePolicy {
        let mut policy = MemoryPolicy::new_zeroed();
        policy.start.set(start * PAGE_SIZE);
        policy.end.set(end * PAGE_SIZE);
        policy.mode = PolicyMode::Bind as u8;
        policy.home_node.set(NO_NODE);
        let nodes = vec![1];
        RangePolicy {
            file,
            own: NodePolicy { policy, nodes },
        }
    }

    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        for id in [3, 4] {
            tree.files.push(file(id, FileKind::Memfd, "/dev/zero"));
        }
        tree.file_policies = vec![range(3, 0, 4), range(3, 4, 5), range(4, 1, 2)];
        tree
    }

    #[test]
    fn policies_of_files_are_read_as_they_were_written() {
        let tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree));
    }

    #[test]
    fn invalid_records_are_refused() {
        let changes: [fn(&mut Tree); 7] = [
            |tree| tree.file_policies.swap(0, 1),
            |tree| tree.file_policies.swap(0, 2),
            |tree| tree.file_policies[2].file = 5,
            |tree| tree.file_policies[1] = range(3, 3, 5),
            |tree| tree.file_policies[1] = range(3, 5, 5),
            |tree| tree.file_policies[0].own.policy.tid.set(5),
            |tree| tree.file_policies[0].own.nodes.clear(),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = tree();
            change(&mut tree);
            assert!(validate(&tree).is_err(), "{index}");
        }
    }
}
