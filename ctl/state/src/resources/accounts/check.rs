// SPDX-License-Identifier: GPL-2.0
//! Compares the source's accounts with this host's.

use crate::image::tree::Tree;
use crate::resources::accounts::image::Accounts;
use crate::resources::accounts::image::Id;
use crate::resources::accounts::nss;
use pmig_core::obstacle::destination::ACCOUNT_DIFFERS;
use pmig_host::found::Found;
use std::io;

/// Refuses each ID that stands for another account here, or whose account has another ID.
pub fn obstacles(tree: &Tree) -> io::Result<Vec<Found>> {
    let mut found = Vec::new();
    for (id, name) in (tree.parts.get::<Accounts>().iter()).flat_map(|accounts| &accounts.0) {
        let difference = difference(*id, name.as_deref())?;
        found.extend(difference.map(|text| Found::new(&ACCOUNT_DIFFERS, text)));
    }
    Ok(found)
}

fn difference(id: Id, name: Option<&str>) -> io::Result<Option<String>> {
    if let Some(name) = name {
        if let Some(local) = nss::id_of(name, id)? {
            let text = || format!("{name} has {id} on the source and {local} on the destination");
            return Ok((local != id).then(text));
        }
    }
    let name = name.unwrap_or("no account");
    let text = |other| format!("{id} is {name} on the source and {other} on the destination");
    Ok(nss::name_of(id)?.filter(|other| other != name).map(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::process::Image;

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
            *tree.parts.get_mut() = Accounts([(id, name.map(str::to_owned))].into());
            let received = Tree::from_records(&tree.to_records()).expect("a tree");
            let found = obstacles(&received).expect("NSS answers").into_iter();
            let objects: String = found.map(|found| found.report().object).collect();
            assert_eq!(objects, expected);
        }
    }
}
