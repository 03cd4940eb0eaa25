/* SPDX-License-Identifier: GPL-2.0 */
/* Today's names for the macros and members that older kernels lack or call otherwise. Include it last. */
#ifndef PMIG_NAMES_H
#define PMIG_NAMES_H

#include <linux/mm.h>
#include <uapi/linux/mempolicy.h>

#ifndef VM_MAYBE_GUARD
#define VM_MAYBE_GUARD 0
#endif

#ifndef MPOL_USER_NODEMASK_FLAGS
#define MPOL_USER_NODEMASK_FLAGS MPOL_MODE_FLAGS
#endif

#ifndef HAS_THP_EXCEPT_ADVISED
#define MMF_DISABLE_THP_COMPLETELY MMF_DISABLE_THP
#define THP_EXCEPT_ADVISED_MASK 0
#else
#define THP_EXCEPT_ADVISED_MASK BIT(MMF_DISABLE_THP_EXCEPT_ADVISED)
#endif

#ifdef HAS_MM_FLAGS
#define PMIG_MM_FLAGS flags.__mm_flags[0]
#else
#define PMIG_MM_FLAGS flags
#endif

#ifdef HAS_INODE_STATE
#define PMIG_INODE_STATE i_state.__state
#else
#define PMIG_INODE_STATE i_state
#endif

#ifdef HAS_FS_SEQLOCK
#define PMIG_FS_LOCK seq.lock
#else
#define PMIG_FS_LOCK lock
#endif

#ifdef HAS_FUTEX_DATA
#define PMIG_ROBUST_LIST futex.robust_list
#else
#define PMIG_ROBUST_LIST robust_list
#endif

#ifdef HAS_TASK_FPU
/* As x86_task_fpu(), which is not exported with CONFIG_X86_DEBUG_FPU. */
#define PMIG_TASK_FPU(task) ((struct fpu *)((task) + 1))
#else
#define PMIG_TASK_FPU(task) (&(task)->thread.fpu)
#endif

#ifndef HAS_HRTIMER_SETUP
#define hrtimer_setup(timer, callback, clock, mode) (hrtimer_init(timer, clock, mode), (timer)->function = (callback))
#endif

#ifndef HAS_PAGE_PGOFF
#define page_pgoff(folio, page) ((folio)->index + folio_page_idx(folio, page))
#endif

#ifndef HAS_ECN_MODES
#define TCP_ECN_MODE_RFC3168 TCP_ECN_OK
#define TCP_ECN_MODE_ACCECN 0
#define TCP_ECN_MODE_ANY TCP_ECN_OK
#endif

#ifdef HAS_SK_RETRANSMIT_TIMER
#define PMIG_RETRANSMIT_TIMER icsk_inet.sk.tcp_retransmit_timer
#else
#define PMIG_RETRANSMIT_TIMER icsk_retransmit_timer
#endif

#ifdef HAS_KEEPALIVE_TIMER
#define PMIG_KEEPALIVE_TIMER icsk_keepalive_timer
#else
#define PMIG_KEEPALIVE_TIMER icsk_inet.sk.sk_timer
#endif

#endif
