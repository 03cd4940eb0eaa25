// SPDX-License-Identifier: GPL-2.0

use crate::trees::capture;
use crate::trees::select::is_system;
use crate::trees::select::select;
use crate::trees::select::Origin;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::process::Image;
use pmig_image::tree::Tree;
use pmig_proto::SurveyOptions;
use std::fs;
use std::os::fd::AsFd;

#[test]
fn a_socket_that_appears_after_the_survey_is_named() -> std::io::Result<()> {
    let root = tempfile::tempdir()?;
    let mut options = SurveyOptions::default();
    options.copy_dirs.push(root.path().into());
    let mut tree = Tree::from(Image::empty(std::process::id()));
    select(&mut tree, false, &options);
    std::os::unix::net::UnixListener::bind(root.path().join("late"))?;
    capture::list(&mut tree, CaptureMode::Frozen).expect("listed");
    let skipped = tree.skipped.clone();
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
