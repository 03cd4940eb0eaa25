#!/bin/sh
# SPDX-License-Identifier: GPL-2.0
# Mounts /homes from Debian's NFS server on node1, with its default options. The home of `user` has mode 0700.
set -eu
if [ "$(hostname)" = node1 ]; then
	install -d -m 700 -o user -g user /srv/homes/user
	install -d -m 1777 /srv/homes/scratch
	echo '/srv/homes 10.77.0.0/24(rw)' >/etc/exports
	modprobe nfsd
	mountpoint -q /proc/fs/nfsd || mount -t nfsd nfsd /proc/fs/nfsd
	exportfs -r 2>/dev/null
	setsid rpc.mountd -N 2 -N 3 </dev/null >/dev/null 2>&1
	rpc.nfsd -N 3 --grace-time 10 --lease-time 30 8
fi
mkdir -p /homes
mount -t nfs4 10.77.0.11:/srv/homes /homes
# The tests read on the server what the clients write.
sysctl -q vm.dirty_expire_centisecs=50 vm.dirty_writeback_centisecs=50
