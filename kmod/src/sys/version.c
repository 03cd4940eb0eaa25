// SPDX-License-Identifier: GPL-2.0
/* In a file of its own, so that a new commit recompiles nothing else. */

#include <linux/module.h>

#include "helpers.h"

MODULE_VERSION(PMIG_VERSION);

/* For `pmigctl doctor`. */
static char *unaudited = PMIG_UNAUDITED;
module_param(unaudited, charp, 0444);
MODULE_PARM_DESC(unaudited, "definitions of this kernel that differ from all audited versions");

/* For the agent: see kernel_features.rs. */
static char *unsupported = PMIG_UNSUPPORTED;
module_param(unsupported, charp, 0444);
MODULE_PARM_DESC(unsupported, "features that pmig cannot use on this kernel");

const char *pmig_version(void)
{
	return PMIG_VERSION;
}
