# SPDX-License-Identifier: GPL-2.0
#
# Refuses kernels that the module cannot work on, and sets the `HAS_*` flags of this folder.

pmig_series := $(shell cat $(src)/kmod/audit/series)
ifeq ($(filter $(VERSION).$(PATCHLEVEL),$(pmig_series)),)
$(error pmig has not been audited for Linux $(VERSION).$(PATCHLEVEL), only for $(pmig_series): see docs/kernels.md)
endif

# `make clean` reads no configuration.
pmig_needed := X86_64 DEBUG_INFO_BTF CHECKPOINT_RESTORE TIME_NS PID_NS USERFAULTFD MMU_NOTIFIER
pmig_lacking := $(strip $(foreach option,$(pmig_needed),$(if $(CONFIG_$(option)),,CONFIG_$(option))))
ifneq ($(and $(CONFIG_MODULES),$(pmig_lacking)),)
$(error pmig needs a kernel with $(pmig_lacking))
endif

# By the source and not by the version, since stable updates change structures too.
pmig_probe = $(if $(shell grep -lsw '$(2)' $(srctree)/$(3)),HAS_$(1))
pmig_has := \
	$(call pmig_probe,SYNC_AREF,ARef,rust/kernel/sync/aref.rs) \
	$(call pmig_probe,RAW_INIT,fn raw_init,rust/pin-init/src/lib.rs) \
	$(call pmig_probe,USER_PTR,struct UserPtr,rust/kernel/uaccess.rs) \
	$(call pmig_probe,VEC_REMOVE,fn remove,rust/kernel/alloc/kvec.rs) \
	$(call pmig_probe,CURSOR_MUT,struct CursorMut,rust/kernel/rbtree.rs) \
	$(call pmig_probe,HRTIMER_SETUP,hrtimer_setup,include/linux/hrtimer.h) \
	$(call pmig_probe,REAL_FS,real_fs,include/linux/sched.h) \
	$(call pmig_probe,EXEC_STATE,exec_state,include/linux/sched.h) \
	$(call pmig_probe,FUTEX_DATA,futex_sched_data,include/linux/sched.h) \
	$(call pmig_probe,RSEQ_DATA,rseq_data,include/linux/sched.h) \
	$(call pmig_probe,MM_CID_USERS,user_list,include/linux/rseq_types.h) \
	$(call pmig_probe,MM_CPUS_ALLOWED,mm_set_cpus_allowed,include/linux/mm_types.h) \
	$(call pmig_probe,TASK_RESTRICTIONS,io_uring_restrict,include/linux/sched.h) \
	$(call pmig_probe,SCHED_CACHE_GRP,sched_cache_grp,include/linux/sched.h) \
	$(call pmig_probe,SUBREAPER_BIT,is_child_subreaper:1,include/linux/sched/signal.h) \
	$(call pmig_probe,TASK_FPU,x86_task_fpu,arch/x86/include/asm/processor.h) \
	$(call pmig_probe,POLL_END_TIME,end_time,include/linux/restart_block.h) \
	$(call pmig_probe,ACTIVE_NAMESPACES,__ns_ref_active,include/linux/ns/ns_common_types.h) \
	$(call pmig_probe,MM_FLAGS,__mm_flags,include/linux/mm_types.h) \
	$(call pmig_probe,THP_EXCEPT_ADVISED,MMF_DISABLE_THP_EXCEPT_ADVISED,include/linux/mm_types.h) \
	$(call pmig_probe,VDSO_PAGES,VDSO_RNG_PAGE_OFFSET,include/vdso/datapage.h) \
	$(call pmig_probe,VVAR_OFFSETS,640. struct vdso_rng_data,arch/x86/include/asm/vvar.h) \
	$(call pmig_probe,INODE_RESV_MAP,struct resv_map .resv_map;,include/linux/hugetlb.h) \
	$(call pmig_probe,EXCLUSIVE_MAPS,excl_prog_sha,include/linux/bpf.h) \
	$(call pmig_probe,FGET_TASK_NEXT,fget_task_next,include/linux/file.h) \
	$(call pmig_probe,INODE_STATE,inode_state_flags,include/linux/fs.h) \
	$(call pmig_probe,FS_SEQLOCK,seqlock_t,include/linux/fs_struct.h) \
	$(call pmig_probe,TIMER_STATUS,it_status,include/linux/posix-timers.h) \
	$(call pmig_probe,TIMER_RESTORE_IDS,timer_create_restore_ids,include/linux/sched/signal.h) \
	$(call pmig_probe,ARMED_SIGEV_NONE,sig_none || timr->it_status,kernel/time/posix-timers.c) \
	$(call pmig_probe,DRAIN_REQ,drain_req,include/linux/io_uring_types.h) \
	$(call pmig_probe,RING_INT_FLAGS,int_flags,include/linux/io_uring_types.h) \
	$(call pmig_probe,RING_REGIONS,ring_region,include/linux/io_uring_types.h) \
	$(call pmig_probe,RING_FILTERS,bpf_filters,include/linux/io_uring_types.h) \
	$(call pmig_probe,RING_BPF_OPS,bpf_ops,include/linux/io_uring_types.h) \
	$(call pmig_probe,REQUEST_COUNT,nr_req_allocated,include/linux/io_uring_types.h) \
	$(call pmig_probe,CQ_EXTRA,cq_extra,include/linux/io_uring_types.h) \
	$(call pmig_probe,RSRC_NODES,buf_table,include/linux/io_uring_types.h) \
	$(call pmig_probe,HPAGE_ACCT,hpage_acct,include/linux/io_uring_types.h) \
	$(call pmig_probe,NAPI_MODES,napi_track_mode,include/linux/io_uring_types.h) \
	$(call pmig_probe,ZCRX,zcrx_ctxs,include/linux/io_uring_types.h) \
	$(call pmig_probe,SPLIT_RESTRICTIONS,op_registered,include/linux/io_uring_types.h) \
	$(call pmig_probe,INHERITED_RESTRICTIONS,IO_RING_F_RESTRICT_INHERITED,include/linux/io_uring_types.h) \
	$(call pmig_probe,EVENTFD_TAIL,last_cq_tail,io_uring/eventfd.c) \
	$(call pmig_probe,MIN_LEFT,min_left_sub_one,io_uring/kbuf.h) \
	$(call pmig_probe,PAGE_PGOFF,page_pgoff,include/linux/pagemap.h) \
	$(call pmig_probe,ECN_MODES,TCP_ECN_MODE_RFC3168,include/net/tcp.h) \
	$(call pmig_probe,MAX_WINDOW_SEQ,rcv_mwnd_seq,include/linux/tcp.h) \
	$(call pmig_probe,SK_RETRANSMIT_TIMER,tcp_retransmit_timer,include/net/sock.h) \
	$(call pmig_probe,KEEPALIVE_TIMER,icsk_keepalive_timer,include/net/inet_connection_sock.h) \
	$(call pmig_probe,BYPASS_PROT_MEM,skc_bypass_prot_mem,include/net/sock.h) \
	$(call pmig_probe,SCM_FLAGS,sk_scm_rights,include/net/sock.h) \
	$(call pmig_probe,UNIX_INQ,recvmsg_inq,include/net/af_unix.h) \
	$(call pmig_probe,PARTIAL_READ_LOCK,inq_len - chunk,net/unix/af_unix.c) \
	$(call pmig_probe,RIGHTS_NOTRUNC,scm_rights_notrunc,include/net/af_unix.h) \
	$(call pmig_probe,UNFILTERED_URETPROBE,__NR_uretprobe,kernel/seccomp.c) \
	$(call pmig_probe,UPROBE_CALL,sys_uprobe,arch/x86/entry/syscalls/syscall_64.tbl) \
	$(call pmig_probe,LSM_PROP,lsm_prop,include/linux/security.h) \
	$(call pmig_probe,PEER_LASTUPDATE,peer_lastupdate,security/apparmor/include/net.h) \
	$(call pmig_probe,LANDLOCK_DOMAIN,struct landlock_domain,security/landlock/cred.h)

