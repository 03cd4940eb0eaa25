// SPDX-License-Identifier: GPL-2.0
//! Gives a path timestamps that no clone of its file system has, and recognizes them on another host.

use nix::errno::Errno;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::utimensat;
use nix::sys::stat::UtimensatFlags;
use nix::sys::time::TimeSpec;
use pmig_host::paths::path_of;
use pmig_image::shares::Timestamp;
use pmig_image::shares::Touch;
use pmig_sys::file;
use pmig_sys::file::Status;
use std::ffi::CString;
use std::hash::BuildHasher;
use std::hash::RandomState;
use std::io;
use std::io::ErrorKind;
use std::sync::LazyLock;
use std::time::Duration;
use std::time::SystemTime;

/// All witnesses must fit into a record.
pub(super) const MAX_PATH: usize = 512;
/// Under `relatime`, a read keeps an atime that is later than the ctime.
const LEAD: Duration = Duration::from_secs(120);
/// The nanoseconds of every atime that this agent sets, so that its concurrent migrations accept each other's. CIFS has
/// a granularity of 100.
static NONCE: LazyLock<u64> =
    LazyLock::new(|| 100 * (1 + RandomState::new().hash_one(()) % 9_999_999));

/// What the destination makes of a share.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Proven,
    /// The timestamps are the same, as they can be on a clone.
    Assumed,
    /// The source has no witness to offer.
    Unproven,
    Differs,
}

/// Asks the server, and mounts what an automounter has on the way.
pub(super) fn status(path: &[u8]) -> io::Result<Option<Status>> {
    match file::status_of_path(&CString::new(path)?, false) {
        Ok(status) => Ok(Some(status).filter(|own| own.ctime_seconds != 0)),
        Err(error) => match error.kind() {
            ErrorKind::NotFound
            | ErrorKind::NotADirectory
            | ErrorKind::PermissionDenied
            | ErrorKind::StaleNetworkFileHandle => Ok(None),
            kind => Err(io::Error::new(
                kind,
                format!("{}: {error}", path_of(path).display()),
            )),
        },
    }
}

pub(super) fn ctime_of(status: &Status) -> Timestamp {
    (status.ctime_seconds, status.ctime_nanoseconds)
}

fn atime_of(status: &Status) -> Timestamp {
    (status.atime_seconds, status.atime_nanoseconds)
}

/// Touches one of `paths` that has the type `format`. It prefers one that the caller owns, since write permission alone
/// requires setting the mtime too.
pub(super) fn one_of(paths: &[&[u8]], format: u32) -> io::Result<Option<Touch>> {
    for as_owner in [true, false] {
        for path in paths.iter().filter(|path| path.len() <= MAX_PATH) {
            let before = status(path)?.filter(|own| own.mode & libc::S_IFMT == format);
            let touch = before.map(|before| set_times(path, &before, as_owner));
            if let Some(touch) = touch.transpose()?.flatten() {
                return Ok(Some(touch));
            }
        }
    }
    Ok(None)
}

fn set_times(path: &[u8], before: &Status, as_owner: bool) -> io::Result<Option<Touch>> {
    let now = SystemTime::UNIX_EPOCH.elapsed().map_err(io::Error::other)?;
    let ahead = Duration::from_secs(now.as_secs()) + LEAD + Duration::from_nanos(*NONCE);
    let ahead = TimeSpec::from(ahead);
    let (atime, mtime) = match as_owner {
        true => (ahead, TimeSpec::UTIME_OMIT),
        false => (TimeSpec::UTIME_NOW, TimeSpec::UTIME_NOW),
    };
    let flags = UtimensatFlags::NoFollowSymlink;
    match utimensat(AT_FDCWD, path_of(path), &atime, &mtime, flags) {
        Ok(()) => {}
        Err(
            Errno::EPERM
            | Errno::EACCES
            | Errno::EROFS
            | Errno::ENOSPC
            | Errno::EDQUOT
            | Errno::ENOENT
            | Errno::ESTALE
            | Errno::EOPNOTSUPP,
        ) => return Ok(None),
        Err(errno) => return Err(errno.into()),
    }
    let Some(own) = status(path)? else {
        return Ok(None);
    };
    let ctime = ctime_of(&own);
    let is_new = atime_of(&own) != atime_of(before) || own.atime_seconds == ahead.tv_sec();
    // sshfs reports the mtime as the ctime, and caches the atime.
    let is_cached = as_owner && ctime == (own.mtime_seconds, own.mtime_nanoseconds);
    let is_ignored = !is_new && ctime.0.abs_diff(now.as_secs() as i64) > 1;
    if ctime == ctime_of(before) && (is_cached || is_ignored) {
        return Ok(None);
    }
    Ok(Some(Touch {
        path: path.to_vec(),
        ctime,
        atime: is_new.then(|| atime_of(&own)),
    }))
}

