// SPDX-License-Identifier: GPL-2.0
//! Cleanup lists for host-wide objects that would outlive the vessels. The objects are removed on abort, or by the next
//! agent after a crash.

use pmig_host::error::VesselError;
use pmig_proto::Schema;
use pmig_proto::SchemaError;
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// Directory of the lists. A reboot clears it along with the objects.
const DIRECTORY: &str = "/proc/self/root/run/pmig";
const SCHEMA: Schema = Schema(1);

/// An object that belongs to the host rather than to a process.
pub trait HostObject: Debug + Send + Sync + 'static {
    /// Returns the prefix of its list's file name. The restore helper's PID follows.
    fn list() -> &'static str
    where
        Self: Sized;

    /// Removes the object if it still exists.
    fn remove(&self);
}

/// The created objects. They are removed on drop, unless they were released.
#[derive(Debug, Default)]
pub struct CleanupList {
    all: Vec<Box<dyn HostObject>>,
    /// The on-disk lists for the next agent, in case this one dies: one for each kind of object.
    lists: BTreeSet<PathBuf>,
}

impl CleanupList {
    /// Records an object that the restore helper with PID `restore_helper` has created.
    pub fn add<T: HostObject + Serialize>(
        &mut self,
        restore_helper: u32,
        object: T,
    ) -> Result<(), VesselError> {
        let list = Path::new(DIRECTORY).join(format!("{}{restore_helper}", T::list()));
        let what = || VesselError::agent(format!("write to {}", list.display()));
        let line = encode(&object).map_err(|error| what()(error.into()));
        // Pushed first, so that it is removed even if the write fails.
        self.all.push(Box::new(object));
        let mut options = OpenOptions::new();
        let file = options.append(true).create(true).mode(0o600).open(&list);
        writeln!(file.map_err(what())?, "{}", line?).map_err(what())?;
        self.lists.insert(list);
        Ok(())
    }

    /// Takes over the objects of `other`.
    pub fn append(&mut self, other: &mut Self) {
        self.all.append(&mut other.all);
        self.lists.append(&mut other.lists);
    }

    /// Deletes the on-disk lists, so that the next agent leaves the objects alone.
    pub fn hand_over(&mut self) {
        for list in std::mem::take(&mut self.lists) {
            forget(&list);
        }
    }

    /// Keeps the objects for good.
    pub fn release(&mut self) {
        self.all.clear();
        self.hand_over();
    }

    /// Removes the objects.
    pub fn remove(&mut self) {
        self.all.drain(..).for_each(|object| object.remove());
        self.hand_over();
    }
}

impl Drop for CleanupList {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Returns the line of a list that stands for `object`.
pub fn encode<T: Serialize>(object: &T) -> serde_json::Result<String> {
    serde_json::to_string(&SCHEMA.tag(object))
}

/// Parses the list at `path`. Fails only if a line has a newer schema.
pub fn decode<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<Vec<T>, SchemaError> {
    let mut objects = Vec::new();
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        match SCHEMA.parse(line) {
            Ok(object) => objects.push(object),
            // The last line may be truncated.
            Err(SchemaError::Malformed(error)) => {
                tracing::warn!(list = %path.display(), %error, "a cleanup list has a damaged line; its object is leaked");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(objects)
}

fn forget(list: &Path) {
    if let Err(error) = fs::remove_file(list) {
        tracing::warn!(list = %list.display(), %error, "cannot remove a cleanup list");
    }
}

/// Removes the objects of an agent that died during a migration. Its vessels died with it.
pub fn clean_up<T: HostObject + DeserializeOwned>() {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let is_list = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(T::list());
    for entry in entries.filter(is_list) {
        replay::<T>(&entry.path());
    }
}

fn replay<T: HostObject + DeserializeOwned>(list: &Path) {
    let objects = fs::read(list)
        .and_then(|bytes| decode::<T>(list, &bytes).map_err(|error| error.in_file(list)));
    match objects {
        Ok(objects) => {
            objects.iter().for_each(T::remove);
            forget(list);
        }
        Err(error) => {
            tracing::warn!(list = %list.display(), %error, "leaving a cleanup list alone")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Debug, Serialize, Deserialize)]
    struct ScratchFile {
        path: PathBuf,
    }

    impl HostObject for ScratchFile {
        fn list() -> &'static str {
            "scratch-"
        }

        fn remove(&self) {
            fs::remove_file(&self.path).expect("removed");
        }
    }

    #[test]
    fn a_truncated_list_is_replayed_and_a_newer_one_is_left_alone() {
        for (last_line, is_replayed) in [("{\"sche", true), ("{\"schema\":2}\n", false)] {
            let directory = tempfile::tempdir().expect("a directory");
            let [list, path] = ["list", "object"].map(|name| directory.path().join(name));
            let object = ScratchFile { path };
            fs::write(&object.path, "").expect("written");
            let text = encode(&object).expect("encoded") + "\n" + last_line;
            fs::write(&list, text).expect("written");
            replay::<ScratchFile>(&list);
            assert_eq!([list.exists(), object.path.exists()], [!is_replayed; 2]);
        }
    }
}
