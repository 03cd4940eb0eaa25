# shellcheck shell=bash
# SPDX-License-Identifier: GPL-2.0
#
# The root file system and the initramfs of the test guests. Source common.sh, chroot.sh, debian.sh and base.sh first; the
# tools chroot and the unpacked kernel package must be there.
#
#   PMIG_CACHE/guest -> guest-<key>/
#     vmlinuz          the distribution's kernel, as it is signed and shipped
#     release          its release
#     root.ext4        a Debian root file system with real programs; guests write to an overlay over it
#     initramfs.cpio   finds the root file system, starts the test runner (which the harness appends)
#
# PMIG_CACHE/demo-guest is the same without the real programs and systemd.

GUEST_PACKAGES=(
	aardvark-dns bash bubblewrap busybox-static ca-certificates caddy coreutils criu crun curl dbus dbus-user-session
	dnsmasq-base e2fsprogs gcc gdb gzip iperf3 iproute2 iputils-ping kmod libc6-dev libnss-myhostname libnss-systemd
	libpam-systemd make memcached nano nftables nginx-light nodejs openjdk-21-jdk-headless openmpi-bin openssh-client
	openssh-server perl podman postgresql procps psmisc python3 python3-mpi4py python3-numpy python3-websockets
	python3-yaml redis-server redis-tools runc sqlite3 strace sudo systemd systemd-sysv tmux util-linux vim-tiny x11-apps
	x11-utils xdotool xterm xvfb xz-utils zstd
	age munge nfs-kernel-server r-base-core slurm-client slurmctld slurmd
	apparmor catatonit containerd docker-cli docker.io incus-base incus-client iptables lxc lxcfs passt uidmap
	acl attr bind9 bind9-dnsutils docker-compose mariadb-server
)

# Drivers that the initramfs loads, where they are not built in.
GUEST_DRIVERS=(virtio_pci virtio_blk virtio_net virtio_console virtiofs virtio-rng ext4)

# Units that have nothing to do in a guest that lives for minutes and has neither udev nor a console.
GUEST_MASKED_UNITS=(
	apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service
	fstrim.timer getty.target getty-static.service systemd-tmpfiles-clean.timer systemd-firstboot.service
	systemd-update-utmp.service systemd-update-utmp-runlevel.service systemd-pstore.service
	systemd-binfmt.service systemd-random-seed.service systemd-hwdb-update.service
	ldconfig.service systemd-update-done.service systemd-journal-catalog-update.service modprobe@.service
	systemd-tpm2-setup.service systemd-tpm2-setup-early.service systemd-sysusers.service systemd-modules-load.service
	kmod-static-nodes.service proc-sys-fs-binfmt_misc.automount systemd-sysext.socket
	systemd-ask-password-console.path systemd-ask-password-wall.path
	podman-auto-update.timer podman-clean-transient.service podman-restart.service podman.socket
	apparmor.service
)

# Compiled here, where that takes a second: guests whose processors are emulated would need minutes.
GUEST_JAVA=$PMIG_REPO/qemu-tests/workloads/java_threads.java

guest_key() {
	{
		printf '%s\n' "$(base_key)" "$(cache_release)"
		cat "$PMIG_REPO/scripts/lib/guest.sh" "$GUEST_JAVA"
	} | sha256sum | cut -c 1-12
}

# guest_build guest|demo-guest makes these guest files unless they are there. Call it under the setup lock.
guest_build() {
	local name=$1 key dest
	key=$(guest_key)
	dest=$PMIG_CACHE/$name-$key
	if [ ! -d "$dest" ]; then
		step "making the root file system of the ${name}s"
		rm -rf "$dest.new"
		mkdir -p "$dest.new"
		base_copy "$dest.new/root"
		if [ "$name" = guest ]; then guest_programs "$dest.new/root"; fi
		guest_configure "$dest.new/root"
		guest_initramfs "$dest.new"
		guest_image "$dest.new"
		cp "$(guest_kernel_file vmlinuz)" "$dest.new/vmlinuz"
		cache_release >"$dest.new/release"
		rm -rf "$dest.new/root"
		mv "$dest.new" "$dest"
	fi
	ln -sfnT "$name-$key" "$PMIG_CACHE/$name"
}

