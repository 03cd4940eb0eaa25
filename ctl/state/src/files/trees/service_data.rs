// SPDX-License-Identifier: GPL-2.0
//! The data of a service, where one of the hosts is too old to replicate it.

use crate::files::manifest::is_on_local_disk;
use crate::files::trees::select;
use crate::files::trees::select::is_home;
use crate::files::trees::select::is_scratch;
use crate::files::trees::select::is_system;
use crate::files::trees::select::working_directories;
use crate::files::trees::select::Origin;
use crate::image::data;
use crate::image::tree::Tree;
use pmig_core::obstacle::source::DATA_STAYS;
use pmig_host::found::Found;
use pmig_host::paths::ancestor_directories;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::paths::split;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::MigrateOptions;
use pmig_wire::file::open;
use std::collections::BTreeSet;

/// Each directory in these holds the state of one package (hier(7)).
const STATE: [&[u8]; 3] = [b"/var/lib/private", b"/var/lib", b"/var/spool"];

/// Like [`select::select`]. Unless they are replicated, the data directories of `workload` count as named under `--copy-files`,
/// and are refused if they are not copied.
pub fn select(
    tree: &mut Tree,
    workload: Option<&Workload>,
    copies_files: bool,
    options: &MigrateOptions,
) -> Vec<Found> {
    let mut options = options.clone();
    if data::root_workload(tree).is_some() {
        options.copy_dirs.clear();
        return select::select(tree, copies_files, &options);
    }
    let items = workload.iter().flat_map(|workload| &workload.items);
    // It would miss a web root as much as what it writes.
    let needed = items.filter(|item| {
        item.treatment == Treatment::Moved
            || !(item.is_file || item.path.starts_with("/etc") || item.path.starts_with("/usr"))
    });
    let data = Vec::from_iter(needed.map(|item| item.path.as_os_str().as_encoded_bytes()));
    if copies_files {
        options
            .copy_dirs
            .extend(data.iter().map(|path| path_of(path).to_owned()));
    }
    let mut found = select::select(tree, copies_files, &options);
    for root in &mut tree.copied.roots {
        root.is_optional &= !data.iter().any(|path| is_below(path, &root.path));
    }
    // A named directory that cannot be copied has its refusal.
    if !found.iter().any(Found::refuses) {
        let staying = data.iter().filter(|path| !tree.copied.contains(path));
        found.extend(staying.map(|path| Found::new(&DATA_STAYS, path_of(path).display())));
    }
    found
}

/// Returns the data directories of a migrating service that are on a local disk, and in no selected tree.
pub(crate) fn uncopied(tree: &Tree) -> Vec<Vec<u8>> {
    if !tree.is_plain_service() || tree.copied.is_checkpoint {
        return Vec::new();
    }
    let mut all = directories(tree);
    all.retain(|path| {
        !tree.copied.contains(path) && !tree.is_private(path) && is_on_local_disk(path)
    });
    all
}

/// Returns the outermost directories in which the processes are seen to keep data.
fn directories(tree: &Tree) -> Vec<Vec<u8>> {
    let is_own = |path: &&[u8]| match state_directory(path) {
        Some(_) => !is_system(path, Origin::Named),
        None => !is_system(path, Origin::Working) && !is_scratch(path) && !is_home(tree, path),
    };
    let working = Vec::from_iter(working_directories(tree).into_iter().filter(is_own));
    let is_state = |path: &&[u8]| state_directory(path).is_some();
    let mut all = BTreeSet::new();

    let written = tree.files.iter();
    for file in written.filter(|file| file.can_be_offered() && file.is_writable()) {
        let Some((parent, _)) = split(&file.path) else {
            continue;
        };
        // Elsewhere, a file that is only appended to is a log.
        if is_state(&parent) || !file.has(open::APPEND) {
            let around = working.iter().copied().find(|path| is_below(parent, path));
            all.insert(around.or(state_directory(parent)).unwrap_or(parent));
        }
    }
    all.retain(is_own);
    let is_outermost = |path: &&&[u8]| {
        let mut ancestors = ancestor_directories(path).into_iter();
        !ancestors.any(|ancestor| all.contains(ancestor))
    };
    let outermost = all.iter().filter(is_outermost);
    outermost.map(|path| path.to_vec()).collect()
}

/// Returns the package's directory in [`STATE`] that is or contains `path`.
fn state_directory(path: &[u8]) -> Option<&[u8]> {
    let mut upwards = ancestor_directories(path).into_iter().chain([path]).rev();
    upwards.find(|directory| split(directory).is_some_and(|(parent, _)| STATE.contains(&parent)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::file::OpenFile;
    use crate::image::process::Image;
    use pmig_host::workload::DataItem;
    use pmig_runtime::systemd::image::ServiceImage;
    use pmig_wire::file::File;
    use pmig_wire::file::FileKind;
    use zerocopy::FromZeros;

    #[test]
    fn written_files_name_their_directories_and_logs_do_not() {
        let (append, mut tree) = (open::WRITE | open::APPEND, Tree::from(Image::empty(5)));
        for (id, (path, flags)) in (100..).zip([
            ("/var/lib/influxdb/wal/db/1.wal", append),
            ("/var/lib/private/app/db", open::WRITE),
            ("/srv/db/table", open::WRITE),
            ("/srv/db/index/1", open::WRITE),
            ("/opt/app/log", append),
            ("/var/log/app/log", open::WRITE),
            ("/var/lib/sss/mc/passwd", open::READ),
            ("/tmp/scratch", open::WRITE),
        ]) {
            let mut file = File::new_zeroed();
            file.id.set(id);
            file.kind.set(FileKind::Regular as u16);
            file.flags.set(flags);
            let path = path.into();
            tree.files.push(OpenFile { file, path });
        }
        let expected = ["/srv/db", "/var/lib/influxdb", "/var/lib/private/app"];
        assert_eq!(directories(&tree), expected.map(str::as_bytes));
    }

    #[test]
    fn copy_files_alone_takes_the_data_along() -> std::io::Result<()> {
        let data = tempfile::tempdir_in("/var/tmp")?;
        let (path, mut tree) = (data.path().join("table"), Tree::from(Image::empty(5)));
        std::fs::write(&path, "rows")?;
        let mut file = File::new_zeroed();
        file.id.set(100);
        file.kind.set(FileKind::Regular as u16);
        file.flags.set(open::WRITE);
        let path = path.into_os_string().into_encoded_bytes();
        tree.files.push(OpenFile {
            file,
            path: path.clone(),
        });
        tree.services.push(ServiceImage {
            name: "db.service".into(),
            main: 5,
            is_parted: false,
            unit: None,
        });
        let items = vec![DataItem {
            path: data.path().into(),
            ..DataItem::default()
        }];
        let workload = Workload {
            items,
            ..Workload::default()
        };
        for (copies_files, expected) in [(false, "data-stays"), (true, "")] {
            let found = select(
                &mut tree,
                Some(&workload),
                copies_files,
                &MigrateOptions::default(),
            );
            let refusals = found.iter().filter(|found| found.refuses());
            assert_eq!(
                refusals
                    .map(|found| found.obstacle.code)
                    .collect::<String>(),
                expected
            );
            assert_eq!(
                tree.copied.root_of(&path).map(|root| root.is_optional),
                copies_files.then_some(false)
            );
        }
        Ok(())
    }
}
