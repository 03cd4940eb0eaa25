// SPDX-License-Identifier: GPL-2.0
//! Decides which network file systems a visitor uses directly. The home node serves the others.

use crate::engine::prelude::*;
use crate::resources::shares::probe::Probe;
use crate::resources::shares::touch::Verdict;
use crate::resources::shares::witnesses;
use crate::resources::shares::witnesses::Share;
use pmig_core::obstacle::destination::SHARE_SERVED;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use std::io;

/// Returns the shares that decide on the mount at `point`: the nearest at or above it, and those that would come with it.
fn deciding<'a>(shares: &'a [Share], point: &'a [u8]) -> impl Iterator<Item = &'a Share> {
    let above = shares.iter().filter(|share| is_below(point, &share.point));
    let below =
        (shares.iter()).filter(move |one| one.point != point && is_below(&one.point, point));
    let nearest = above.max_by_key(|share| share.point.len());
    nearest.into_iter().chain(below)
}

/// Returns what speaks against using a share directly.
fn objection(share: &Share, verdict: Option<io::Result<Verdict>>) -> Option<String> {
    Some(match verdict {
        Some(Ok(Verdict::Proven)) => return None,
        // For one that is written, the user gets `share-assumed`. Otherwise the source vouches that it is read-only.
        Some(Ok(Verdict::Assumed)) if share.is_written || share.touch.is_none() => return None,
        Some(Ok(Verdict::Assumed | Verdict::Unproven)) => {
            "the source has no proof that it is the same".into()
        }
        Some(Ok(Verdict::Differs)) => "its timestamps differ here".into(),
        Some(Err(error)) => error.to_string(),
        None => "its server does not answer here".into(),
    })
}

/// Takes the mount points that both hosts have alike. Returns those that a visitor may use, and a note for each share that fails.
pub(crate) fn shared(
    tree: &Tree,
    mut common: Vec<Vec<u8>>,
) -> io::Result<(Vec<Vec<u8>>, Vec<Found>)> {
    let (_user, mut shares) = (tree.assume_user()?, witnesses::all(tree).to_vec());
    common.sort();
    // A source before 0.14.0 says nothing of most mounts. A checkpoint has no witnesses.
    for point in common.iter().filter(|_| !tree.copied.is_checkpoint) {
        if !shares.iter().any(|share| is_below(point, &share.point)) {
            shares.push(Share {
                point: point.clone(),
                ..Share::default()
            });
        }
    }
    let shares = &shares[..];
    let mut asked = Vec::from_iter(
        common
            .iter()
            .flat_map(|point| deciding(shares, point))
            .cloned(),
    );
    asked.sort_by(|one, other| one.point.cmp(&other.point));
    asked.dedup();
    let probes = asked.iter().map(|share| {
        let own = share.clone();
        let probe = (!share.is_written).then(|| Probe::start(&share.point, move || own.compare()));
        probe.transpose()
    });
    let (mut failed, mut notes) = (Vec::new(), Vec::new());
    for (share, probe) in asked.iter().zip(probes.collect::<io::Result<Vec<_>>>()?) {
        let verdict = match probe {
            Some(probe) => probe.finish(),
            None => Some(Ok(share.compare()?)),
        };
        if let Some(reason) = objection(share, verdict) {
            let point = path_of(&share.point).display();
            notes.push(Found::new(&SHARE_SERVED, format!("{point} ({reason})")));
            failed.push(share);
        }
    }
    common.retain(|point| !deciding(shares, point).any(|share| failed.contains(&share)));
    Ok((common, notes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::process::Image;
    use crate::resources::shares::touch::Touch;
    use std::os::unix::ffi::OsStrExt;

    #[test]
    fn a_mount_is_used_only_if_all_that_comes_with_it_is_proven() -> io::Result<()> {
        let (top, mut tree) = (tempfile::tempdir()?, Tree::from(Image::empty(5)));
        let path = |name: &str| top.path().join(name).as_os_str().as_bytes().to_vec();
        for (name, is_proven) in [
            ("same", true),
            ("other", false),
            ("other/used", true),
            ("outer", true),
            ("outer/inner", false),
            ("absent", false),
        ] {
            std::fs::create_dir(top.path().join(name))?;
            let touch = Touch::one_of(&[&path(name)], libc::S_IFDIR)?;
            tree.parts.get_mut::<Vec<Share>>().push(Share {
                point: path(name),
                touch: touch.filter(|_| is_proven),
                ..Share::default()
            });
        }
        let common = [
            "same",
            "same/key",
            "other",
            "other/key",
            "other/used",
            "outer",
            "untold",
        ];
        let (direct, notes) = shared(&tree, common.map(path).to_vec())?;
        assert_eq!(direct, ["other/used", "same", "same/key"].map(path));
        let note = |name| {
            let point = top.path().join(name);
            format!(
                "{} (the source has no proof that it is the same)",
                point.display()
            )
        };
        let notes = Vec::from_iter(notes.into_iter().map(|one| one.object));
        assert_eq!(notes, ["other", "outer/inner", "untold"].map(note));
        Ok(())
    }
}
