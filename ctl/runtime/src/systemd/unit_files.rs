// SPDX-License-Identifier: GPL-2.0
//! Finds the files of a unit, and compares them with those that it will have on the destination.
//!
//! Properties cannot be compared instead: the destination loads the unit only when its files have arrived.

use crate::systemd::image::UnitFile;
use crate::systemd::image::UnitFiles;
use crate::systemd::manager::Manager;
use crate::systemd::paths;
use pmig_host::unit_name;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::path::PathBuf;

impl UnitFile {
    /// Returns its name if it is a drop-in.
    fn drop_in(&self) -> Option<&str> {
        let name = self.path.file_name()?.to_str()?;
        name.ends_with(".conf").then_some(name)
    }

    /// Returns its lines that matter to a running service.
    pub(super) fn settings(&self) -> impl Iterator<Item = &str> {
        // A generator derives the rest from what else is enabled on its host.
        let is_generated = self.path.starts_with("/run")
            && self.path.to_string_lossy().contains("/systemd/generator");
        let mut section = "";
        self.text.lines().map(str::trim).filter(move |line| {
            if line.starts_with('[') {
                section = line;
            }
            !(line.is_empty()
                || ["[", "#", ";", "Description=", "Documentation="]
                    .iter()
                    .any(|start| line.starts_with(start))
                || section == "[Install]"
                || is_generated && section == "[Unit]")
        })
    }
}

/// Returns the files that are not shadowed, in the order in which they apply.
fn effective(mut candidates: Vec<UnitFile>, load_path: &[PathBuf]) -> Vec<UnitFile> {
    let precedence = |file: &UnitFile| {
        load_path
            .iter()
            .position(|directory| file.path.starts_with(directory))
    };
    // A user may have another home on the destination.
    candidates.retain(|file| precedence(file).is_some());
    candidates.sort_by_key(precedence);
    let mut by_name = BTreeMap::new();
    for file in candidates {
        by_name
            .entry(file.drop_in().map(str::to_owned))
            .or_insert(file);
    }
    by_name.into_values().collect()
}

impl UnitFiles {
    /// Reads the files of a unit on this host, without pmig's own.
    pub(super) fn read(name: &str, aliases: &[String]) -> io::Result<Self> {
        let mut unit = Self {
            name: name.to_owned(),
            aliases: aliases.to_vec(),
            files: Vec::new(),
        };
        let load_path = Manager::of(name).load_path()?;
        unit.files = effective(
            unit.candidates(&view::on_host(Path::new("/")), &load_path)?,
            &load_path,
        );
        // Only those in /run are written again. Comments are most of many others.
        for file in unit
            .files
            .iter_mut()
            .filter(|file| !file.path.starts_with("/run"))
        {
            file.text = Vec::from_iter(file.settings()).join("\n");
        }
        Ok(unit)
    }

    /// Returns the unit's files below `root`, including those that are shadowed.
    fn candidates(&self, root: &Path, load_path: &[PathBuf]) -> io::Result<Vec<UnitFile>> {
        let (_user, local) = (
            Manager::of(&self.name).assume()?,
            unit_name::local(&self.name),
        );
        let (stem, kind) = local.rsplit_once('.').unwrap_or_default();
        let prefix = stem.split('@').next().unwrap_or(stem);
        let mut fragments = vec![local.to_owned()];
        fragments.extend(stem.contains('@').then(|| format!("{prefix}@.{kind}")));
        let aliases = self
            .aliases
            .iter()
            .map(|alias| unit_name::local(alias).to_owned());
        let mut names = Vec::from_iter(fragments.iter().cloned().chain(aliases));
        names.extend(
            prefix
                .rmatch_indices('-')
                .map(|(at, _)| format!("{}.{kind}", &prefix[..=at])),
        );
        names.push(kind.to_owned());
        if names.iter().any(|name| name.contains('/')) {
            return Err(io::Error::other("invalid unit name"));
        }

        let mut found = Vec::new();
        for directory in load_path
            .iter()
            .filter_map(|directory| directory.strip_prefix("/").ok())
        {
            let mut paths = Vec::from_iter(fragments.iter().map(|name| directory.join(name)));
            for drop_ins in names.iter().map(|name| directory.join(format!("{name}.d"))) {
                for entry in fs::read_dir(root.join(&drop_ins))
                    .unless_gone()?
                    .into_iter()
                    .flatten()
                {
                    let name = entry?.file_name().to_string_lossy().into_owned();
                    let is_ours =
                        name.contains("pmig") && !directory.ends_with("etc/systemd/system");
                    paths.extend(
                        (name.ends_with(".conf") && !name.starts_with('.') && !is_ours)
                            .then(|| drop_ins.join(name)),
                    );
                }
            }
            for path in paths {
                found.extend(paths::read_text(&root.join(&path))?.map(|text| UnitFile {
                    path: Path::new("/").join(path),
                    text,
                }));
            }
        }
        Ok(found)
    }

