// SPDX-License-Identifier: GPL-2.0
//! The data of a service, where one of the hosts is too old to replicate it.

use crate::files::trees::select;
use crate::image::data;
use crate::image::tree::Tree;
use pmig_core::obstacle::source::DATA_STAYS;
use pmig_host::found::Found;
use pmig_host::paths::is_below;
use pmig_host::paths::path_of;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::MigrateOptions;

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::file::OpenFile;
    use crate::image::process::Image;
    use pmig_host::workload::DataItem;
    use pmig_runtime::systemd::image::ServiceImage;
    use pmig_wire::file::open;
    use pmig_wire::file::File;
    use pmig_wire::file::FileKind;
    use zerocopy::FromZeros;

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
