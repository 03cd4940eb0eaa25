#!/bin/sh
# SPDX-License-Identifier: GPL-2.0
# Starts Debian's Slurm in a guest. node1 is the controller too, and jobs of the partition `urgent` preempt the others.
# Arguments are further lines of its configuration.
set -eu
cat >/etc/slurm/slurm.conf <<END
ClusterName=test
SlurmctldHost=node1
SlurmUser=slurm
StateSaveLocation=/var/lib/slurm/slurmctld
SlurmdSpoolDir=/var/lib/slurm/slurmd
ProctrackType=proctrack/cgroup
TaskPlugin=task/affinity,task/cgroup
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
# Emulated guests are slow, and a requeued job waits for its credential to expire.
MessageTimeout=60
KillWait=90
AuthInfo=cred_expire=20
SchedulerParameters=sched_interval=2
SlurmdParameters=config_overrides
$(printf '%s\n' "$@")
NodeName=node[1-2] CPUs=${CPUS:-2} RealMemory=500
PartitionName=batch Nodes=ALL Default=YES PriorityTier=1
PartitionName=urgent Nodes=ALL PriorityTier=2
END
printf 'ConstrainCores=yes\nConstrainRAMSpace=yes\n' >/etc/slurm/cgroup.conf
# Tasks cannot be bound to CPUs that the guest lacks.
[ -z "${CPUS:-}" ] || sed -i '/^TaskPlugin/d' /etc/slurm/slurm.conf
printf 'AutoBasePath=true\nBasePath=/var/spool/job_tmp\n' >/etc/slurm/job_container.conf
systemctl start munge
[ "$(hostname)" != node1 ] || systemctl start slurmctld
systemctl start slurmd