    /// On the destination, whose root directory is `root`: names a setting in which the unit will differ from the source's.
    /// `arrives` tells whether the source's version of a path comes along.
    pub(super) fn difference(
        &self,
        root: &Path,
        arrives: &dyn Fn(&Path) -> bool,
    ) -> io::Result<Option<String>> {
        let load_path = Manager::of(&self.name).load_path()?;
        let mut future = self.candidates(root, &load_path)?;
        let is_source = |file: &UnitFile| self.files.iter().any(|own| own.path == file.path);
        future.retain(|file| !(is_source(file) && arrives(&file.path)));
        future.extend(
            self.files
                .iter()
                .filter(|file| arrives(&file.path))
                .cloned(),
        );
        let future = effective(future, &load_path);
        let [source, destination] = [&self.files, &future].map(|files| {
            Vec::from_iter(
                files
                    .iter()
                    .flat_map(|file| file.settings().map(move |line| (line, file.path.display()))),
            )
        });
        let name = &self.name;
        for (host, own, other) in [
            ("source", &source, &destination),
            ("destination", &destination, &source),
        ] {
            if let Some((line, path)) = own
                .iter()
                .find(|(line, _)| other.iter().all(|(found, _)| found != line))
            {
                // A value may be a secret.
                let key = line.split_once('=').map_or("a line", |(key, _)| key);
                return Ok(Some(format!("{name} ({key} in the {host}'s {path})")));
            }
        }
        let is_same = source
            .iter()
            .map(|(line, _)| line)
            .eq(destination.iter().map(|(line, _)| line));
        Ok((!is_same).then(|| format!("{name} (the order of its settings)")))
    }

    /// Returns a drop-in that would override a setting of `ours`, which is named `our_name`.
    pub(super) fn overriding(&self, our_name: &str, ours: &str) -> Option<&Path> {
        let key = |line: &str| line.split_once('=').map(|(key, _)| key.trim().to_owned());
        let keys = Vec::from_iter(ours.lines().filter_map(key));
        let overrides = |file: &&UnitFile| {
            file.drop_in() > Some(our_name)
                && file
                    .settings()
                    .filter_map(key)
                    .any(|key| keys.contains(&key))
        };
        Some(&self.files.iter().find(overrides)?.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKAGED: (&str, &str) = ("usr/lib/systemd/system/a-b@.service", "[Service]\nUser=a\n");
    const LIMIT: (&str, &str) = (
        "etc/systemd/system.control/a-b@1.service.d/50-MemoryMax.conf",
        "[Service]\nMemoryMax=1\n",
    );

    fn host(files: &[(&str, &str)]) -> (tempfile::TempDir, UnitFiles) {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent"))
                .and_then(|()| fs::write(path, text))
                .expect("a file");
        }
        let mut unit = UnitFiles {
            name: "a-b@1.service".into(),
            ..UnitFiles::default()
        };
        let load_path = Manager::System.load_path().expect("a load path");
        unit.files = effective(
            unit.candidates(root.path(), &load_path).expect("its files"),
            &load_path,
        );
        (root, unit)
    }

    fn difference(
        source: &[(&str, &str)],
        destination: &[(&str, &str)],
        brought: &str,
    ) -> Option<String> {
        let arrives = |path: &Path| path.starts_with(brought);
        host(source)
            .1
            .difference(host(destination).0.path(), &arrives)
            .expect("a comparison")
    }

    #[test]
    fn a_setting_that_stays_behind_is_a_difference() {
        assert_eq!(difference(&[PACKAGED, LIMIT], &[PACKAGED], "/etc"), None);
        assert_eq!(
            difference(&[PACKAGED, LIMIT], &[PACKAGED], "/srv"),
            Some(format!(
                "a-b@1.service (MemoryMax in the source's /{})",
                LIMIT.0
            ))
        );
    }

    #[test]
    fn so_is_one_that_only_the_destination_has() {
        for directory in [
            "a-b@1.service.d",
            "a-b@.service.d",
            "a-.service.d",
            "service.d",
        ] {
            let path = format!("etc/systemd/system/{directory}/hook.conf");
            let found = difference(
                &[PACKAGED],
                &[PACKAGED, (&path, "[Unit]\nOnFailure=x")],
                "/etc",
            );
            assert_eq!(
                found,
                Some(format!(
                    "a-b@1.service (OnFailure in the destination's /{path})"
                ))
            );
        }
    }

    #[test]
    fn comments_shadowed_files_and_fences_do_not_count() {
        let local = (
            "etc/systemd/system/a-b@.service",
            "# Ours\n[Unit]\nDescription=b\n[Service]\nUser=a\n[Install]\nWantedBy=c",
        );
        let fence = (
            "etc/systemd/system.attached/a-b@1.service.d/zz-pmig-fence.conf",
            "[Unit]\nConditionPathExists=/x",
        );
        let other = (PACKAGED.0, "[Service]\nUser=b");
        assert_eq!(
            difference(&[PACKAGED], &[local, other, fence], "/srv"),
            None
        );
        assert_eq!(difference(&[local], &[other], "/etc"), None);
    }

    #[test]
    fn only_a_later_drop_in_with_the_same_setting_overrides() {
        for (name, text, expected) in [
            ("zzz", "Restart=always", true),
            ("zzz", "Nice=1", false),
            ("override", "Restart=always", false),
        ] {
            let path = format!("etc/systemd/system/a-b@.service.d/{name}.conf");
            let (_root, unit) = host(&[PACKAGED, (&path, text)]);
            assert_eq!(
                unit.overriding("zz-pmig.conf", "Restart=no").is_some(),
                expected,
                "{name} {text}"
            );
        }
    }
}
