// SPDX-License-Identifier: GPL-2.0

//! Reads the state of a unix socket into records.

use super::UnixRef;
use crate::kx::base::atomic::atomic_load;
use crate::kx::base::atomic::Acquire;
use crate::kx::compat;
use crate::kx::file::name_of;
use crate::kx::live::read_once;
use crate::kx::live::Live;
use crate::kx::net::cause;
use crate::kx::net::flags;
use crate::kx::net::Cause;
use crate::kx::sync::SpinGuard;
use crate::kx::task::Task;
use crate::sys;
use crate::sys::net;
use core::mem::offset_of;
use core::ptr;
use kernel::bindings;
use pmig_wire::unix::property;
use pmig_wire::unix::UnixFile;
use pmig_wire::unix::UnixSocket;
use pmig_wire::unix::PATH_GONE;
use zerocopy::little_endian::I32;
use zerocopy::little_endian::U32;
use zerocopy::little_endian::U64;
use zerocopy::FromZeros;

/// `UNIX_PATH_MAX`
const MAX_NAME: usize = size_of::<net::sockaddr_un>() - offset_of!(net::sockaddr_un, sun_path);
/// `UNIX_HASH_MOD` (net/unix/af_unix.h).
const UNIX_HASH_MOD: u32 = 255;

/// The state of a unix socket. The IDs in its records are 0.
pub(crate) struct Facts {
    /// Its flags lack those that depend on the peer, the name, the queues or `cause`.
    pub(crate) socket: UnixSocket,
    pub(crate) peer: Peer,
    pub(crate) name: Name,
    /// The file that it is bound to.
    pub(crate) file: Option<BoundFile>,
    /// What makes it `SPECIAL`, other than the length of its queue.
    pub(crate) cause: Cause,
}

/// The socket that another one is connected to.
#[derive(Default)]
pub(crate) struct Peer {
    pub(crate) exists: bool,
    /// The address of its open file, to compare by; 0 for none.
    pub(crate) file: usize,
    pub(crate) is_closed: bool,
    /// It is in an accept queue.
    pub(crate) is_pending: bool,
    pub(crate) has_name: bool,
}

/// `sun_path`, as far as the address goes.
pub(crate) struct Name {
    bytes: [u8; MAX_NAME],
    length: usize,
}

impl Name {
    /// That of an unbound socket.
    pub(crate) const NONE: Self = Self {
        bytes: [0; MAX_NAME],
        length: 0,
    };

    /// A pathname includes its terminating NUL, and an abstract name its leading one.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.bytes.get(..self.length).unwrap_or_default()
    }
}

/// The file of a socket with a pathname.
pub(crate) struct BoundFile {
    pub(crate) record: UnixFile,
    /// The name is not the path at which the caller finds the file.
    pub(crate) is_odd: bool,
}

/// A counted `struct path`.
struct PathRef(bindings::path);

impl Drop for PathRef {
    fn drop(&mut self) {
        // SAFETY: The references are ours.
        unsafe { bindings::path_put(&self.0) };
    }
}

impl PathRef {
    /// The path and `name` are both set once, before the name can be seen.
    fn describe(&self, name: &Name) -> BoundFile {
        let name = name
            .as_bytes()
            .split_last()
            .map_or(&[][..], |(_nul, name)| name);
        // SAFETY: The dentry is counted, and so keeps the inode that it had when the socket was bound.
        let (is_gone, inode) = unsafe {
            let dentry = self.0.dentry;
            (
                sys::pmig_d_unlinked(dentry),
                Live::from_ptr((*dentry).d_inode),
            )
        };
        let is_odd = match is_gone {
            true => name.first() != Some(&b'/'),
            false => {
                !name_of(&self.0, &mut [0; MAX_NAME + 1]).is_ok_and(|found| found == (name, false))
            }
        };
        let mut record = UnixFile::new_zeroed();
        record.flags.set(flags([(is_gone, PATH_GONE)]));
        if let Some(inode) = inode {
            let (uid, gid) =
                super::credentials::ids(read_once!(inode, i_uid), read_once!(inode, i_gid));
            record
                .mode
                .set(u32::from(read_once!(inode, i_mode)) & bindings::S_IALLUGO);
            record.uid.set(uid);
            record.gid.set(gid);
        }
        BoundFile { record, is_odd }
    }
}

