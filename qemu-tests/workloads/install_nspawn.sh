#!/bin/bash
# SPDX-License-Identifier: GPL-2.0
#
# Stands in for `apt install systemd-container`. Its programs keep the library of their own version.

set -euo pipefail

cd /pmig/extras/stable
cp -a --parents usr/lib/systemd/system/*machine* usr/share/dbus-1/*/*machine1* /
for program in usr/bin/{systemd-nspawn,machinectl} usr/lib/systemd/systemd-machined; do
	cp -a --parents "$program" usr/lib/x86_64-linux-gnu/systemd /opt/
	printf '#!/bin/sh\nLD_LIBRARY_PATH=/opt/usr/lib/x86_64-linux-gnu/systemd exec /opt/%s "$@"\n' "$program" >"/$program"
	chmod +x "/$program"
done
systemctl daemon-reload
systemctl reload dbus
