// SPDX-License-Identifier: GPL-2.0
//! Decides which data a destination takes, and where it stages that. The workload is a peer's, and so untrusted.

use crate::disk;
use crate::mount_point;
use crate::mount_point::mount_at;
use crate::records::Workloads;
use crate::units::units;
use crate::usage;
use crate::usage::mount_of;
use nix::sys::statvfs::statvfs;
use nix::sys::statvfs::FsFlags;
use pmig_core::obstacle::data::RECALL_REFUSED;
use pmig_core::obstacle::destination::DATA_DISPLACED;
use pmig_core::obstacle::destination::DATA_IN_DOUBT;
use pmig_core::obstacle::destination::DATA_IN_USE;
use pmig_core::obstacle::destination::DATA_SHARED;
use pmig_core::obstacle::destination::DATA_UNPLACEABLE;
use pmig_core::obstacle::Obstacle;
use pmig_host::file_systems;
use pmig_host::found::Found;
use pmig_host::paths;
use pmig_host::paths::path_of;
use pmig_host::set_aside::Entry;
use pmig_host::set_aside::HOLDER;
use pmig_host::set_aside::SPARE_PERCENT;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::Role;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::manager::properties;
use pmig_runtime::systemd::manager::word;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::mountinfo::MountInfo;
use pmig_sys::setns;
use std::collections::HashMap;
use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;

/// No item is in, at or above one of these.
const RESERVED: &str =
    "/boot /dev /proc /sys /etc/pmig /etc/passwd /etc/shadow /etc/group /etc/gshadow /etc/fstab \
    /etc/machine-id /etc/ld.so.preload /run/pmig /run/systemd /var/lib/dpkg /var/lib/rpm";
/// An item may add to these, but displaces nothing in them.
const PROGRAMS: &str = "/bin /sbin /lib /lib64 /usr/bin /usr/sbin /usr/lib /usr/lib64 /usr/libexec";
/// No item is at or above one of these.
const SKELETON: &str =
    "/tmp /etc/systemd/system /usr/local /usr/share /var/cache /var/log /var/spool /var/tmp";

/// An item that the destination takes.
pub(crate) struct Accepted<'a> {
    pub(crate) item: &'a DataItem,
    pub(crate) holder: PathBuf,
    /// An earlier copy, to which only the differences are sent. A whole one is duplicated first, for [`Workloads::take_back`].
    pub(crate) basis: Option<Entry>,
}

/// Returns whether `entry` is an earlier copy of `item`, which its arrival supersedes.
pub(crate) fn is_basis(entry: &Entry, workload: &Workload, item: &DataItem) -> bool {
    // An engine gives a writable layer a new path on each visit.
    let is_same = match item.treatment {
        Treatment::Managed => entry.role == item.reason,
        _ => entry.origin == item.path,
    };
    is_same
        && entry.is_file == item.is_file
        && entry.owner == workload.name
        && entry.lineage.as_ref() == Some(&workload.lineage)
        && !entry.is_held
}

pub(crate) fn finding(obstacle: &'static Obstacle, item: &DataItem, cause: impl Display) -> Found {
    Found::at(obstacle, &item.path, cause)
}

/// Fails with the first refusal.
pub(crate) fn require_none(found: Vec<Found>) -> io::Result<()> {
    found
        .into_iter()
        .find(Found::refuses)
        .map_or(Ok(()), |refusal| {
            Err(io::Error::other(format!(
                "{}: {}",
                refusal.message, refusal.obstacle.hint
            )))
        })
}

fn nearest_ancestor(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(
        path.ancestors()
            .skip(1)
            .find(|ancestor| ancestor.is_dir())
            .ok_or(io::ErrorKind::InvalidInput)?,
    )
}

fn is_well_formed(item: &DataItem) -> bool {
    let is_plain = |path: &Path| paths::is_plain(path.as_os_str().as_bytes());
    is_plain(&item.path)
        && item
            .excluded
            .iter()
            .all(|path| !item.is_file && path.is_relative() && is_plain(&item.path.join(path)))
}

