// SPDX-License-Identifier: GPL-2.0

//! Landlock (security/landlock): domains in credentials, and the access rights of open files.
//!
//! Landlock exports nothing. The mirrors of its structures are generated from the kernel's BTF. A
//! domain is immutable, so a reference to the credentials keeps all of it alive. The module never builds a domain or
//! takes a reference to one: the agent creates it with the system calls, and the module swaps it between two fresh
//! copies of credentials.

use super::file::FileRef;
use super::subject::QuiescentTask;
use super::task::Task;
use crate::kx::base::atomic::Atomic;
use crate::kx::base::atomic::Relaxed;
use crate::kx::base::references::Credential;
use crate::kx::base::string::as_char_ptr;
use crate::kx::compat::landlock as compat;
use crate::kx::compat::landlock::handled_masks;
use crate::kx::compat::landlock::rules;
use crate::kx::compat::landlock::Domain;
use crate::kx::compat::landlock::FileLog;
use crate::kx::compat::ARef;
use crate::kx::cred;
use crate::kx::live::Live;
use crate::kx::prelude::*;
use crate::sys;
use crate::sys::btf;
use core::mem::offset_of;
use core::mem::ManuallyDrop;
use core::ptr;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::from_err_ptr;
use pmig_wire::landlock as wire;
use pmig_wire::landlock::Access;
use pmig_wire::landlock::MAX_LAYERS;
use zerocopy::FromZeros;

unsafe extern "C" {
    /// See include/linux/exportfs.h; a `struct fid` is an array of words.
    fn exportfs_encode_inode_fh(
        inode: *mut c_void,
        fid: *mut u32,
        words: *mut c_int,
        parent: *mut c_void,
        flags: c_int,
    ) -> c_int;
}

/// `LANDLOCK_MASK_ACCESS_FS`
const ALL_FS: u32 = (1 << btf::access_masks::FS_BITS.end) - 1;
/// `LANDLOCK_ACCESS_FS_TRUNCATE`
const TRUNCATE: u64 = 1 << 14;
/// `LANDLOCK_ACCESS_FS_IOCTL_DEV`
const IOCTL_DEV: u64 = 1 << 15;

/// `FMODE_WRITE`
const WRITABLE: u32 = 2;
/// The rights that are checked after `open`, as [`wire::file`] has them. `quiet_optional_accesses` has the same two bits.
const OPTIONAL: u16 = wire::file::NO_TRUNCATE | wire::file::NO_IOCTL;
const _: () = assert!(OPTIONAL == 3);

/// Whether Landlock is active and comes first in the security blobs that LSMs share.
static IS_FIRST: Atomic<bool> = Atomic::new(false);

/// Probes whether Landlock's state can be read. If not, a thread in a domain counts as confined by an unknown LSM.
///
/// Landlock grants all rights to a new file (`hook_file_alloc_security()`), and `O_PATH` skips the hook that removes
/// some. Each LSM with a part in the credentials blob has one in the file blob, in the same order (`lsm_prepare()`,
/// security/lsm_init.c).
pub(crate) fn learn() {
    // SAFETY: The name is terminated; this is process context.
    let file = unsafe { bindings::filp_open(as_char_ptr(c"/"), bindings::O_PATH as i32, 0) };
    let Ok(file) = from_err_ptr(file) else { return };
    // SAFETY: `filp_open` has returned a counted reference.
    let Some(file) = (unsafe { FileRef::from_counted(file) }) else {
        return;
    };
    // SAFETY: The file is alive. Its blob, if any, is aligned and at least a pointer long, and only this thread has the file.
    let first = unsafe { (*file.as_ptr()).f_security.cast::<u64>().as_ref().copied() };
    if first == Some(ALL_FS.into()) {
        IS_FIRST.store(true, Relaxed);
    }
}

fn is_known() -> bool {
    IS_FIRST.load(Relaxed)
}

/// Returns how many bytes at the start of the credentials' security blob belong to Landlock.
pub(super) fn cred_bytes() -> usize {
    match is_known() {
        true => size_of::<btf::landlock_cred_security>(),
        false => 0,
    }
}

