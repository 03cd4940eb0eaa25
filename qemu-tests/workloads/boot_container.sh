#!/bin/bash
# SPDX-License-Identifier: GPL-2.0
#
# Boots this guest's root file system again in systemd-nspawn, as docs/install.md says, and gives it the guest's network interface.
# /run/enter-machine then runs a command in it.

set -euo pipefail

extras=/pmig/extras/stable root=/run/machine
address=$(ip -brief -4 address show eth0 | awk '{ print $3 }')

echo "$HOSTNAME" >/etc/hostname
mkdir "$root"
mount --bind --make-private / "$root"
# It stands in for the runner, whose unit the container starts too.
cat >/run/machine-runner <<'END'
#!/bin/sh
exec systemd-notify --ready --exec ';' sleep infinity
END
chmod +x /run/machine-runner
ip netns add machine
ip link set eth0 netns machine
ip -netns machine address add "$address" dev eth0
ip -netns machine link set eth0 up
modprobe --all fuse tun
systemd-run --quiet --unit machine --service-type notify --property Delegate=yes --property TasksMax=infinity \
	--property TimeoutStartSec=infinity --setenv "LD_LIBRARY_PATH=$extras/usr/lib/x86_64-linux-gnu/systemd" \
	--setenv SYSTEMD_SECCOMP=0 --setenv SYSTEMD_NSPAWN_API_VFS_WRITABLE=yes \
	"$extras/usr/bin/systemd-nspawn" --boot --directory "$root" --machine "$HOSTNAME" --keep-unit --register no \
	--notify-ready yes --console passive --link-journal no --resolv-conf off --timezone off \
	--network-namespace-path /run/netns/machine --capability all --bind /dev/fuse --bind /dev/userfaultfd \
	--bind-ro "/usr/lib/modules/$(uname -r)" --bind-ro /pmig --bind-ro /run/machine-runner:/run/pmig-runner
members=/sys/fs/cgroup/system.slice/machine.service/payload/system.slice/pmig-runner.service/cgroup.procs
# With --join-cgroup, nsenter would leave that file open in the command.
cat >/run/enter-machine <<END
#!/bin/sh
echo \$\$ >$members && exec nsenter --target $(cat "$members") --all "\$@"
END
chmod +x /run/enter-machine
