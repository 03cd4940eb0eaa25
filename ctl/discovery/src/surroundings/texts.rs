// SPDX-License-Identifier: GPL-2.0
//! Collects the texts that tell what a service or a scheduled job uses.

use crate::dpkg::Status;
use crate::host::Host;
use crate::layout::classify;
use crate::layout::name_of;
use crate::layout::Class;
use crate::mentions::paths_in;
use crate::service::configuration::has_script_name;
use crate::service::configuration::CONFIGURATION;
use crate::service::configuration::MAX_CONFIGURATION_BYTES;
use crate::service::Findings;
use crate::service::Service;
use crate::service::PROPERTIES;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

pub(super) struct Texts {
    /// Its configuration, and the commands of a packaged unit.
    settings: Vec<String>,
    /// What the administrator has written for it to run: scripts, and the commands of a unit.
    pub(super) scripts: Vec<String>,
    /// The absolute paths in all of them.
    pub(super) paths: BTreeSet<PathBuf>,
}

/// Returns the administrator's scripts among `paths`, and those that they name. What they name is added to `paths`.
pub(super) fn scripts(
    host: &Host,
    status: &Status,
    paths: &mut BTreeSet<PathBuf>,
) -> io::Result<Vec<String>> {
    let (mut pending, mut texts) = (Vec::from_iter(paths.iter().cloned()), Vec::new());
    while let Some(path) = pending.pop() {
        if classify(&path) == Class::Host {
            continue;
        }
        let Some(script) = host.resolve(&path)?.filter(|target| {
            target.metadata.is_file()
                && target.metadata.len() <= MAX_CONFIGURATION_BYTES
                && (target.metadata.mode() & 0o111 != 0 || has_script_name(&path))
                && classify(&target.path) != Class::Host
                && !status.is_conffile(&target.path)
        }) else {
            continue;
        };
        let text = host.text(&script.path)?;
        if !text.contains('\0') {
            // The interpreter is one of the programs that it runs.
            let text = text.strip_prefix("#!").unwrap_or(&text).to_owned();
            let named = paths_in(&text).into_iter();
            pending.extend(named.filter(|named| paths.insert(named.clone())));
            texts.push(text);
        }
    }
    Ok(texts)
}

impl Texts {
    pub(super) fn of(
        host: &Host,
        status: &Status,
        service: &Service<'_>,
        findings: &Findings,
    ) -> io::Result<Self> {
        let (mut paths, mut settings) = (findings.mentioned.clone(), findings.settings.clone());
        // An application reads files such as `.env` from its working directory.
        for directory in paths_in(service.setting("WorkingDirectory")) {
            if classify(&directory) != Class::Data || host.resolve(&directory)?.is_none() {
                continue;
            }
            for file in host.children(&directory)? {
                let is_small = |inode: &std::fs::Metadata| {
                    inode.is_file() && inode.len() <= MAX_CONFIGURATION_BYTES
                };
                if CONFIGURATION
                    .iter()
                    .any(|end| name_of(&file).ends_with(end))
                    && host.lstat(&file)?.as_ref().is_some_and(is_small)
                {
                    settings.push(host.text(&file)?);
                }
            }
        }
        let mut scripts = scripts(host, status, &mut paths)?;
        let commands = PROPERTIES.split(',').filter(|key| key.starts_with("Exec"));
        let commands = commands.map(|key| service.setting(key).to_owned());
        match service.has_packaged_unit() {
            true => settings.extend(commands),
            false => scripts.extend(commands),
        }
        settings.push(service.setting("Environment").to_owned());
        Ok(Self {
            settings,
            scripts,
            paths,
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &str> {
        let all = self.settings.iter().chain(&self.scripts);
        all.map(String::as_str)
    }

    /// Hosts list a directory in different orders, so the order of the texts does not count.
    pub(super) fn checksum(&self) -> u32 {
        let each = self.all().map(|text| crc32c::crc32c(text.as_bytes()));
        each.fold(0, u32::wrapping_add)
    }
}