/// Converts `sk_sndtimeo` or `sk_rcvtimeo`; 0 stands for none.
fn microseconds(jiffies: isize) -> U64 {
    const PER_JIFFY: u64 = 1_000_000 / net::PMIG_HZ as u64;
    U64::new(match jiffies {
        // `MAX_SCHEDULE_TIMEOUT`
        isize::MAX => 0,
        jiffies => (jiffies as u64).wrapping_mul(PER_JIFFY),
    })
}

impl UnixRef<'_> {
    /// Returns the socket's state. It may be closed meanwhile. PIDs are in the namespace by which `task` is numbered.
    pub(crate) fn facts(self, task: &Task) -> Facts {
        // SAFETY: The lock is part of the borrowed socket (`unix_state_lock()`).
        let guard = unsafe { SpinGuard::lock((&raw mut (*self.fields().as_ptr()).lock).cast()) };
        let mut socket = self.record(&guard);
        let cause = self.unsupported(&guard);
        let peer = self.peer_facts(&guard);
        let name = self.name(&guard);
        let path = name.as_ref().and_then(|_| self.path(&guard));
        drop(guard);
        let name = name.unwrap_or(Name::NONE);
        let file = path.map(|path| path.describe(&name));
        if let Some((pid, uid, gid)) = self.peer_credentials(task) {
            socket.flags |= property::PEER_CREDENTIALS;
            socket.peer_pid.set(pid);
            socket.peer_uid.set(uid);
            socket.peer_gid.set(gid);
        }
        Facts {
            socket,
            peer,
            name,
            file,
            cause,
        }
    }

    fn unsupported(self, _state: &SpinGuard<'_>) -> Cause {
        let sk = self.0.raw();
        let has_expired_timeout =
            read_once!(sk, sk_sndtimeo) == 0 || read_once!(sk, sk_rcvtimeo) == 0;
        cause([
            (!read_once!(sk, sk_filter).is_null(), "a filter"),
            (self.0.has_flag(net::SOCK_TSTAMP_NEW), "SO_TIMESTAMP_NEW"),
            (
                !read_once!(sk, sk_user_data).is_null(),
                "a user in the kernel, such as a BPF sockmap",
            ),
            (
                compat::net::has_new_unix_options(self.fields()),
                "SO_INQ or SO_RIGHTS_NOTRUNC",
            ),
            (has_expired_timeout, "a negative SO_SNDTIMEO or SO_RCVTIMEO"),
            (read_once!(sk, sk_err_soft) != 0, "a pending soft error"),
        ])
    }

    fn record(self, _state: &SpinGuard<'_>) -> UnixSocket {
        let (sk, own) = (self.0.raw(), self.fields());
        let (send_timeout, receive_timeout) =
            (read_once!(sk, sk_sndtimeo), read_once!(sk, sk_rcvtimeo));
        // SAFETY: The socket is borrowed and locked.
        let [credentials, security, pidfd, rights] =
            unsafe { compat::net::unix_passes(own.as_ptr()) };
        let passes = flags([
            (credentials, property::PASS_CREDENTIALS),
            (security, property::PASS_SECURITY),
            (pidfd, property::PASS_PIDFD),
            (rights, property::PASS_RIGHTS),
        ]);
        let others = flags([
            (self.0.state() == net::TCP_LISTEN, property::LISTENING),
            (self.0.has_flag(net::SOCK_RCVTSTAMP), property::TIME_STAMPS),
            (
                self.0.has_flag(net::SOCK_RCVTSTAMPNS),
                property::FINE_TIME_STAMPS,
            ),
            (!read_once!(own, oob_skb).is_null(), property::URGENT),
            (self.has_own_name(), property::OWN_NAME),
        ]);
        UnixSocket {
            kind: U32::new(self.0.kind()),
            flags: U32::new(passes | others),
            shutdown: U32::new(read_once!(sk, sk_shutdown).into()),
            backlog: U32::new(read_once!(sk, sk_max_ack_backlog)),
            error: U32::new(read_once!(sk, sk_err).unsigned_abs()),
            send_buffer: U32::new(read_once!(sk, sk_sndbuf) as u32),
            receive_buffer: U32::new(read_once!(sk, sk_rcvbuf) as u32),
            low_water: U32::new(read_once!(sk, sk_rcvlowat) as u32),
            peek_offset: I32::new(read_once!(sk, sk_peek_off)),
            send_timeout: microseconds(send_timeout),
            receive_timeout: microseconds(receive_timeout),
            ..UnixSocket::new_zeroed()
        }
    }

    /// Whether it was bound itself: an accepted socket has the name of its listener. Those with a pathname are in a list
    /// (`unix_insert_bsd_socket()`), and the others hash above `UNIX_HASH_MOD` (`unix_abstract_hash()`).
    fn has_own_name(self) -> bool {
        let sk = self.0.as_ptr();
        // SAFETY: The socket is borrowed.
        let (link, hash) = unsafe {
            let link = (&raw const (*net::pmig_sk_bind_node(sk)).pprev).read_volatile();
            (link, net::pmig_sk_hash(sk).read_volatile())
        };
        !link.is_null() || hash > UNIX_HASH_MOD
    }

    fn peer_facts(self, _state: &SpinGuard<'_>) -> Peer {
        let peer = read_once!(self.fields(), peer);
        // SAFETY: A socket has a reference to its peer, which changes only under the state lock.
        let Some(peer) = (unsafe { UnixRef::from_raw(peer) }) else {
            return Peer::default();
        };
        // The peer is not locked: it is read in the order in which it is accepted, gets its file and is closed.
        let has_listener = !read_once!(peer.fields(), listener).is_null();
        let file = peer.file_address();
        let is_closed = peer.0.has_flag(net::SOCK_DEAD);
        Peer {
            exists: true,
            file,
            is_closed,
            // A connection that was closed with its listener still points to that.
            is_pending: has_listener && !is_closed,
            has_name: peer.has_name(),
        }
    }

    fn name(self, _state: &SpinGuard<'_>) -> Option<Name> {
        let mut name = Name::NONE;
        // SAFETY: An address is published with release ordering, is constant, and lives as long as the socket. `len` counts
        // the bytes of its `sockaddr_un` (`unix_create_addr()`).
        unsafe {
            let address = atomic_load(&raw mut (*self.fields().as_ptr()).addr, Acquire);
            if address.is_null() {
                return None;
            }
            let start = offset_of!(net::sockaddr_un, sun_path);
            let length = usize::try_from((*address).len).unwrap_or(0);
            name.length = length.saturating_sub(start).min(MAX_NAME);
            let bytes = (&raw const (*address).name).cast::<u8>().add(start);
            ptr::copy_nonoverlapping(bytes, name.bytes.as_mut_ptr(), name.length);
        }
        Some(name)
    }

    /// Only for a socket whose name was seen, and to be dropped without the lock.
    fn path(self, _state: &SpinGuard<'_>) -> Option<PathRef> {
        let path = bindings::path {
            mnt: read_once!(self.fields(), path.mnt).cast(),
            dentry: read_once!(self.fields(), path.dentry).cast(),
        };
        if path.dentry.is_null() {
            return None;
        }
        // SAFETY: `unix_release_sock()` takes the path away only under the state lock.
        unsafe { bindings::path_get(&path) };
        Some(PathRef(path))
    }
}
