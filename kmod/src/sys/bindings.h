/* SPDX-License-Identifier: GPL-2.0 */
/*
 * What bindgen reads to make the declarations that kernel::bindings lacks. Which of them it keeps is listed in
 * bindgen_parameters beside this file.
 */

#include <linux/anon_inodes.h>
#include <linux/crc32.h>
#include <linux/filelock.h>
#include <linux/filter.h>
#include <linux/fs_struct.h>
#include <linux/ipc_namespace.h>
#include <linux/mman.h>
#include <linux/mount.h>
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
const unsigned int PMIG_FL_FLOCK = FL_FLOCK;
const unsigned int PMIG_FL_OFDLCK = FL_OFDLCK;
const unsigned int PMIG_FL_POSIX = FL_POSIX;
const fmode_t PMIG_FMODE_PATH = FMODE_PATH;
const unsigned long PMIG_MAP_ANONYMOUS = MAP_ANONYMOUS;
const unsigned long PMIG_MAP_PRIVATE = MAP_PRIVATE;
const unsigned long PMIG_MM_NO_THP = BIT(MMF_DISABLE_THP_COMPLETELY);
const unsigned long PMIG_MM_THP_IF_ADVISED = THP_EXCEPT_ADVISED_MASK;
const unsigned int PMIG_MNT_INTERNAL = MNT_INTERNAL;
const unsigned int PMIG_MPOL_USER_NODEMASK_FLAGS = MPOL_USER_NODEMASK_FLAGS;
const int PMIG_N_TTY = N_TTY;
const unsigned long PMIG_PROT_EXEC = PROT_EXEC;
const unsigned long PMIG_PROT_READ = PROT_READ;
const unsigned long PMIG_PROT_WRITE = PROT_WRITE;
const s64 PMIG_PTY_TYPE_MASTER = PTY_TYPE_MASTER;
const unsigned long PMIG_SB_KERNMOUNT = SB_KERNMOUNT;
const unsigned long PMIG_SB_NOUSER = SB_NOUSER;
const s64 PMIG_TTY_DRIVER_TYPE_PTY = TTY_DRIVER_TYPE_PTY;
const unsigned int PMIG_TTY_EXCLUSIVE = TTY_EXCLUSIVE;
const unsigned int PMIG_TTY_OTHER_CLOSED = TTY_OTHER_CLOSED;
const unsigned int PMIG_TTY_PTY_LOCK = TTY_PTY_LOCK;
const unsigned int PMIG_USERFAULTFD_IOC_NEW = USERFAULTFD_IOC_NEW;
const xa_mark_t PMIG_XA_PRESENT = XA_PRESENT;
