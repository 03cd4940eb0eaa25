#!/bin/bash
# SPDX-License-Identifier: GPL-2.0
#
# Makes the root directory of a container image from programs of this host and their libraries.
#
# usage: make_root.sh DIRECTORY PROGRAM…

set -euo pipefail

rm -rf "$1"
mkdir -p "$1"/{etc,usr/bin,usr/lib64,usr/lib,tmp,run,var/log,data,proc,sys,dev}
cd "$1"
shift
chmod 1777 tmp
ln -s usr/bin usr/lib usr/lib64 .
ln -s bash usr/bin/sh
cp /etc/passwd /etc/group etc/
for program; do
	file=$program
	[ -f "$file" ] || file=$(type -P "$program") || { echo "$program is missing" >&2; exit 1; }
	file=$(readlink -f "${file%/*}")/${file##*/}
	echo "$file"
	ldd "$file"
done | grep -o '/[^ ]*' | sed -E 's,^/(lib|lib64)/,/usr/\1/,' | sort -u | xargs cp --dereference --parents --target-directory=.
