// SPDX-License-Identifier: GPL-2.0
//! Repeats the search for unclaimed data where files have changed since, so that its result still holds at the freeze.

use crate::changes::Changes;
use crate::dpkg::Lists;
use crate::evidence::Evidence;
use crate::evidence::Hints;
use crate::host::on_host;
use crate::host::Host;
use crate::layout::may_hold_data;
use crate::processes::Process;
use crate::processes::Processes;
use crate::service::Service;
use crate::unclaimed;
use pmig_core::obstacle::destination::DATA_IN_DOUBT;
use pmig_core::obstacle::source::DATA_UNCLAIMED;
use pmig_host::found::Found;
use pmig_host::surroundings::StayingFile;
use pmig_runtime::systemd::manager::Properties;
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::PoisonError;

/// What the first search for a service has used.
pub(crate) struct Search {
    /// From before it began.
    pub(crate) changes: Changes,
    pub(crate) lists: Lists,
    pub(crate) unit: String,
    pub(crate) properties: Properties,
    pub(crate) staying: Vec<Process>,
    pub(crate) has_own_code: bool,
    pub(crate) hints: Hints,
    /// The files that the destination compares.
    pub(crate) compared: Vec<StayingFile>,
}

/// Finds what a service writes outside its data during its migration.
#[derive(Clone)]
pub struct LateWrites {
    search: Arc<Search>,
    /// The paths that move, or that have been decided otherwise.
    pub(crate) known: Vec<PathBuf>,
    /// The changed paths that have not been cleared. All copies share them, since an event is read only once.
    pending: Arc<Mutex<BTreeSet<PathBuf>>>,
}

impl fmt::Debug for LateWrites {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "LateWrites({})", self.search.unit)
    }
}

impl LateWrites {
    pub(crate) fn new(search: Search, known: Vec<PathBuf>) -> Self {
        Self {
            search: Arc::new(search),
            known,
            pending: Arc::default(),
        }
    }

    /// Returns an obstacle for each path that the survey would refuse now. The service's processes are `pids`.
    ///
    /// The time grows with the changes since the last call, so one before the freeze shortens the one within it.
    pub fn find(&self, pids: &[u32]) -> io::Result<Vec<Found>> {
        let unit = Some(self.search.unit.as_str());
        on_host(|host| self.find_in(host, || Ok(Processes::own(pids, unit, &host.mounts)?.own)))
    }

    pub(crate) fn find_in(
        &self,
        host: &Host,
        processes: impl FnOnce() -> io::Result<Vec<Process>>,
    ) -> io::Result<Vec<Found>> {
        let search = &*self.search;
        let mut changed = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        changed.extend(search.changes.take(host)?);
        changed.retain(|path| {
            may_hold_data(path) && !self.known.iter().any(|known| path.starts_with(known))
        });
        if changed.is_empty() {
            return Ok(Vec::new());
        }
        let processes = processes()?;
        let service = Service {
            unit: &search.unit,
            properties: search.properties.clone(),
            processes: processes.iter().collect(),
        };
        let (lists, staying) = (&search.lists, &search.staying);
        let mut evidence = Evidence::new(host, lists, &service, staying, search.has_own_code)?;
        evidence.hints = search.hints.clone();
        let known = Vec::from_iter(self.known.iter().map(PathBuf::as_path));
        let now = unclaimed::of_service(host, &evidence, &known, &|path| touches(&changed, path))?;

        let is_changed = |file: &&StayingFile| {
            touches(&changed, &file.path)
                && now.files.contains(file) != search.compared.contains(file)
                && !known.iter().any(|known| file.path.starts_with(known))
        };
        let files = now.files.iter().chain(&search.compared).filter(is_changed);
        let mut paths = BTreeSet::from_iter(files.map(|file| file.directory.as_path()));
        paths.extend(now.risks.iter().filter_map(Found::path));
        // No flag accepts these, as in the survey.
        let claimed = now
            .claims
            .iter()
            .map(|claim| (&DATA_IN_DOUBT, &*claim.item.path));
        let found = Vec::from_iter(
            paths
                .into_iter()
                .map(|path| (&DATA_UNCLAIMED, path))
                .chain(claimed),
        );
        // The next freeze may no longer find a temporary file.
        *changed = found.iter().map(|(_, path)| path.to_path_buf()).collect();
        let report = |(obstacle, path)| Found::at(obstacle, path, "changed just now");
        Ok(found.into_iter().map(report).collect())
    }
}

/// Returns whether `path` is one of `paths`, or is above or below one.
fn touches(paths: &BTreeSet<PathBuf>, path: &Path) -> bool {
    let next = paths.range(path.to_owned()..).next();
    next.is_some_and(|next| next.starts_with(path))
        || path.ancestors().any(|above| paths.contains(above))
}
