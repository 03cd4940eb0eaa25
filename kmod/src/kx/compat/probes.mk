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
	$(call pmig_probe,HRTIMER_SETUP,hrtimer_setup,include/linux/hrtimer.h) \
	$(call pmig_probe,REAL_FS,real_fs,include/linux/sched.h) \
	$(call pmig_probe,SCHED_CACHE_GRP,sched_cache_grp,include/linux/sched.h) \
	$(call pmig_probe,SUBREAPER_BIT,is_child_subreaper:1,include/linux/sched/signal.h) \
	$(call pmig_probe,ARMED_SIGEV_NONE,sig_none || timr->it_status,kernel/time/posix-timers.c) \
	$(call pmig_probe,DRAIN_REQ,drain_req,include/linux/io_uring_types.h) \
	$(call pmig_probe,RIGHTS_NOTRUNC,scm_rights_notrunc,include/net/af_unix.h) \
	$(call pmig_probe,LANDLOCK_DOMAIN,struct landlock_domain,security/landlock/cred.h)
pmig_compat := $(addprefix --cfg=,$(pmig_has))
ccflags-y += $(addprefix -D,$(pmig_has))

# An update within a series only warns, or a security update would leave a host without the module.
quiet_cmd_pmig_audit = AUDIT   $(quiet_modtag) $@
      cmd_pmig_audit = python3 $< $(srctree) >$@ || sed 's/^/warning: not audited for pmig: /' $@ >&2

$(obj)/unaudited.txt: $(src)/kmod/audit/check.py $(src)/kmod/audit/definitions $(objtree)/Module.symvers FORCE
	$(call if_changed,pmig_audit)

always-y += unaudited.txt
