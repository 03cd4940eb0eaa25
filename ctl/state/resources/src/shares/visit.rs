// SPDX-License-Identifier: GPL-2.0
//! Decides which network file systems a visitor uses directly: those that are proven, with the same mounts below them on both
//! hosts. The home node serves the others. An autofs map is never used, only single keys, since each may name another server.

use crate::engine::prelude::*;
use crate::shares::probe::Probe;
use crate::shares::table;
use crate::shares::touch::Verdict;
use crate::shares::witnesses;
use pmig_core::obstacle::destination::SHARE_SERVED;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_image::homefs::NetworkMount;
use pmig_image::shares::Share;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::procfs::path::THREAD_SELF;
use std::io;
use std::sync::Arc;

const NO_PROOF: &str = "the source has no proof that it is the same";

/// What the source has told.
struct Theirs {
    mounts: Vec<NetworkMount>,
    shares: Vec<Share>,
}

impl Theirs {
    /// Returns the shares that this host has, or may mount on demand. A checkpoint says nothing of them.
    fn candidates(&self, own: &[MountInfo]) -> Vec<Share> {
        let may_have = |one: &&NetworkMount| {
            let mut above = own.iter().filter(|own| is_below(&one.point, &own.point));
            above.any(|own| own.kind == "autofs" || self.mounts.contains(&table::entry(own)))
        };
        let share = |one: &NetworkMount| {
            let is_left_out = table::is_automounted(one, &self.mounts)
                || self.mounts.iter().any(|outer| one.is_submount_of(outer));
            let untold = (!is_left_out).then(|| Share {
                point: one.point.clone(),
                ..Share::default()
            });
            let told = self.shares.iter().find(|share| share.point == one.point);
            told.cloned().or(untold)
        };
        let all = self.mounts.iter().filter(|one| one.is_share());
        let mut all = Vec::from_iter(all.filter(may_have).filter_map(share));
        all.sort_by(|one, other| one.point.cmp(&other.point));
        all.dedup();
        all
    }

    /// Returns how the mounts at and below a share differ from this host's `own`.
    fn difference(
        &self,
        share: &Share,
        own: &[MountInfo],
        is_automount_point: impl Fn(&[u8]) -> io::Result<bool>,
    ) -> Option<String> {
        const OTHER: &str = "is not the same mount on both hosts";
        let own = Vec::from_iter(
            own.iter()
                .map(|one| (table::entry(one), table::is_read_only(one))),
        );
        let theirs = self.mounts.iter();
        let theirs =
            Vec::from_iter(theirs.map(|one| (one.clone(), share.read_only.contains(&one.point))));
        for (all, others) in [(&theirs, &own), (&own, &theirs)] {
            for (one, is_read_only) in all
                .iter()
                .filter(|(one, _)| is_below(&one.point, &share.point))
            {
                let outer = all.iter().filter(|(outer, _)| {
                    is_below(&outer.point, &share.point) && one.is_submount_of(outer)
                });
                let outer = outer.max_by_key(|(outer, _)| outer.point.len());
                // A mount on demand inherits the options.
                let may_come = outer.is_some_and(|(_, outer)| outer == is_read_only);
                let is_proven = one.is_share()
                    && (outer.is_some() || self.shares.iter().any(|own| own.point == one.point));
                let flaw = match others.iter().find(|(other, _)| other == one) {
                    Some((_, other)) if other != is_read_only => "is read-only on one host".into(),
                    Some(_) if is_proven => continue,
                    Some(_) => "is a mount that may differ".into(),
                    None if !may_come => OTHER.into(),
                    None => match is_automount_point(&one.point) {
                        Ok(true) => continue,
                        Ok(false) => OTHER.into(),
                        // The job may get access to it later.
                        Err(error) => format!("is mounted on one host only: {error}"),
                    },
                };
                return Some(format!("{} {flaw}", path_of(&one.point).display()));
            }
        }
        None
    }

    /// Returns what speaks against using a share directly. The calling thread must have the credentials of the processes.
    fn objection(&self, share: &Share) -> io::Result<Option<String>> {
        // For one that is written, the user gets `share-assumed`.
        let needs_no_touch = share.is_written || share.read_only.contains(&share.point);
        match witnesses::compare(share)? {
            Verdict::Proven => {}
            Verdict::Assumed if needs_no_touch => {}
            Verdict::Assumed | Verdict::Unproven => {
                return Ok(share.failure.clone().or(Some(NO_PROOF.into())))
            }
            Verdict::Differs => return Ok(Some("its timestamps differ here".into())),
        }
        // The comparison has triggered the automounter.
        let own = table::select(mountinfo::of(THREAD_SELF)?);
        Ok(self.difference(share, &own, table::is_automount_point))
    }
}

