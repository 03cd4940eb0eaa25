// SPDX-License-Identifier: GPL-2.0
//! Claims the files of accounts that a daemon assumes only for a session, so that no process may show them.

use crate::claim::Claim;
use crate::claim::Sign;
use crate::host::LOGIN_UIDS;
use crate::service::Search;
use crate::service::NOBODY;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;

/// The UIDs that packages allocate. Every Debian host has the lower ones.
const PACKAGE_UIDS: Range<u32> = 100..LOGIN_UIDS.start;

impl Search<'_> {
    pub(super) fn logins(&mut self) -> io::Result<()> {
        let (host, service) = (self.host, self.service);
        // Only root can change its account.
        if service.processes.iter().all(|process| process.uid != 0) {
            return Ok(());
        }
        let definitions = self.account_definitions()?;
        let words: BTreeSet<&str> = definitions
            .split(|letter: char| letter.is_whitespace() || "\"'=:{}".contains(letter))
            .map(|word| word.trim_start_matches('-').trim_end_matches('/'))
            .collect();
        for account in &host.accounts {
            if matches!(account.uid, 0 | NOBODY)
                || service.runs_as(account.uid)
                || account.home.is_relative()
            {
                continue;
            }
            let is_created = PACKAGE_UIDS.contains(&account.uid)
                && words.contains(&*account.name)
                && words.contains(account.home.to_string_lossy().trim_end_matches('/'));
            let is_assumed = is_created || self.named_accounts.contains(&account.name);
            if !is_assumed || self.foreign_owner(&account.home).is_some() {
                continue;
            }
            let reason = format!("the home of {}", account.name);
            if is_created {
                self.claim_common(&account.home, Sign::Package, &reason)?;
            } else {
                // The name may as well be that of a database's user.
                self.claim_in_doubt(
                    &account.home,
                    &reason,
                    "its configuration names that account",
                )?;
            }
        }
        if self
            .claims
            .iter()
            .any(|claim| claim.item.path.starts_with("/etc/pam.d"))
        {
            self.homes_and_mail()?;
        }
        Ok(())
    }

    /// Returns the text of the maintainer scripts and sysusers.d files by which its packages create accounts.
    fn account_definitions(&self) -> io::Result<String> {
        let mut text = String::new();
        for package in &self.family {
            for script in ["preinst", "postinst"] {
                let script = self
                    .host
                    .text(format!("/var/lib/dpkg/info/{package}.{script}").as_ref())?;
                if script.contains("adduser") || script.contains("useradd") {
                    text += &script;
                }
            }
            for file in self.catalog.lists.files(package) {
                if file.starts_with("/usr/lib/sysusers.d/") {
                    text += &self.host.text(file.as_ref())?;
                }
            }
        }
        Ok(text)
    }

    fn homes_and_mail(&mut self) -> io::Result<()> {
        let host = self.host;
        let people = host
            .accounts
            .iter()
            .filter(|account| LOGIN_UIDS.contains(&account.uid));
        let mut paths = BTreeSet::from_iter(people.map(|account| account.home.clone()));
        // The accounts of a directory service are not in /etc/passwd.
        match host.resolve(Path::new("/home"))? {
            Some(homes) => paths.extend(host.children(&homes.path)?),
            None => self.claims.extend(Claim::remote(host, Path::new("/home"))?),
        }
        paths.insert("/var/mail".into());
        for path in paths {
            self.claim_in_doubt(
                &path,
                "it logs users in",
                "the users that it logs in have files there",
            )?;
        }
        Ok(())
    }

    /// Claims a directory that is not empty, unless another rule has.
    fn claim_in_doubt(&mut self, path: &Path, reason: &str, doubt: &str) -> io::Result<()> {
        if let Some(target) = self.host.resolve(path)? {
            let is_claimed = self
                .claims
                .iter()
                .any(|claim| claim.item.covers(&target.path));
            if is_claimed || self.host.children(&target.path)?.is_empty() {
                return Ok(());
            }
        }
        if self.claim(path, Sign::Account, reason)?.is_some() {
            self.doubt_last(doubt.into());
        }
        Ok(())
    }
}
