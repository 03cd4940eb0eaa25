// SPDX-License-Identifier: GPL-2.0
//! The way back on trees in temporary directories, the choice of file systems, and the frames.

use crate::file_systems::FileSystems;
use crate::file_systems::Tree;
use crate::file_systems::STAGING;
use crate::frames;
use crate::frames::Content;
use crate::frames::Frame;
use crate::host_ports::HostPorts;
use crate::merge::Merge;
use crate::merge::Side;
use crate::paths::Place;
use crate::snapshot::Snapshot;
use pmig_proto::MigrationId;
use pmig_replica::Receiver;
use pmig_replica::Sender;
use pmig_replica::Source;
use pmig_sys::procfs::mountinfo::MountInfo;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use tempfile::TempDir;

const NONE: [PathBuf; 0] = [];

/// The mode and the contents or target of each path.
type Listing = BTreeMap<PathBuf, (u32, String)>;

#[derive(Clone, Debug)]
enum Act {
    Write(PathBuf),
    Append(PathBuf),
    /// Keeps the size and the mtime.
    Forge(PathBuf),
    Remove(PathBuf),
    MakeDirectory(PathBuf),
    Symlink(PathBuf),
    Chmod(PathBuf),
    Link(PathBuf, PathBuf),
    Rename(PathBuf, PathBuf),
}

fn acts(most: usize) -> impl Strategy<Value = Vec<Act>> {
    let path = || {
        prop::collection::vec(prop::sample::select(&["a", "b", "a-b"][..]), 1..4)
            .prop_map(PathBuf::from_iter)
    };
    let act = prop_oneof![
        3 => path().prop_map(Act::Write),
        1 => path().prop_map(Act::Append),
        1 => path().prop_map(Act::Forge),
        1 => path().prop_map(Act::Remove),
        3 => path().prop_map(Act::MakeDirectory),
        1 => path().prop_map(Act::Symlink),
        1 => path().prop_map(Act::Chmod),
        1 => (path(), path()).prop_map(|(from, to)| Act::Link(from, to)),
        2 => (path(), path()).prop_map(|(from, to)| Act::Rename(from, to)),
    ];
    prop::collection::vec(act, 0..most)
}

/// Carries out those that are possible. `side` marks what they write.
fn perform(root: &Path, acts: &[Act], side: char) {
    for (number, act) in acts.iter().enumerate() {
        let text = format!("{side}{number:02}");
        let _ = match act {
            Act::Write(path) => fs::write(root.join(path), text),
            Act::Append(path) => File::options()
                .append(true)
                .open(root.join(path))
                .and_then(|mut file| file.write_all(text.as_bytes())),
            Act::Forge(path) => {
                File::options()
                    .write(true)
                    .open(root.join(path))
                    .and_then(|mut file| {
                        let mtime = file.metadata()?.modified()?;
                        file.write_all(text.as_bytes())
                            .and_then(|()| file.set_modified(mtime))
                    })
            }
            Act::Remove(path) => {
                fs::remove_file(root.join(path)).or_else(|_| fs::remove_dir_all(root.join(path)))
            }
            Act::MakeDirectory(path) => fs::create_dir_all(root.join(path)),
            Act::Symlink(path) => symlink(format!("/nowhere/{text}"), root.join(path)),
            Act::Chmod(path) => fs::set_permissions(
                root.join(path),
                fs::Permissions::from_mode(0o700 | u32::from(side) & 0o77),
            ),
            Act::Link(from, to) => fs::hard_link(root.join(from), root.join(to)),
            Act::Rename(from, to) => fs::rename(root.join(from), root.join(to)),
        };
    }
}

fn list(root: &Path) -> io::Result<Listing> {
    let mut all = Listing::new();
    for path in Snapshot::take(root, b"", &|path| path == STAGING.as_bytes())?.into_paths() {
        let path = pmig_host::paths::path_of(&path);
        let (real, inode) = (root.join(path), fs::symlink_metadata(root.join(path))?);
        let contents = match inode.is_symlink() {
            true => fs::read_link(real)?.display().to_string(),
            false if inode.is_file() => fs::read_to_string(real)?,
            false => String::new(),
        };
        all.insert(path.into(), (inode.mode(), contents));
    }
    Ok(all)
}

