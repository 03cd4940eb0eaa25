/* SPDX-License-Identifier: GPL-2.0 */
/* What `kernel::bindings` has only in newer kernels. prepare-kernel appends this to their list of headers. */

#include <linux/completion.h>
#include <linux/cpumask.h>
#include <linux/cred.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/major.h>
#include <linux/mempolicy.h>
#include <linux/mm.h>
#include <linux/pagemap.h>
#include <linux/pid_namespace.h>
#include <linux/poll.h>
#include <linux/ptrace.h>
#include <linux/random.h>
#include <linux/seccomp.h>
#include <linux/security.h>
#include <linux/task_work.h>
#include <linux/xarray.h>
#include <net/net_namespace.h>
#include <net/netlink.h>