/// Unpacks a `struct access_masks`.
fn access(masks: &btf::access_masks) -> Access {
    // SAFETY: The reference is valid for reads.
    unsafe {
        Access {
            fs: u64::from(btf::access_masks::fs(masks)).into(),
            net: u64::from(btf::access_masks::net(masks)).into(),
            scope: u64::from(btf::access_masks::scope(masks)).into(),
        }
    }
}

/// The layer that one `landlock_restrict_self` added.
pub(crate) struct Layer {
    /// Identifies the domain that this layer has completed, for as long as the credentials are kept.
    pub(crate) key: usize,
    pub(crate) handled: Access,
    pub(crate) quiet: Access,
    /// Bits of [`wire::domain`].
    pub(crate) flags: u32,
}

/// The object that a rule applies to.
pub(crate) enum Key<'a> {
    Port(u16),
    Inode(Inode<'a>),
}

/// A rule of one layer.
pub(crate) struct Rule<'a> {
    pub(crate) key: Key<'a>,
    /// Includes the rights that the layer does not handle.
    pub(crate) access: u64,
    pub(crate) is_quiet: bool,
}

/// A reference to credentials.
///
/// # Invariants
///
/// Their security blob begins with a `struct landlock_cred_security`.
pub(crate) struct Cred(NonNull<bindings::cred>);

impl Clone for Cred {
    fn clone(&self) -> Self {
        // SAFETY: This value keeps the credentials.
        unsafe { sys::pmig_get_cred(self.0.as_ptr()) };
        Self(self.0)
    }
}

impl Drop for Cred {
    fn drop(&mut self) {
        // SAFETY: This value owns a reference.
        unsafe { sys::pmig_put_cred(self.0.as_ptr()) };
    }
}

impl Cred {
    /// Returns the credentials of a task, or `None` if Landlock's state cannot be read.
    pub(crate) fn of_task(task: &Task) -> Option<Self> {
        // SAFETY: The task is alive; the call counts a reference.
        let cred = is_known().then(|| unsafe { bindings::get_task_cred(task.as_ptr()) })?;
        // INVARIANT: Landlock is first.
        NonNull::new(cred.cast_mut()).map(Self)
    }

    /// Returns the credentials that a file was opened with, or `None` if Landlock's state cannot be read.
    pub(crate) fn of_file(file: &FileRef) -> Option<Self> {
        // SAFETY: The file keeps its credentials.
        let cred = is_known().then(|| unsafe { sys::pmig_get_cred((*file.as_ptr()).f_cred) })?;
        // INVARIANT: Landlock is first.
        NonNull::new(cred.cast_mut()).map(Self)
    }

    fn security(&self) -> *mut btf::landlock_cred_security {
        // SAFETY: The credentials are alive.
        unsafe { (*self.0.as_ptr()).security.cast() }
    }

    fn domain(&self) -> *mut Domain {
        // SAFETY: By the invariant; published credentials do not change.
        unsafe { (*self.security()).domain }
    }

    /// Whether there is a domain.
    pub(crate) fn is_confined(&self) -> bool {
        !self.domain().is_null()
    }

    /// Returns the audit logging state; the domain is left 0.
    pub(crate) fn subject(&self) -> wire::Subject {
        // SAFETY: By the invariant; published credentials do not change.
        compat::log_state(unsafe { &*self.security() })
    }

    /// The layers of the domain, the outermost first.
    pub(crate) fn layers(&self) -> Result<KVec<Layer>> {
        let mut layers = KVec::new();
        let domain = self.domain();
        if domain.is_null() {
            return Ok(layers);
        }
        // SAFETY: The credentials keep the domain.
        let (count, mut node) =
            unsafe { (*Domain::num_layers(domain) as usize, (*domain).hierarchy) };
        if count > MAX_LAYERS {
            return Err(EINVAL);
        }
        for index in (0..count).rev() {
            if node.is_null() {
                return Err(EINVAL);
            }
            // SAFETY: The domain keeps its hierarchy, each node its parent, and it has `num_layers` masks.
            let layer = unsafe {
                let masks = handled_masks(Domain::layers(domain));
                let layer = Layer {
                    key: node.addr(),
                    handled: access(&*masks.add(index)),
                    quiet: compat::quiet_masks(node).map_or(Access::new_zeroed(), access),
                    flags: compat::log_flags(node),
                };
                node = (*node).parent;
                layer
            };
            layers.push(layer, GFP_KERNEL)?;
        }
        if !node.is_null() {
            return Err(EINVAL);
        }
        layers.reverse();
        Ok(layers)
    }

