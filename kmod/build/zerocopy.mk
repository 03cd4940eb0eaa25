# SPDX-License-Identifier: GPL-2.0
#
# Builds `zerocopy` and its derive macros for a kernel whose source lacks them, from what copy_crates.py has put into crates/.

pmig_vendor := $(obj)/vendor
pmig_manifest = $(shell sed -n '0,/^$(2) = /s/^$(2) = "\(.*\)"/\1/p' $(src)/crates/$(1)/Cargo.toml)
pmig_features = $(foreach name,$(1),--cfg 'feature="$(name)"')

# $(1) is the crate, $(2) its type.
pmig_rustc_crate = mkdir -p $(@D); CARGO_PKG_VERSION=$(call pmig_manifest,$(1),version) $(RUSTC) --crate-name $(1) --crate-type $(2) \
	--cap-lints allow -L $(@D) $(pmig_flags_$(1)) $<
pmig_host_crate = $(call pmig_rustc_crate,$(1),$(2)) --edition $(call pmig_manifest,$(1),edition) -Clinker=$(HOSTCC) -o $@

pmig_flags_proc_macro2 := $(call pmig_features,proc-macro) --cfg wrap_proc_macro --extern unicode_ident
pmig_flags_quote := $(call pmig_features,proc-macro) --extern proc_macro2
pmig_flags_syn := $(call pmig_features,clone-impls derive full parsing printing proc-macro visit visit-mut) \
	--extern proc_macro2 --extern quote --extern unicode_ident
pmig_flags_zerocopy_derive := --extern proc_macro --extern proc_macro2 --extern quote --extern syn
# rustc 1.95 takes the kernel's target.json only with -Zunstable-options.
pmig_flags_zerocopy = $(rust_flags) -Zunstable-options --cfg no_fp_fmt_parse --sysroot=/dev/null -L $(objtree)/rust -Zfunction-sections=y

quiet_cmd_pmig_host_library = RUSTC H $(quiet_modtag) $@
      cmd_pmig_host_library = $(call pmig_host_crate,$*,rlib)

$(pmig_vendor)/lib%.rlib: $(src)/crates/%/src/lib.rs
	$(call cmd,pmig_host_library)

$(pmig_vendor)/libproc_macro2.rlib: $(pmig_vendor)/libunicode_ident.rlib
$(pmig_vendor)/libquote.rlib: $(pmig_vendor)/libproc_macro2.rlib
$(pmig_vendor)/libsyn.rlib: $(pmig_vendor)/libquote.rlib

quiet_cmd_pmig_derive = RUSTC P $(quiet_modtag) $@
      cmd_pmig_derive = $(call pmig_host_crate,zerocopy_derive,proc-macro)

$(pmig_vendor)/libzerocopy_derive.so: $(src)/crates/zerocopy_derive/src/lib.rs $(pmig_vendor)/libsyn.rlib
	$(call cmd,pmig_derive)

quiet_cmd_pmig_zerocopy = RUSTC L $(quiet_modtag) $@
      cmd_pmig_zerocopy = $(call pmig_rustc_crate,zerocopy,rlib) --emit=obj=$@,metadata=$(@D)/libzerocopy.rmeta --out-dir $(@D)

$(pmig_vendor)/zerocopy.o: $(src)/crates/zerocopy/src/lib.rs $(objtree)/rust/libcore.rmeta
	$(call cmd,pmig_zerocopy)

$(obj)/$(pmig_wire).o: $(pmig_vendor)/zerocopy.o $(pmig_vendor)/libzerocopy_derive.so
rustflags-y += -L $(pmig_vendor) --extern zerocopy --extern zerocopy_derive
pmig_libraries += $(pmig_vendor)/zerocopy.o
clean-files += vendor
