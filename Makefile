# SPDX-License-Identifier: GPL-2.0
#
# Builds and installs pmig for one kernel, on any distribution: see docs/install.md. The tests and Debian's packages are made
# by scripts/.

KERNEL ?= $(shell uname -r)
HEADERS ?= /lib/modules/$(KERNEL)/build
# That kernel's source: a directory or an archive.
SOURCE ?= $(firstword $(wildcard /usr/src/linux-source-$(series)*.tar.*) /usr/src/linux-source-$(series).tar.xz)
MODULES ?= /usr/lib/modules/$(KERNEL)
DESTDIR ?=
CARGO ?= cargo

series := $(shell echo '$(KERNEL)' | grep -oE '^[0-9]+\.[0-9]+')
out := $(CURDIR)/target/make
tree := $(out)/linux-$(KERNEL)
objects := $(out)/module-$(KERNEL)

# Kbuild would take these for its own.
MAKEOVERRIDES :=
unexport KERNEL HEADERS SOURCE MODULES DESTDIR

.PHONY: all module programs install install-module install-programs clean
all: module programs

$(tree)/vmlinux: kmod/build/prepare-kernel kmod/build/bindings.h $(wildcard $(HEADERS)/Module.symvers)
	rm -rf $(tree) && mkdir -p $(tree)
	kmod/build/prepare-kernel $(HEADERS) $(SOURCE) $(tree)

module: $(tree)/vmlinux
	CARGO=$(CARGO) python3 kmod/build/copy_crates.py $(out)/crates
	+kmod/build/make-module $(tree) $(out)/crates $(objects) PMIG_VERSION=$$(scripts/version | grep . || echo unknown) modules

programs:
	@command -v $(CARGO) >/dev/null || { echo 'error: cargo is missing' >&2; exit 1; }
	$(CARGO) build --locked --release --target-dir target -p pmig-ctl --bin pmigctl --bin pmig-relay

# These build nothing, so that root needs no compilers.
install: install-module install-programs

install-module:
	@test -f $(objects)/pmig.ko || { echo 'error: there is no module for $(KERNEL); run make first' >&2; exit 1; }
	mkdir -p $(DESTDIR)$(MODULES)/updates
	strip --strip-debug -o $(DESTDIR)$(MODULES)/updates/pmig.ko $(objects)/pmig.ko
	test -n '$(DESTDIR)' || depmod $(KERNEL)

install-programs:
	@test -f target/release/pmigctl || { echo 'error: pmigctl is not built; run make first' >&2; exit 1; }
	packaging/install-programs target/release/pmigctl target/release/pmig-relay '$(DESTDIR)'

clean:
	rm -rf $(out)