    /// Visits the rules of the layer at `index` of [`Cred::layers`]. Rules for file systems that were unmounted have no effect, and are
    /// left out.
    pub(crate) fn rules(&self, index: usize, mut visit: impl FnMut(Rule<'_>) -> Result) -> Result {
        let domain = self.domain();
        if domain.is_null() {
            return Ok(());
        }
        // SAFETY: The credentials keep the domain.
        let trees = unsafe {
            let rules = rules(domain);
            [
                (&raw const (*rules).root_inode, false),
                (&raw const (*rules).root_net_port, true),
            ]
        };
        for (root, is_port) in trees {
            // SAFETY: The trees of a domain do not change.
            let mut node = unsafe { bindings::rb_first_postorder(root) };
            while !node.is_null() {
                let rule = node
                    .wrapping_byte_sub(offset_of!(btf::landlock_rule, node))
                    .cast::<btf::landlock_rule>();
                // SAFETY: Each node is a member of a rule, which has `num_layers` layers and does not change.
                let (key, layers) = unsafe {
                    node = bindings::rb_next_postorder(node);
                    let layers = (&raw const (*rule).layers).cast::<btf::landlock_layer>();
                    (
                        *btf::landlock_key::object(&raw const (*rule).key),
                        core::slice::from_raw_parts(layers, (*rule).num_layers as usize),
                    )
                };
                let is_meant = |one: &&btf::landlock_layer| {
                    usize::from(one.level).checked_sub(1) == Some(index)
                };
                let Some(layer) = layers.iter().find(is_meant) else {
                    continue;
                };
                let key = match is_port {
                    true => Some(Key::Port(u16::from_be(key as usize as u16))),
                    // SAFETY: A rule for an inode keeps its object, and `self` keeps the rule.
                    false => unsafe { Inode::of(key) }.map(Key::Inode),
                };
                if let Some(key) = key {
                    visit(Rule {
                        key,
                        access: layer.access.into(),
                        is_quiet: compat::is_quiet(layer),
                    })?;
                }
            }
        }
        Ok(())
    }

    fn copy(&self) -> Result<Self> {
        // SAFETY: This value keeps the credentials.
        let copy = cred::copy(unsafe { Credential::from_ptr(self.0.as_ptr()) })?;
        // INVARIANT: A copy has the same layout.
        Ok(Self(ARef::into_raw(copy).cast()))
    }

    /// Returns a copy with the domain of `donor`, if given, and the logging state of `subject`.
    fn with_domain(&self, donor: Option<&Self>, subject: &wire::Subject) -> Result<Self> {
        let new = self.copy()?;
        let own = new.security();
        if let Some(donor) = donor {
            let lent = donor.copy()?;
            let domains = (lent.domain(), new.domain());
            // SAFETY: Only this thread has the two copies. Each still holds one reference to the domain that it points to.
            unsafe { ((*own).domain, (*lent.security()).domain) = domains };
        }
        // SAFETY: Only this thread has the copy.
        compat::set_log_state(unsafe { &mut *own }, subject);
        Ok(new)
    }

    fn into_raw(self) -> *mut bindings::cred {
        ManuallyDrop::new(self).0.as_ptr()
    }
}

/// The inode of a rule.
///
/// # Invariants
///
/// This value owns an active reference to the superblock. Until that is gone, the rule's object keeps the inode
/// (`hook_sb_delete()`).
pub(crate) struct Inode<'a>(
    NonNull<bindings::inode>,
    core::marker::PhantomData<&'a Cred>,
);

