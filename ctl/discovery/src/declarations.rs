// SPDX-License-Identifier: GPL-2.0
//! Declarations of what no general rule finds.

use crate::host::Host;
use serde::Deserialize;
use std::io;
use std::path::Path;
use std::path::PathBuf;

const BUILT_IN: &str = include_str!("../declarations.toml");
const DIRECTORY: &str = "/etc/pmig/services.d";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    service: Vec<Declaration>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Declaration {
    units: Vec<String>,
    #[serde(default)]
    pub(crate) data: Vec<PathBuf>,
    #[serde(default)]
    pub(crate) configuration: Vec<PathBuf>,
    /// What its own code does not use, and the destination need not have.
    #[serde(default)]
    pub(crate) unused: Vec<PathBuf>,
    /// The TCP port to which its clients connect by default.
    pub(crate) port: Option<u16>,
    /// Whether it runs code that no package has, as an application server does.
    #[serde(default)]
    pub(crate) runs_applications: bool,
    /// See [`pmig_host::workload::Workload::rewrites_pid_file`].
    #[serde(default)]
    pub(crate) rewrites_pid_file: bool,
    /// See [`pmig_host::workload::Workload::maildrops`].
    pub(crate) maildrop: Option<PathBuf>,
    /// The commands that work only on the host where it runs, unless it has a maildrop.
    #[serde(default)]
    pub(crate) commands: Vec<String>,
    /// Databases that name other files by their inode numbers.
    #[serde(default)]
    pub(crate) inode_keyed: Vec<PathBuf>,
}

impl Declaration {
    pub(crate) fn covers(&self, unit: &str) -> bool {
        let template = unit
            .split_once('@')
            .map(|(prefix, _)| format!("{prefix}@.service"));
        self.units.iter().any(|name| match name.split_once('*') {
            Some((start, end)) => unit.starts_with(start) && unit.ends_with(end),
            None => name == unit || Some(name) == template.as_ref(),
        })
    }
}

fn parse(text: &str, file: &Path) -> io::Result<Vec<Declaration>> {
    let invalid = |cause: &str| io::Error::other(format!("{}: {cause}", file.display()));
    let document: Document = toml::from_str(text).map_err(|error| invalid(error.message()))?;
    for service in &document.service {
        let paths = service.data.iter().chain(&service.configuration);
        if let Some(path) = paths
            .chain(&service.unused)
            .chain(&service.maildrop)
            .chain(&service.inode_keyed)
            .find(|path| path.is_relative())
        {
            return Err(invalid(&format!("{} is not absolute", path.display())));
        }
    }
    Ok(document.service)
}

/// Returns the built-in declarations and the administrator's.
pub(crate) fn load(host: &Host) -> io::Result<Vec<Declaration>> {
    let mut all = parse(BUILT_IN, Path::new("declarations.toml"))?;
    for file in host.children(Path::new(DIRECTORY))? {
        if file
            .extension()
            .is_some_and(|extension| extension == "toml")
        {
            all.extend(parse(&host.text(&file)?, &file)?);
        }
    }
    Ok(all)
}
