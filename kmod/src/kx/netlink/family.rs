// SPDX-License-Identifier: GPL-2.0

//! Registers the generic netlink family, its policy and its operations.

use super::Handler;
use super::Parsed;
use super::SocketId;
use crate::kx::compat;
use crate::kx::deferred;
use crate::kx::prelude::*;
use crate::sys;
use core::cell::UnsafeCell;
use core::mem::MaybeUninit;
use kernel::bindings;
use kernel::error::to_result;
use kernel::ffi::c_int;
use kernel::ffi::c_ulong;
use kernel::ffi::c_void;
use pmig_wire::netlink::Attribute;
use pmig_wire::netlink::Command;
use pmig_wire::netlink::EVENTS;
use pmig_wire::netlink::FAMILY;
use pmig_wire::netlink::VERSION;

/// The family. It is written once, by its registration, before anything reads it.
struct FamilyState(UnsafeCell<MaybeUninit<sys::genl_family>>);

// SAFETY: Written only by `Registration::new`, which runs once, before the family is known to anybody.
unsafe impl Sync for FamilyState {}

static FAMILY_STATE: FamilyState = FamilyState(UnsafeCell::new(MaybeUninit::zeroed()));

impl FamilyState {
    fn raw(&self) -> *mut sys::genl_family {
        self.0.get().cast()
    }
}

/// Returns the family for kernel functions that take it.
pub(super) fn raw() -> *mut sys::genl_family {
    FAMILY_STATE.raw()
}

const OPS: usize = Command::ALL.len() - 1;

struct Tables {
    ops: UnsafeCell<[MaybeUninit<sys::genl_ops>; OPS]>,
    policy: UnsafeCell<[MaybeUninit<sys::nla_policy>; Attribute::MAX as usize + 1]>,
    group: UnsafeCell<MaybeUninit<sys::genl_multicast_group>>,
    notifier: UnsafeCell<MaybeUninit<bindings::notifier_block>>,
}

impl Tables {
    fn notifier(&self) -> *mut bindings::notifier_block {
        self.notifier.get().cast()
    }
}

// SAFETY: As for `FamilyState`.
unsafe impl Sync for Tables {}

static TABLES: Tables = Tables {
    ops: UnsafeCell::new([const { MaybeUninit::zeroed() }; OPS]),
    policy: UnsafeCell::new([const { MaybeUninit::zeroed() }; Attribute::MAX as usize + 1]),
    group: UnsafeCell::new(MaybeUninit::zeroed()),
    notifier: UnsafeCell::new(MaybeUninit::zeroed()),
};

/// Whether a command is a dump.
pub(in crate::kx) fn is_dump(command: Command) -> bool {
    matches!(
        command,
        Command::Survey | Command::Capture | Command::Status
    )
}

/// Returns the policy type and maximum length of an attribute. Integer types imply their exact length.
fn policy_of(attribute: u16) -> (u32, u16) {
    const U8: u32 = sys::NLA_U8;
    const U32: u32 = sys::NLA_U32;
    const U64: u32 = sys::NLA_U64;
    const BINARY: u32 = sys::NLA_BINARY;
    match attribute {
        x if x == Attribute::Role as u16 || x == Attribute::State as u16 => (U8, 0),
        x if x == Attribute::Owned as u16 => (U8, 0),
        x if x == Attribute::Migration as u16 => (BINARY, 16),
        x if x == Attribute::Records as u16
            || x == Attribute::Ranges as u16
            || x == Attribute::Pids as u16
            || x == Attribute::Arguments as u16
            || x == Attribute::Ports as u16
            || x == Attribute::Addresses as u16 =>
        {
            (BINARY, u16::MAX)
        }
        x if x == Attribute::Last as u16 || x == Attribute::Discard as u16 => (sys::NLA_FLAG, 0),
        x if x == Attribute::Pages as u16
            || x == Attribute::ZeroPages as u16
            || x == Attribute::Bytes as u16
            || x == Attribute::StubStart as u16
            || x == Attribute::StubEnd as u16 =>
        {
            (U64, 0)
        }
        x if x == Attribute::Release as u16 || x == Attribute::ModuleVersion as u16 => (BINARY, 64),
        _ => (U32, 0),
    }
}

/// Returns whether both the sender and the opener of its socket have the command's capabilities in the initial user
/// namespace.
///
/// # Safety
///
/// `skb` must be the message that is being handled.
unsafe fn is_allowed(skb: *mut bindings::sk_buff, command: Command) -> bool {
    // SAFETY: Guaranteed by the caller.
    let has = |capability: u32| unsafe { bindings::netlink_capable(skb, capability as c_int) };
    // The other commands access the memory and registers of processes, as ptrace does.
    let is_about_module = matches!(command, Command::Hello | Command::Status);
    has(bindings::CAP_SYS_ADMIN) && (is_about_module || has(bindings::CAP_SYS_PTRACE))
}

