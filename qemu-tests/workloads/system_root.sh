#!/bin/bash
# SPDX-License-Identifier: GPL-2.0
#
# Makes the root directory of a system container from this host's packages: Debian with systemd, D-Bus, sshd and nginx.
#
# usage: system_root.sh DIRECTORY

set -euo pipefail

"${0%/*}/make_root.sh" "$1" bash cat chmod cp grep hostname id ip ln ls mkdir mount mv ps rm sha256sum sleep stat touch umount \
	agetty login unix_chkpwd journalctl systemctl nginx sshd dbus-daemon /usr/lib/openssh/sshd-{session,auth} /usr/lib/systemd/systemd{,-executor} \
	/usr/lib/x86_64-linux-gnu/security/pam_{unix,systemd}.so
cd "$1"
# Their units and settings are as they come.
dpkg --listfiles base-files systemd systemd-sysv openssh-server nginx-common libpam-{modules,runtime,systemd} login.defs \
	dbus dbus-system-bus-common |
	grep -vE '^/(usr/share/(doc|man|locale|lintian)|\.$|dev|proc|sys|tmp|run|bin|sbin|lib)' | sed 's,^/,,' |
	tar -C / --no-recursion --ignore-failed-read --warning=none --files-from=- -c | tar -x
cp -a --parents /etc/{pam.d,ssh,nsswitch.conf,shadow,nginx} .
rm -f etc/nginx/modules-enabled/*
[ -e sbin ] || ln -s usr/sbin .
: >etc/machine-id
mkdir -p var/www/html etc/systemd/system/multi-user.target.wants
ln -s /usr/lib/systemd/system/{ssh,nginx}.service etc/systemd/system/multi-user.target.wants
systemctl --quiet --root . enable systemd-networkd
# As in the images of linuxcontainers.org: with a writable /sys it would wait for udev.
mkdir etc/systemd/system/systemd-networkd.service.d
printf '[Service]\nBindReadOnlyPaths=/sys\n' >etc/systemd/system/systemd-networkd.service.d/sys.conf
