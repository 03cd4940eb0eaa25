// SPDX-License-Identifier: GPL-2.0
//! Gives the refusal of a namespace its actual cause and remedy, in place of the table's list of possible ones.

use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_image::cause::Cause;
use pmig_image::cause::Causes;
use pmig_image::tree::Tree;
use pmig_proto::printable;
use pmig_proto::ObstacleReport;
use pmig_proto::Subject;
use pmig_resources::namespaces;
use pmig_wire::process::Namespaces;
use std::collections::BTreeMap;

type InodeOf = fn(&Namespaces) -> u32;

static KINDS: [(&Obstacle, &str, InodeOf); 8] = [
    (&source::MOUNT_NAMESPACE, "mount", |all| all.mnt.get()),
    (&source::UTS_NAMESPACE, "UTS", |all| all.uts.get()),
    (&source::IPC_NAMESPACE, "IPC", |all| all.ipc.get()),
    (&source::NETWORK_NAMESPACE, "network", |all| all.net.get()),
    (&source::PID_NAMESPACE, "PID", |all| all.pid.get()),
    (&source::USER_NAMESPACE, "user", |all| all.user.get()),
    (&source::CGROUP_NAMESPACE, "cgroup", |all| all.cgroup.get()),
    (&source::TIME_NAMESPACE, "time", |all| all.time.get()),
];

/// What the capture of a tree has learned about the namespaces that it left out.
#[derive(Debug, Default)]
pub struct NamespaceCauses {
    causes: Causes,
    root_pid: u32,
    /// By host PID.
    namespaces: BTreeMap<u32, Namespaces>,
}

impl NamespaceCauses {
    /// Takes them from a tree that was captured on this host. A decoded one has none.
    pub fn of(tree: &Tree) -> Self {
        let processes = tree.processes.iter();
        Self {
            causes: tree.namespace_causes.clone(),
            root_pid: tree.first().map_or(0, |root| root.host_pid()),
            namespaces: processes
                .map(|image| (image.host_pid(), image.namespaces))
                .collect(),
        }
    }

    /// Rewords the refusals whose cause is known. Their codes and objects stay.
    pub fn explain(mut self, reports: &mut [ObstacleReport]) {
        for (obstacle, kind, inode_of) in KINDS {
            for report in reports
                .iter_mut()
                .filter(|report| report.code == obstacle.code)
            {
                let (name, pid) = match report.subject {
                    Some(Subject::Process(pid)) => (report.object.as_str(), pid),
                    _ => ("the process", self.root_pid),
                };
                if let Some(cause) = self.find(obstacle, inode_of, pid) {
                    let text = printable(&cause.text);
                    report.message =
                        format!("the {kind} namespace of {name} cannot be migrated: {text}");
                    cause.remedy.clone_into(&mut report.hint);
                }
            }
        }
    }

