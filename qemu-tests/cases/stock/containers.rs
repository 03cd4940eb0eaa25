// SPDX-License-Identifier: GPL-2.0

//! Checkpoints and supervisors of containers.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![
        super::scenario(
            "docker_stop_is_restorable: what a restore would refuse is refused while the container runs",
            "stock_containers.py docker_stop_is_restorable",
        ),
        super::scenario(
            "podman_stop_is_restorable: likewise for podman",
            "stock_containers.py podman_stop_is_restorable",
        ),
        super::scenario(
            "stop_needs_the_host: a missing bind source and a configurable network keep a container from ending",
            "stock_containers.py stop_needs_the_host",
        ),
        super::scenario(
            "compose_unit: a unit that runs `docker compose up` moves with its container, and starts no second copy",
            "stock_containers.py compose_unit",
        ),
        super::scenario(
            "docker_client_units: a unit that runs `docker run` moves too, and one with a script is named",
            "stock_containers.py docker_client_units",
        ),
        super::scenario(
            "podman_client_units: likewise for podman",
            "stock_containers.py podman_client_units",
        ),
        super::scenario(
            "sdk_client: a client of Docker's API stays attached",
            "stock_containers.py sdk_client",
        ),
        super::scenario(
            "stdin_outlives_agent: the stdin of `podman run -i` stays open when the destination's agent dies",
            "stock_containers.py stdin_outlives_agent",
        ),
        super::scenario(
            "damage_kills_orphans: a job with a damaged checkpoint is killed whole",
            "stock_containers.py damage_kills_orphans",
        ),
        super::scenario(
            "client_outwaits_its_relay: `podman wait` does not take a moved container for ended",
            "stock_containers.py waiting_client",
        ),
        super::scenario(
            "stop_takes_helpers: an orphan that shares a file position is saved with its job",
            "stock_containers.py stop_takes_helpers",
        ),
    ]
}
