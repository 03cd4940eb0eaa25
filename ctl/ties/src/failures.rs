// SPDX-License-Identifier: GPL-2.0
//! Reports the failures of relays: in the log, as events, and in a list that outlives the agent.

use pmig_proto::MigrationId;
use pmig_proto::RelayFailure;
use pmig_proto::Schema;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::sync::lock;
use std::fmt::Debug;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::sync::OnceLock;
use std::time::UNIX_EPOCH;

const SCHEMA: Schema = Schema(1);
/// How many failures are kept, for how many seconds, and how many characters of each.
const MAX_FAILURES: usize = 64;
const MAX_AGE: i64 = 7 * 24 * 3600;
const MAX_LENGTH: usize = 600;

/// Is told of each new failure.
pub trait Subscriber: Debug + Send + Sync {
    /// It must not block.
    fn publish(&self, failure: RelayFailure);
}

/// The recent failures, oldest first.
#[derive(Debug)]
pub struct Failures {
    /// It has one JSON object a line. One that could not be read is not replaced.
    path: Option<PathBuf>,
    all: Mutex<Vec<RelayFailure>>,
    subscriber: OnceLock<Arc<dyn Subscriber>>,
}

fn now() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs() as i64)
}

impl Failures {
    pub(crate) fn load(path: PathBuf) -> Self {
        let read = || {
            let text = fs::read_to_string(&path).unless_gone()?.unwrap_or_default();
            let parse = |line: &str| {
                SCHEMA
                    .parse(line.as_bytes())
                    .map_err(|why| why.in_file(&path))
            };
            text.lines().map(parse).collect::<io::Result<Vec<_>>>()
        };
        let (all, error) = match read() {
            Ok(all) => (all, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let failures = Self {
            path: error.is_none().then(|| path.clone()),
            all: Mutex::new(all),
            subscriber: OnceLock::new(),
        };
        if let Some(error) = error {
            let text = format!("earlier failures are not listed, and new ones not stored, until {} is repaired or removed and the agent restarted: {error}", path.display());
            failures.report(MigrationId::HIDDEN, 0, &text);
        }
        failures
    }

    /// Tells `subscriber` of all further failures.
    pub fn publish_to(&self, subscriber: Arc<dyn Subscriber>) {
        self.subscriber.get_or_init(|| subscriber);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<RelayFailure>> {
        let mut all = lock(&self.all);
        all.retain(|failure| failure.time > now() - MAX_AGE);
        all
    }

    pub(crate) fn list(&self) -> Vec<RelayFailure> {
        self.lock().clone()
    }

    /// Reports a failure, unless it is known. `message` may come from a peer.
    pub fn report(&self, migration: MigrationId, pid: u32, message: &str) {
        let message = pmig_proto::printable(&message.chars().take(MAX_LENGTH).collect::<String>());
        let mut all = self.lock();
        if all
            .iter()
            .any(|failure| failure.migration == migration && failure.message == message)
        {
            return;
        }
        tracing::error!(%migration, pid, "{message}");
        let failure = RelayFailure {
            time: now(),
            migration,
            pid,
            message,
        };
        if all.len() >= MAX_FAILURES {
            all.remove(0);
        }
        all.push(failure.clone());
        if let Err(error) = self.store(&all) {
            tracing::warn!(%error, "cannot store the failure of a relay");
        }
        if let Some(subscriber) = self.subscriber.get() {
            subscriber.publish(failure);
        }
    }

    /// Leaves the failures of `migration` to the log.
    pub(crate) fn withdraw(&self, migration: MigrationId) {
        let mut all = self.lock();
        if all.iter().any(|failure| failure.migration == migration) {
            all.retain(|failure| failure.migration != migration);
            if let Err(error) = self.store(&all) {
                tracing::warn!(%error, "cannot store the failures of the relays");
            }
        }
    }

    fn store(&self, all: &[RelayFailure]) -> io::Result<()> {
        let mut text = String::new();
        for failure in all {
            text += &(serde_json::to_string(&SCHEMA.tag(failure))? + "\n");
        }
        let unread = || io::Error::other("the earlier ones could not be read");
        let path = self.path.as_ref().ok_or_else(unread)?;
        atomic_file::replace(path, text.as_bytes(), 0o666, Durability::Volatile).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_release_0_4_0_is_read_whole() {
        let failure: RelayFailure =
            crate::golden::whole("../golden-0.4.0/state/relay-failures.jsonl");
        assert_eq!(
            failure.message,
            "the deputy was killed, and so is its process"
        );
    }

    #[test]
    fn a_failure_is_listed_once_and_outlives_the_agent() {
        let directory = tempfile::tempdir().expect("a directory");
        let load = || Failures::load(directory.path().join("failures"));
        let migration = MigrationId::random().expect("an ID");
        load().report(migration, 7, "lost\x1b");
        load().report(migration, 7, "lost\x1b");
        let all = load().list().into_iter();
        let all: Vec<_> = all
            .map(|failure| (failure.migration, failure.pid, failure.message))
            .collect();
        assert_eq!(all, [(migration, 7, "lost\u{fffd}".to_owned())]);
    }

    #[test]
    fn a_list_that_cannot_be_read_is_kept_and_named() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, "{").expect("written");
        let failures = Failures::load(file.path().to_owned());
        failures.report(MigrationId::random().expect("an ID"), 7, "lost");
        let all = failures.list();
        assert!(
            matches!(&all[..], [unread, new] if unread.message.contains("not listed") && new.message == "lost"),
            "{all:?}"
        );
        assert_eq!(fs::read(&file).expect("read"), b"{");
    }
}
