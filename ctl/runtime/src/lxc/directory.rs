// SPDX-License-Identifier: GPL-2.0
//! Copies the directory of a system container, which holds its root file system.

use crate::container::baseline::PendingBaseline;
use crate::container::replicas;
use crate::container::transfer;
use crate::container::transfer::Parts;
use crate::container::transfer::Sender;
use crate::container::transfer::Stream;
use crate::container::workspace::Workspace;
use pmig_host::paths::is_below;
use pmig_host::set_aside::directory::Directory;
use pmig_host::view;
use pmig_sys::gone::UnlessGone;
use pmig_sys::memory;
use pmig_sys::procfs;
use pmig_sys::procfs::mountinfo;
use pmig_sys::setns;
use std::fs;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

/// The name of the root file system in it.
pub(crate) const ROOT: &str = "rootfs";
const POLICY_NAMESPACES: &str = "/sys/kernel/security/apparmor/policy/namespaces";

fn tar(directory: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.env_remove("TAR_OPTIONS")
        .env("LC_ALL", "C")
        .arg("--directory")
        .arg(directory);
    // ACLs go as extended attributes, which have numeric IDs.
    tar.args([
        "--file=-",
        "--numeric-owner",
        "--xattrs",
        "--xattrs-include=*",
    ]);
    tar
}

/// Begins to send `directory` without the file `excluded`, and with an empty root file system if that has a replica.
pub(crate) fn send(directory: &Path, excluded: &str, has_replica: bool) -> io::Result<Sender> {
    let index = File::from(memory::memfd(c"index", false)?);
    let mut tar = tar(directory);
    tar.arg(format!(
        "--index-file={}",
        procfs::path::fd(std::process::id(), index.as_raw_fd())
    ));
    let baseline = PendingBaseline::new(
        &view::on_host(&directory.join(ROOT)),
        format!("./{ROOT}").into(),
        index,
    )?;
    tar.args([
        "--create",
        "--format=posix",
        "--sparse",
        "--verbose",
        "--quoting-style=escape",
        "--clamp-mtime",
    ]);
    tar.args([&format!("--mtime=@{}", baseline.start), "--anchored"]);
    tar.arg(format!("--exclude=./{excluded}"))
        .args(has_replica.then(|| format!("--exclude=./{ROOT}/*")))
        .arg(".");
    let mut sender = Sender::start(&mut tar, "tar")?;
    sender.baseline = Some(baseline);
    Ok(sender)
}

/// Gives `directory` its files, and the replica of its root file system if there is one.
pub(crate) fn fill(directory: &Path, parts: Parts<'_>, workspace: &Workspace) -> io::Result<()> {
    receive(directory, parts.stream)?;
    let [(_, replica)] = parts.staged else {
        return Ok(());
    };
    let root = directory.join(ROOT);
    replicas::will_place(&view::on_host(&workspace.path()), replica, &root)?;
    match setns::outside(|| Directory::at(replica)?.rename(&Directory::at(&root)?))? {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "{} is on another file system than its replica",
            root.display()
        ))),
    }
}

/// Unpacks what [`send`] has sent, and syncs it: the source will delete its own.
fn receive(directory: &Path, stream: Option<Stream<'_>>) -> io::Result<()> {
    let stream =
        stream.ok_or_else(|| io::Error::other("the source does not send the root file system"))?;
    let mut tar = tar(directory);
    tar.args([
        "--extract",
        "--same-permissions",
        "--ignore-zeros",
        "--warning=none",
        "--warning=xattr-write",
    ]);
    let warnings = transfer::receive(&mut tar, "tar", stream)?;
    // tar only warns of an extended attribute that it cannot set.
    if !warnings.is_empty() {
        return Err(io::Error::other(warnings));
    }
    Ok(nix::unistd::syncfs(File::open(view::on_host(directory))?)?)
}

