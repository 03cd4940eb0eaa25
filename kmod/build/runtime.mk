# SPDX-License-Identifier: GPL-2.0
#
# Links what the module uses of `core`, the `kernel` crate and its C helpers into it, so that it imports only C symbols.
# prepare-kernel has built those crates with a section for each function.

pmig_crates := $(addprefix $(obj)/,$(pmig_main).o $(pmig_core).o $(pmig_wire).o)
pmig_libraries += $(filter-out %/exports.o %/build_error.o,$(wildcard $(objtree)/rust/*.o))
pmig_undefined = $(NM) -u $(1) | awk '{ print $$2 }' | sort -u

# The linker drops the tables of warnings and static branches, so no function that it keeps may have an entry.
pmig_in_tables = $(READELF) -rW $(pmig_libraries) | \
	awk '/^Relocation section/ { is_table = /__(bug|jump)_table/ } is_table && sub(/^\.text\.(unlikely\.)?/, "", $$5) { print $$5 }'

# `kernel::print` passes `%pA` to `_printk`: see kx/print.rs.
quiet_cmd_pmig_runtime = LD [M]  $@
      cmd_pmig_runtime = \
	$(LD) $(KBUILD_LDFLAGS) -r --gc-sections -T $< $$($(call pmig_undefined,$(pmig_crates)) | sed -n 's/^_[RZ]/-u &/p') \
		-o $@ $(pmig_libraries); \
	$(pmig_in_tables) >$(tmp-target); \
	if $(NM) $@ | grep -wFf $(tmp-target) >&2; then echo 'error: these functions need tables that are dropped' >&2; exit 1; fi; \
	rm $(tmp-target); \
	$(OBJCOPY) --strip-unneeded -w --keep-symbol='_[RZ]*' --redefine-sym _printk=pmig_printk $@ $(cmd_objtool)

$(obj)/$(pmig_sys)/runtime.o: $(src)/kmod/build/runtime.lds $(pmig_crates) FORCE
	$(call if_changed,pmig_runtime)

# Many helpers call what is not exported. The macros make those static that the module does not use.
quiet_cmd_pmig_helpers = GEN     $(quiet_modtag) $@
      cmd_pmig_helpers = \
	$(call pmig_undefined,$(real-prereqs)) >$(tmp-target); \
	{ $(NM) --defined-only $(objtree)/rust/helpers/helpers.o | awk '$$3 ~ /^rust_helper_[^.]*$$/ { print $$3 }' | grep -vxFf $(tmp-target) | \
		sed 's/.*/$(pound)define &(...) &_type(void); static __maybe_unused typeof(&_type()) &(__VA_ARGS__)/'; \
	echo '$(pound)include "$(abspath $(srctree))/rust/helpers/helpers.c"'; } >$@; rm $(tmp-target)

$(obj)/$(pmig_sys)/rust_helpers.c: $(pmig_crates) $(obj)/$(pmig_sys)/runtime.o FORCE
	$(call if_changed,pmig_helpers)

pmig-y += $(pmig_sys)/runtime.o $(pmig_sys)/rust_helpers.o
CFLAGS_$(pmig_sys)/rust_helpers.o := -Wno-missing-prototypes -Wno-missing-declarations -Wno-attributes
targets += $(pmig_sys)/rust_helpers.c
clean-files += $(pmig_sys)/rust_helpers.c
