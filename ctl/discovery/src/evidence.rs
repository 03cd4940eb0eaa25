// SPDX-License-Identifier: GPL-2.0
//! Tells whether a service has written a file that nothing names, where its owner does not: root, a person or several services.

use crate::dpkg::Lists;
use crate::host::Host;
use crate::layout::name_of;
use crate::processes::Process;
use crate::service::Service;
use memchr::memmem;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::maps;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::Read;
use std::path::Path;
use std::path::PathBuf;

/// What tells of a service's paths, and stays the same during its migration.
#[derive(Clone, Default)]
pub(crate) struct Hints {
    /// See [`crate::surroundings::References`].
    pub(crate) scripted: BTreeSet<PathBuf>,
    /// See [`crate::declarations::Declaration`].
    pub(crate) unused: Vec<PathBuf>,
    /// What related services claim, and its own code does not name.
    pub(crate) of_rivals: Vec<PathBuf>,
    /// See [`crate::Overrides::visits_since`].
    pub(crate) visits_since: Option<i64>,
}

/// What is known of a running service.
pub(crate) struct Evidence<'a> {
    pub(crate) lists: &'a Lists,
    pub(crate) service: &'a Service<'a>,
    /// See [`crate::surroundings::References`].
    pub(crate) has_own_code: bool,
    pub(crate) hints: Hints,
    staying: &'a [Process],
    /// Its programs that no package has, and their contents once those are needed.
    programs: Vec<(File, OnceCell<io::Result<Vec<u8>>>)>,
    /// The files that it has open for writing or mapped, which move with its processes.
    held: BTreeSet<PathBuf>,
}

impl<'a> Evidence<'a> {
    pub(crate) fn new(
        host: &Host,
        lists: &'a Lists,
        service: &'a Service<'a>,
        staying: &'a [Process],
        has_own_code: bool,
    ) -> io::Result<Self> {
        let (mut programs, mut held) = (Vec::new(), BTreeSet::new());
        for program in service.programs() {
            if lists.owners(program).is_empty() && host.remote_mount(program)?.is_none() {
                let file = File::open(host.reach(program)).unless_unreadable()?;
                programs.extend(file.map(|file| (file, OnceCell::new())));
            }
        }
        for process in &service.processes {
            let text = maps::read(process.pid)
                .unless_unreadable()?
                .unwrap_or_default();
            held.extend(maps::parse(&text).map(|mapping| mapping.name.into()));
            held.extend(process.written.iter().cloned());
        }
        Ok(Self {
            lists,
            service,
            has_own_code,
            hints: Hints::default(),
            staying,
            programs,
            held,
        })
    }

    pub(crate) fn holds(&self, file: &Path) -> bool {
        self.held.contains(file)
    }

    /// Returns whether a process that stays runs as `uid`.
    pub(crate) fn is_shared(&self, uid: u32) -> bool {
        self.staying.iter().any(|process| process.uid == uid)
    }

    /// Returns whether a file's timestamp is from after the service began to start.
    pub(crate) fn is_recent(&self, mtime: i64) -> bool {
        let start_us = self.service.setting("InactiveExitTimestamp").parse::<i64>();
        start_us.is_ok_and(|start_us| start_us != 0 && mtime >= start_us / 1_000_000)
    }

    /// Returns whether it is from before a visit, so that the file is this host's own.
    pub(crate) fn precedes_visit(&self, mtime: i64) -> bool {
        self.hints
            .visits_since
            .is_some_and(|arrival| mtime < arrival)
            && !self.is_recent(mtime)
    }

    /// Returns whether `directory` has the name of the unit.
    pub(crate) fn is_namesake(&self, directory: &Path) -> bool {
        name_of(directory).trim_start_matches('.') == self.service.prefix()
    }

    /// Returns whether it may have written to a disk.
    pub(crate) fn has_written(&self) -> bool {
        self.service
            .processes
            .iter()
            .any(|process| process.has_written)
    }

    /// Returns whether it has own code, which may compute `path`.
    pub(crate) fn may_use(&self, path: &Path) -> bool {
        self.has_own_code && !self.hints.unused.iter().any(|top| path.starts_with(top))
    }

    pub(crate) fn is_of_rival(&self, path: &Path) -> bool {
        self.hints.of_rivals.iter().any(|top| path.starts_with(top))
    }

    /// Returns whether a process that stays accounts for `path`.
    pub(crate) fn is_anothers(&self, path: &Path) -> bool {
        let accounts = |process: &Process| {
            let unit = process
                .unit
                .as_deref()
                .and_then(|unit| unit.split(['@', '.']).next());
            unit.is_some_and(|unit| path.iter().any(|name| name == unit))
                || process
                    .written
                    .iter()
                    .chain(&process.program)
                    .any(|file| file.starts_with(path))
        };
        self.staying.iter().any(accounts)
    }

    /// Returns whether its own code names `path`: a program contains that, or a script has it or a directory around it.
    pub(crate) fn names(&self, path: &Path) -> bool {
        path.ancestors()
            .any(|above| self.hints.scripted.contains(above))
            || self.is_compiled_in(path)
    }

    /// Returns whether its programs contain `path`. One that cannot be read may.
    pub(crate) fn is_compiled_in(&self, path: &Path) -> bool {
        let path = path.as_os_str().as_encoded_bytes();
        self.programs.iter().any(|(file, code)| {
            let read = || {
                let mut code = Vec::new();
                Read::by_ref(&mut &*file)
                    .read_to_end(&mut code)
                    .map(|_| code)
            };
            let code = code.get_or_init(read).as_ref().ok();
            code.is_none_or(|code| memmem::find(code, path).is_some())
        })
    }
}
