// SPDX-License-Identifier: GPL-2.0
//! Obstacles that rule a process out, whatever resources it has.

use super::obstacles;

obstacles! {
    NO_SUCH_PROCESS, Refusal, Source, "O1", "no-such-process",
        "{object} does not exist",
        "check the PID; the process may have exited";
    NOT_A_PROCESS, Refusal, Source, "T1", "not-a-process",
        "{object} is a thread, not a process",
        "give the PID of its process (Tgid in /proc/PID/status)";
    KERNEL_THREAD, Refusal, Source, "O1", "kernel-thread",
        "{object} is a kernel thread",
        "kernel threads cannot be migrated";
    INIT, Refusal, Source, "O1", "init-process",
        "{object} is the host's init process, or the init of a PID namespace that pmig created",
        "migrate its children instead";
    PMIG_ITSELF, Refusal, Source, "O1", "pmig-itself",
        "{object} is pmig itself, or an ancestor of pmig",
        "run pmigctl from a shell that is not being migrated";
    MIGRATED, Refusal, Source, "O1", "migrated-already",
        "{object} only stands in for a migrated job, or relays for one",
        "name the job on the host where it runs, which `pmigctl ties` shows, or bring it home first";
    EXITING, Refusal, Source, "O1", "exiting",
        "{object} is exiting, dumping core, or a zombie",
        "there is nothing left to migrate";
    IN_SESSION, Refusal, Source, "O1", "in-session",
        "{object} is already part of a migration",
        "see pmigctl status";
    NOT_OWN, Refusal, Source, "O18", "not-own",
        "{object} needs credentials, privileges or file permissions that you do not have",
        "ask root to migrate it";
    SAME_HOST, Refusal, Both, "O1", "same-host",
        "source and destination are the same host",
        "choose another host";
}
