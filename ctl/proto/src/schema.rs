// SPDX-License-Identifier: GPL-2.0
//! Version numbers of stored files.
//!
//! Each stored JSON object has the key `schema`. Where a file is a list or one object per line, every element has it, so
//! that the file keeps the shape that release 0.2.0 reads. That release ignores the key, and its objects, which lack it,
//! count as schema 1. A new optional key needs no new schema; a change that an older reader would misread does.

use serde::de::DeserializeOwned;
use serde::Deserialize;
use serde::Serialize;
use std::io;
use std::path::Path;

/// The schema in which a kind of file is written, and the newest that can be read.
#[derive(Clone, Copy, Debug)]
pub struct Schema(pub u32);

/// Why stored data cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SchemaError {
    /// A later version of pmig wrote it. The caller must leave the file as it is.
    #[error("written by a newer pmig: schema {found}, but this version reads up to {supported}")]
    Newer {
        /// The schema of the data.
        found: u32,
        /// The newest that can be read.
        supported: u32,
    },
    /// It is damaged.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

impl SchemaError {
    /// Converts it to an I/O error that names the file.
    pub fn in_file(self, path: &Path) -> io::Error {
        let text = format!("{}: {self}", path.display());
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

#[derive(Serialize)]
struct Tagged<'a, T> {
    schema: u32,
    #[serde(flatten)]
    object: &'a T,
}

/// Parsed before the rest of an object, whose form is unknown in a newer schema.
#[derive(Deserialize)]
struct Tag {
    schema: Option<u32>,
}

impl Schema {
    /// Refuses data of the schema `found` if that is newer.
    pub fn check(self, found: u32) -> Result<(), SchemaError> {
        let supported = self.0;
        if found > supported {
            return Err(SchemaError::Newer { found, supported });
        }
        Ok(())
    }

    /// Adds the key `schema` to a struct.
    pub fn tag<T: Serialize>(self, object: &T) -> impl Serialize + '_ {
        Tagged {
            schema: self.0,
            object,
        }
    }

    /// Adds the key `schema` to each struct of a list.
    pub fn tag_all<T: Serialize>(self, list: &[T]) -> impl Serialize + '_ {
        list.iter().map(|one| self.tag(one)).collect::<Vec<_>>()
    }

    /// Parses one JSON object.
    pub fn parse<T: DeserializeOwned>(self, json: &[u8]) -> Result<T, SchemaError> {
        let tag: Tag = serde_json::from_slice(json)?;
        self.check(tag.schema.unwrap_or(1))?;
        Ok(serde_json::from_slice(json)?)
    }

    /// Parses a JSON list of objects.
    pub fn parse_all<T: DeserializeOwned>(self, json: &[u8]) -> Result<Vec<T>, SchemaError> {
        for tag in serde_json::from_slice::<Vec<Tag>>(json)? {
            self.check(tag.schema.unwrap_or(1))?;
        }
        Ok(serde_json::from_slice(json)?)
    }
}
