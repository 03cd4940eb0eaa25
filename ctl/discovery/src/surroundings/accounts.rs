// SPDX-License-Identifier: GPL-2.0
//! Finds the local accounts that a service runs as or names, and refuses those that the destination lacks.

use crate::host::Host;
use crate::host::LOGIN_UIDS;
use crate::mentions::word_pairs_in;
use crate::service::Service;
use crate::surroundings::texts::Texts;
use nix::errno::Errno;
use nix::unistd::Group;
use nix::unistd::User;
use pmig_core::obstacle::surroundings::ACCOUNT_MISSING;
use pmig_host::found::Found;
use pmig_host::surroundings::Account;
use pmig_host::surroundings::UserDetails;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// Returns whether an account's name may follow `word`.
fn is_key(word: &str) -> bool {
    const ENDINGS: [&str; 7] = [
        "account", "gid", "group", "owner", "uid", "user", "username",
    ];
    let word = word.to_ascii_lowercase();
    ["-u", "chgrp", "chown", "getpwnam", "su"].contains(&word.as_str())
        || ENDINGS.iter().any(|ending| word.ends_with(ending))
}

/// Returns the ID and the fields of each entry of passwd(5) or group(5), except for root's.
fn entries(text: &str, fields: usize) -> Vec<(u32, Vec<&str>)> {
    let all = text.lines().map(|line| Vec::from_iter(line.split(':')));
    all.filter(|entry| entry.len() == fields)
        .filter_map(|entry| Some((entry[2].parse().ok().filter(|id| *id != 0)?, entry)))
        .collect()
}

pub(super) fn of(host: &Host, service: &Service<'_>, texts: &Texts) -> io::Result<Vec<Account>> {
    let pairs = texts.all().flat_map(word_pairs_in);
    let named = BTreeSet::from_iter(pairs.filter(|(key, _)| is_key(key)).map(|(_, name)| name));
    let (passwd, group) = (
        host.text(Path::new("/etc/passwd"))?,
        host.text(Path::new("/etc/group"))?,
    );
    let (mut users, groups) = (entries(&passwd, 7), entries(&group, 4));
    let processes = || service.processes.iter();
    users.retain(|(uid, user)| {
        named.contains(user[0]) || processes().any(|process| process.uid == *uid)
    });
    let mut accounts = Vec::new();
    for (gid, group) in &groups {
        if named.contains(group[0])
            || processes().any(|process| process.gids.contains(gid))
            || users.iter().any(|(_, user)| user[3] == group[2])
        {
            accounts.push(Account {
                name: group[0].into(),
                id: *gid,
                user: None,
            });
        }
    }
    for (uid, user) in &users {
        let all = || groups.iter().map(|(_, group)| group);
        let primary = all().find(|group| group[2] == user[3]);
        let others = all().filter(|group| group[3].split(',').any(|member| member == user[0]));
        accounts.push(Account {
            name: user[0].into(),
            id: *uid,
            user: Some(UserDetails {
                group: primary.map_or(user[3], |group| group[0]).into(),
                groups: others.map(|group| group[0].into()).collect(),
                home: user[5].into(),
                shell: user[6].into(),
            }),
        });
    }
    Ok(accounts)
}

pub(super) fn entry<T>(lookup: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    match lookup {
        // Some modules report a missing entry this way; see getpwnam_r(3).
        Err(Errno::ENOENT | Errno::ESRCH) => Ok(None),
        lookup => Ok(lookup?),
    }
}

fn exists<T>(lookup: nix::Result<Option<T>>) -> io::Result<bool> {
    Ok(entry(lookup)?.is_some())
}

/// Returns the command that creates `account` here, after those `created`. It keeps its number if that is free.
fn command(account: &Account, created: &[&Account]) -> io::Result<String> {
    let Account { name, id, user } = account;
    let (program, option, is_taken) = match user {
        Some(_) => ("useradd", "--uid", exists(User::from_uid((*id).into()))?),
        None => ("groupadd", "--gid", exists(Group::from_gid((*id).into()))?),
    };
    let (number, mut groups) = (id.to_string(), Vec::new());
    for group in user.iter().flat_map(|user| &user.groups) {
        let is_created = |other: &&Account| other.user.is_none() && other.name == *group;
        if created.iter().any(is_created) || exists(Group::from_name(group))? {
            groups.push(group.as_str());
        }
    }
    let (groups, mut words) = (groups.join(","), vec![program]);
    words.extend((*id < LOGIN_UIDS.start).then_some("--system"));
    if !is_taken {
        words.extend([option, &number]);
    }
    if let Some(user) = user {
        words.extend(["--gid", &user.group]);
        if !groups.is_empty() {
            words.extend(["--groups", &groups]);
        }
        words.extend(["--home-dir", &user.home, "--shell", &user.shell]);
    }
    words.push(name);
    // The words are a peer's, and get pasted into a shell.
    shlex::try_join(words).map_err(io::Error::other)
}

pub(super) fn compare(accounts: &[Account]) -> io::Result<Option<Found>> {
    let (mut missing, mut commands) = (Vec::new(), Vec::new());
    for account in accounts {
        let is_here = match account.user {
            Some(_) => exists(User::from_name(&account.name))?,
            None => exists(Group::from_name(&account.name))?,
        };
        if !is_here {
            commands.push(command(account, &missing)?);
            missing.push(account);
        }
    }
    let names = BTreeSet::from_iter(missing.iter().map(|account| account.name.as_str()));
    let names = Vec::from_iter(names).join(", ");
    let object = format!("{names} (`{}`)", commands.join(" && "));
    Ok((!missing.is_empty()).then(|| Found::new(&ACCOUNT_MISSING, object)))
}
