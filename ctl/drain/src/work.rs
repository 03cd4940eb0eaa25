// SPDX-License-Identifier: GPL-2.0

//! The server's work: all that a reboot is to keep. The rest is the host's plumbing, and the logins.

use crate::group;
use crate::group::Member;
use crate::infrastructure;
use crate::logins;
use crate::selection::select;
use crate::selection::trees;
use crate::selection::with_relatives;
use crate::selection::Choice;
use crate::selection::Criteria;
use pmig_agent::api::reboot::Work;
use pmig_agent::plumbing::LOGIN_SERVERS;
use pmig_agent::plumbing::SCHEDULERS;
use pmig_host::process::OwnProcess;
use pmig_host::process::ProcessFacts;
use pmig_host::process_tree;
use pmig_proto::Target;
use pmig_runtime::adapters::RUNTIMES;
use pmig_runtime::lifecycle::unit::plain_clients;
use pmig_runtime::lifecycle::unit::ContainerUnit;
use pmig_runtime::runtime::Supervised;
use pmig_runtime::targets;
use pmig_sys::procfs;
use std::collections::HashMap;
use std::collections::HashSet;
use std::fs;
use std::io;

/// The work of this host.
#[derive(Debug, Default)]
pub struct ServerWork {
    /// What is to be kept.
    pub kept: Vec<Work>,
    /// The names of what is excepted.
    pub excepted: Vec<String>,
    /// The name of what this command runs in, such as tmux, if that is to be kept.
    pub around: Option<String>,
    /// The processes of what is excepted.
    pub excepted_pids: Vec<u32>,
}

/// Returns whether `process` only continues a login: as `sudo -i`, or as the client of a terminal multiplexer.
fn continues_login(process: &ProcessFacts, processes: &[ProcessFacts]) -> bool {
    let is_link = ["sudo", "su", "tmux: client"].contains(&process.comm.as_str())
        || process.command.starts_with('-')
        || process.comm == "screen" && !process.command.starts_with("SCREEN");
    let parent = processes.iter().find(|parent| parent.pid == process.parent);
    is_link
        && parent.is_some_and(|parent| {
            LOGIN_SERVERS.contains(&parent.comm.as_str()) || continues_login(parent, processes)
        })
}

/// Returns whether `pid` reads the output of `caller`, as `tee` does.
fn reads_output(pid: u32, caller: u32) -> bool {
    let link = |pid, fd| fs::read_link(procfs::path::fd(pid, fd)).ok();
    let input =
        link(pid, 0).filter(|input| input.as_os_str().as_encoded_bytes().starts_with(b"pipe:"));
    input.is_some() && [1, 2].into_iter().any(|fd| link(caller, fd) == input)
}

fn choose(processes: &[ProcessFacts], own: &OwnProcess) -> Vec<Choice> {
    let criteria = Criteria {
        system: true,
        services: SCHEDULERS.map(str::to_owned).into(),
        ..Criteria::default()
    };
    let mut choices = select(processes, &criteria, own);
    infrastructure::spare(&mut choices, &criteria);
    logins::spare(&mut choices, processes, &criteria);
    choices.retain(|choice| matches!(choice, Choice::Selected(process) if !continues_login(process, processes) && !reads_output(process.pid, own.line[0])));
    choices
}

/// Returns the services among `members` that only run the client of a container, by the name of that. They end and return with it.
fn launchers(members: &[&Member]) -> io::Result<HashMap<String, String>> {
    let (clients, mut names) = (plain_clients()?, HashMap::new());
    let (units, containers): (Vec<&Member>, Vec<_>) = members
        .iter()
        .partition(|member| matches!(member.target, Target::Unit(_)));
    if !units.iter().any(|unit| clients.contains(&unit.pid)) {
        return Ok(names);
    }
    for member in containers {
        let (pids, mut found) = (
            process_tree::below(&targets::roots(&member.target)?)?,
            Supervised::default(),
        );
        for runtime in RUNTIMES {
            runtime
                .survey(&pids, &mut found)
                .map_err(io::Error::other)?;
        }
        if let Some(container) = found.container.filter(|own| own.image.odd.is_none()) {
            names.extend(
                ContainerUnit::of(&container, true, &mut Vec::new())?
                    .launcher()
                    .map(|unit| (member.name.clone(), unit.to_owned())),
            );
        }
    }
    Ok(names)
}

