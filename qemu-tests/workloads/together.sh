#!/bin/sh
# SPDX-License-Identifier: GPL-2.0
# Several programs that check themselves as one tree, in an IPC namespace and a network that were made for them. Each has a log
# beside LOG, which gets the results when all have ended. What is watched is in /run/watched, on both hosts.
#
#   together.sh LOG
set -eu
log=$1
name=${log##*/}
# The second word of each name, which must be unique, is the suffix of its log.
programs='clone_sharing udp_queues fanotify_marks bpf_maps sysv_messages'
ip link set lo up
for program in $programs; do
	"${0%/*}/$program" "$log.${program#*_}" foreground=1 base=/run/watched &
done
for program in $programs; do
	until grep -Eq '^(READY|FAIL)' "$log.${program#*_}"; do
		sleep 0.1
	done
	ln -sf "$name.finish" "$log.${program#*_}.finish"
done
ln -sf "$name.maps.beat" "$log.beat"
echo "READY $$" >>"$log"
wait
for program in $programs; do
	grep -E '^(OK|FAIL)' "$log.${program#*_}" >>"$log"
done