/// Returns why the container with this `init` cannot move, whatever its engine. `root` is its root file system.
pub(crate) fn obstacle(init: u32, root: &Path) -> io::Result<Option<String>> {
    let inode = |path: &Path| {
        io::Result::Ok(
            fs::metadata(path)
                .unless_gone()?
                .map(|own| (own.dev(), own.ino())),
        )
    };
    if inode(&view::on_host(root))? != inode(Path::new(&procfs::path::root(init)))? {
        return Ok(Some(format!(
            "its root file system is not the directory {}",
            root.display()
        )));
    }
    let label = pmig_sys::process::apparmor_label(init)?.unwrap_or_default();
    let namespace = label
        .split_once("//&:")
        .and_then(|(_, rest)| rest.split(':').next());
    let profiles = namespace.map(|name| {
        fs::read_dir(view::on_host(
            &Path::new(POLICY_NAMESPACES).join(name).join("profiles"),
        ))
    });
    let has_profiles = profiles
        .transpose()?
        .is_some_and(|mut all| all.next().is_some());
    Ok(has_profiles.then(|| "it has loaded AppArmor profiles of its own".to_owned()))
}

/// Returns why `directory` cannot be copied and then deleted.
pub(crate) fn copy_obstacle(directory: &Path) -> io::Result<Option<String>> {
    // After a failed arrival, the caller is still in the container's mount namespace.
    let real = setns::outside(|| fs::canonicalize(directory))?;
    let real = real.as_os_str().as_bytes();
    let mut mounts = mountinfo::of("self")?.into_iter();
    let inside = mounts.find(|one| one.point != real && is_below(&one.point, real));
    Ok(inside.map(|one| {
        format!(
            "{} is a mount point of the host",
            String::from_utf8_lossy(&one.point)
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::baseline::Change;
    use std::ffi::OsStr;
    use std::os::unix::fs::symlink;
    use std::time::SystemTime;

    #[test]
    #[ignore = "needs root"]
    fn the_baseline_names_what_has_changed_since_the_copy() -> io::Result<()> {
        let (from, to) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let at = |name: &[u8]| from.path().join(ROOT).join(OsStr::from_bytes(name));
        let odd = b"a\n\\n\t\xff\x01 \\101";
        for directory in [&b""[..], b"one", b"two"] {
            fs::create_dir(at(directory))?;
        }
        for name in [
            &odd[..],
            b"written",
            b"touched",
            b"retyped",
            b"one/file",
            b"two/file",
            b"../config",
        ] {
            fs::write(at(name), name)?;
        }
        fs::hard_link(at(odd), at(b"link"))?;
        let mut sender = send(from.path(), "config", false)?;
        // As if the files were older than the margin.
        let later = fs::metadata(at(b""))?.ctime() + 1;
        sender.baseline.as_mut().expect("a baseline").start = later;
        receive(to.path(), Some(&mut || sender.read()))?;
        let baseline = sender.finish()?.expect("a baseline");
        let copy = fs::metadata(to.path().join(ROOT).join("link"))?;
        assert_eq!(
            (copy.nlink(), copy.len(), to.path().join("config").exists()),
            (2, odd.len() as u64, false)
        );
        while fs::write(at(b"written"), "new")
            .and_then(|()| fs::metadata(at(b"written")))?
            .mtime()
            < later
        {
            std::thread::yield_now();
        }
        File::open(at(b"touched"))?.set_modified(SystemTime::UNIX_EPOCH)?;
        fs::remove_file(at(b"retyped"))?;
        symlink("written", at(b"retyped"))?;
        fs::rename(at(b"one"), at(b"three"))?;
        fs::rename(at(b"two"), at(b"one"))?;
        for (name, change) in [
            (&odd[..], Change::None),
            (b"link", Change::None),
            (b"written", Change::Updated),
            (b"touched", Change::Replaced),
            (b"retyped", Change::Replaced),
            (b"one", Change::Updated),
            (b"one/file", Change::Replaced),
            (b"three/file", Change::Updated),
        ] {
            let path = std::ffi::CString::new(at(name).as_os_str().as_bytes())?;
            let status = pmig_sys::file::status_of_path(&path, false)?;
            assert_eq!(
                baseline.change(&[b"/", name].concat(), &status),
                change,
                "{}",
                name.escape_ascii()
            );
        }
        assert!(baseline.paths().any(|path| path == b"/two/file"));
        Ok(())
    }
}
