// SPDX-License-Identifier: GPL-2.0
/* In a file of its own, so that a new commit recompiles nothing else. */

#include <linux/module.h>

#include "helpers.h"

MODULE_VERSION(PMIG_VERSION);

const char *pmig_version(void)
{
	return PMIG_VERSION;
}
