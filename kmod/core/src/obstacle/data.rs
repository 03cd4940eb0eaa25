// SPDX-License-Identifier: GPL-2.0
//! Obstacles to copying all data, and to bringing it back.

use super::obstacles;

obstacles! {
    DATA_CONFLICT, Refusal, Destination, "F2", "data-conflict",
        "both hosts have changed {object}",
        "make the two copies equal, and try again";
    RECALL_REFUSED, Risk, Source, "F2", "recall-refused",
        "this host would refuse the recall: {object}",
        "remove that cause on this host";
    COPY_INCOMPLETE, Risk, Source, "F2", "copy-incomplete",
        "the copy of its directory would lack {object}",
        "remove that cause; for a mount point, add --copy-dir";
    CHATTR_NEEDED, Risk, Source, "F2", "chattr-needed",
        "a copy would lack the chattr flags of {object}, which protect or limit its data",
        "clear them with chattr, and set them again on the copy";
    DATA_DIVERGES, Risk, Source, "F2", "data-diverges",
        "the service would go on changing {object}, which the checkpoint leaves out",
        "add --with-data, or --stop";
}
