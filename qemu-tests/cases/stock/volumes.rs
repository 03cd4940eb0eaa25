// SPDX-License-Identifier: GPL-2.0

//! The mounts of containers, and the data that the source sets aside.

use super::scenario;
use qemu_tests::Case;
use qemu_tests::Need;

pub(super) fn cases() -> Vec<Case> {
    vec![scenario("a_volume_moves_and_is_set_aside: podman, with a slash after its mount point", "stock_volumes.py volume_moves_and_is_kept"),
scenario("partial_volumes_are_refused: subpath and overlays, also by a checkpoint", "stock_volumes.py partial_volumes_are_refused").thorough(),
scenario("bind_mounts_arrive: a restore compares them, and a checkpoint saves them on request", "stock_volumes.py bind_mounts_arrive"),
scenario("container_data_goes_there_and_back: a bind mount, hard links, idle files and a health check", "stock_volumes.py data_goes_there_and_back"),
scenario("large_writable_layer_goes_there_and_back: docker", "stock_layers.py docker"),
scenario("large_writable_layer_goes_there_and_back: podman", "stock_layers.py podman"),
scenario("a_compose_project_is_drained_and_recalled: with its network, files and connections", "stock_compose.py drain_and_recall").spoils(),
scenario("containerd_store_goes_there_and_back: with a MAC address", "stock_volumes.py containerd_store").spoils(),
scenario("containerd_store_goes_there_and_back: with the Docker of Debian unstable", "stock_volumes.py newest_docker").needs(Need::NewestDocker).spoils().thorough(),
scenario("nothing_is_deleted_without_a_store: stopped, or frozen until an agent can set it aside", "stock_volumes.py nothing_is_deleted_without_a_store"),
scenario("random_mounts_arrive: docker", "stock_volumes.py docker_random_mounts"),
scenario("random_mounts_arrive: podman", "stock_volumes.py podman_random_mounts"),
scenario("files_are_set_aside_and_given_back: docker with --rm", "stock_volumes.py docker_rm_is_kept"),
scenario("files_are_set_aside_and_given_back: podman with --rm", "stock_volumes.py podman_rm_is_kept").thorough(),
scenario("files_are_set_aside_and_given_back: rootless with --rm", "stock_volumes.py rootless_rm_is_kept").spoils(),
scenario("files_are_set_aside_and_given_back: lxc", "stock_volumes.py lxc_root_is_kept"),
scenario("files_are_set_aside_and_given_back: incus", "stock_volumes.py incus_root_is_kept").spoils().thorough(),
]
}
