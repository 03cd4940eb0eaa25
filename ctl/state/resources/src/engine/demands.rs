// SPDX-License-Identifier: GPL-2.0
//! The privileges and quotas that a tree's resources need, to be checked against those of an unprivileged user.

use std::collections::BTreeMap;

/// Clocks that wake the host from suspend.
pub(crate) const ALARMS: [i64; 2] = [
    libc::CLOCK_REALTIME_ALARM as i64,
    libc::CLOCK_BOOTTIME_ALARM as i64,
];

/// What a tree demands beyond the rights of a user.
#[derive(Default)]
pub struct Demands {
    /// The names of the state that he could not have created.
    pub names: Vec<String>,
    pub quotas: Quotas,
}

impl Demands {
    /// Adds single objects.
    pub(crate) fn extend(&mut self, names: impl Iterator<Item = String>) {
        self.names.extend(names);
    }

    /// Adds a kind of object, once, if `is_present`.
    pub(crate) fn add_if(&mut self, name: &str, is_present: bool) {
        if is_present && !self.names.iter().any(|known| known == name) {
            self.names.push(name.to_owned());
        }
    }
}

/// The largest sizes that the objects of a tree need.
#[derive(Default)]
pub struct Quotas {
    /// By the path below `/proc/sys` of the sysctl that limits them.
    pub sysctls: BTreeMap<&'static str, u64>,
    /// Bytes that count against `RLIMIT_MEMLOCK`.
    pub locked: u64,
}

impl Quotas {
    /// Adds sizes that the sysctl `name` limits.
    pub(crate) fn sysctl(&mut self, name: &'static str, sizes: impl Iterator<Item = u64>) {
        if let Some(size) = sizes.max() {
            let largest = self.sysctls.entry(name).or_default();
            *largest = size.max(*largest);
        }
    }

    /// Adds an amount of locked memory that is charged as a whole.
    pub(crate) fn lock(&mut self, parts: impl Iterator<Item = u64>) {
        self.locked = self.locked.max(parts.fold(0, u64::saturating_add));
    }

    /// Adds values of `SO_SNDBUF` and `SO_RCVBUF`. The kernel reports twice the requested value (socket(7)).
    pub(crate) fn socket_buffers(
        &mut self,
        send: impl Iterator<Item = u32>,
        receive: impl Iterator<Item = u32>,
    ) {
        let requested = |size: u32| u64::from(size / 2);
        self.sysctl("net/core/wmem_max", send.map(requested));
        self.sysctl("net/core/rmem_max", receive.map(requested));
    }
}
