// SPDX-License-Identifier: GPL-2.0
//! The local accounts of a host, which `doctor --peer` and the source of a service ask for .

use pmig_image::accounts::Id;
use serde::Deserialize;
use serde::Serialize;
use std::fs;
use std::io;

/// Resolves names and IDs.
pub(super) trait Database {
    fn name_of(&self, id: Id) -> io::Result<Option<String>>;
    /// Returns the ID of `name`, of the same type as `like`.
    fn id_of(&self, name: &str, like: Id) -> io::Result<Option<Id>>;
}

/// The entries of `/etc/passwd` and `/etc/group`, in their order. It crosses the wire as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table(pub(super) Vec<(String, Id)>);

impl Table {
    /// Reads this host's.
    pub fn read() -> io::Result<Self> {
        let read = |path| fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Ok(Self::parse(&read("/etc/passwd")?, &read("/etc/group")?))
    }

    pub fn parse(passwd: &str, group: &str) -> Self {
        let entry = |line: &str, kind: fn(u32) -> Id| {
            let mut fields = line.split(':');
            let name = fields.next()?.to_owned();
            Some((name, kind(fields.nth(1)?.parse().ok()?)))
        };
        let users = passwd.lines().filter_map(|line| entry(line, Id::User));
        let groups = group.lines().filter_map(|line| entry(line, Id::Group));
        Self(users.chain(groups).collect())
    }

    /// Decodes a peer's.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        Ok(serde_json::from_slice(bytes)?)
    }

    pub(super) fn name(&self, id: Id) -> Option<&str> {
        let entry = self.0.iter().find(|(_, own)| *own == id);
        entry.map(|(name, _)| name.as_str())
    }

    /// Returns the index of the entry of `name` that has the same type as `like`.
    pub(super) fn index(&self, name: &str, like: Id) -> Option<usize> {
        (self.0.iter()).position(|(own, id)| own == name && id.with(0) == like.with(0))
    }
}

impl Database for Table {
    fn name_of(&self, id: Id) -> io::Result<Option<String>> {
        Ok(self.name(id).map(str::to_owned))
    }

    fn id_of(&self, name: &str, like: Id) -> io::Result<Option<Id>> {
        Ok(self.index(name, like).map(|index| self.0[index].1))
    }
}

/// Encodes this host's accounts, unless they would not fit into a message.
pub fn encode() -> io::Result<Option<Vec<u8>>> {
    let bytes = serde_json::to_vec(&Table::read()?)?;
    Ok(Some(bytes).filter(|bytes| bytes.len() <= pmig_wire::message::MAX_BODY as usize / 2))
}