/// Divides the work for the command `caller`. What has one of the processes `excepted` is not kept.
pub fn find(excepted: &[u32], caller: u32) -> io::Result<ServerWork> {
    let processes = &ProcessFacts::all()?;
    let excepted = with_relatives(excepted, processes);
    // The jobs of this session are work too.
    let own = OwnProcess {
        session: 0,
        line: vec![caller],
        ..OwnProcess::read()?
    };
    let ancestors = Vec::from_iter(
        process_tree::lineage(caller)
            .into_iter()
            .skip(1)
            .filter(|pid| *pid != 1),
    );
    let is_around = |pid: &&u32| {
        processes
            .iter()
            .any(|process| process.pid == **pid && !process.cgroup.ends_with("/init.scope"))
    };
    let outermost = ancestors
        .iter()
        .rfind(is_around)
        .filter(|pid| !excepted.contains(pid));
    let mut choices = choose(processes, &own);
    if !outermost.is_some_and(|pid| trees(&choices).contains_key(pid)) {
        // The scripts that have called this command end with it.
        let is_caller = |process: &ProcessFacts| {
            ancestors.contains(&process.pid) && !excepted.contains(&process.pid)
        };
        choices.retain(|choice| !matches!(choice, Choice::Selected(process) if is_caller(process)));
    }
    let roots = |choices: &[Choice]| {
        let roots = trees(choices);
        Vec::from_iter(
            processes
                .iter()
                .filter(|process| roots.contains_key(&process.pid)),
        )
    };
    let members = group::extract(
        group::find(&roots(&choices), None)?,
        &mut choices,
        processes,
        &HashSet::new(),
    );
    let launchers = launchers(&Vec::from_iter(members.iter().map(|(member, _)| member)))?;
    let (clients, members): (Vec<_>, Vec<_>) = members
        .into_iter()
        .partition(|(member, _)| launchers.values().any(|unit| *unit == member.name));
    // An exception for such a unit is one for its containers.
    let has_excepted_launcher = |name: &String| {
        let mut units = clients.iter().map(|(member, _)| member);
        units.any(|unit| launchers.get(name) == Some(&unit.name) && excepted.contains(&unit.pid))
    };
    let members = members.into_iter().map(|(member, _)| Work {
        name: member.name,
        target: member.target,
        cgroup: member.cgroup,
    });
    let jobs = roots(&choices).into_iter().map(|job| Work {
        name: format!("{} ({})", job.comm, job.pid),
        target: Target::Process(job.pid),
        cgroup: job.cgroup.clone(),
    });
    let mut all = ServerWork::default();
    for work in members.chain(jobs) {
        let pids = process_tree::below(&targets::roots(&work.target)?)?;
        if pids.iter().any(|pid| excepted.contains(pid)) || has_excepted_launcher(&work.name) {
            all.excepted.push(work.name);
            all.excepted_pids.extend(pids);
        } else {
            all.around = all
                .around
                .or_else(|| pids.contains(&caller).then(|| work.name.clone()));
            all.kept.push(work);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_goes_on_through_sudo_but_not_through_its_jobs() {
        let all = [
            (10, 1, "sshd-session", "sshd-session: ann@pts/0"),
            (11, 10, "bash", "-bash"),
            (12, 11, "sudo", "sudo -i"),
            (13, 12, "bash", "-bash"),
            (14, 13, "tmux: client", "tmux attach"),
            (15, 13, "make", "make"),
            (16, 15, "sudo", "sudo make install"),
            (20, 1, "tmux: server", "tmux"),
            (21, 20, "bash", "-bash"),
        ]
        .map(|(pid, parent, comm, command)| ProcessFacts {
            pid,
            parent,
            comm: comm.into(),
            command: command.into(),
            ..ProcessFacts::default()
        });
        let logins = all.iter().filter(|process| continues_login(process, &all));
        assert_eq!(
            Vec::from_iter(logins.map(|process| process.pid)),
            [11, 12, 13, 14]
        );
    }
}
