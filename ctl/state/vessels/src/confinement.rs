// SPDX-License-Identifier: GPL-2.0
//! The vessels of a rootless container. Its user can change their mounts at any time, so they never resolve a path with more
//! than his rights: their effective IDs are his, and they lack the capabilities that `open` looks at.

use linux_raw_sys::general as uapi;
use pmig_sys::credentials;

/// The capabilities that `Vessel::privileged` lends. The opener of a file in procfs would gain by them.
pub(super) const LENT: u64 = 1 << uapi::CAP_SYS_PTRACE | 1 << uapi::CAP_SYS_ADMIN;
/// The capabilities that are not in effect.
pub(super) const WITHHELD: u64 = credentials::PERMISSIONS
    | LENT
    | 1 << uapi::CAP_SYS_RAWIO
    | 1 << uapi::CAP_SYSLOG
    | 1 << uapi::CAP_PERFMON
    | 1 << uapi::CAP_BPF
    | 1 << uapi::CAP_SYS_MODULE;

/// The host's IDs of the container's root. They stand for 0 wherever a list sets an effective or file system ID.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confinement {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Confinement {
    /// Returns the value for the argument at `index` of the system call `number`.
    pub(super) fn argument(self, number: libc::c_long, index: usize, value: u64) -> u64 {
        match (number, index, value) {
            (libc::SYS_setfsuid, 0, 0) | (libc::SYS_setresuid, 1, 0) => self.uid.into(),
            (libc::SYS_setfsgid, 0, 0) | (libc::SYS_setresgid, 1, 0) => self.gid.into(),
            _ => value,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::opener::set_capabilities;
    use crate::syscall_list::List;

    #[test]
    fn a_return_to_root_is_one_to_the_root_of_the_container() {
        let own = Confinement {
            uid: 1500,
            gid: 1501,
        };
        let all = |number, values: [u64; 3]| {
            [0, 1, 2].map(|index| own.argument(number, index, values[index]))
        };
        assert_eq!(all(libc::SYS_setresuid, [0; 3]), [0, 1500, 0]);
        assert_eq!(all(libc::SYS_setresuid, [100_998; 3]), [100_998; 3]);
        assert_eq!(all(libc::SYS_setfsgid, [0; 3]), [1501, 0, 0]);
        assert_eq!(all(libc::SYS_dup3, [0; 3]), [0; 3]);
    }

    #[test]
    fn no_list_takes_withheld_capabilities_back_unless_it_is_allowed_to() {
        let effective = |list: &List| {
            let bytes = list.encode(
                0,
                Some(&Confinement {
                    uid: 1500,
                    gid: 1501,
                }),
            );
            let sets = &bytes[bytes.len() - 24..];
            u64::from_le_bytes(
                [&sets[..4], &sets[12..16]]
                    .concat()
                    .try_into()
                    .expect("two words"),
            )
        };
        let mut list = List::new();
        set_capabilities(&mut list, u64::MAX, u64::MAX, 0);
        assert_eq!(effective(&list), !WITHHELD);
        list.allow_all_capabilities();
        assert_eq!(effective(&list), u64::MAX);
    }
}
