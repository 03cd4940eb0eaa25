/* SPDX-License-Identifier: GPL-2.0 */
/*
 * What bindgen reads to make the declarations that kernel::bindings lacks. Which of them it keeps is listed in
 * bindgen_parameters beside this file.
 */

#include <linux/anon_inodes.h>
#include <linux/crc32.h>
#include <linux/filter.h>
#include <linux/fs_struct.h>
#include <linux/ipc_namespace.h>
#include <linux/mman.h>
#include <linux/pipe_fs_i.h>
#include <linux/proc_fs.h>
#include <linux/regset.h>
#include <linux/shmem_fs.h>
#include <linux/tty.h>
#include <linux/user_namespace.h>
#include <linux/userfaultfd.h>
#include <net/genetlink.h>
#include <uapi/linux/io_uring.h>
#include <uapi/linux/eventpoll.h>

#include "helpers.h"

/* Macros that bindgen cannot evaluate, or that kernel::bindings does not include. */
const unsigned int PMIG_EPOLLHUP = EPOLLHUP;
const unsigned int PMIG_EPOLLIN = EPOLLIN;
const fmode_t PMIG_FMODE_PATH = FMODE_PATH;
const unsigned long PMIG_MAP_ANONYMOUS = MAP_ANONYMOUS;
const unsigned long PMIG_MAP_PRIVATE = MAP_PRIVATE;
const int PMIG_N_TTY = N_TTY;
const unsigned long PMIG_PROT_EXEC = PROT_EXEC;
const unsigned long PMIG_PROT_READ = PROT_READ;
const unsigned long PMIG_PROT_WRITE = PROT_WRITE;
const unsigned long PMIG_SB_KERNMOUNT = SB_KERNMOUNT;
const unsigned long PMIG_SB_NOUSER = SB_NOUSER;
const unsigned int PMIG_USERFAULTFD_IOC_NEW = USERFAULTFD_IOC_NEW;
