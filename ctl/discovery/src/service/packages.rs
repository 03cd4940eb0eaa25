// SPDX-License-Identifier: GPL-2.0
//! Claims the directories of a service's packages.

use crate::claim::Sign;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::name_of;
use crate::layout::Class;
use crate::mentions::paths_in;
use crate::service::configuration::CONFIGURATION;
use crate::service::Catalog;
use crate::service::Search;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// Returns the letters that a name begins with: `php` of `php8.4-fpm`.
pub(crate) fn stem(name: &str) -> &str {
    name.split(|letter: char| !letter.is_ascii_alphabetic())
        .next()
        .unwrap_or(name)
}

/// Returns whether `file` is named as `rsync.conf` or `rsyncd.conf` are for `rsync`.
fn is_configuration_of(name: &str, file: &Path) -> bool {
    let ending = name_of(file).strip_prefix(name);
    ending.is_some_and(|ending| CONFIGURATION.contains(&ending.strip_prefix('d').unwrap_or(ending)))
}

impl Search<'_> {
    /// Claims what its packages have in `/etc` and `/var`, and returns those that it needs.
    pub(super) fn packages(&mut self) -> io::Result<Vec<String>> {
        let (service, Catalog { status, lists, .. }) = (self.service, self.catalog);
        let fragment = Path::new(service.setting("FragmentPath"));
        // A unit in /etc may override the packaged one, and a generator may have made it from an init script.
        let vendor = Path::new("/usr/lib/systemd/system").join(name_of(fragment));
        let files = [fragment, &vendor, Path::new(service.setting("SourcePath"))];
        let mut owners = files
            .into_iter()
            .filter(|file| file.is_absolute())
            .map(|file| lists.owners(file));
        let mut seeds = owners.find(|owners| !owners.is_empty()).unwrap_or_default();
        let program = service
            .main_process()
            .and_then(|main| main.program.as_deref());
        let of_program = program.map(|path| lists.owners(path)).unwrap_or_default();
        let mut needed: BTreeSet<&str> = seeds.iter().chain(&of_program).copied().collect();
        // The main process may be a wrapper.
        for path in service.programs() {
            needed.extend(lists.owners(path));
        }
        let mut has_own_files = false;
        for path in paths_in(service.setting("ExecStart")) {
            match self.host.resolve(&path)? {
                Some(target) if classify(&target.path) == Class::Data => has_own_files = true,
                Some(target) if target.metadata.is_file() => {
                    needed.extend(lists.owners(&target.path))
                }
                _ => {}
            }
        }
        let is_packaged = !seeds.is_empty();
        if is_packaged {
            // An interpreter is needed, but its files are not the service's.
            seeds.extend(
                of_program
                    .iter()
                    .filter(|package| stem(package) == stem(service.unit)),
            );
        } else if !has_own_files && program.is_some_and(|path| path.starts_with("/usr/sbin")) {
            // A packaged daemon under a unit of the administrator reads its default configuration.
            seeds = of_program;
        }
        self.family = status.family(seeds);

        let mut names = self.family.clone();
        names.extend(
            self.family
                .iter()
                .filter_map(|package| status.source(package)),
        );
        names.insert(service.prefix());
        let mut paths = BTreeSet::new();
        for package in &self.family {
            for file in lists
                .files(package)
                .filter(|file| file.starts_with("/etc/") || file.starts_with("/var/"))
            {
                let path = Path::new(file);
                if path
                    .parent()
                    .is_some_and(|parent| classify(parent) == Class::Parent)
                    && !file.starts_with("/etc/init.d/")
                    && classify(path) == Class::Data
                {
                    paths.insert(path);
                }
            }
        }
        let is_exclusive = |path: &Path| {
            lists
                .owners(path)
                .iter()
                .all(|owner| self.family.contains(owner))
        };
        let mut chosen = BTreeSet::new();
        for path in paths {
            // Packages also put files into each other's directories, such as /etc/logrotate.d.
            let name = stem(name_of(path));
            let is_namesake = name.len() > 2 && names.iter().any(|own| own.contains(name));
            let is_own = match is_configuration(path) {
                true if path.parent() == Some(Path::new("/etc")) => {
                    is_namesake || self.host.reach(path).is_file()
                }
                true => path.starts_with("/etc/default") || path.starts_with("/etc/pam.d"),
                false => is_namesake || is_exclusive(path),
            };
            if is_own {
                chosen.insert(path.to_owned());
            } else if !is_configuration(path) {
                // Packages divide some directories between them, such as /var/spool/cron.
                let listed = self
                    .family
                    .iter()
                    .flat_map(|package| lists.files(package))
                    .map(Path::new);
                let parts = listed.filter(|part| {
                    part.parent() == Some(path)
                        && self.host.reach(part).is_dir()
                        && is_exclusive(part)
                });
                chosen.extend(parts.map(Path::to_owned));
            }
        }
        // Maintainer scripts and administrators create these, so no list has them.
        let in_etc = self.host.children(Path::new("/etc"))?;
        for name in names {
            let directories = [
                "/etc",
                "/etc/default",
                "/etc/sysconfig",
                "/usr/local/etc",
                "/var/lib",
                "/var/cache",
                "/var/spool",
            ];
            let paths = directories.map(|directory| Path::new(directory).join(name));
            let files = in_etc.iter().filter(|file| is_configuration_of(name, file));
            for path in paths.into_iter().chain(files.cloned()) {
                if !chosen.contains(&path)
                    && self.host.lstat(&path)?.is_some()
                    && self.foreign_owner(&path).is_none()
                {
                    chosen.insert(path);
                }
            }
        }
        // Data comes first, so that it is known when the configuration names it.
        for path in chosen.iter().rev() {
            if is_configuration(path) {
                self.claim_common(path, Sign::Read, "its configuration")?;
            } else if is_packaged {
                self.claim_common(path, Sign::Package, "its package's directory")?;
            } else if name_of(path) == service.prefix() {
                self.claim_common(path, Sign::Named, "named after the service")?;
            }
        }
        Ok(needed.into_iter().map(Into::into).collect())
    }
}
