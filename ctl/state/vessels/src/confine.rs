// SPDX-License-Identifier: GPL-2.0
//! [Confines](crate::confinement) a vessel, and lends it capabilities.

use crate::confinement::Confinement;
use crate::confinement::LENT;
use crate::confinement::WITHHELD;
use crate::opener;
use crate::opener::set_capabilities;
use crate::syscall_list::args;
use crate::syscall_list::List;
use crate::vessel::Vessel;
use pmig_host::error::VesselError;
use pmig_sys::credentials::FileCredentials;

impl Vessel {
    /// Confines this first vessel, and so all that descend from it.
    pub fn confine(&self, root: &FileCredentials) -> Result<(), VesselError> {
        const WHAT: &str = "become the root of the container";
        let (mut list, uid, gid) = (List::new(), root.uid, root.gid);
        list.call(
            WHAT,
            libc::SYS_prctl,
            args![libc::PR_SET_SECUREBITS, libc::SECBIT_NO_SETUID_FIXUP],
        );
        opener::set_groups(&mut list, &root.groups);
        list.call(WHAT, libc::SYS_setresgid, args![-1, gid, -1]);
        list.call(WHAT, libc::SYS_setresuid, args![-1, uid, -1]);
        // An ID of -1 would have changed nothing.
        list.expect(WHAT, libc::SYS_geteuid, args![], uid.into());
        self.run(&list)?;
        self.control
            .confinement
            .get_or_init(|| Confinement { uid, gid });
        self.withhold(WITHHELD)
    }

    /// Runs `work`, which resolves no path in the container's mounts, with [`LENT`] too.
    pub fn privileged<T>(
        &self,
        work: impl FnOnce() -> Result<T, VesselError>,
    ) -> Result<T, VesselError> {
        if self.control.confinement.get().is_none() {
            return work();
        }
        self.withhold(WITHHELD & !LENT)?;
        let result = work();
        self.withhold(WITHHELD).and(result)
    }

    fn withhold(&self, capabilities: u64) -> Result<(), VesselError> {
        let (mut list, (all, _)) = (List::new(), self.capabilities);
        list.allow_all_capabilities();
        set_capabilities(&mut list, all & !capabilities, all, 0);
        self.run(&list).map(drop)
    }
}
