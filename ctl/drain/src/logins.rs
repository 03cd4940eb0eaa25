// SPDX-License-Identifier: GPL-2.0
//! Logins. A drain moves their jobs, and leaves the server and the login shell, which are of no use on another host.

use crate::selection::Choice;
use crate::selection::Criteria;
use crate::selection::LeftAlone;
use pmig_agent::plumbing::LOGIN_SERVERS;
use pmig_host::process::ProcessFacts;
use std::collections::HashSet;

/// Deselects the servers and login shells in `choices` that were not named.
pub(crate) fn spare(choices: &mut [Choice], processes: &[ProcessFacts], criteria: &Criteria) {
    let servers = processes
        .iter()
        .filter(|process| LOGIN_SERVERS.contains(&process.comm.as_str()));
    let servers: HashSet<u32> = servers.map(|process| process.pid).collect();

    for choice in choices {
        let Choice::Selected(process) = choice else {
            continue;
        };
        let why = match process.command.starts_with('-') {
            _ if criteria.pids.contains(&process.pid)
                || criteria.names_service(&process.cgroup) =>
            {
                continue
            }
            _ if servers.contains(&process.pid) => "it serves a login",
            true if servers.contains(&process.parent) => "it is a login shell",
            _ => continue,
        };
        *choice = Choice::Left(process.clone(), LeftAlone::Plumbing(why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::selection::trees;
    use std::collections::HashMap;

    #[test]
    fn the_jobs_of_a_login_move_without_it() {
        let all = [
            (10, 1, "sshd-session", "sshd-session: alice@pts/0"),
            (11, 10, "bash", "-bash"),
            (12, 11, "make", "make -j4"),
            (13, 12, "cc", "cc a.c"),
            (20, 10, "bash", "bash -c ./job"),
            (30, 1, "tmux: server", "tmux"),
            (31, 30, "bash", "-bash"),
        ];
        let all = all.map(|(pid, parent, comm, command)| ProcessFacts {
            pid,
            parent,
            comm: comm.to_owned(),
            command: command.to_owned(),
            ..ProcessFacts::default()
        });
        let roots = |criteria: Criteria| {
            let mut choices = all.clone().map(Choice::Selected);
            spare(&mut choices, &all, &criteria);
            trees(&choices)
        };
        assert_eq!(
            roots(Criteria::default()),
            HashMap::from([(12, 2), (20, 1), (30, 2)])
        );
        let named = Criteria {
            pids: vec![11],
            ..Criteria::default()
        };
        assert_eq!(roots(named), HashMap::from([(11, 3), (20, 1), (30, 2)]));
    }
}
