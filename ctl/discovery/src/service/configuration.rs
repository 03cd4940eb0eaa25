// SPDX-License-Identifier: GPL-2.0
//! Claims the paths that a service's configuration and scripts name.

use crate::claim::Claim;
use crate::claim::Sign;
use crate::host::LOGIN_UIDS;
use crate::layout::classify;
use crate::layout::is_configuration;
use crate::layout::is_shared_content;
use crate::layout::name_of;
use crate::layout::Class;
use crate::mentions::accounts_in;
use crate::mentions::paths_in;
use crate::mentions::relative_paths_in;
use crate::service::Search;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Larger files are tables or programs, and are not searched for paths.
pub(crate) const MAX_CONFIGURATION_BYTES: u64 = 1 << 20;
/// Endings of configuration files.
pub(crate) const CONFIGURATION: [&str; 10] = [
    ".cf",
    ".cfg",
    ".cnf",
    ".conf",
    ".env",
    ".ini",
    ".properties",
    ".toml",
    ".yaml",
    ".yml",
];
/// Endings of files and directories that are not in effect, unless a symlink leads there.
#[rustfmt::skip]
const INACTIVE: [&str; 11] = [
    "-available", "~", ".bak", ".dpkg-dist", ".dpkg-old", ".example", ".orig", ".proto", ".sample", ".ucf-dist", ".ucf-old",
];

/// A script that is an interpreter's argument needs no `#!`.
pub(crate) fn has_script_name(path: &Path) -> bool {
    [".js", ".php", ".pl", ".py", ".rb", ".sh"]
        .iter()
        .any(|ending| name_of(path).ends_with(ending))
}