    fn find(&mut self, obstacle: &Obstacle, inode_of: InodeOf, pid: u32) -> Option<Cause> {
        let (inode, root) = (inode_of(self.namespaces.get(&pid)?), self.root_pid);
        if let Some(cause) = self.causes.get(&inode) {
            return Some(cause.clone());
        }
        let is_foreign =
            |of: &Obstacle, kind| obstacle == of && !namespaces::capture::is_of_host(root, kind);
        let cause = if inode != inode_of(self.namespaces.get(&root)?) {
            Cause::new(
                format!("it differs from that of process {root}"),
                "migrate the processes of each namespace separately",
            )
        } else if obstacle == &source::PID_NAMESPACE {
            namespaces::capture::require_whole(root).err()?
        } else if is_foreign(&source::TIME_NAMESPACE, "time")
            || is_foreign(&source::MOUNT_NAMESPACE, "mnt")
        {
            Cause::foreign_owner()
        } else {
            return None;
        };
        self.causes.insert(inode, cause.clone());
        Some(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::found::Found;
    use pmig_host::namespaces::HostNamespaces;
    use pmig_host::view::namespace;
    use pmig_image::process::Image;
    use std::io::Read;
    use std::process::Child;
    use std::process::Command;
    use std::process::Stdio;

    /// A process that has run a script, and ends with this guard.
    struct ProcessGuard(Child);

    impl ProcessGuard {
        fn start(launcher: &str, script: &str) -> Self {
            let line = format!("exec {launcher} sh -ec '{script}; echo; exec cat'");
            let mut shell = Command::new("sh");
            shell
                .args(["-c", &line])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let mut process = Self(shell.spawn().expect("sh runs"));
            let output = process.0.stdout.as_mut().expect("a pipe");
            output.read_exact(&mut [0]).expect(script);
            process
        }

        fn image(&self) -> Image {
            let pid = self.0.id();
            let inode = |kind| namespace(pid, kind).expect("procfs").expect("it runs") as u32;
            let mut image = Image::empty(pid);

            image.namespaces = HostNamespaces::own().into();
            image.namespaces.net.set(inode("net"));
            image.namespaces.ipc.set(inode("ipc"));
            image
        }
    }

    impl Drop for ProcessGuard {
        fn drop(&mut self) {
            let _ = self.0.wait();
        }
    }

    fn explained(processes: &[&ProcessGuard], found: Found) -> ObstacleReport {
        let mut tree = Tree::from(processes[0].image());
        tree.processes
            .extend(processes[1..].iter().map(|process| process.image()));
        namespaces::capture::describe(&mut tree);
        let mut report = found.report();
        NamespaceCauses::of(&tree).explain(std::slice::from_mut(&mut report));
        assert_eq!(
            (&*report.code, &report.object),
            (found.obstacle.code, &found.object)
        );
        report
    }

    #[test]
    #[ignore = "needs root"]
    fn a_refused_network_namespace_names_its_cause() {
        for (script, cause) in [
            (
                "ip link add v0 type veth peer name v1",
                "its device v1 has no veth peer in the host's network namespace",
            ),
            (
                "tc qdisc add dev lo root pfifo",
                "a trial restore differs in a qdisc",
            ),
            (
                "ip link set lo mtu 2000",
                "a trial restore differs in the settings of the device lo",
            ),
            (
                "ip rule del priority 32767",
                "a trial restore differs in a routing rule",
            ),
            (
                "ip link set lo up; ip address del 127.0.0.1/8 dev lo",
                "a trial restore differs in the address 127.0.0.1/8",
            ),
        ] {
            let process = ProcessGuard::start("unshare --net", script);
            let report = explained(&[&process], Found::process(&source::NETWORK_NAMESPACE));
            assert_eq!(
                report.message,
                format!("the network namespace of the process cannot be migrated: {cause}")
            );
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn the_process_that_stays_in_a_namespace_is_named() {
        let process = ProcessGuard::start("unshare --net --ipc", "true");
        let other = ProcessGuard::start(
            &format!("nsenter --net --ipc --target {}", process.0.id()),
            "true",
        );
        for obstacle in [&source::NETWORK_NAMESPACE, &source::IPC_NAMESPACE] {
            let report = explained(&[&process], Found::process(obstacle));
            let cause = format!(": process {} is in it too, and stays behind", other.0.id());
            assert!(report.message.ends_with(&cause), "{report:?}");
            assert!(report.hint.starts_with("end that process"), "{report:?}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_namespace_of_only_some_processes_is_told_apart() {
        let [root, child] =
            ["", "unshare --ipc"].map(|launcher| ProcessGuard::start(launcher, "true"));
        let name = format!("process {}", child.0.id());
        let found =
            Found::new(&source::IPC_NAMESPACE, &name).about(Some(Subject::Process(child.0.id())));
        let report = explained(&[&root, &child], found);
        let cause = format!("it differs from that of process {}", root.0.id());
        assert_eq!(
            report.message,
            format!("the IPC namespace of {name} cannot be migrated: {cause}")
        );
    }
}