/// Takes the home node's table. Returns the mount points that a visitor may use, and a note for each share that fails.
pub(crate) fn shared(
    tree: &Tree,
    mounts: &[NetworkMount],
) -> io::Result<(Vec<Vec<u8>>, Vec<Found>)> {
    let theirs = Arc::new(Theirs {
        mounts: mounts.to_vec(),
        shares: tree.shares.to_vec(),
    });
    let asked = theirs.candidates(&mountinfo::of(THREAD_SELF)?);
    let _user = tree.assume_user()?;
    let probes = asked.iter().map(|share| {
        let (theirs, own) = (theirs.clone(), share.clone());
        let start = || Probe::start(&share.point, move || theirs.objection(&own));
        (!share.is_written).then(start).transpose()
    });
    let (mut failed, mut notes) = (Vec::new(), Vec::new());
    for (share, probe) in asked.iter().zip(probes.collect::<io::Result<Vec<_>>>()?) {
        let objection = match probe.map(Probe::finish) {
            Some(Some(answer)) => answer.unwrap_or_else(|error| Some(error.to_string())),
            Some(None) => Some("its server does not answer here".into()),
            None => theirs.objection(share)?,
        };
        if let Some(reason) = objection {
            let point = path_of(&share.point).display();
            notes.push(Found::new(&SHARE_SERVED, format!("{point} ({reason})")));
            failed.push(&share.point);
        }
    }
    // A mount brings those below it.
    let direct = asked.iter().map(|share| share.point.clone());
    let direct = direct.filter(|point| !failed.iter().any(|one| is_below(one, point)));
    Ok((direct.collect(), notes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::table::tests::table;

    /// The first mounts have shares.
    fn theirs(rows: &str, shares: usize) -> Theirs {
        let all = table::select(table(rows));
        let read_only = all.iter().filter(|one| table::is_read_only(one));
        let read_only = Vec::from_iter(read_only.map(|one| one.point.clone()));
        let share = |one: &MountInfo| Share {
            point: one.point.clone(),
            read_only: read_only.clone(),
            ..Share::default()
        };
        Theirs {
            mounts: all.iter().map(table::entry).collect(),
            shares: all.iter().take(shares).map(share).collect(),
        }
    }

    #[test]
    fn a_share_needs_the_same_mounts_below_it() {
        const OTHER: Option<&str> = Some("/d/a is not the same mount on both hosts");
        const UNPROVEN: Option<&str> = Some("/d/a is a mount that may differ");
        for (home, here, shares, expected) in [
            ("", "", 1, None),
            (" ro", " ro", 1, None),
            (" ro", "", 1, Some("/d is read-only on one host")),
            ("", " ro", 1, Some("/d is read-only on one host")),
            (
                "",
                ", /d tmpfs tmpfs",
                1,
                Some("/d is not the same mount on both hosts"),
            ),
            (", /d/a xfs /dev/sda", "", 1, OTHER),
            ("", ", /d/a xfs /dev/sda", 1, OTHER),
            (", /d/a xfs /dev/sda", ", /d/a xfs /dev/sda", 1, UNPROVEN),
            (", /d/a nfs nas:/d/a", "", 1, OTHER),
            ("", ", /d/a nfs nas:/d/a", 1, OTHER),
            (", /d/a nfs nas:/d/a", ", /d/a nfs nas:/d/a", 1, None),
            (
                ", /d/a nfs nas:/d/a ro",
                ", /d/a nfs nas:/d/a",
                1,
                Some("/d/a is read-only on one host"),
            ),
            (", /d/a nfs far:/a", ", /d/a nfs far:/a", 1, UNPROVEN),
            (", /d/a nfs far:/a", ", /d/a nfs far:/a", 2, None),
            (", /d/crossmnt nfs nas:/d/crossmnt", "", 1, None),
            (
                ", /d/crossmnt nfs nas:/d/crossmnt ro",
                "",
                1,
                Some("/d/crossmnt is not the same mount on both hosts"),
            ),
            ("", ", /d/crossmnt nfs nas:/d/crossmnt", 1, None),
            (
                "",
                ", /d/crossmnt nfs far:/a",
                1,
                Some("/d/crossmnt is not the same mount on both hosts"),
            ),
            (
                ", /d/private/a nfs nas:/d/private/a",
                "",
                1,
                Some("/d/private/a is mounted on one host only: permission denied"),
            ),
            (", /dd xfs /dev/sda", ", /e nfs far:/e", 1, None),
        ] {
            let theirs = theirs(&format!("/d nfs nas:/d{home}"), shares);
            let own = table::select(table(&format!("/d nfs nas:/d{here}")));
            let is_automount_point = |point: &[u8]| match point {
                b"/d/private/a" => Err(io::ErrorKind::PermissionDenied.into()),
                _ => Ok(point == b"/d/crossmnt"),
            };
            let found = theirs.difference(&theirs.shares[0], &own, is_automount_point);
            assert_eq!(found.as_deref(), expected, "{home:?} {here:?}");
        }
    }

    #[test]
    fn neither_a_map_nor_an_idle_key_is_a_candidate() {
        let map = "/auto autofs auto.homes indirect";
        let both = format!("{map}, /untold nfs nas:/untold");
        let rows = format!(
            "/auto/ann nfs nas:/ann, {both}, /auto/bob nfs nas:/bob, /lacking nfs nas:/lacking"
        );
        let found = theirs(&rows, 2).candidates(&table(&format!("{both}, /auto/bob nfs nas:/bob")));
        let points = Vec::from_iter(found.into_iter().map(|share| share.point));
        assert_eq!(points, ["/auto/ann", "/untold"].map(Vec::from));
    }
}
