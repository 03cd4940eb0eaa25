#!/bin/bash
# SPDX-License-Identifier: GPL-2.0
#
# Makes DIRECTORY/PACKAGE.deb of each installed package, with its maintainer scripts, since guests have no archive.
# It leaves out the files that this host lacks, and compresses nothing.
#
# usage: repack.sh DIRECTORY PACKAGE…

set -euo pipefail

existing() {
	while read -r path; do
		if [ -e "$path" ] || [ -L "$path" ]; then echo "$path"; fi
	done
}

mkdir -p "$1"
cd "$1"
shift
echo 2.0 >debian-binary
for package; do
	mkdir -p "$package"
	for file in "/var/lib/dpkg/info/$package".*; do
		case ${file##*.} in
		list) existing <"$file" | sed 's,^/\.$,/,; s,^,.,' | tar -C / --no-recursion --files-from=- --blocking-factor 512 -cf data.tar ;;
		conffiles) existing <"$file" >"$package/conffiles" ;;
		*) cp "$file" "$package/${file##*.}" ;;
		esac
	done
	dpkg-query --status "$package" | grep -vE '^(Status:|Conffiles:| /etc/)' >"$package/control"
	tar -C "$package" -cf control.tar .
	ar rcS "$package.deb" debian-binary control.tar data.tar
done
rm -r debian-binary control.tar data.tar "$@"