fn has_equal_copy(item: &DataItem) -> io::Result<bool> {
    let may_stay = item.treatment == Treatment::Copied || item.doubt.is_some();
    let excluded = Vec::from_iter(item.excluded.iter().cloned().chain([PathBuf::from(HOLDER)]));
    Ok(may_stay
        && item.digest.is_some()
        && disk::exists(&item.path)?
        && pmig_replica::digest(&item.path, &excluded)? == item.digest)
}

impl Workloads {
    /// Returns the destination's obstacles. It changes nothing, but finishes an earlier departure of the workload or its group.
    pub fn check(&self, workload: &Workload) -> io::Result<Vec<Found>> {
        for earlier in self.switchovers()? {
            let name = &earlier.workload.name;
            let is_related =
                *name == workload.name || workload.group.iter().any(|member| member.name == *name);
            if is_related
                && earlier.role == Role::Source
                && let Err(error) = self.recover(earlier.migration, earlier.role)
            {
                let object = format!("its paths (an earlier move is not finished: {error})");
                return Ok(vec![Found::new(&DATA_UNPLACEABLE, object)]);
            }
        }
        setns::outside(|| Ok(self.admit(workload)?.1))
    }

    /// Returns why this host, as it is now, could not take back the data of a `workload` that is about to leave.
    pub fn check_return(&self, workload: &Workload) -> io::Result<Vec<Found>> {
        setns::outside(|| {
            let (mounts, mut space, mut found) =
                (mountinfo::of("self")?, Space::default(), Vec::new());
            // What has a digest is not sent back unless it changes.
            let is_sent = |item: &&DataItem| {
                item.carrier.is_none() && item.doubt.is_none() && item.digest.is_none()
            };
            for item in workload.items.iter().filter(is_sent) {
                let (obstruction, bytes) = match item.treatment {
                    Treatment::Copied => (self.obstruction(item, &mounts)?, item.bytes),
                    _ => (None, spare_bytes(item)),
                };
                let cause = obstruction.or(space.reserve(&self.holder(item, &mounts)?, bytes)?);
                found.extend(cause.map(|cause| finding(&RECALL_REFUSED, item, cause)));
            }
            Ok(found)
        })
    }

    /// Returns the private directory from which `item` can be renamed into place.
    pub(crate) fn holder(&self, item: &DataItem, mounts: &[MountInfo]) -> io::Result<PathBuf> {
        if mount_at(mounts, item).is_some() {
            return Ok(item.path.join(HOLDER));
        }
        let parent = nearest_ancestor(&item.path)?;
        let (device, mount) = (fs::metadata(&parent)?.dev(), mount_of(mounts, &parent)?.id);
        let is_near = |path: &&Path| {
            // Adapters rename beneath the bind mounts of their engines.
            fs::metadata(path).is_ok_and(|status| status.dev() == device)
                && (item.treatment == Treatment::Managed
                    || mount_of(mounts, path).is_ok_and(|other| other.id == mount))
        };
        let state = fs::canonicalize(&self.state)?;
        Ok(match is_near(&state.as_path()) {
            true => state.join("set-aside"),
            false => parent
                .ancestors()
                .take_while(is_near)
                .last()
                .unwrap_or(&parent)
                .join(HOLDER),
        })
    }

