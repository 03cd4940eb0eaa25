/* SPDX-License-Identifier: GPL-2.0 */
/*
 * What bindgen reads to make the declarations that kernel::bindings lacks. Which of them it keeps is listed in
 * bindgen_parameters beside this file.
 */

#include <linux/anon_inodes.h>
#include <linux/filelock.h>
#include <linux/fs_struct.h>
#include <linux/ipc_namespace.h>
#include <linux/mman.h>
#include <linux/proc_fs.h>
#include <linux/regset.h>
#include <linux/shmem_fs.h>
#include <linux/user_namespace.h>
#include <net/genetlink.h>
#include <uapi/linux/io_uring.h>

#include "helpers.h"
