// SPDX-License-Identifier: GPL-2.0
//! Compares the source's accounts with this host's.

use crate::accounts::nss::Nss;
use crate::accounts::table::Database;
use crate::accounts::table::Table;
use pmig_core::obstacle::destination::ACCOUNT_DIFFERS;
use pmig_host::found::Found;
use pmig_image::accounts::Id;
use pmig_image::tree::Tree;
use pmig_proto::ObstacleReport;
use std::io;

/// Refuses each ID that stands for another account here, or whose account has another ID.
pub fn obstacles(tree: &Tree) -> io::Result<Vec<ObstacleReport>> {
    let wanted = tree.accounts.iter();
    let wanted = Vec::from_iter(wanted.map(|(id, name)| (*id, name.as_deref())));
    let hosts = ["on the source", "on the destination"];
    let refusal = |Difference { text, command }| ObstacleReport {
        hint: format!("run `{command}` on the destination, unless a name service has that account"),
        ..Found::new(&ACCOUNT_DIFFERS, text).report()
    };
    Ok(differences(&wanted, &Nss, hosts)?
        .into_iter()
        .map(refusal)
        .collect())
}

/// An ID that does not stand for the same account.
pub struct Difference {
    pub text: String,
    /// What aligns the destination with the source.
    pub command: String,
}

/// Gives the account `name` this `number`, or a free one.
fn command(like: Id, name: &str, number: Option<u32>) -> String {
    let kind = match like {
        Id::User(_) => "user",
        Id::Group(_) => "group",
    };
    // The name may be a peer's, and the command gets pasted into a shell.
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    let name = if name.chars().all(is_plain) {
        name
    } else {
        "NAME"
    };
    let number = number.map_or_else(String::new, |number| format!(" {number}"));
    format!("pmig-renumber {kind} {name}{number}")
}

/// Returns how the local accounts of a peer differ from this host's.
pub fn between(here: &Table, there: &Table) -> io::Result<Vec<Difference>> {
    // A process is known by the first name of its ID.
    let first = (here.0.iter()).filter(|(name, id)| here.name(*id) == Some(name));
    let wanted = Vec::from_iter(first.map(|(name, id)| (*id, Some(name.as_str()))));
    differences(&wanted, there, ["here", "on the peer"])
}

fn differences(
    wanted: &[(Id, Option<&str>)],
    database: &impl Database,
    [source, destination]: [&str; 2],
) -> io::Result<Vec<Difference>> {
    let mut all = Vec::new();
    for &(id, name) in wanted {
        let own = name.map(|name| database.id_of(name, id)).transpose()?;
        let name = name.unwrap_or("no account");
        all.extend(match own.flatten() {
            Some(own) => (own != id).then(|| Difference {
                text: format!("{name} has {id} {source} and {own} {destination}"),
                command: command(id, name, Some(id.number())),
            }),
            None => (database.name_of(id)?.filter(|other| other != name)).map(|other| Difference {
                text: format!("{id} is {name} {source} and {other} {destination}"),
                command: command(id, &other, None),
            }),
        });
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_image::process::Image;

    /// Debian's base-passwd has daemon as UID and GID 1, and bin as 2.
    #[test]
    fn an_id_never_becomes_another_account() {
        const FREE: u32 = 987_654;
        for (id, name, expected) in [
            (Id::User(1), Some("daemon"), ""),
            (Id::User(FREE), Some("only-on-the-source"), ""),
            (Id::Group(FREE), None, ""),
            (
                Id::User(2),
                Some("daemon"),
                "daemon has UID 2 on the source and UID 1 on the destination",
            ),
            (
                Id::Group(FREE),
                Some("bin"),
                "bin has GID 987654 on the source and GID 2 on the destination",
            ),
            (
                Id::Group(2),
                Some("absent"),
                "GID 2 is absent on the source and bin on the destination",
            ),
            (
                Id::User(2),
                None,
                "UID 2 is no account on the source and bin on the destination",
            ),
        ] {
            let mut tree = Tree::from(Image::empty(5));
            tree.accounts = [(id, name.map(str::to_owned))].into();
            let received = Tree::from_records(&tree.to_records()).expect("a tree");
            let found = obstacles(&received).expect("NSS answers").into_iter();
            let objects: String = found.map(|found| found.object).collect();
            assert_eq!(objects, expected);
        }
    }
}
