// SPDX-License-Identifier: GPL-2.0
//! The [`Resource`] implementation for accounts.

use crate::engine::prelude::*;
use pmig_image::accounts::Id;
use pmig_image::records::charge;
use pmig_image::records::parse;
use pmig_wire::cred::Account;

/// Each record costs the destination a lookup.
const MAX_BYTES: usize = 1 << 20;

pub(crate) struct AccountsResource;

impl Resource for AccountsResource {
    fn codec(&self) -> Codec {
        Codec {
            kinds: &[Kind::Account],
            decode,
            encode,
            ..Codec::NONE
        }
    }

    /// Nothing is restored from the names.
    fn authorize(&self, _: &User, _: &Tree, _: &mut Demands) {}
}

fn decode(tree: &mut Tree, counts: &mut ByteCounts, record: &Record<'_>) -> Result<(), ImageError> {
    charge(counts.of(Kind::Account), MAX_BYTES, record)?;
    let (account, name) = parse::<Account>(record)?;
    let id = match account.is_group.get() {
        0 => Id::User(account.id.get()),
        _ => Id::Group(account.id.get()),
    };
    let name = (!name.is_empty()).then(|| String::from_utf8_lossy(name).into_owned());
    tree.accounts.insert(id, name);
    Ok(())
}

fn encode(tree: &Tree, out: &mut Buffer) {
    for (id, name) in &tree.accounts {
        let (Id::User(number) | Id::Group(number)) = *id;
        let account = Account {
            id: number.into(),
            is_group: u32::from(matches!(id, Id::Group(_))).into(),
        };
        out.record(&account, name.as_deref().unwrap_or("").as_bytes());
    }
}
