// SPDX-License-Identifier: GPL-2.0

//! io_uring and Landlock in Debian's programs.

use super::scenario;
use qemu_tests::Case;

pub(super) fn cases() -> Vec<Case> {
    vec![
        scenario(
            "node_keeps_its_rings: it answers on another host, and at home again",
            "stock_rings.py node",
        ),
        scenario(
            "xz_moves_in_its_sandbox: the output of a pipeline is whole",
            "stock_rings.py xz",
        ),
        scenario(
            "mariadb_unit_moves: InnoDB goes on writing, there and back",
            "stock_rings.py mariadb",
        )
        .spoils(),
        scenario(
            "bind_unit_moves: it answers over UDP and TCP, there and back",
            "stock_rings.py bind",
        ),
    ]
}
