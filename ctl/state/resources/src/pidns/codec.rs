// SPDX-License-Identifier: GPL-2.0
//! Decodes, encodes, validates and looks up the TIDs, PGIDs and SIDs in PID namespaces nested below that of the root
//! process.

use pmig_image::error::ImageError;
use pmig_image::limits::MAX_THREADS;
use pmig_image::records::Buffer;
use pmig_image::references::invalid;
use pmig_image::tree::Tree;
use pmig_wire::process::InnerNumbers;
use pmig_wire::process::MAX_INNER_NUMBERS;
use pmig_wire::record::DecodeError;
use pmig_wire::record::Kind;
use pmig_wire::record::Record;
use zerocopy::IntoBytes;

pub(crate) fn take(tree: &mut Tree, record: &Record<'_>) -> Result<(), ImageError> {
    let kind = record.kind;
    let (own, tail) = record.parse::<InnerNumbers>().map_err(ImageError::Decode)?;
    let inner = InnerNumbers::list(tail);
    let inner = inner.ok_or(ImageError::Decode(DecodeError::Size(kind as u16)))?;
    let number = own.number.get();
    if inner.len() > MAX_INNER_NUMBERS || tree.inner_numbers.len() >= MAX_THREADS {
        return Err(ImageError::TooMany(kind));
    }
    match tree.inner_numbers.insert(number, inner.to_vec()) {
        None => Ok(()),
        Some(_) => Err(ImageError::Duplicate(kind, number.into())),
    }
}

pub(crate) fn encode(tree: &Tree, buffer: &mut Buffer) {
    for (number, inner) in &tree.inner_numbers {
        let number = (*number).into();
        buffer.record(&InnerNumbers { number }, inner.as_bytes());
    }
}

pub(crate) fn validate(tree: &Tree) -> Result<(), ImageError> {
    let is_number = |number: u32| (1..=i32::MAX as u32).contains(&number);
    if !tree.inner_numbers(tree.pid()).is_empty() {
        let reason = "the root process cannot be in a nested PID namespace";
        return invalid(Kind::InnerNumbers, tree.pid().into(), reason);
    }
    for (number, inner) in &tree.inner_numbers {
        let mut all = inner.iter().map(|one| one.number.get());
        if inner.is_empty() || !is_number(*number) || !all.all(is_number) {
            let reason = "invalid PID list";
            return invalid(Kind::InnerNumbers, (*number).into(), reason);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_image::process::Image;
    use pmig_wire::process::InnerNumber;

    fn inner(all: &[(u32, u32)]) -> Vec<InnerNumber> {
        let one = |(namespace, number): &(u32, u32)| InnerNumber {
            namespace: (*namespace).into(),
            number: (*number).into(),
        };
        all.iter().map(one).collect()
    }

    /// Builds a tree in which 10 is the init of a nested PID namespace, and 12 the init of one nested in that.
    fn tree() -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.inner_numbers.insert(10, inner(&[(7, 1)]));
        tree.inner_numbers.insert(11, inner(&[(7, 2)]));
        tree.inner_numbers.insert(12, inner(&[(7, 3), (8, 1)]));
        tree
    }

    #[test]
    fn pids_translate_between_nested_namespaces() {
        let tree = tree();
        assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree.clone()));
        let seen = |viewer: u32, number: u32| {
            let viewer = tree.inner_numbers(viewer);
            tree.number_for(viewer, number)
        };
        assert_eq!(
            [5, 10, 12].map(|number| seen(5, number)),
            [5, 10, 12].map(Some)
        );
        assert_eq!(
            [5, 10, 12, 0].map(|number| seen(11, number)),
            [None, Some(1), Some(3), Some(0)]
        );
        assert_eq!([11, 12].map(|number| seen(12, number)), [None, Some(1)]);
        assert_eq!(
            [7, 8, 9].map(|namespace| tree.init_of(namespace)),
            [Some(10), Some(12), None]
        );
        assert_eq!(
            [5, 10, 11, 12].map(|pid| tree.is_init(pid)),
            [false, true, false, true]
        );
    }

    #[test]
    fn invalid_pids_are_refused() {
        for (number, list) in [(0, vec![(7, 1)]), (10, vec![]), (10, vec![(7, 0)])] {
            let mut tree = Tree::from(Image::empty(5));
            tree.inner_numbers.insert(number, inner(&list));
            assert!(Tree::from_records(&tree.to_records()).is_err());
        }
    }
}
