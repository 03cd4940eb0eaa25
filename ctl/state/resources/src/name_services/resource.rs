// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for the caches of name services.

use crate::engine::prelude::*;
use pmig_core::obstacle::source::NAME_CACHE;
use pmig_wire::file::open;

pub(crate) struct NameServicesResource;

impl Resource for NameServicesResource {
    /// Nothing is restored.
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {}

    fn stages(&self) -> &'static [Stage] {
        &[AdmitTree(|tree, _, found| {
            found.extend(volatile_caches(tree))
        })]
    }
}

/// A copy of such a cache would say for ever that nscd keeps it current.
fn volatile_caches(tree: &Tree) -> impl Iterator<Item = Found> + '_ {
    let deleted = tree
        .files
        .iter()
        .filter(|of| of.has(open::UNLINKED) && !of.is_writable());
    deleted
        .filter(|of| of.path.starts_with(b"/run/nscd/db") && tree.container.is_none())
        .map(|of| Found::new(&NAME_CACHE, of.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::file::OpenFile;
    use pmig_wire::file::File;
    use zerocopy::FromZeros;

    #[test]
    fn a_cache_that_nscd_has_unlinked_is_refused() {
        let mut file = File::new_zeroed();
        file.flags.set(open::READ | open::UNLINKED);
        let files = ["/run/nscd/dbAb12Cd", "/var/lib/sss/mc/passwd"].map(|path| OpenFile {
            file,
            path: path.into(),
        });
        let tree = Tree {
            files: files.into(),
            ..Tree::default()
        };
        let codes = volatile_caches(&tree).map(|found| found.obstacle.code);
        assert_eq!(Vec::from_iter(codes), ["name-cache"]);
    }
}