impl Search<'_> {
    /// Claims what the configuration at `path` names.
    pub(super) fn scan(&mut self, path: &Path) -> io::Result<()> {
        if !self.scanned.insert(path.into()) || self.host.is_foreign_mount(path)? {
            return Ok(());
        }
        let Some(metadata) = self.host.lstat(path)? else {
            return Ok(());
        };
        if metadata.is_symlink() {
            self.mention(path, &format!("the target of {}", path.display()))?;
        } else if metadata.is_dir() {
            for child in self.host.children(path)? {
                let name = name_of(&child);
                if !name.starts_with('.') && !INACTIVE.iter().any(|ending| name.ends_with(ending)) {
                    self.scan(&child)?;
                }
            }
        } else if metadata.is_file() && metadata.len() <= MAX_CONFIGURATION_BYTES {
            let text = self.host.text(path)?;
            if !text.starts_with("#!") && !text.contains('\0') {
                self.scan_text(path, &text)?;
                self.settings.push(text);
            }
        }
        Ok(())
    }

    fn scan_text(&mut self, file: &Path, text: &str) -> io::Result<()> {
        let reason = format!("named in {}", file.display());
        for named in paths_in(text) {
            self.mention(&named, &reason)?;
        }
        self.named_accounts
            .extend(accounts_in(text).map(Into::into));
        self.mention_relative(text, file.parent(), &reason)
    }

    /// Claims what `path` names, if it is a script of the administrator's, and so for the scripts that it runs.
    pub(super) fn scan_script(&mut self, path: &Path) -> io::Result<()> {
        let Some(script) = self.host.resolve(path)?.filter(|target| {
            target.metadata.is_file()
                && target.metadata.len() <= MAX_CONFIGURATION_BYTES
                && (target.metadata.mode() & 0o111 != 0 || has_script_name(path))
                && classify(&target.path) == Class::Data
                && self.catalog.lists.owners(&target.path).is_empty()
        }) else {
            return Ok(());
        };
        let text = self.host.text(&script.path)?;
        let is_script = (text.starts_with("#!") || has_script_name(path)) && !text.contains('\0');
        if is_script && self.scripts.insert(script.path.clone()) {
            self.scan_text(&script.path, &text)?;
            for named in paths_in(&text) {
                self.scan_script(&named)?;
            }
        }
        Ok(())
    }

    /// Claims what `text` names relative to the working directory, or to the `directory` of its file.
    pub(super) fn mention_relative(
        &mut self,
        text: &str,
        directory: Option<&Path>,
        reason: &str,
    ) -> io::Result<()> {
        let service = self.service;
        let cwd = service.main_process().and_then(|main| main.cwd.as_deref());
        // A daemon may have left the directory in which it was started.
        let initial = paths_in(service.setting("WorkingDirectory"));
        let bases: BTreeSet<&Path> = initial
            .iter()
            .map(AsRef::as_ref)
            .chain(cwd)
            .chain(directory)
            .collect();
        let words = relative_paths_in(text);
        for base in bases {
            // Elsewhere, a plain word would match the files of other programs by chance.
            let is_private = classify(base) == Class::Data && !is_configuration(base);
            for word in words.iter().filter(|word| is_private || word.contains('/')) {
                let path = base.join(word);
                match self.host.resolve(&path)? {
                    Some(target) if classify(&target.path) == Class::Data => {
                        self.claims.extend(Claim::links(&target));
                        self.mention(&target.path, reason)?;
                        if directory.is_none() {
                            self.scan_script(&target.path)?;
                        }
                    }
                    Some(_) => {}
                    None => self.claims.extend(Claim::remote(self.host, &path)?),
                }
            }
        }
        Ok(())
    }

    /// Claims a path that the configuration or a command line names.
    pub(super) fn mention(&mut self, path: &Path, reason: &str) -> io::Result<()> {
        if !self.mentioned.insert(path.into()) {
            return Ok(());
        }
        if classify(path) == Class::Host {
            return self.unpackaged_content(path, reason);
        }
        let target = self.host.resolve(path)?;
        // A file that it has yet to write, or that it replaces, needs its directory.
        let may_be_file = target
            .as_ref()
            .map_or(!name_of(path).contains([' ', '\t']), |target| {
                target.metadata.is_file()
            });
        if let Some(parent) = path
            .parent()
            .filter(|_| may_be_file && !is_configuration(path))
            && self
                .host
                .resolve(parent)?
                .is_some_and(|parent| self.service.owns(&parent.metadata))
        {
            self.claim_common(parent, Sign::Named, reason)?;
        }
        let Some(target) = target.filter(|target| classify(&target.path) != Class::Host) else {
            self.claims.extend(Claim::remote(self.host, path)?);
            return Ok(());
        };
        let is_file = target.metadata.is_file();
        let is_claimed = self
            .claims
            .iter()
            .any(|claim| target.path.starts_with(&claim.item.path));
        if is_file && target.metadata.mode() & 0o111 != 0 && !is_claimed {
            self.program(path)?;
        }
        let is_setting = is_configuration(&target.path)
            || (is_file
                && CONFIGURATION
                    .iter()
                    .any(|ending| name_of(path).ends_with(ending)));
        let sign = if is_setting || (is_file && target.metadata.mode() & 0o111 != 0) {
            Sign::Read
        } else {
            Sign::Named
        };
        // A packaged service's configuration may name that of the host, such as /etc/mime.types.
        let is_foreign = is_setting
            && !is_claimed
            && !self.family.is_empty()
            && self.foreign_owner(&target.path).is_some();
        if is_foreign || self.claim(path, sign, reason)?.is_none() {
            return Ok(());
        }
        let uid = target.metadata.uid();
        if is_setting {
            self.scan(&target.path)?;
        } else if !is_claimed && (1..LOGIN_UIDS.start).contains(&uid) && !self.service.runs_as(uid)
        {
            self.doubt_last(format!("it belongs to another system account, UID {uid}"));
        }
        Ok(())
    }

    /// Claims a directory in `/usr/share` to which files have been added.
    fn unpackaged_content(&mut self, path: &Path, reason: &str) -> io::Result<()> {
        let target = is_shared_content(path)
            .then(|| self.host.resolve(path))
            .transpose()?
            .flatten();
        let Some(target) = target.filter(|target| is_shared_content(&target.path)) else {
            return Ok(());
        };
        let lists = &self.catalog.lists;
        let owners = lists.owners(&target.path).into_iter();
        let packaged: BTreeSet<&str> = owners.flat_map(|package| lists.files(package)).collect();
        let mut children = self.host.children(&target.path)?.into_iter();
        if let Some(added) = children.find(|child| !packaged.contains(&*child.to_string_lossy())) {
            self.claims
                .push(Claim::new(&target.path, Sign::Read, reason));
            self.doubt_last(format!("no package has {}", added.display()));
        }
        Ok(())
    }
}