# guest_kernel_file vmlinuz prints where the unpacked kernel package has it.
guest_kernel_file() {
	local image=$PMIG_CACHE/image release path
	release=$(cache_release)
	for path in "$image/boot/$1-$release" "$image/$1"; do
		if [ -f "$path" ]; then
			printf '%s\n' "$path"
			return
		fi
	done
	die "no $1 in $image"
}

# guest_programs ROOT installs the real programs, and systemd with the runner's unit.
guest_programs() {
	local root=$1 unit
	mkdir -p "$root/etc/postgresql-common"
	printf 'create_main_cluster = false\n' >"$root/etc/postgresql-common/createcluster.conf"
	chroot_update "$root"
	chroot_install "$root" "${GUEST_PACKAGES[@]}"
	cp "$GUEST_JAVA" "$root/tmp/"
	chroot_run "$root" -- java -m jdk.compiler/com.sun.tools.javac.Main -d /usr/lib/pmig-tests /tmp/java_threads.java
	rm "$root/tmp/java_threads.java"

	for unit in "$root"/etc/systemd/system/*.wants/*; do
		case ${unit##*/} in
		containerd* | docker* | incus* | lxc* | mariadb* | named*) rm -f "$unit" ;;
		caddy* | iperf3* | memcached* | munge* | nfs* | nginx* | postgresql* | redis* | remote-fs* | rpc* | slurm* | ssh*) rm -f "$unit" ;;
		esac
	done
	for unit in "${GUEST_MASKED_UNITS[@]}"; do
		ln -sfn /dev/null "$root/etc/systemd/system/$unit"
	done
	# It takes seconds in emulated guests, at the start and whenever systemd reads its units again.
	mkdir -p "$root/etc/systemd/system-generators"
	ln -sfn /dev/null "$root/etc/systemd/system-generators/podman-system-generator"
	rm -f "$root"/etc/init.d/{mariadb,memcached,named,nginx,postgresql,redis-server,ssh}
	# The runner comes with the initramfs and sets up the network, therefore it is stopped after everything that
	# needs the network. What it has started outlives it.
	cat >"$root/etc/systemd/system/pmig-runner.service" <<-'END'
		[Unit]
		Description=Test runner
		DefaultDependencies=no
		After=local-fs.target systemd-tmpfiles-setup-dev-early.service
		Before=network.target shutdown.target
		Wants=network.target
		Conflicts=shutdown.target

		[Service]
		Type=notify
		ExecStart=/run/pmig-runner
		KillMode=process
		OOMScoreAdjust=-900
		LimitNOFILE=1024:1048576

		[Install]
		WantedBy=sysinit.target
	END
	mkdir -p "$root/etc/systemd/system/sysinit.target.wants" "$root/etc/systemd/journald.conf.d"
	ln -sfn ../pmig-runner.service "$root/etc/systemd/system/sysinit.target.wants/pmig-runner.service"
	ln -sfn /usr/lib/systemd/system/multi-user.target "$root/etc/systemd/system/default.target"
	printf '[Journal]\nStorage=volatile\n' >"$root/etc/systemd/journald.conf.d/pmig.conf"
}

