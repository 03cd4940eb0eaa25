// SPDX-License-Identifier: GPL-2.0
//! Validates the `F_SETOWN` owners of open files.

use pmig_image::error::ImageError;
use pmig_image::file;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::references::unresolved;
use pmig_image::tree::Tree;
use pmig_wire::file::open;
use pmig_wire::fown::FileOwner;
use pmig_wire::fown::Owner;
use pmig_wire::fown::OWNER_SEVERAL;
use pmig_wire::record::Kind;

/// The highest signal number.
const SIGNALS: u32 = 64;

/// Checks that each open file has at most one owner record, and that it is valid.
pub(crate) fn owners(tree: &Tree) -> Result<(), ImageError> {
    let mut last = None;
    for one in &tree.owners {
        let id = one.file.get();
        if last == Some(id) {
            return Err(ImageError::Duplicate(Kind::FileOwner, id.into()));
        }
        last = Some(id);
        resolve(tree, Kind::FileOwner, id.into(), id)?;
        owner(tree, one)?;
    }
    Ok(())
}

fn owner(tree: &Tree, one: &FileOwner) -> Result<(), ImageError> {
    let (id, number) = (one.file.get(), one.number.get());
    let wrong = |reason| invalid(Kind::FileOwner, id.into(), reason);
    if one.flags.get() & !OWNER_SEVERAL != 0 {
        return wrong("unknown flags");
    }
    if one.signal.get() > SIGNALS {
        return wrong("invalid signal");
    }
    // The kernel treats -1 as "unchanged".
    if [one.uid, one.euid].contains(&u32::MAX.into()) {
        return wrong("invalid UID");
    }
    let is_process = || {
        tree.place_of(number).is_some()
            || tree.zombies.iter().any(|zombie| zombie.pid.get() == number)
    };
    let is_there = match Owner::from_wire(one.owner.get()) {
        None => return wrong("unknown owner type"),
        Some(Owner::Nobody | Owner::Outside) => true,
        Some(Owner::Thread) => is_process() || tree.numbers().any(|found| found == number),
        Some(Owner::Process | Owner::Group) => is_process(),
    };
    match is_there {
        true => Ok(()),
        false => unresolved(Kind::FileOwner, id, Kind::Thread, number),
    }
}

/// Checks that each open file flagged as having an owner has an owner record.
pub(crate) fn complete(tree: &Tree) -> Result<(), ImageError> {
    let has_owner = |of: &&file::OpenFile| of.has(open::OWNER);
    let mut owned = tree.files.iter().filter(has_owner);
    match owned.all(|of| tree.owner(of.id()).is_some()) {
        true => Ok(()),
        false => Err(ImageError::Missing(Kind::FileOwner)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::file::OpenFile;
    use pmig_image::process::Image;
    use zerocopy::FromZeros;

    #[test]
    fn owners_are_of_the_tree() {
        let mut tree = Tree::from(Image::empty(5));
        let mut file = pmig_wire::file::File::new_zeroed();
        file.id.set(1);
        file.flags.set(open::OWNER);
        tree.files.push(OpenFile {
            file,
            path: b"/x".to_vec(),
        });
        assert!(complete(&tree).is_err());
        let with = |owner: u32, number: u32, signal: u32, uid: u32| {
            let mut tree = tree.clone();
            tree.owners.push(FileOwner {
                file: 1.into(),
                flags: 0.into(),
                owner: owner.into(),
                number: number.into(),
                signal: signal.into(),
                uid: uid.into(),
                euid: 0.into(),
            });
            complete(&tree).and_then(|()| owners(&tree))
        };
        with(Owner::Process as u32, 5, 64, 1000).expect("its process");
        with(Owner::Nobody as u32, 0, 0, 0).expect("nobody");
        assert!(with(Owner::Group as u32, 6, 0, 0).is_err(), "no such group");
        assert!(with(Owner::Process as u32, 5, 65, 0).is_err(), "no signal");
        assert!(with(Owner::Process as u32, 5, 0, u32::MAX).is_err());
        assert!(with(77, 5, 0, 0).is_err());
    }
}
