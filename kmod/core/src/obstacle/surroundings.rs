// SPDX-License-Identifier: GPL-2.0
//! Obstacles in what surrounds a workload: differences between the two operating systems that it, or others, would notice.

use super::obstacles;

obstacles! {
    FIREWALL_DIFFERS, Risk, Both, "F7", "firewall-differs",
        "the firewalls of the hosts treat a port or bridge differently: {object}",
        "give it the same rules on both hosts";
    LOCAL_PEER, Risk, Both, "F7", "local-peer",
        "the workload would no longer reach its peer on localhost: {object}",
        "name both in one command, so that they move together";
    LOCAL_CLIENTS, Risk, Source, "F7", "local-clients",
        "programs that stay on this host would lose {object}",
        "leave the service on this host";
    DATA_EXPOSED, Risk, Destination, "F2", "data-exposed",
        "a service or job of the destination would use the workload's files: {object}",
        "stop and disable that, or give one of the two another directory";
    SCHEDULED_JOB, Risk, Source, "T20", "scheduled-job",
        "a scheduled job that stays on this host uses the workload: {object}",
        "move that job to the destination";
    SOFTWARE_MISSING, Risk, Destination, "T20", "software-missing",
        "the destination lacks software that the service uses: {object}",
        "install it there, and stop any service that it starts";
    ACCOUNT_MISSING, Risk, Destination, "T17", "account-missing",
        "the destination lacks an account of the workload: {object}",
        "create it there with that command";
    TWIN_LACKS, Risk, Source, "T20", "twin-lacks",
        "the twin would lack {object}",
        "reboot in place, or drain the services into the spare's own system";
    TWIN_ACCOUNT, Risk, Destination, "T17", "twin-account",
        "a user of the spare has a UID of the work, and could signal and read its processes: {object}",
        "give that user another UID with pmig-renumber, or choose another spare";
    TWIN_CONFLICT, Refusal, Both, "F2", "twin-conflict",
        "{object} has been changed both here and in the twin",
        "recall the work with `--prefer twin` or `--prefer home`, which keep the other version beside it";
    USER_LOCKED, Refusal, Destination, "O18", "user-locked",
        "the destination does not let the user log in: {object}",
        "ask its administrator";
}