guest_configure() {
	local root=$1 release
	release=$(cache_release)
	step "configuring it"
	rm -rf "$root/usr/sbin/policy-rc.d" "$root/etc/apt/apt.conf.d/90pmig-host" "$root"/var/cache/apt/*.bin \
		"$root"/var/lib/apt/lists/* "$root"/var/log/*.log "$root"/usr/share/{doc,man,locale,info,lintian}
	mkdir -p "$root/pmig" "$root/shared" "$root/usr/lib/modules"
	cp -a "$PMIG_CACHE/image/usr/lib/modules/$release" "$root/usr/lib/modules/"
	chroot "$root" depmod "$release"

	: >"$root/etc/fstab"
	: >"$root/etc/machine-id"
	echo node >"$root/etc/hostname"
	cat >"$root/etc/hosts" <<-'END'
		127.0.0.1 localhost
		::1 localhost ip6-localhost ip6-loopback
		10.77.0.1 host
		10.77.0.11 node1
		10.77.0.12 node2
		10.77.0.13 node3
	END
	: >"$root/etc/resolv.conf"
	# An ordinary user for tests that need one. Same number everywhere, as in a cluster.
	chroot "$root" useradd --uid 1000 --create-home --shell /bin/bash user
}

# guest_driver_files ROOT DRIVER… prints the module files to load, in order, relative to the modules directory.
guest_driver_files() {
	local root=$1 release driver line
	release=$(cache_release)
	shift
	for driver in "$@"; do
		line=$(grep -E "(^|/)${driver//[-_]/[-_]}\.ko[^/:]*:" "$root/usr/lib/modules/$release/modules.dep") || continue
		# "a.ko: b.ko c.ko" names what a.ko needs, the nearest first.
		printf '%s\n' "${line//:/}" | tr ' ' '\n' | sed '/^$/d' | tac
	done | awk '!seen[$0]++'
}

guest_initramfs() {
	local dest=$1 root=$1/root tree=$1/initramfs release file
	release=$(cache_release)
	step "making their initramfs"
	mkdir -p "$tree"/{bin,dev,proc,sys,root,modules}
	cp "$root/bin/busybox" "$tree/bin/busybox"
	echo "$release" >"$tree/modules/release"
	while read -r file; do
		file=$root/usr/lib/modules/$release/$file
		case $file in
		*.xz) xz -dc "$file" >"$tree/modules/$(basename "${file%.xz}")" ;;
		*.zst) zstd -dcq "$file" >"$tree/modules/$(basename "${file%.zst}")" ;;
		*) cp "$file" "$tree/modules/" ;;
		esac
		file=${file%.xz}
		basename "${file%.zst}" >>"$tree/modules/list"
	done < <(guest_driver_files "$root" "${GUEST_DRIVERS[@]}")
	cat >"$tree/init" <<-'END'
		#!/bin/busybox sh
		# Kernel command line: pmig.init=<init to start>
		bb=/bin/busybox
		fail() { echo "initramfs: $*" >/dev/console; exit 1; }
		$bb mount -t devtmpfs dev /dev
		$bb mount -t proc proc /proc
		# Another kernel, such as one for debugging, has them built in.
		if [ "$($bb uname -r)" = "$($bb cat /modules/release)" ]; then
			while read -r module; do
				$bb insmod "/modules/$module" || fail "cannot load $module"
			done </modules/list
		fi
		init=/run/pmig-runner
		read -r line </proc/cmdline
		for word in $line; do
			case $word in pmig.init=*) init=${word#pmig.init=} ;; esac
		done
		n=0
		until [ -b /dev/vda ]; do
			n=$((n + 1))
			[ $n -lt 500 ] || fail "no disk"
			$bb usleep 20000
		done
		$bb mount -t ext4 -o relatime /dev/vda /root || fail "cannot mount the root file system"
		$bb mount -t tmpfs -o mode=0755,nosuid,nodev,size=25% tmpfs /root/run
		$bb mount --move /dev /root/dev
		$bb mount --move /proc /root/proc
		$bb cp /runner /root/run/pmig-runner
		exec $bb switch_root /root "$init"
	END
	chmod +x "$tree/init"
	# uncompressed: unpacking under emulation costs more than reading
	chroot_run "$(readlink -f "$PMIG_CACHE/tools")" --bind "$dest:/mnt" -- \
		sh -c 'cd /mnt/initramfs && find . | LC_ALL=C sort | cpio --quiet -o -H newc -R 0:0 >/mnt/initramfs.cpio'
	rm -rf "$tree"
}

guest_image() {
	local dest=$1 size
	step "making the disk image"
	size=$(($(du -sm "$dest/root" | cut -f 1) + 2048))
	chroot_run "$(readlink -f "$PMIG_CACHE/tools")" --bind "$dest:/mnt" -- \
		mke2fs -q -t ext4 -L pmig-root -E lazy_itable_init=0,lazy_journal_init=0 -d /mnt/root /mnt/root.ext4 "${size}M" >&2
}
