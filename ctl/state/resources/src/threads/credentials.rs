// SPDX-License-Identifier: GPL-2.0
//! Restores the credentials of a vessel thread, which starts as root with all capabilities.

use pmig_image::thread::ThreadCredentials;
use pmig_vessels::opener::set_capabilities;
use pmig_vessels::opener::set_groups;
use pmig_vessels::syscall_list::args;
use pmig_vessels::syscall_list::List;

const PR_SET_SECUREBITS: u64 = libc::PR_SET_SECUREBITS as u64;
const PR_CAPBSET_DROP: u64 = libc::PR_CAPBSET_DROP as u64;
const PR_CAP_AMBIENT: u64 = libc::PR_CAP_AMBIENT as u64;
const PR_CAP_AMBIENT_RAISE: u64 = libc::PR_CAP_AMBIENT_RAISE as u64;
/// `SECBIT_NO_SETUID_FIXUP | SECBIT_KEEP_CAPS`: changing UIDs does not affect capabilities.
const KEEP_EVERYTHING: u64 = (1 << 2) | (1 << 4);

/// Appends the system calls that give the calling thread the credentials `own`. `all` and `bounding` are its current
/// capabilities and bounding set. Each privilege is dropped only after the last step that needs it.
pub(crate) fn become_user(list: &mut List, own: &ThreadCredentials, all: u64, bounding: u64) {
    let one = &own.credentials;
    list.allow_all_capabilities();
    list.call(
        "keep capabilities",
        libc::SYS_prctl,
        args![PR_SET_SECUREBITS, KEEP_EVERYTHING],
    );
    set_groups(list, &own.groups);
    let (real, effective, saved) = (one.gid.get(), one.egid.get(), one.sgid.get());
    list.call(
        "set the GIDs",
        libc::SYS_setresgid,
        args![real, effective, saved],
    );
    if one.fsgid != one.egid {
        expect_after(list, "set the fsgid", libc::SYS_setfsgid, one.fsgid.get());
    }
    let (real, effective, saved) = (one.uid.get(), one.euid.get(), one.suid.get());
    list.call(
        "set the UIDs",
        libc::SYS_setresuid,
        args![real, effective, saved],
    );
    if one.fsuid != one.euid {
        expect_after(list, "set the fsuid", libc::SYS_setfsuid, one.fsuid.get());
    }

    // Inheritable before bounding: outside the bounding set nothing can be added to it.
    let (inheritable, permitted) = (one.inheritable.get(), one.permitted.get());
    set_capabilities(list, all, all, inheritable);
    let raise = one.ambient.get();
    for capability in numbers(raise) {
        let arguments = args![PR_CAP_AMBIENT, PR_CAP_AMBIENT_RAISE, capability, 0, 0];
        list.call("set an ambient capability", libc::SYS_prctl, arguments);
    }
    for capability in numbers(bounding & !one.bounding.get()) {
        list.call(
            "drop a capability",
            libc::SYS_prctl,
            args![PR_CAPBSET_DROP, capability, 0, 0, 0],
        );
    }
    // The last use of CAP_SETPCAP.
    let bits = one.securebits.get();
    list.call(
        "set the securebits",
        libc::SYS_prctl,
        args![PR_SET_SECUREBITS, bits],
    );
    set_capabilities(list, one.effective.get(), permitted, inheritable);
}

fn numbers(set: u64) -> impl Iterator<Item = u64> {
    (0..u64::from(u64::BITS - set.leading_zeros())).filter(move |number| set >> number & 1 == 1)
}

/// Appends `setfsuid` or `setfsgid`. These return the previous ID, so a second call verifies the first.
fn expect_after(list: &mut List, what: &'static str, number: libc::c_long, wanted: u32) {
    list.attempt(what, number, args![wanted]);
    list.expect(what, number, args![wanted], wanted.into());
}
