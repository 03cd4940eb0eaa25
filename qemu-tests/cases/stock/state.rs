// SPDX-License-Identifier: GPL-2.0

//! Accounts, connections, databases and watches, as ordinary programs have them.

use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    let case = |(name, promise)| {
        super::scenario(
            &format!("{name}: {promise}"),
            &format!("stock_state.py {name}"),
        )
    };
    [
        (
            "locked_user_is_refused",
            "a job arrives only where its user could log in",
        ),
        (
            "own_connections_move",
            "a service is its own client, over IPv4 and a dual-stack listener",
        ),
        (
            "sqlite_goes_on_writing",
            "a service's database with the default journal is copied there and back",
        ),
        (
            "podman_watches_survive",
            "inotify on a volume, the writable layer and the image",
        ),
        (
            "docker_connections_are_relayed",
            "to and from another host, through the default bridge",
        ),
    ]
    .map(case)
    .into()
}
