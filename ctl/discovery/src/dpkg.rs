// SPDX-License-Identifier: GPL-2.0
//! Reads dpkg's database. It is searched as text, which costs far less than parsing it or running `dpkg-query`.

use crate::host::existing;
use crate::host::Host;
use memchr::memmem;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::Range;
use std::path::Path;

/// The status file, after a newline.
pub(crate) struct Status(String);

impl Status {
    pub(crate) fn load(host: &Host) -> io::Result<Self> {
        Ok(Self(format!(
            "\n{}",
            host.text(Path::new("/var/lib/dpkg/status"))?
        )))
    }

    /// Returns those of `packages` that are not installed, if dpkg manages this host.
    pub(crate) fn missing(&self, packages: &[String]) -> Vec<String> {
        let is_missing = |package: &&String| self.0.len() > 1 && self.installed(package).is_none();
        packages.iter().filter(is_missing).cloned().collect()
    }

    /// Returns the stanza of a package, if it is installed for any architecture.
    fn installed(&self, package: &str) -> Option<&str> {
        let header = format!("\nPackage: {package}\n");
        let mut stanzas = memmem::find_iter(self.0.as_bytes(), &header).map(|start| {
            let rest = &self.0[start..];
            &rest[..memmem::find(rest.as_bytes(), b"\n\n").unwrap_or(rest.len())]
        });
        stanzas.find(|stanza| {
            let state = field(stanza, "Status:").rsplit(' ').next();
            matches!(
                state,
                Some("installed" | "triggers-pending" | "triggers-awaited")
            )
        })
    }

    pub(crate) fn version(&self, package: &str) -> Option<&str> {
        Some(field(self.installed(package)?, "Version:").trim())
    }

    /// Returns the packages that `package` recommends without an alternative.
    pub(crate) fn recommended(&self, package: &str) -> impl Iterator<Item = &str> + use<'_> {
        let entries = field(self.installed(package).unwrap_or_default(), "Recommends:").split(',');
        entries
            .filter(|entry| !entry.contains('|'))
            .filter_map(|entry| entry.trim().split([' ', ':']).next())
    }

    /// Returns whether `path` is a configuration file of a package.
    pub(crate) fn is_conffile(&self, path: &Path) -> bool {
        let line = format!("\n {} ", path.display());
        memmem::find(self.0.as_bytes(), line.as_bytes()).is_some()
    }

    /// Returns the source package of an installed package.
    pub(crate) fn source<'a>(&'a self, package: &'a str) -> Option<&'a str> {
        Some(
            field(self.installed(package)?, "Source:")
                .split_whitespace()
                .next()
                .unwrap_or(package),
        )
    }

    /// Returns `packages` with their `-common` and same-source dependencies, recursively.
    pub(crate) fn family<'a>(&'a self, mut packages: Vec<&'a str>) -> BTreeSet<&'a str> {
        let mut family = BTreeSet::new();
        while let Some(package) = packages.pop() {
            let Some(stanza) = self.installed(package).filter(|_| family.insert(package)) else {
                continue;
            };
            let source = self.source(package);
            for key in ["Depends:", "Pre-Depends:"] {
                let names = field(stanza, key)
                    .split([',', '|'])
                    .filter_map(|entry| entry.trim().split([' ', ':']).next());
                // Most dependencies are libraries, whose files serve other programs too.
                let names = names.filter(|name| {
                    !name.is_empty() && (!name.starts_with("lib") || package.starts_with("lib"))
                });
                packages.extend(
                    names.filter(|name| name.ends_with("-common") || self.source(name) == source),
                );
            }
        }
        family
    }
}

fn field<'a>(stanza: &'a str, key: &str) -> &'a str {
    stanza
        .lines()
        .find_map(|line| line.strip_prefix(key))
        .unwrap_or_default()
}

/// Compares two versions as deb-version(7) says.
pub(crate) fn is_older(version: &str, other: &str) -> bool {
    /// Returns the weight of each character, and each number after a zero. That is also the weight of the end.
    fn key(mut rest: &str, length: usize) -> Vec<(i32, u128)> {
        let mut key = Vec::new();
        while let Some(letter) = rest.chars().next() {
            let tail = rest.trim_start_matches(|digit: char| digit.is_ascii_digit());
            let digits = &rest[..rest.len() - tail.len()];
            key.push(match letter {
                '0'..='9' => (0, digits.parse().unwrap_or(u128::MAX)),
                '~' => (-1, 0),
                _ if letter.is_ascii_alphabetic() => (letter as i32, 0),
                _ => (letter as i32 + 256, 0),
            });
            rest = &rest[digits.len().max(letter.len_utf8())..];
        }
        key.resize(length, (0, 0));
        key
    }
    let parts = |version_text: &str| {
        let (epoch, rest) = version_text.split_once(':').unwrap_or(("0", version_text));
        let (upstream, revision) = rest.rsplit_once('-').unwrap_or((rest, "0"));
        [epoch, upstream, revision].map(|part| key(part, version.len() + other.len()))
    };
    parts(version) < parts(other)
}

/// The file lists of all packages.
pub(crate) struct Lists {
    text: Vec<u8>,
    packages: Vec<(String, Range<usize>)>,
}

impl Lists {
    pub(crate) fn load(host: &Host) -> io::Result<Self> {
        let (mut text, mut packages) = (vec![b'\n'], Vec::new());
        let directory = host.reach(Path::new("/var/lib/dpkg/info"));
        for entry in existing(fs::read_dir(&directory), &directory)?
            .into_iter()
            .flatten()
        {
            let name = entry?.file_name();
            let Some(package) = name.to_str().and_then(|name| name.strip_suffix(".list")) else {
                continue;
            };
            let (path, start) = (directory.join(&name), text.len());
            text.append(&mut existing(fs::read(&path), &path)?.unwrap_or_default());
            let package = package.split(':').next().unwrap_or(package);
            packages.push((package.to_owned(), start..text.len()));
        }
        Ok(Self { text, packages })
    }

    /// Returns the packages that list `path`.
    pub(crate) fn owners(&self, path: &Path) -> Vec<&str> {
        let search = |path: &str| -> Vec<&str> {
            let owner = |newline: usize| {
                let index = self
                    .packages
                    .partition_point(|(_, range)| range.end <= newline + 1);
                Some(self.packages.get(index)?.0.as_str())
            };
            memmem::find_iter(&self.text, &format!("\n{path}\n"))
                .filter_map(owner)
                .collect()
        };
        let path = path.to_string_lossy();
        let owners = search(&path);
        match path.strip_prefix("/usr") {
            // Older packages list their paths from before the merge of /usr.
            Some(unmerged) if owners.is_empty() => search(unmerged),
            _ => owners,
        }
    }

    /// Returns the paths that any package has in `/var`.
    pub(crate) fn in_var(&self) -> BTreeSet<&[u8]> {
        memmem::find_iter(&self.text, "\n/var/")
            .filter_map(|newline| self.text[newline + 1..].split(|&byte| byte == b'\n').next())
            .collect()
    }

    /// Returns whether `package` has a service of its name.
    pub(crate) fn is_daemon(&self, package: &str) -> bool {
        let unit = format!("/systemd/system/{package}.service");
        self.files(package).any(|file| file.ends_with(&unit))
    }

    pub(crate) fn files<'a>(&'a self, package: &'a str) -> impl Iterator<Item = &'a str> {
        let lists = self
            .packages
            .iter()
            .filter(move |(name, _)| name == package);
        let chunks = lists.flat_map(|(_, range)| self.text[range.clone()].utf8_chunks());
        chunks.flat_map(|chunk| chunk.valid().lines())
    }
}
