# SPDX-License-Identifier: GPL-2.0
#
# pmig.ko: three Rust crates, C helpers and generated bindings. kmod/build/make-module runs this.
#
#   pmig_wire   kmod/wire/src/lib.rs   the ABI, shared with the tools
#   pmig_core   kmod/core/src/lib.rs   decisions without kernel or I/O (uses pmig_wire)
#   pmig        kmod/src/main.rs       the module (uses both, and sys/)

obj-m := pmig.o
pmig-y := kmod/src/main.o kmod/core/src/lib.o kmod/wire/src/lib.o kmod/src/sys/helpers.o kmod/src/sys/version.o

pmig_wire := kmod/wire/src/lib
pmig_core := kmod/core/src/lib
pmig_main := kmod/src/main
pmig_sys  := kmod/src/sys

include $(src)/kmod/src/kx/compat/probes.mk

# What scripts/version prints. The scripts pass it, and the source in the DKMS package has it in a file.
PMIG_VERSION ?= $(or $(file <$(src)/version),unknown)
CFLAGS_$(pmig_sys)/version.o = -DPMIG_VERSION='"$(PMIG_VERSION)"' \
	-DPMIG_UNSUPPORTED='"$(strip $(pmig_unsupported))"' -DPMIG_UNAUDITED='"$(shell cut -d ' ' -f 2 $(obj)/unaudited.txt 2>/dev/null | head -n 100)"'
$(obj)/$(pmig_sys)/version.o: $(obj)/unaudited.txt

# A crate that another one of the module uses is an ordinary object that also leaves its metadata behind. Kbuild learns
# from rustc's dep-info that the users depend on it; the explicit rules are for the first build.
pmig_extern = --extern pmig_$(1)=$(obj)/kmod/$(1)/src/libpmig_$(1).rmeta

RUSTFLAGS_$(pmig_wire).o := --crate-name pmig_wire --emit=metadata=$(obj)/kmod/wire/src/libpmig_wire.rmeta
RUSTFLAGS_$(pmig_core).o := --crate-name pmig_core --emit=metadata=$(obj)/kmod/core/src/libpmig_core.rmeta \
	$(call pmig_extern,wire)
RUSTFLAGS_$(pmig_main).o := --crate-name pmig $(call pmig_extern,wire) $(call pmig_extern,core) -L $(obj)/kmod/wire/src \
	$(pmig_compat)

# Until 7.0, Kbuild names a crate after its file, and rustc takes only one name.
ifneq ($(shell grep -l -e --crate-name $(srctree)/scripts/Makefile.build),)
$(obj)/%.o: cmd_rustc_o_rs = $(subst --crate-name $(basename $(notdir $@)) ,,$(rust_common_cmd)) --emit=obj=$@ $< $(cmd_objtool)
endif

$(obj)/$(pmig_core).o: $(obj)/$(pmig_wire).o
$(obj)/$(pmig_main).o: $(obj)/$(pmig_wire).o $(obj)/$(pmig_core).o $(obj)/$(pmig_sys)/bindings_generated.rs

# C declarations that the `kernel` crate's bindings lack, on top of them (--no-recursive-allowlist).
# sys/mod.rs includes the file through this variable.
export PMIG_BINDINGS := $(abspath $(obj))/$(pmig_sys)/bindings_generated.rs

# The kernel is built with GCC but bindgen parses with libclang: leave out what that does not know, as the kernel does,
# by the kernel's own list.
pmig_bindgen_skip := $(shell sed -n '/^bindgen_skip_c_flags :=/,/[^\\]$$/{s/^bindgen_skip_c_flags :=//;s/\\$$//;p}' \
	$(srctree)/rust/Makefile)

