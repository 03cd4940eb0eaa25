// SPDX-License-Identifier: GPL-2.0
//! Obstacles to bringing a workload's data back.

use super::obstacles;

obstacles! {
    DATA_CONFLICT, Refusal, Destination, "F2", "data-conflict",
        "both hosts have changed {object}",
        "make the two copies equal, and try again";
}