ifneq ($(CONFIG_AUDIT)$(CONFIG_SECURITY_LANDLOCK_LOG),)
pmig_has += \
	$(call pmig_probe,LANDLOCK_LOG,domain_exec,security/landlock/cred.h) \
	$(call pmig_probe,LANDLOCK_QUIET,quiet_masks,security/landlock/domain.h)
endif

# The provided buffers of io_uring are moved where they have the structures that the module knows, and refused elsewhere.
pmig_has += $(if $(and $(filter HAS_RING_REGIONS,$(pmig_has)),$(call pmig_probe,NBUFS,nbufs,io_uring/kbuf.h)),MOVES_PROVIDED_BUFFERS)

# What the agent must not try to restore (ctl/state/compat/src/kernel_features.rs).
pmig_undefined = $(foreach name,$(2),$(if $(call pmig_probe,NAME,$(name),include/uapi/linux/$(1)),,$(name)))
pmig_unsupported := $(if $(CONFIG_IO_URING),,io_uring) $(if $(CONFIG_SECURITY_LANDLOCK),,Landlock) \
	$(call pmig_undefined,io_uring.h,IORING_SETUP_HYBRID_IOPOLL IORING_SETUP_CQE_MIXED IORING_SETUP_SQE_MIXED \
		IORING_SETUP_SQ_REWIND IORING_ENTER_NO_IOWAIT IO_URING_NAPI_TRACKING_STATIC) \
	$(call pmig_undefined,landlock.h,LANDLOCK_ACCESS_FS_RESOLVE_UNIX LANDLOCK_ACCESS_NET_BIND_UDP \
		LANDLOCK_ACCESS_NET_CONNECT_SEND_UDP) \
	$(if $(filter MOVES_PROVIDED_BUFFERS,$(pmig_has)),,PROVIDED_BUFFERS) \
	$(foreach name,MIN_LEFT SPLIT_RESTRICTIONS LANDLOCK_LOG LANDLOCK_QUIET THP_EXCEPT_ADVISED, \
		$(if $(filter HAS_$(name),$(pmig_has)),,$(name))) \
	$(if $(call pmig_probe,RING_TIMENS,timens_ktime_to_host,io_uring/timeout.c),,RING_TIMENS) \
	$(if $(call pmig_probe,MAYBE_GUARD,VM_MAYBE_GUARD,include/linux/mm.h),,VM_MAYBE_GUARD)

pmig_compat := $(addprefix --cfg=,$(pmig_has))
ccflags-y += $(addprefix -D,$(pmig_has))

# An update within a series only warns, or a security update would leave a host without the module.
quiet_cmd_pmig_audit = AUDIT   $(quiet_modtag) $@
      cmd_pmig_audit = python3 $< $(srctree) >$@ || sed 's/^/warning: not audited for pmig: /' $@ >&2

$(obj)/unaudited.txt: $(src)/kmod/audit/check.py $(src)/kmod/audit/definitions $(objtree)/Module.symvers FORCE
	$(call if_changed,pmig_audit)

always-y += unaudited.txt
