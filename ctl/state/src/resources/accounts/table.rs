// SPDX-License-Identifier: GPL-2.0
//! The local accounts of a host, which `doctor --peer` and the source of a service ask for along with the host facts.

use crate::resources::accounts::image::Id;
use serde::Deserialize;
use serde::Serialize;
use serde_json::Map;
use serde_json::Value;
use std::fs;
use std::io;

/// The key among the host facts: `true` in a request, and a [`Table`] in the answer. Earlier releases skip it.
const KEY: &str = "accounts";

/// Resolves names and IDs.
pub(super) trait Database {
    fn name_of(&self, id: Id) -> io::Result<Option<String>>;
    /// Returns the ID of `name`, of the same type as `like`.
    fn id_of(&self, name: &str, like: Id) -> io::Result<Option<Id>>;
}

/// The entries of `/etc/passwd` and `/etc/group`, in their order. It crosses the wire as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table(pub(super) Vec<(String, Id)>);

impl Table {
    /// Reads this host's.
    pub(crate) fn read() -> io::Result<Self> {
        let read = |path| fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Ok(Self::parse(&read("/etc/passwd")?, &read("/etc/group")?))
    }

    pub(crate) fn parse(passwd: &str, group: &str) -> Self {
        let entry = |line: &str, kind: fn(u32) -> Id| {
            let mut fields = line.split(':');
            let name = fields.next()?.to_owned();
            Some((name, kind(fields.nth(1)?.parse().ok()?)))
        };
        let users = passwd.lines().filter_map(|line| entry(line, Id::User));
        let groups = group.lines().filter_map(|line| entry(line, Id::Group));
        Self(users.chain(groups).collect())
    }

    /// Returns the one among a peer's encoded host facts.
    pub(crate) fn among(facts: &[u8]) -> Option<Self> {
        serde_json::from_value(member(facts)?).ok()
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

fn member(facts: &[u8]) -> Option<Value> {
    let mut members: Map<String, Value> = serde_json::from_slice(facts).ok()?;
    members.remove(KEY)
}

fn with_member(facts: &[u8], value: Value) -> io::Result<Vec<u8>> {
    let mut members: Map<String, Value> = serde_json::from_slice(facts)?;
    members.insert(KEY.to_owned(), value);
    Ok(serde_json::to_vec(&members)?)
}

/// Adds the request for the peer's accounts to encoded host facts.
pub fn request(facts: &[u8]) -> io::Result<Vec<u8>> {
    with_member(facts, true.into())
}

/// Returns whether a peer's encoded host facts have that request.
pub fn is_requested(facts: &[u8]) -> bool {
    member(facts) == Some(true.into())
}

/// Adds this host's accounts to its encoded facts, unless they would not fit into a message.
pub fn answer(facts: &[u8]) -> io::Result<Vec<u8>> {
    let answer = with_member(facts, serde_json::to_value(Table::read()?)?)?;
    let fits = answer.len() <= pmig_wire::message::MAX_BODY as usize / 2;
    Ok(if fits { answer } else { facts.to_vec() })
}
