// SPDX-License-Identifier: GPL-2.0
//! Records that outlive the agent: one JSON file each, replaced atomically, and refused if a newer pmig has written it.
#![forbid(unsafe_code)]

use crate::atomic_file;
use crate::atomic_file::Durability;
use crate::gone::UnlessGone;
use pmig_proto::Schema;
use pmig_proto::SchemaError;
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::path::PathBuf;

/// A type that is stored. A `Vec` of it is stored in one file.
pub trait Stored: Serialize + DeserializeOwned {
    /// The version of its format. `None` is for a released format that has no key `schema`.
    const SCHEMA: Option<Schema> = Some(Schema(1));
    /// The mode of its file, less the umask.
    const MODE: u32 = 0o600;

    /// Returns the contents of its file.
    fn to_json(&self) -> serde_json::Result<String> {
        match Self::SCHEMA {
            Some(schema) => serde_json::to_string(&schema.tag(self)),
            None => serde_json::to_string(self),
        }
    }

    /// Parses the contents of its file.
    fn from_json(json: &[u8]) -> Result<Self, SchemaError> {
        match Self::SCHEMA {
            Some(schema) => schema.parse(json),
            None => Ok(serde_json::from_slice(json)?),
        }
    }

    /// Replaces the file at `path`. Callers serialize their writes to one path.
    fn store(&self, path: &Path, durability: Durability) -> io::Result<()> {
        atomic_file::replace(path, self.to_json()?.as_bytes(), Self::MODE, durability).map(drop)
    }

    /// Reads the file at `path`, if there is one.
    fn load(path: &Path) -> io::Result<Option<Self>> {
        let parse = |json: Vec<u8>| Self::from_json(&json).map_err(|error| error.in_file(path));
        fs::read(path).unless_gone()?.map(parse).transpose()
    }

    /// Reads each file in `directory` that has `extension`. One that cannot be read does not hide the others.
    fn load_all(directory: &Path, extension: &str) -> Vec<io::Result<Self>> {
        let load = |path: &PathBuf| Self::load(path).transpose();
        match list(directory, extension) {
            Ok(paths) => paths.iter().filter_map(load).collect(),
            Err(error) => vec![Err(error)],
        }
    }
}

impl<T: Stored> Stored for Vec<T> {
    const MODE: u32 = T::MODE;

    fn to_json(&self) -> serde_json::Result<String> {
        match T::SCHEMA {
            Some(schema) => serde_json::to_string(&schema.tag_all(self)),
            None => serde_json::to_string(self),
        }
    }

    fn from_json(json: &[u8]) -> Result<Self, SchemaError> {
        match T::SCHEMA {
            Some(schema) => schema.parse_all(json),
            None => Ok(serde_json::from_slice(json)?),
        }
    }
}

/// Returns the paths of all entries of `directory`. A missing directory is empty.
pub fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).unless_gone()?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.path())).collect()
}

/// Returns the [`entries`] that have `extension`.
pub fn list(directory: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut paths = entries(directory)?;
    paths.retain(|path| path.extension() == Some(extension.as_ref()));
    Ok(paths)
}

/// Removes a file, without a sync. Returns whether there was one.
pub fn remove(path: &Path) -> io::Result<bool> {
    Ok(fs::remove_file(path).unless_gone()?.is_some())
}

/// Creates `directory` and its ancestors with mode 0700, unless they exist.
pub fn create_private_directory(directory: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(directory)
}

/// Creates `directory` unless it exists, and then syncs its name.
pub fn create_durable_directory(directory: &Path) -> io::Result<()> {
    if !directory.try_exists()? {
        fs::create_dir_all(directory)?;
        atomic_file::sync_directory(directory)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Job {
        pid: u32,
    }

    impl Stored for Job {}

    #[test]
    fn a_record_and_each_of_a_list_have_their_schema() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("job");
        assert_eq!(Job::load(&path)?, None);
        Job { pid: 7 }.store(&path, Durability::Full)?;
        assert_eq!(fs::read_to_string(&path)?, r#"{"schema":1,"pid":7}"#);
        assert_eq!(path.metadata()?.mode() & 0o777, 0o600);
        vec![Job { pid: 8 }].store(&path, Durability::Volatile)?;
        assert_eq!(fs::read_to_string(&path)?, r#"[{"schema":1,"pid":8}]"#);
        assert_eq!(Vec::load(&path)?, Some(vec![Job { pid: 8 }]));
        assert!(remove(&path)? && !remove(&path)?);
        Ok(())
    }

    #[test]
    fn a_newer_record_is_named_and_hides_no_other() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let at = |name: &str| directory.path().join(name);
        fs::write(at("old.json"), r#"{"pid":7}"#)?;
        fs::write(at("newer.json"), r#"{"schema":2}"#)?;
        fs::write(at("torn.json.new"), "{")?;
        let mut found = Job::load_all(directory.path(), "json");
        found.sort_by_key(Result::is_err);
        let [Ok(Job { pid: 7 }), Err(error)] = found.as_slice() else {
            panic!("{found:?}");
        };
        let expected = "newer.json: written by a newer pmig";
        assert!(error.to_string().contains(expected), "{error}");
        assert!(Job::load_all(&at("missing"), "json").is_empty());
        Ok(())
    }
}
