// SPDX-License-Identifier: GPL-2.0
//! Which file systems other hosts may have mounted too.

use nix::sys::statfs::statfs;
use std::io;
use std::path::Path;

/// `statfs(2)` magic numbers of file systems that other hosts may have mounted too. NFS, SMB and CIFS, 9P, FUSE (and so virtiofs), Ceph, AFS, Lustre, GFS2, OCFS2, GPFS,
/// Coda, kAFS, BeeGFS, WekaFS, PanFS.
pub const SHARED: [u64; 17] = [
    0x6969,
    0x517b,
    0xfe53_4d42,
    0xff53_4d42,
    0x0102_1997,
    0x6573_5546,
    0x00c3_6400,
    0x5346_414f,
    0x0bd0_0bd0,
    0x0116_1970,
    0x7461_636f,
    0x4750_4653,
    0x7375_7245,
    0x6b41_4653,
    0x1983_0326,
    0x1803_1977,
    0xaad7_aaea,
];

/// Returns whether `path` is on one of the [`SHARED`] file systems.
pub fn is_shared(path: &Path) -> io::Result<bool> {
    Ok(SHARED.contains(&(statfs(path)?.filesystem_type().0 as u64)))
}
