// SPDX-License-Identifier: GPL-2.0

//! Sites as they are: private homes on NFS, Slurm, many users, and programs with stray state.

use crate::cases::home::play;
use qemu_tests::extent::rounds;
use qemu_tests::Case;

pub(crate) fn cases() -> Vec<Case> {
    let case = |name: &str, script: &str| {
        let script = script.to_owned();
        Case::new(name, move |cluster| play(cluster, &script)).timeout(600)
    };
    let plain = |name, script: &str| case(name, script).shares_agents();
    let slurm = |name, script: &str| case(name, script).systemd().spoils().timeout(1500);
    vec![
        case("private_homes: a job in a private home on NFS is saved, restored and migrated, by its user and by root", "sites.py private_homes").spoils(),
        plain("files_of_others: a restore cuts nobody else's data, and --stop ends no job that it could not restore", "sites.py files_of_others"),
        plain("temporary_directories: R has its own after a restore", "sites.py temporary_directories"),
        plain("shared_memory_is_charged: a restore fills it in its user's cgroup", "sites.py charges"),
        case("ipc_outlives_a_logout: logind's RemoveIPC spares a job that has arrived", "sites.py logout").systemd().spoils().thorough(),
        case("many_users: nine users checkpoint while one stalls, whose streams end", "sites.py many_users").spoils(),
        case("agent_stays_small: after 30 saves and restores it has what it had after ten", "sites.py bounded 30"),
        case("agent_stays_small: so it has after up to 1,000", &format!("sites.py bounded {}", 10 + rounds(990))).thorough().timeout(7200),
        plain("sudo_moves: with its script", "ordinary.py sudo"),
        plain("shared_logs_stay_in_order: a step of a script moves, and a program with its detached helper", "ordinary.py logs"),
        plain("stray_descriptors_move: procfs and nsfs files, a pty master, watches on deleted files and a connect", "ordinary.py descriptors"),
        plain("shared_addresses_move: sockets with one port or one path", "ordinary.py addresses"),
        plain("own_library_gets_a_private_copy: where the destination has another build", "ordinary.py library"),
        slurm("slurm_requeued: a job of Slurm is preempted, and ends right on another node", "slurm_sites.py preempted 1"),
        slurm("slurm_preempted_repeatedly: so it does after three preemptions", "slurm_sites.py preempted 3").thorough(),
        slurm("slurm_time_limit: a job goes on after its time limit, and a cancelled one does not", "slurm_sites.py time_limit").thorough(),
        slurm("slurm_signal_requeues: a job of Slurm is saved periodically, and requeues itself at --signal", "slurm_sites.py warned").thorough(),
        slurm("slurm_step_in_container: a step of srun keeps its output, and its files in job_container/tmpfs", "slurm_sites.py step_in_container"),
        slurm("slurm_refusals: a refused restore requeues the job, and each job has its own checkpoints and status", "slurm_sites.py refusals").thorough(),
        slurm("slurm_array: eight tasks lose no line in six preemptions and on a silent node", "slurm_sites.py array 8 6").thorough().timeout(3600),
        slurm("slurm_silent_node: the superseded copy of a task ends", "slurm_sites.py array 2 0").thorough(),
    ]
}