    /// Returns why nothing can be renamed to or from the path of `item`.
    pub(crate) fn obstruction(
        &self,
        item: &DataItem,
        mounts: &[MountInfo],
    ) -> io::Result<Option<String>> {
        let path = &item.path;
        let own = match disk::status(path) {
            Err(error) if disk::is_obstructed(&error) => {
                return Ok(Some("a parent is a symlink or a file".into()))
            }
            own => own?,
        };
        let list = |paths: &'static str| paths.split(' ').map(Path::new);
        let is_related = |other: &Path| other.starts_with(path) || path.starts_with(other);
        let mount = mount_at(mounts, item);
        let parent = match mount {
            Some(_) => path.clone(),
            None => nearest_ancestor(path)?,
        };
        let mut points = mounts
            .iter()
            .filter(|other| mount.is_none_or(|own| own.point != other.point))
            .map(|other| path_of(&other.point));
        let cause = if list(RESERVED).any(is_related)
            || list(SKELETON).any(|other| other.starts_with(path))
            || (own.is_some() && list(PROGRAMS).any(is_related))
        {
            "it belongs to the operating system"
        } else if is_related(&fs::canonicalize(&self.state)?)
            || is_related(&self.fences)
            || path.iter().any(|name| name == HOLDER)
        {
            "pmig keeps its own files there"
        } else if let Some(point) = points.find(|point| point.starts_with(path)) {
            return Ok(Some(format!("{} is a mount point", point.display())));
        } else if file_systems::is_shared(&parent)? {
            "it is on a network file system"
        } else if statvfs(&parent)?.flags().contains(FsFlags::ST_RDONLY) {
            "its file system is read-only"
        } else if let Some(mount) = mount {
            return mount_point::obstruction(mount, mounts);
        } else {
            match own {
                Some(own) if !item.is_file && !own.is_dir() => "it is a symlink or a file",
                Some(own) if item.is_file && !own.is_file() && !own.is_symlink() => {
                    "it is not a regular file"
                }
                _ => return Ok(None),
            }
        };
        Ok(Some(cause.into()))
    }

    /// Returns the items that this host takes, and the obstacles.
    pub(crate) fn admit<'a>(
        &self,
        workload: &'a Workload,
    ) -> io::Result<(Vec<Accepted<'a>>, Vec<Found>)> {
        units(workload).try_for_each(|(unit, _)| Fence::new(&self.fences, unit).map(drop))?;
        let (mounts, mut entries, switchovers) = (
            mountinfo::of("self")?,
            self.store().entries()?,
            self.switchovers()?,
        );
        entries.retain(|entry| entry.path.is_dir());
        // The last is preferred, and an incomplete one needs no spare.
        entries.sort_by_key(|entry| entry.is_partial);
        let (mut accepted, mut found) = (Vec::<Accepted<'a>>::new(), Vec::new());
        if let Some(earlier) = switchovers
            .iter()
            .find(|other| other.workload.name == workload.name)
        {
            let object = format!(
                "{} (migration {:.12} is not settled)",
                workload.name,
                earlier.migration.to_string()
            );
            return Ok((accepted, vec![Found::new(&DATA_IN_USE, object)]));
        }
        for item in &workload.items {
            // Its carrier places it. With a doubt of its own, it is shared or refused like any other.
            if item.carrier.is_some() && item.doubt.is_none() {
                continue;
            }
            let is_managed = item.treatment == Treatment::Managed;
            let collides = |other: &Accepted<'_>| !is_managed && usage::overlap(item, other.item);
            // What another migration may yet take away cannot be shared either.
            let rival = switchovers.iter().find(|other| {
                other
                    .placements
                    .iter()
                    .any(|placement| !is_managed && usage::overlap(item, &placement.item))
            });
            if !is_well_formed(item) || accepted.iter().any(collides) {
                found.push(finding(&DATA_UNPLACEABLE, item, "the path is invalid"));
            } else if let Some(rival) = rival {
                found.push(finding(
                    &DATA_IN_USE,
                    item,
                    format!("migrating with {}", rival.workload.name),
                ));
            } else if has_equal_copy(item)? {
                found.push(finding(&DATA_SHARED, item, ""));
            } else if let Some(doubt) = &item.doubt {
                found.push(finding(&DATA_IN_DOUBT, item, doubt));
            } else if let Some(cause) = (!is_managed)
                .then(|| self.obstruction(item, &mounts))
                .transpose()?
                .flatten()
            {
                found.push(finding(&DATA_UNPLACEABLE, item, cause));
            } else {
                let holder = self.holder(item, &mounts)?;
                let basis = entries
                    .iter()
                    .rposition(|entry| {
                        is_basis(entry, workload, item) && entry.path.parent() == Some(&holder)
                    })
                    .map(|index| entries.remove(index));
                accepted.push(Accepted {
                    item,
                    holder,
                    basis,
                });
            }
        }
        found.extend(lack_of_space(&accepted)?);
        found.extend(self.displacements(workload, accepted.iter().map(|accepted| accepted.item))?);
        Ok((accepted, found))
    }

    /// Returns for each of `items` that this host has itself whether that can be set aside.
    pub(crate) fn displacements<'a>(
        &self,
        workload: &Workload,
        items: impl Iterator<Item = &'a DataItem>,
    ) -> io::Result<Vec<Found>> {
        if let (Some(unit), false) = (
            self.live_unit(workload),
            self.shares_arriving_unit(workload)?,
        ) {
            let state = properties(Some(unit), "ActiveState")?;
            if !matches!(
                word(&state, "ActiveState"),
                "inactive" | "failed" | "deactivating"
            ) {
                return Ok(vec![Found::new(&DATA_IN_USE, unit)]);
            }
        }
        let mut own = Vec::new();
        for item in items.filter(|item| item.treatment != Treatment::Managed) {
            own.extend(disk::exists(&item.path)?.then_some(item));
        }
        let (users, neighbours) = (usage::users(&own)?, self.neighbours(workload)?);
        let judge =
            |item: &DataItem| match (usage::claimant(&neighbours, item), users.get(&item.path)) {
                (Some(other), _) => finding(
                    &DATA_IN_USE,
                    item,
                    format!(
                        "data of {0}, until `pmigctl set-aside --forget {0}`",
                        other.name
                    ),
                ),
                (None, Some(user)) => finding(&DATA_IN_USE, item, user),
                (None, None) => finding(&DATA_DISPLACED, item, ""),
            };
        Ok(own.into_iter().map(judge).collect())
    }
}