/// Queues a request for the handler.
///
/// # Safety
///
/// Must only be called by generic netlink, with a message and what it has parsed of it.
unsafe extern "C" fn doit<H: Handler>(
    skb: *mut bindings::sk_buff,
    info: *mut sys::genl_info,
) -> c_int {
    // SAFETY: Generic netlink calls this with a request that it has parsed.
    let result = unsafe {
        let info = &*info;
        match Command::from_wire((*info.genlhdr).cmd) {
            None => Err(EOPNOTSUPP),
            Some(command) if !is_allowed(skb, command) => Err(EPERM),
            Some(command) => deferred::defer::<H>(Parsed::new(skb, info, command), skb, info.nlhdr),
        }
    };
    // Netlink sends no acknowledgement for EINTR (netlink_rcv_skb()): the deferred work does, when it is done.
    result.err().unwrap_or(EINTR).to_errno()
}

/// Queues a dump request. Generic netlink sees a failure; the deferred work starts its own dump.
///
/// # Safety
///
/// Must only be called by generic netlink, as `genl_ops::start`.
unsafe extern "C" fn start<H: Handler>(cb: *mut bindings::netlink_callback) -> c_int {
    // SAFETY: The callback has the request and what was parsed of it (genl_start()), which `doit` only reads.
    unsafe { doit::<H>((*cb).skb, sys::pmig_genl_info_dump(cb).cast_mut()) }
}

/// Generic netlink accepts dumps only for operations with a `dumpit`. Never called, as [`start`] never succeeds.
extern "C" fn no_dump(_skb: *mut bindings::sk_buff, _cb: *mut bindings::netlink_callback) -> c_int {
    EOPNOTSUPP.to_errno()
}

/// Notifier callback for released netlink sockets.
///
/// # Safety
///
/// Must only be called by the netlink notifier chain.
unsafe extern "C" fn notified<H: Handler>(
    _block: *mut bindings::notifier_block,
    event: c_ulong,
    data: *mut c_void,
) -> c_int {
    if event == bindings::NETLINK_URELEASE as c_ulong {
        // SAFETY: The event comes with a netlink_notify (net/netlink/af_netlink.c).
        let notify = unsafe { &*data.cast::<bindings::netlink_notify>() };
        if notify.protocol == bindings::NETLINK_GENERIC as c_int {
            // SAFETY: The socket that is being released keeps its namespace.
            H::closed(unsafe { SocketId::new(notify.net.cast(), notify.portid) });
        }
    }
    bindings::NOTIFY_DONE as c_int
}

/// Keeps the family registered while it lives.
pub(crate) struct Registration(());

impl Registration {
    /// Registers the family. May be called once.
    pub(crate) fn new<H: Handler>() -> Result<Self> {
        // SAFETY: Nobody knows the tables yet, and this runs once.
        unsafe {
            write_tables::<H>();
            to_result(bindings::netlink_register_notifier(TABLES.notifier()))?;
            if let Err(error) = to_result(sys::genl_register_family(FAMILY_STATE.raw())) {
                bindings::netlink_unregister_notifier(TABLES.notifier());
                return Err(error);
            }
        }
        Ok(Self(()))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: Registered by `new`. No request runs after the family is gone (net/netlink/genetlink.c).
        unsafe {
            sys::genl_unregister_family(FAMILY_STATE.raw());
            bindings::netlink_unregister_notifier(TABLES.notifier());
        }
    }
}

/// Fills in family, operations, policy and notifier.
///
/// # Safety
///
/// Nothing else may use the tables yet.
unsafe fn write_tables<H: Handler>() {
    // SAFETY: Guaranteed by the caller. Zeroes are valid for all of these structures.
    unsafe {
        let policy = TABLES.policy.get().cast::<sys::nla_policy>();
        for number in 1..=Attribute::MAX {
            let (kind, length) = policy_of(number);
            (*policy.add(usize::from(number))).type_ = kind as u8;
            (*policy.add(usize::from(number))).len = length;
        }
        let ops = TABLES.ops.get().cast::<sys::genl_ops>();
        let commands = Command::ALL
            .into_iter()
            .filter(|command| *command != Command::Event);
        for (index, command) in commands.enumerate() {
            let op = ops.add(index);
            (*op).cmd = command as u8;
            if is_dump(command) {
                (*op).start = Some(start::<H>);
                (*op).dumpit = Some(no_dump);
            } else {
                (*op).doit = Some(doit::<H>);
            }
        }
        let group = TABLES.group.get().cast::<sys::genl_multicast_group>();
        for (to, from) in (*group).name.iter_mut().zip(EVENTS.bytes()) {
            *to = from;
        }
        // GENL_MCAST_CAP_SYS_ADMIN: listening needs the same capability as requests (include/net/genetlink.h).
        (*group).flags = 1 << 1;
        let family = FAMILY_STATE.raw();
        for (to, from) in (*family).name.iter_mut().zip(FAMILY.bytes()) {
            *to = from;
        }
        (*family).version = u32::from(VERSION);
        (*family).maxattr = u32::from(Attribute::MAX);
        (*family).policy = policy;
        (*family).ops = ops;
        (*family).n_ops = OPS as u8;
        (*family).mcgrps = group;
        (*family).n_mcgrps = 1;
        (*family).resv_start_op = Command::Adopt as u8 + 1;
        // Requests of different agents, and the streams of one agent, run in parallel.
        (*family).set_parallel_ops(1);
        // An agent may run in a container. `is_allowed` still asks for capabilities in the initial user namespace.
        (*family).set_netnsok(1);
        (*family).module = compat::this_module();
        (*TABLES.notifier()).notifier_call = Some(notified::<H>);
    }
}