quiet_cmd_pmig_bindgen = BINDGEN $(quiet_modtag) $@
      cmd_pmig_bindgen = \
	$(BINDGEN) $< $(shell grep -Ev '^\#|^$$' $(word 2,$^)) \
		--rust-target 1.85 --use-core --with-derive-default --ctypes-prefix ffi --no-layout-tests \
		--no-debug '.*' --no-doc-comments --enable-function-attribute-detection \
		--no-recursive-allowlist --raw-line 'use kernel::{bindings::*, ffi};' \
		-o $@ -- $(filter-out $(pmig_bindgen_skip),$(c_flags)) -w --target=x86_64-linux-gnu \
		-fno-builtin -D__BINDGEN__ -DMODULE

# Rust mirrors of the kernel's private types, and the CRC-32 of its BTF, which the module compares with the running
# kernel's when it is loaded. sys/btf.rs includes the file through this variable.
export PMIG_BTF := $(abspath $(obj))/$(pmig_sys)/btf_generated.rs

quiet_cmd_pmig_mirrors = BTF     $(quiet_modtag) $@
      cmd_pmig_mirrors = python3 $(real-prereqs) > $@

$(obj)/$(pmig_sys)/btf_generated.rs: $(src)/$(pmig_sys)/btf_mirrors.py $(objtree)/vmlinux $(src)/$(pmig_sys)/btf_types \
		$(objtree)/rust/bindings/bindings_generated.rs FORCE
	$(call if_changed,pmig_mirrors)

targets += $(pmig_sys)/btf_generated.rs
clean-files += $(pmig_sys)/btf_generated.rs
$(obj)/$(pmig_main).o: $(obj)/$(pmig_sys)/btf_generated.rs

$(obj)/$(pmig_sys)/bindings_generated.rs: $(src)/$(pmig_sys)/bindings.h $(src)/$(pmig_sys)/bindgen_parameters FORCE
	$(call if_changed_dep,pmig_bindgen)

targets += $(pmig_sys)/bindings_generated.rs
clean-files += $(pmig_sys)/bindings_generated.rs kmod/wire/src/libpmig_wire.rmeta kmod/core/src/libpmig_core.rmeta

# The network stack, which the `kernel` crate's bindings know mostly by name. These bindings have their own types, whose
# layout is asserted, and come with a C file of wrappers for the inline functions. sys/net.rs includes them.
export PMIG_NET := $(abspath $(obj))/$(pmig_sys)/net_generated.rs

quiet_cmd_pmig_net = BINDGEN $(quiet_modtag) $@
      cmd_pmig_net = \
	$(BINDGEN) $(abspath $<) $(shell sed -En "s/^(--[^ ]*) (.*)/\1 '\2'/p" $(word 2,$^)) \
		--rust-target 1.85 --use-core --with-derive-default --ctypes-prefix ffi --no-derive-debug \
		--no-doc-comments --no-prepend-enum-name \
		--wrap-static-fns --wrap-static-fns-suffix _pmig --wrap-static-fns-path $(basename $@) \
		-o $@ -- $(filter-out $(pmig_bindgen_skip),$(c_flags)) -w --target=x86_64-linux-gnu \
		-fno-builtin -D__BINDGEN__ -DMODULE

$(obj)/$(pmig_sys)/net_generated.rs: $(src)/$(pmig_sys)/net.h $(src)/$(pmig_sys)/net_parameters FORCE
	$(call if_changed_dep,pmig_net)

$(obj)/$(pmig_sys)/net_generated.c: $(obj)/$(pmig_sys)/net_generated.rs ;
$(obj)/$(pmig_main).o: $(obj)/$(pmig_sys)/net_generated.rs

pmig-y += $(pmig_sys)/net_generated.o
CFLAGS_$(pmig_sys)/net_generated.o := -Wno-missing-prototypes -Wno-missing-declarations
targets += $(pmig_sys)/net_generated.rs
clean-files += $(pmig_sys)/net_generated.rs $(pmig_sys)/net_generated.c

ifeq ($(wildcard $(srctree)/rust/zerocopy),)
include $(src)/kmod/build/zerocopy.mk
endif

# Only in the build tree of a kernel, as of the debug kernels, is its own Rust used.
ifneq ($(wildcard $(objtree)/.pmig-arguments),)
include $(src)/kmod/build/runtime.mk
endif