/// The bytes that a return needs beside the whole copy that the workload has left.
fn spare_bytes(item: &DataItem) -> u64 {
    (item.bytes / SPARE_PERCENT).saturating_mul(100)
}

/// The bytes that are to be staged in each holder.
#[derive(Default)]
struct Space(HashMap<PathBuf, u64>);

impl Space {
    /// Adds `bytes`. Returns the cause if they do not fit.
    fn reserve(&mut self, holder: &Path, bytes: u64) -> io::Result<Option<String>> {
        let total = self.0.entry(holder.to_owned()).or_default();
        *total = total.saturating_add(bytes);
        let space = statvfs(&nearest_ancestor(holder)?)?;
        let free = space
            .blocks_available()
            .saturating_mul(space.fragment_size());
        // ramfs has no size.
        Ok((space.blocks() != 0 && *total > free).then(|| {
            format!(
                "{} MiB are needed, and {} MiB are free",
                total.div_ceil(1 << 20),
                free >> 20
            )
        }))
    }
}

/// Only the first round can tell what an incomplete copy still needs, and checks that itself.
fn lack_of_space(accepted: &[Accepted<'_>]) -> io::Result<Option<Found>> {
    let mut space = Space::default();
    for Accepted {
        item,
        holder,
        basis,
    } in accepted
    {
        let bytes = match basis {
            None => item.bytes,
            Some(basis) if basis.is_partial => continue,
            Some(_) => spare_bytes(item),
        };
        if let Some(mut cause) = space.reserve(holder, bytes)? {
            if let Some(basis) = basis {
                cause += &format!(
                    "; it keeps its earlier copy in case the move breaks off, and `pmigctl set-aside --remove {}` there gives that up",
                    basis.id
                );
            }
            return Ok(Some(finding(&DATA_UNPLACEABLE, item, cause)));
        }
    }
    Ok(None)
}