impl Drop for Inode<'_> {
    fn drop(&mut self) {
        // SAFETY: By the invariant.
        unsafe { bindings::deactivate_super((*self.0.as_ptr()).i_sb) };
    }
}

impl Inode<'_> {
    /// `None` if the file system is unmounted, or about to be.
    ///
    /// # Safety
    ///
    /// `object` must stay alive as long as the result.
    unsafe fn of(object: *mut btf::landlock_object) -> Option<Self> {
        // SAFETY: The object is alive. Under its lock, `underobj` is an inode whose superblock has not been freed.
        unsafe {
            bindings::spin_lock(&raw mut (*object).lock);
            let inode =
                NonNull::new((*object).underobj.cast::<bindings::inode>()).filter(|inode| {
                    sys::pmig_atomic_inc_not_zero(&raw mut (*(*inode.as_ptr()).i_sb).s_active)
                });
            bindings::spin_unlock(&raw mut (*object).lock);
            // INVARIANT: The reference was just counted.
            inode.map(|inode| Self(inode, core::marker::PhantomData))
        }
    }

    /// Fills in what identifies the inode.
    pub(crate) fn describe(&self, rule: &mut wire::LandlockRule) {
        let inode = self.0.as_ptr();
        // SAFETY: The inode and its superblock are alive; single words are read.
        unsafe {
            #[allow(clippy::unnecessary_cast)] // It is a `long` in older kernels.
            rule.object.set((*inode).i_ino as u64);
            rule.device
                .set(sys::pmig_encode_dev((*(*inode).i_sb).s_dev));
            rule.mode.set(u32::from((*inode).i_mode) & bindings::S_IFMT);
            if ptr::read_volatile(&raw const (*inode).__bindgen_anon_1.i_nlink) == 0 {
                rule.flags.set(rule.flags.get() | wire::rule::UNLINKED);
            }
        }
    }

    /// Returns the type and contents of the inode's file handle, if the file system can decode one.
    pub(crate) fn handle<'b>(&self, buffer: &'b mut [u32]) -> Option<(u32, &'b [u32])> {
        /// `FILEID_INVALID`
        const TOO_LONG: u32 = 0xff;
        let mut words = i32::try_from(buffer.len()).ok()?;
        let (inode, fid) = (self.0.as_ptr().cast(), buffer.as_mut_ptr());
        // SAFETY: The inode is alive, and the buffer has that many words.
        let kind = unsafe { exportfs_encode_inode_fh(inode, fid, &mut words, ptr::null_mut(), 0) };
        let kind = u32::try_from(kind).ok().filter(|kind| *kind != TOO_LONG)?;
        Some((kind, buffer.get(..usize::try_from(words).ok()?)?))
    }

    /// A path from the root of its file system, if the dentry cache has one. It may be out of date.
    pub(crate) fn path<'b>(&self, buffer: &'b mut [u8]) -> Option<&'b [u8]> {
        let length = i32::try_from(buffer.len()).ok()?;
        let start = buffer.as_mut_ptr();
        // SAFETY: The inode is alive, the dentry is counted while it is used, and the buffer has that length.
        let name = unsafe {
            let dentry = NonNull::new(bindings::d_find_alias(self.0.as_ptr()))?;
            let name = bindings::dentry_path_raw(dentry.as_ptr(), start.cast(), length);
            bindings::dput(dentry.as_ptr());
            name
        };
        let offset = (from_err_ptr(name).ok()? as usize).checked_sub(start as usize)?;
        buffer.get(offset..)?.split(|byte| *byte == 0).next()
    }
}

/// Puts a task into the domain of `donor`.
pub(crate) fn confine(
    task: &QuiescentTask<'_>,
    donor: Option<&Cred>,
    subject: &wire::Subject,
) -> Result {
    let old = Cred::of_task(task.task()).ok_or(EOPNOTSUPP)?;
    let new = old.with_domain(donor, subject)?;
    // SAFETY: `new` gives up its reference.
    cred::replace(task, unsafe {
        ARef::from_raw(NonNull::new_unchecked(new.into_raw()).cast())
    })
}