/// Replicates `source` into `directory`. `prepare` precedes each of two rounds.
fn replicate(
    source: Source,
    directory: std::os::fd::OwnedFd,
    mut prepare: impl FnMut(&mut Sender<'_>),
) -> io::Result<()> {
    let (here, there) = UnixStream::pair()?;
    thread::scope(|scope| {
        let receiver =
            scope.spawn(|| Receiver::run_private(there, vec![directory], None).map(drop));
        let mut sender = Sender::start(here, vec![source], Arc::default())?;
        prepare(&mut sender);
        sender.round(&[])?;
        prepare(&mut sender);
        sender.final_round()?;
        receiver.join().expect("no panic")
    })
    .map_err(io::Error::other)
}

/// A server and its twin after the departure.
struct Trip {
    home: TempDir,
    twin: TempDir,
    base: Snapshot,
    departed_ns: i64,
    merge: Merge,
}

impl Trip {
    fn new(point: &str, fill: impl FnOnce(&Path)) -> io::Result<Self> {
        let (home, twin, clock) = (
            TempDir::new()?,
            TempDir::new()?,
            tempfile::NamedTempFile::new()?,
        );
        fill(home.path());
        replicate(
            Source::new(File::open(&home)?.into(), home.path()),
            File::open(&twin)?.into(),
            |_| {},
        )?;
        let base = Snapshot::take(twin.path(), b"", &|_| false)?;
        // A boot lies between the departure and the first change, so the coarse clock of the file system has ticked.
        let now = || {
            clock
                .as_file()
                .set_len(0)
                .and_then(|()| Ok(crate::snapshot::ctime_ns(&clock.as_file().metadata()?)))
        };
        let before = now()?;
        while now()? < before + 10_000_000 {
            thread::yield_now();
        }
        let merge = Merge::new(File::open(&home)?.into(), point.as_ref());
        Ok(Self {
            home,
            twin,
            base,
            departed_ns: before + 1,
            merge,
        })
    }

    /// Takes the way back. The twin does `meanwhile` between two rounds. Returns the conflicts, which leave home as it was.
    fn come_back(&self, meanwhile: &[Act], winner: Option<Side>) -> io::Result<Vec<PathBuf>> {
        let changes = |units: &_| self.base.changes(self.twin.path(), &|_| false, units);
        let mut units = BTreeSet::new();
        if winner.is_some() {
            units = self
                .merge
                .plan(&changes(&units)?, self.departed_ns, (None, &units))?
                .units;
        }
        let changes = || changes(&units);
        self.merge.seed(&changes()?)?;
        let source = Source::new(File::open(&self.twin)?.into(), self.twin.path()).only_wanted();
        let mut acts = [&[][..], meanwhile].into_iter();
        replicate(source, self.merge.open_staged()?, |sender| {
            perform(self.twin.path(), acts.next().unwrap_or_default(), 'u');
            changes()
                .expect("a list")
                .iter()
                .for_each(|change| sender.want(0, &change.path));
        })?;
        let changes = changes()?;
        self.merge.verify(&changes)?;
        let plan = self
            .merge
            .plan(&changes, self.departed_ns, (winner, &units))?;
        if plan.conflicts.is_empty() {
            self.merge.apply(&plan.steps)?;
            let merged = list(self.home.path())?;
            assert_eq!(self.merge.apply(&plan.steps)?, NONE, "a repetition");
            assert_eq!(list(self.home.path())?, merged, "a repetition");
        }
        self.merge.discard().map(|()| plan.conflicts)
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, rng_seed: prop::test_runner::RngSeed::Fixed(90), ..ProptestConfig::default() })]

    #[test]
    #[ignore = "needs root"]
    fn the_way_back_keeps_every_change_or_names_a_conflict(
        (before, at_home, in_twin, meanwhile) in (acts(24), acts(5), acts(6), acts(4)),
        winner in prop::sample::select(&[Side::Home, Side::Twin][..]),
    ) {
        let trip = Trip::new("", |home| perform(home, &before, 'b'))?;
        let base = list(trip.home.path())?;
        perform(trip.home.path(), &at_home, 'h');
        perform(trip.twin.path(), &in_twin, 't');
        let home = list(trip.home.path())?;
        let conflicts = trip.come_back(&meanwhile, None)?;
        let twin = list(trip.twin.path())?;
        prop_assert!(conflicts.is_empty() || !at_home.is_empty());
        if !conflicts.is_empty() {
            prop_assert_eq!(&list(trip.home.path())?, &home);
            prop_assert_eq!(trip.come_back(&[], Some(winner))?, NONE);
        }
        let merged = list(trip.home.path())?;
        let is_directory = |entry: Option<&(u32, String)>| entry.is_some_and(|(mode, _)| mode & libc::S_IFMT == libc::S_IFDIR);
        let are_directories = |path: &PathBuf| is_directory(home.get(path)) && is_directory(twin.get(path));
        for path in BTreeSet::from_iter([&base, &home, &twin, &merged].into_iter().flat_map(Listing::keys)) {
            let [base, home, twin, result] = [&base, &home, &twin, &merged].map(|listing| listing.get(path));
            let is_contested = conflicts.iter().any(|conflict| conflict == path || path.starts_with(conflict) && !are_directories(conflict));
            if path.to_string_lossy().contains(".pmig-") {
                let is_of_home = path.to_string_lossy().contains(".pmig-home");
                prop_assert!(!conflicts.is_empty() && is_of_home == (winner == Side::Twin), "{path:?}");
            } else if is_contested && winner == Side::Home {
                prop_assert_eq!(result, home, "{:?}", path);
                prop_assert!(twin == base || is_directory(twin) || twin.is_none_or(|own| merged.values().any(|other| other == own)), "{path:?}");
            } else if is_contested || conflicts.iter().any(|conflict| conflict.starts_with(path)) {
                // What the server has written is at least set aside.
                prop_assert!(home == base || is_directory(home) || home.is_none_or(|own| merged.values().any(|other| other == own)), "{path:?}");
                prop_assert!(!conflicts.contains(path) || result == twin, "{path:?}");
            } else if twin == base {
                prop_assert_eq!(result, home, "{:?}", path);
            } else if twin.is_none() && is_directory(result) {
                prop_assert!(merged.keys().any(|entry| entry.parent() == Some(path)), "{path:?}");
            } else {
                prop_assert_eq!(result, twin, "{:?}", path);
                prop_assert!(home == base || home == twin, "{path:?}");
            }
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_log_gets_the_lines_of_both_hosts_even_if_one_has_rotated_it() -> io::Result<()> {
    let names = ["appended", "rotated-at-home", "rotated-in-twin"];
    let trip = Trip::new("/var/log", |home| {
        names
            .iter()
            .for_each(|name| fs::write(home.join(name), "old line\n").expect("a log"))
    })?;
    for (root, line, rotated) in [
        (&trip.home, "home\n", names[1]),
        (&trip.twin, "twin\n", names[2]),
    ] {
        fs::rename(
            root.path().join(rotated),
            root.path().join(format!("{rotated}.1")),
        )?;
        for name in names {
            File::options()
                .create(true)
                .append(true)
                .open(root.path().join(name))?
                .write_all(line.as_bytes())?;
        }
    }
    assert_eq!(trip.come_back(&[], None)?, NONE);
    let logs = Vec::from_iter(list(trip.home.path())?.into_values().map(|(_, text)| text));
    assert_eq!(
        logs,
        [
            "old line\ntwin\nhome\n",
            "old line\ntwin\nhome\n",
            "old line\n",
            "twin\nhome\n",
            "old line\n"
        ]
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_conflict_is_decided_for_the_whole_directory_of_a_daemon() -> io::Result<()> {
    let write = |root: &Path, names: &str, text| {
        for name in names.split(' ') {
            fs::write(root.join(name), text).expect("a file");
        }
    };
    let contents = |root: &Path| {
        let files = ["both", "gone", "home", "new", "twin", "late"]
            .map(|name| fs::read_to_string(root.join(name)).unwrap_or_default());
        files.join(",")
    };
    for (winner, top) in [
        (Side::Twin, "db"),
        (Side::Home, "db"),
        (Side::Twin, ""),
        (Side::Home, ""),
    ] {
        let trip = Trip::new("", |home| {
            fs::create_dir_all(home.join(top)).expect("a directory");
            write(&home.join(top), "both gone home twin", "old");
            std::os::unix::fs::chown(home.join(top), Some(104), None).expect("an owner");
        })?;
        let (home, twin) = (trip.home.path().join(top), trip.twin.path().join(top));
        write(&home, "both home new", "home");
        fs::remove_file(home.join("gone"))?;
        write(&twin, "both late twin", "twin");
        assert_eq!(trip.come_back(&[], None)?, [Path::new(top).join("both")]);
        assert_eq!(trip.come_back(&[], Some(winner))?, NONE);
        let expected = if winner == Side::Twin {
            "twin,old,old,,twin,twin"
        } else {
            "home,,home,home,old,"
        };
        assert_eq!(contents(&home), expected, "{winner:?} {top}");
        let aside = |name: &str| fs::read_to_string(trip.home.path().join(name));
        match (winner, top) {
            (Side::Twin, "db") => assert_eq!(
                contents(&home.with_extension("pmig-home")),
                "home,,home,home,old,"
            ),
            (Side::Home, "db") => assert_eq!(
                contents(&home.with_extension("pmig-twin")),
                "twin,old,old,,twin,twin"
            ),
            (Side::Twin, _) => assert_eq!(aside("new.pmig-home")?, "home"),
            (Side::Home, _) => assert_eq!(aside("late.pmig-twin")?, "twin"),
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_daemons_directory_comes_back_whole_around_what_the_twin_has_not_got() -> io::Result<()> {
    for is_removed in [false, true] {
        let mut trip = Trip::new("", |home| {
            fs::create_dir_all(home.join("db/main")).expect("a directory");
            for path in ["db/main/log", "db/main/table"] {
                fs::write(home.join(path), "old").expect("a file");
            }
            for path in ["db", "db/main/log"] {
                std::os::unix::fs::chown(home.join(path), Some(104), None).expect("an owner");
            }
        })?;
        let home = trip.home.path().to_owned();
        let trees = vec![crate::file_systems::Tree {
            point: "".into(),
            excluded: vec!["db/backup".into()],
        }];
        trip.merge = trip.merge.within(&FileSystems {
            trees,
            ..FileSystems::default()
        });
        fs::write(home.join("db/backup"), "left")?;
        fs::write(home.join("db/main/log"), "home")?;
        if is_removed {
            fs::remove_dir_all(home.join("db"))?;
        }
        fs::write(trip.twin.path().join("db/main/log"), "twin")?;
        assert_eq!(trip.come_back(&[], Some(Side::Twin))?, NONE);
        let found = ["backup", "main/log", "main/table"]
            .map(|path| fs::read_to_string(home.join("db").join(path)).unwrap_or_default());
        assert_eq!(found, [if is_removed { "" } else { "left" }, "twin", "old"]);
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn the_losing_version_of_the_longest_name_is_kept() -> io::Result<()> {
    for winner in [Side::Home, Side::Twin] {
        let (trip, name) = (Trip::new("", |_| {})?, "n".repeat(255));
        fs::write(trip.home.path().join(&name), "home")?;
        fs::write(trip.twin.path().join(&name), "twin")?;
        assert_eq!(trip.come_back(&[], Some(winner))?, NONE);
        let texts = list(trip.home.path())?.into_values().map(|(_, text)| text);
        assert_eq!(
            BTreeSet::from_iter(texts),
            ["home", "twin"].map(String::from).into()
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_symlink_at_home_does_not_lead_the_twins_files_elsewhere() -> io::Result<()> {
    let (trip, outside) = (
        Trip::new("", |home| {
            fs::create_dir(home.join("a")).expect("a directory")
        })?,
        TempDir::new()?,
    );
    fs::write(trip.twin.path().join("a/file"), "twin")?;
    fs::remove_dir(trip.home.path().join("a"))?;
    symlink(&outside, trip.home.path().join("a"))?;
    assert_eq!(trip.come_back(&[], None)?, [Path::new("a/file")]);
    trip.come_back(&[], Some(Side::Twin))?;
    assert_eq!(fs::read_to_string(trip.home.path().join("a/file"))?, "twin");
    assert_eq!(list(outside.path())?, Listing::new());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_fence_that_both_hosts_have_made_is_no_conflict() -> io::Result<()> {
    let trip = Trip::new("/etc/systemd/system.attached", |_| {})?;
    for (root, text) in [(&trip.home, "home"), (&trip.twin, "twin")] {
        fs::create_dir(root.path().join("a.socket.d"))?;
        fs::write(root.path().join("a.socket.d/zz-pmig-fence.conf"), text)?;
    }
    assert_eq!(trip.come_back(&[], None)?, NONE);
    assert_eq!(list(trip.home.path())?, list(trip.twin.path())?);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn nothing_is_merged_into_another_file_system() -> io::Result<()> {
    let (parent, trip) = (TempDir::new()?, MigrationId::from_bytes([1; 16]));
    let tree = Tree {
        point: parent.path().join("data"),
        excluded: Vec::new(),
    };
    fs::create_dir(&tree.point)?;
    Merge::mark(&tree, trip)?;
    Merge::of_marked(&tree, trip)?.discard()?;
    Merge::of_marked(&tree, trip)?;
    fs::rename(&tree.point, parent.path().join("unmounted"))?;
    fs::create_dir(&tree.point)?;
    let error = Merge::of_marked(&tree, trip).expect_err("no mark");
    assert!(
        error.to_string().contains("mount the file system"),
        "{error}"
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_file_is_moved_where_no_rename_reaches() -> io::Result<()> {
    let (from, to) = (TempDir::new()?, TempDir::new_in("/dev/shm")?);
    fs::write(from.path().join("file"), "twin")?;
    fs::set_permissions(from.path().join("file"), fs::Permissions::from_mode(0o4710))?;
    let before = list(from.path())?;
    let place = |root: &TempDir| {
        io::Result::Ok(Place::find(File::open(root)?, b"file")?.expect("a parent"))
    };
    place(&from)?.move_to(&place(&to)?)?;
    assert_eq!(
        (list(from.path())?, list(to.path())?),
        (Listing::new(), before)
    );
    Ok(())
}

#[test]
fn each_local_file_system_is_replicated_once_and_other_mounts_are_named() -> io::Result<()> {
    let table = [
        "8:2 /www /srv/www ext4",
        "8:1 / / ext4",
        "8:2 / /data ext4",
        "8:3 / /boot/efi vfat",
        "0:9 / /run/user/0 tmpfs",
        "8:4 / /var/lib/docker xfs",
        "0:7 / /var/lib/docker/overlay2/a/merged overlay",
        "8:1 /var/lib/containers/storage /var/lib/containers/storage ext4",
        "253:1 / /var/lib/incus/pool ext4",
        "0:8 / /home nfs4",
    ];
    let mounts = Vec::from_iter((1..).zip(table).map(|(id, line)| {
        let fields = Vec::from_iter(line.split(' '));
        MountInfo {
            id,
            device: fields[0].into(),
            root: fields[1].into(),
            point: fields[2].into(),
            kind: fields[3].into(),
            ..MountInfo::default()
        }
    }));
    let left = ["/boot", "/srv/www/cache"].map(PathBuf::from);
    let (all, lacking) = FileSystems::of(&mounts, &["ext4", "vfat", "xfs"], &left)?;
    let trees = all
        .trees
        .iter()
        .map(|tree| format!("{} {:?}", tree.point.display(), &tree.excluded[2..]));
    assert_eq!(
        Vec::from_iter(trees),
        [
            r#"/ ["boot"]"#,
            r#"/data ["www/cache"]"#,
            "/var/lib/docker []"
        ]
    );
    let bind = all.mounts.last().expect("a mount");
    assert_eq!(
        (all.mounts.len(), bind.tree, &*bind.part),
        (3, 1, Path::new("www"))
    );
    assert_eq!(all.hidden, ["/home", "/var/lib/incus/pool"].map(Path::new));
    assert_eq!(
        lacking,
        [
            "the mount /var/lib/incus/pool (ext4)",
            "the mount /home (nfs4)"
        ]
    );
    Ok(())
}

#[test]
fn every_port_belongs_to_one_host() {
    let kept = HostPorts::new([22, 80].into(), &[80, 61_500].into());
    let others = BTreeSet::from_iter(kept.others().numbers());
    for (port, is_kept) in [
        (22, true),
        (80, false),
        (443, false),
        (61_000, true),
        (61_500, false),
    ] {
        assert_eq!(
            (kept.contains(port), others.contains(&port)),
            (is_kept, !is_kept),
            "{port}"
        );
    }
}

#[test]
fn an_announcement_is_understood_and_no_part_of_a_frame_panics() {
    for address in ["10.0.0.2", "fd00::2"].map(|text| text.parse::<IpAddr>().expect("an address")) {
        let mut bytes = frames::announcement([2; 6], [6; 6], address);
        let whole = Frame::new(&mut bytes).expect("a frame");
        assert_eq!(
            (whole.content(), whole.destination()),
            (Content::Resolution(address), [2; 6])
        );
        for length in 0..bytes.len() {
            Frame::new(&mut bytes[..length])
                .iter_mut()
                .for_each(Frame::hide_sender);
        }
    }
}
