// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes and validates the records of Landlock domains, their rules, and the tasks and open files that use
//! them.

use pmig_image::error::ImageError;
use pmig_image::landlock::Landlock;
use pmig_image::landlock::RuleImage;
use pmig_image::limits::MAX_FILES;
use pmig_image::limits::MAX_THREADS;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::references::resolve;
use pmig_image::tree::Tree;
use pmig_wire::landlock::domain;
use pmig_wire::landlock::file;
use pmig_wire::landlock::rule;
use pmig_wire::landlock::Subject;
use pmig_wire::landlock::LOG_SUBDOMAINS_OFF;
use pmig_wire::landlock::MAX_DOMAINS;
use pmig_wire::landlock::MAX_LAYERS;
use pmig_wire::landlock::MAX_RULES;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;

/// Decodes one Landlock record.
pub(crate) fn take(all: &mut Landlock, record: &Record<'_>) -> Result<(), ImageError> {
    let taken = match record.kind {
        Kind::LandlockDomain if all.domains.len() < MAX_DOMAINS => {
            record.parse().map(|(one, _)| all.domains.push(*one))
        }
        Kind::LandlockRule if all.rules.len() < MAX_RULES => {
            RuleImage::parse(record).map(|one| all.rules.push(one))
        }
        Kind::LandlockThread if all.threads.len() < MAX_THREADS => {
            record.parse().map(|(one, _)| all.threads.push(*one))
        }
        Kind::LandlockFile if all.files.len() < MAX_FILES => {
            record.parse().map(|(one, _)| all.files.push(*one))
        }
        kind => return Err(ImageError::TooMany(kind)),
    };
    taken.map_err(ImageError::Decode)
}

/// Appends the Landlock records.
pub(crate) fn encode(all: &Landlock, buffer: &mut Buffer) {
    for one in &all.domains {
        buffer.record(one, &[]);
    }
    for one in &all.rules {
        buffer.record(&one.rule, &[one.handle.as_slice(), &one.path].concat());
    }
    for one in &all.threads {
        buffer.record(one, &[]);
    }
    for one in &all.files {
        buffer.record(one, &[]);
    }
}

/// Checks references and flags. Whether this host knows the access rights is an obstacle, not an error.
pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let all = &tree.landlock;
    // The number of layers, by ID.
    let mut depths = vec![0];
    for one in &all.domains {
        let depth = depths.get(one.parent.get() as usize).map(|depth| depth + 1);
        let is_sound = one.id.get() as usize == depths.len() && one.flags.get() & !domain::ALL == 0;
        match depth.filter(|depth| is_sound && *depth <= MAX_LAYERS) {
            Some(depth) => depths.push(depth),
            None => {
                return invalid(
                    Kind::LandlockDomain,
                    one.id.get().into(),
                    "invalid ID, parent or flags",
                )
            }
        }
    }
    for one in &all.rules {
        let id = one.rule.domain.get();
        let is_path = one.path.starts_with(b"/") && !one.path.contains(&0);
        let is_sound = match (one.has(rule::PORT), one.has(rule::LOCATED)) {
            (true, _) => u16::try_from(one.rule.object.get()).is_ok(),
            (false, true) => is_path,
            (false, false) => true,
        };
        if !is_sound || one.has(!rule::ALL) || !(1..depths.len()).contains(&(id as usize)) {
            return invalid(
                Kind::LandlockRule,
                id.into(),
                "invalid domain, object or flags",
            );
        }
        if one.rule.file.get() != 0 {
            resolve(tree, Kind::LandlockRule, id.into(), one.rule.file.get())?;
        }
    }
    let depth = |subject: &Subject| {
        let depth = depths.get(subject.domain.get() as usize).copied();
        depth.filter(|_| subject.flags.get() & !LOG_SUBDOMAINS_OFF == 0)
    };
    if let Some(one) = all.threads.iter().find(|one| depth(&one.subject).is_none()) {
        return invalid(Kind::LandlockThread, one.tid.get().into(), "unknown domain");
    }
    for one in &all.files {
        let (id, flags) = (one.file.get(), one.flags.get());
        resolve(tree, Kind::LandlockFile, id.into(), id)?;
        let layer = usize::from(one.truncate_layer.max(one.ioctl_layer));
        let has_layer =
            depth(&one.subject).is_some_and(|depth| layer < depth || flags == file::SCOPED_OWNER);
        if !has_layer || flags & !file::ALL != 0 || one.quiet.get() & !flags != 0 {
            return invalid(
                Kind::LandlockFile,
                id.into(),
                "invalid domain, layers or flags",
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_fixtures::landlock_tree;
    use pmig_wire::landlock::LandlockDomain;

    #[test]
    fn domains_are_read_as_they_were_written() {
        let tree = landlock_tree();
        assert_eq!(Tree::from_records(&tree.to_records()).as_ref(), Ok(&tree));
    }

    #[test]
    fn invalid_records_are_refused() {
        let changes: [fn(&mut Landlock); 11] = [
            |all| all.domains[0].parent.set(1),
            |all| all.domains[1].id.set(1),
            |all| {
                for id in 3..=17 {
                    let (id, parent) = (id.into(), (id - 1).into());
                    all.domains.push(LandlockDomain {
                        id,
                        parent,
                        ..all.domains[0]
                    });
                }
            },
            |all| all.rules[0].rule.domain.set(0),
            |all| all.rules[0].rule.domain.set(3),
            |all| all.rules[0].rule.file.set(4),
            |all| all.rules[0].path = b"etc".to_vec(),
            |all| all.threads[0].subject.domain.set(3),
            |all| all.files[0].subject.domain.set(0),
            |all| all.files[0].truncate_layer = 2,
            |all| all.files[0].file.set(4),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            let mut tree = landlock_tree();
            change(&mut tree.landlock);
            assert!(validate(&tree).is_err(), "{index}");
        }
    }
}
