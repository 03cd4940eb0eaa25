#!/bin/sh
# SPDX-License-Identifier: GPL-2.0
# Installs the programs and the module of a release as its packages do. It does not restart the agent.
#
#   install_release.sh DIRECTORY
#
# /pmig is read-only, so the programs go elsewhere, and a script that executes the new pmigctl is mounted over /pmig/pmigctl.
set -eu
from=$1 to=/tmp/installed

if [ -d $to ]; then umount --lazy /pmig/pmigctl; else mkdir $to; fi
for name in pmigctl pmig-relay; do
	cp "$from/$name" $to/$name.dpkg-new
	mv $to/$name.dpkg-new $to/$name
done
# shellcheck disable=SC2016 # the script expands it
printf '#!/bin/sh\nexec %s "$@"\n' $to/pmigctl >$to/launcher
chmod 755 $to/launcher
mount --bind $to/launcher /pmig/pmigctl

# A request that is just being answered holds the module for a moment.
timeout 60 sh -c 'while [ -d /sys/module/pmig ] && ! rmmod pmig; do sleep 0.1; done'
insmod "$from/pmig.ko"
