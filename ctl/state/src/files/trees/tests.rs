// SPDX-License-Identifier: GPL-2.0

use crate::files::trees::capture;
use crate::files::trees::select::is_system;
use crate::files::trees::select::select;
use crate::files::trees::select::skipped_at_freeze;
use crate::files::trees::select::Origin;
use crate::image::capture_mode::CaptureMode;
use crate::image::process::Image;
use crate::image::tree::Tree;
use crate::image::trees::Root;
use pmig_proto::SurveyOptions;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;

/// Captures a directory, a file with two names and a symlink that leads out of the tree.
fn captured() -> Tree {
    let root = tempfile::tempdir().expect("a directory");
    let at = |name: &str| root.path().join(name);
    fs::create_dir(at("empty")).expect("made");
    fs::write(at("file"), "data").expect("written");
    fs::hard_link(at("file"), at("twin")).expect("linked");
    symlink("/etc", at("link")).expect("linked");
    let mut tree = Tree::from(Image::empty(5));
    tree.copied.roots.push(Root {
        path: root.path().as_os_str().as_bytes().to_vec(),
        is_optional: true,
        is_shared: false,
    });
    capture::list(&mut tree, CaptureMode::Running).expect("listed");
    tree
}

#[test]
fn an_inode_is_listed_once_and_symlinks_are_not_followed() {
    let tree = captured();
    assert_eq!((tree.files.len(), tree.copied.nodes.len()), (1, 4));
    assert_eq!(Tree::from_records(&tree.to_records()), Ok(tree));
}

#[test]
fn a_socket_that_appears_after_the_survey_is_named() -> std::io::Result<()> {
    let root = tempfile::tempdir()?;
    let mut options = SurveyOptions::default();
    options.copy_dirs.push(root.path().into());
    let mut tree = Tree::from(Image::empty(std::process::id()));
    select(&mut tree, false, &options);
    std::os::unix::net::UnixListener::bind(root.path().join("late"))?;
    capture::list(&mut tree, CaptureMode::Frozen).expect("listed");
    let skipped = skipped_at_freeze(&tree);
    assert!(matches!(&skipped[..], [text] if text.ends_with("/late (a socket, FIFO or device)")));
    Ok(())
}

#[test]
fn all_that_a_copy_lacks_is_named_or_counted() -> std::io::Result<()> {
    let root = tempfile::tempdir()?;
    pmig_sys::xattr::set(fs::File::open(root.path())?.as_fd(), c"user.note", b"1")?;
    fs::write(root.path().join(".pmig-notes"), "")?;
    for number in 0..12 {
        std::os::unix::net::UnixListener::bind(root.path().join(number.to_string()))?;
    }
    let mut options = SurveyOptions::default();
    options.copy_dirs.push(root.path().into());
    let mut notes = select(
        &mut Tree::from(Image::empty(std::process::id())),
        false,
        &options,
    );
    notes.retain(|note| note.obstacle.code == "file-not-copied");
    assert!(
        notes[0]
            .object
            .starts_with("an ACL or extended attribute of /"),
        "{notes:?}"
    );
    assert!(notes[10].object.contains("(4 further"), "{notes:?}");
    Ok(())
}

#[test]
fn a_copy_that_lacks_what_a_program_could_use_is_a_risk() -> std::io::Result<()> {
    let root = tempfile::tempdir()?;
    let mut options = SurveyOptions::default();
    options.copy_dirs.push(root.path().into());
    let risk = |is_checkpoint| {
        let mut tree = Tree::from(Image::empty(std::process::id()));
        tree.copied.is_checkpoint = is_checkpoint;
        let mut found = select(&mut tree, false, &options).into_iter();
        let risk = found.find(|found| found.obstacle.code == "copy-incomplete");
        risk.map(|risk| risk.object)
    };
    fs::write(root.path().join(".pmig-staged"), "")?;
    std::os::unix::net::UnixListener::bind(root.path().join("stale"))?;
    assert_eq!(risk(false), None);
    let fifo = root.path().join("fifo");
    nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU)?;
    let object = format!("{} (a socket, FIFO or device)", fifo.display());
    assert_eq!([risk(false), risk(true)], [Some(object), None]);
    Ok(())
}

#[test]
fn values_of_a_peer_are_checked() {
    let broken = |change: fn(&mut Tree)| {
        let mut tree = captured();
        change(&mut tree);
        Tree::from_records(&tree.to_records()).is_err()
    };
    assert!(broken(|tree| tree.copied.roots[0].path = b"/".to_vec()));
    assert!(broken(|tree| tree.copied.roots[0].path = b"/other".to_vec()));
    assert!(broken(|tree| tree.copied.nodes.reverse()));
    assert!(broken(|tree| tree.copied.nodes[0].target = b"x".to_vec()));
    assert!(broken(|tree| tree.copied.nodes[0].node.path = 9999.into()));
    assert!(broken(
        |tree| tree.copied.nodes[0].node.mode = libc::S_IFBLK.into()
    ));
}

#[test]
fn system_directories_are_not_copied_by_accident() {
    for (path, as_working, as_named) in [
        ("/", true, true),
        ("/etc", true, true),
        ("/proc/1", true, true),
        ("/var/lib/pmig/copies", true, true),
        ("/etc/job", true, false),
        ("/srv", true, false),
        ("/srv/job", false, false),
        ("/dev/shm/job", false, false),
        ("/library", false, false),
    ] {
        let found = [Origin::Working, Origin::Named].map(|how| is_system(path.as_bytes(), how));
        assert_eq!(found, [as_working, as_named], "{path}");
    }
}
