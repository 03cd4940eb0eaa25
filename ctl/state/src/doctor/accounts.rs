// SPDX-License-Identifier: GPL-2.0
//! Compares the local accounts of two hosts.

use crate::doctor::checks::Check;
use crate::doctor::checks::CheckStatus;
use pmig_core::obstacle::destination::ACCOUNT_DIFFERS;
use pmig_proto::printable;
use pmig_resources::accounts::check;
use pmig_resources::accounts::table::Table;
use std::io;

/// Lists the accounts of this host that differ on the peer. It may have withheld its `accounts`.
pub fn check_peer(accounts: Option<&[u8]>) -> io::Result<Vec<Check>> {
    match accounts {
Some(there) => compare(&Table::read()?, &Table::decode(there)?),
        None => Ok(vec![Check::new(
            ACCOUNT_DIFFERS.code,
            CheckStatus::Warn,
            "the peer does not list its accounts",
            "compare /etc/passwd and /etc/group yourself; the peer limits this host to some users, or has too many",
        )]),
    }
}

fn compare(here: &Table, there: &Table) -> io::Result<Vec<Check>> {
    let differences = check::between(here, there)?;
    let row = |status, text: &str| Check::new(ACCOUNT_DIFFERS.code, status, printable(text), "");
    let mut rows = Vec::from_iter(differences.iter().map(|difference| Check {
        hint: printable(&format!(
            "if that refuses a move, run `{}` on the peer",
            difference.command
        )),
        ..row(CheckStatus::Warn, &difference.text)
    }));
    if rows.is_empty() {
        rows.push(row(
            CheckStatus::Ok,
            "no local user or group has other numbers",
        ));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_resources::accounts::table;

    #[test]
    fn each_difference_is_listed() -> io::Result<()> {
        let here = Table::parse("redis:x:101:0\nmysql:x:102:0\nweb:x:103:0", "ssl:x:110:");
        let there = Table::parse("redis:x:102:0\nweb:x:103:0\nntp:x:104:0", "ssl:x:111:");
        let rows = compare(&here, &there)?;
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| row.detail.as_str())),
            [
                "redis has UID 101 here and UID 102 on the peer",
                "UID 102 is mysql here and redis on the peer",
                "ssl has GID 110 here and GID 111 on the peer",
            ]
        );
        assert_eq!(
            Vec::from_iter(rows.iter().filter_map(|row| row.hint.split('`').nth(1))),
            ["user redis 101", "user redis", "group ssl 110"]
                .map(|rest| format!("pmig-renumber {rest}"))
        );
        Ok(())
    }

    #[test]
    fn withheld_accounts_are_a_warning() -> io::Result<()> {
        assert_eq!(
            check_peer(table::encode()?.as_deref())?[0].status,
            CheckStatus::Ok
        );
        assert_eq!(check_peer(None)?[0].status, CheckStatus::Warn);
        Ok(())
    }
}