/// The `S_IFMT` bits of an open file.
fn kind_of(file: &FileRef) -> u32 {
    // SAFETY: The file keeps its inode, whose type does not change.
    u32::from(unsafe { (*(*file.as_ptr()).f_inode).i_mode }) & bindings::S_IFMT
}

/// Returns whether the file is a socket, which scopes check against the domain that opened it.
pub(crate) fn is_socket(file: &FileRef) -> bool {
    kind_of(file) == bindings::S_IFSOCK
}

/// Fills in the restrictions of an open file that can take effect.
pub(crate) fn describe_file(file: &FileRef, record: &mut wire::LandlockFile) {
    if !is_known() {
        return;
    }
    // SAFETY: The file keeps its blob, which begins with Landlock's part. Only the owner's domain changes after `open`; it is
    // compared with null, and not followed.
    let (allowed, log, owner) = unsafe {
        let own = (*file.as_ptr())
            .f_security
            .cast::<btf::landlock_file_security>();
        const { assert!(offset_of!(btf::landlock_cred_security, domain) == 0) };
        let owner = (&raw const (*own).fown_subject).cast::<[u8; 8]>();
        (
            u64::from((*own).allowed_access),
            FileLog::of(Live::new(NonNull::new_unchecked(own))),
            ptr::read_volatile(owner),
        )
    };
    let kind = kind_of(file);
    let mut flags = 0;
    if allowed & TRUNCATE == 0 && kind == bindings::S_IFREG && file.mode() & WRITABLE != 0 {
        flags |= wire::file::NO_TRUNCATE;
        record.truncate_layer = log.deny_masks & 0xf;
    }
    if allowed & IOCTL_DEV == 0 && matches!(kind, bindings::S_IFCHR | bindings::S_IFBLK) {
        flags |= wire::file::NO_IOCTL;
        record.ioctl_layer = log.deny_masks >> 4;
    }
    record.quiet.set(u16::from(log.quiet) & flags);
    if owner != [0; 8] {
        flags |= wire::file::SCOPED_OWNER;
    }
    record.flags.set(flags);
}

/// Makes a file look as if it was opened in the domain of `donor`. Only frozen tasks may have it open.
pub(crate) fn confine_file(file: &FileRef, donor: &Cred, record: &wire::LandlockFile) -> Result {
    let (flags, quiet) = (record.flags.get(), record.quiet.get());
    // A denial is logged for a layer of the file's domain; the kernel warns if there is no such layer.
    let layer = record.truncate_layer.max(record.ioctl_layer);
    if usize::from(layer) >= donor.layers()?.len() || (flags | quiet) & !OPTIONAL != 0 {
        return Err(EINVAL);
    }
    let denied = |flag: u16, right: u64| if flags & flag == 0 { 0 } else { right };
    let denied =
        denied(wire::file::NO_TRUNCATE, TRUNCATE) | denied(wire::file::NO_IOCTL, IOCTL_DEV);
    let old = Cred::of_file(file).ok_or(EOPNOTSUPP)?;
    let new = old.with_domain(Some(donor), &record.subject)?;
    let file = file.as_ptr();
    // SAFETY: The file is alive and no system call uses it. It takes over the new reference and gives up the old one; a
    // process that connects to it reads `f_cred` under a spinlock, and credentials are freed by RCU.
    unsafe {
        ptr::write_volatile(&raw mut (*file).f_cred, new.into_raw());
        sys::pmig_put_cred(old.0.as_ptr());
        let own = (*file).f_security.cast::<btf::landlock_file_security>();
        let log = FileLog {
            deny_masks: record.truncate_layer | (record.ioctl_layer << 4),
            quiet: quiet as u8,
        };
        log.set(own);
        // The width of `access_mask_t` differs between kernels.
        (*own).allowed_access = (u64::from((*own).allowed_access) & !denied)
            .try_into()
            .unwrap_or(0);
    }
    Ok(())
}