/// Returns what this host makes of it.
pub(super) fn verdict(touch: &Touch) -> io::Result<Verdict> {
    let own = status(&touch.path)?;
    Ok(own.map_or(Verdict::Differs, |own| {
        compare(touch, ctime_of(&own), atime_of(&own))
    }))
}

/// A newer ctime proves nothing, since a clone may be in use too. For that reason, neither does one of whole seconds.
fn compare(touch: &Touch, ctime: Timestamp, atime: Timestamp) -> Verdict {
    let has_atime = |(seconds, nonce): Timestamp| {
        atime.1 == nonce && (atime.0 == seconds || nonce != 0 && atime.0 > seconds)
    };
    // A read replaces any other.
    let is_atime_ahead = touch.atime.is_some_and(|own| own > touch.ctime);
    match ctime == touch.ctime {
        _ if touch.atime.is_some_and(has_atime) => Verdict::Proven,
        true if ctime.1 != 0 => Verdict::Proven,
        true if !is_atime_ahead => Verdict::Assumed,
        _ => Verdict::Differs,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::ffi::OsStrExt;
    use std::path::Path;

    fn touch(directory: &Path) -> io::Result<Touch> {
        let touch = one_of(&[directory.as_os_str().as_bytes()], libc::S_IFDIR)?;
        Ok(touch.expect("it is the caller's"))
    }

    /// Writes to the directory and lists it, until it is newer than the touch.
    fn work_in(directory: &Path, touch: &Touch) -> io::Result<()> {
        let path = directory.as_os_str().as_bytes();
        while status(path)?.is_some_and(|own| ctime_of(&own) <= touch.ctime) {
            drop(tempfile::NamedTempFile::new_in(directory)?);
            assert_eq!(fs::read_dir(directory)?.count(), 0);
        }
        Ok(())
    }

    #[test]
    fn a_busy_directory_shows_the_touch_and_a_busy_clone_does_not() -> io::Result<()> {
        let (share, clone) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let mut touch = touch(share.path())?;
        work_in(share.path(), &touch)?;
        assert_eq!(verdict(&touch)?, Verdict::Proven);
        work_in(clone.path(), &touch)?;
        touch.path = clone.path().as_os_str().as_bytes().to_vec();
        assert_eq!(verdict(&touch)?, Verdict::Differs);
        Ok(())
    }

    #[test]
    fn a_later_touch_counts_only_if_this_agent_made_it() -> io::Result<()> {
        let share = tempfile::tempdir()?;
        let mut earlier = touch(share.path())?;
        let (seconds, nonce) = earlier.atime.expect("an atime");
        earlier.ctime.0 -= 5;
        for (atime, is_shown) in [
            ((seconds - 5, nonce), true),
            ((seconds - 5, nonce + 100), false),
            // The clone was made after an earlier migration.
            ((seconds + 5, nonce), false),
        ] {
            earlier.atime = Some(atime);
            assert_eq!(verdict(&earlier)? == Verdict::Proven, is_shown, "{atime:?}");
        }
        Ok(())
    }

    #[test]
    fn a_ctime_of_whole_seconds_is_no_proof() {
        let (now, ahead, old) = ((1000, 0), (1120, 0), (7, 0));
        for (set, seen, verdict) in [
            (Some(ahead), ahead, Verdict::Proven),
            (Some(ahead), old, Verdict::Differs),
            (Some(now), old, Verdict::Assumed),
            (None, old, Verdict::Assumed),
        ] {
            let touch = Touch {
                path: Vec::new(),
                ctime: now,
                atime: set,
            };
            assert_eq!(compare(&touch, now, seen), verdict, "{set:?} {seen:?}");
        }
    }
}
