// SPDX-License-Identifier: GPL-2.0
//! Switchovers in a temporary directory, with a crash at every step.

mod baseline;
mod maildrops;
mod ownership;
mod retention;
mod visit;

use crate::records::random_id;
use crate::records::Residence;
use crate::records::Switchover;
use crate::ArrivalGuard;
use crate::Outcome;
use crate::Workloads;
use nix::mount::mount;
use nix::mount::umount2;
use nix::mount::MntFlags;
use nix::mount::MsFlags;
use pmig_host::set_aside::directory::Directory;
use pmig_host::set_aside::Candidate;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::Fenced;
use pmig_sys::procfs;
use pmig_sys::stored::Stored;
use pmig_sys::sync::lock;
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::Command;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::MutexGuard;
use std::time::Duration;
use tempfile::TempDir;

const UNIT: &str = "db.service";
const OWN: &str = "conf=own db/a/log=own db/nested/table=own db/stale=own db/table=own";
const LEFT: &str = "conf=own db/a/log=own";
const ARRIVED: &str = "conf=new db/a/log=own db/nested/table=new db/table=new x/spool/table=new";

static STEPS_LEFT: Mutex<usize> = Mutex::new(usize::MAX);
static ONE_HOST: Mutex<()> = Mutex::new(());

pub(crate) fn count_step() -> io::Result<()> {
    let mut left = lock(&STEPS_LEFT);
    *left = left
        .checked_sub(1)
        .ok_or_else(|| io::Error::other("crashed"))?;
    Ok(())
}

/// Returns whether `work` needs more than `steps`.
fn crashes(steps: usize, work: impl FnOnce() -> io::Result<()>) -> bool {
    *lock(&STEPS_LEFT) = steps;
    let result = work();
    *lock(&STEPS_LEFT) = usize::MAX;
    result
        .inspect_err(|error| assert!(error.to_string().ends_with("crashed"), "{error}"))
        .is_err()
}

/// Describes the files below `root`.
fn files(root: &Path) -> io::Result<String> {
    let (mut found, mut rest) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(directory) = rest.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let path = directory.join(entry?.file_name());
            match root.join(&path).is_dir() {
                true if path.ends_with(HOLDER) => {}
                true => rest.push(path),
                false => found.push(format!(
                    "{}={}",
                    path.display(),
                    fs::read_to_string(root.join(&path))?
                )),
            }
        }
    }
    found.sort();
    Ok(found.join(" "))
}

struct MountGuard(PathBuf);

impl MountGuard {
    fn new(point: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&point)?;
        mount(
            Some("none"),
            &point,
            Some("tmpfs"),
            MsFlags::empty(),
            Some("uid=7,mode=750"),
        )?;
        Ok(Self(point))
    }
}

impl Drop for MountGuard {
    fn drop(&mut self) {
        umount2(&self.0, MntFlags::MNT_DETACH).expect("unmounted");
    }
}

struct Host {
    data: PathBuf,
    workloads: Workloads,
    workload: Workload,
    _volume: Option<MountGuard>,
    _root: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Host {
    fn new() -> io::Result<Self> {
        Self::with_volume(false)
    }

    /// With a volume, `db` is a mount point.
    fn with_volume(has_volume: bool) -> io::Result<Self> {
        let (turn, root) = (lock(&ONE_HOST), tempfile::tempdir()?);
        let [data, state, fences] = ["data", "state", "units"].map(|name| root.path().join(name));
        let volume = has_volume
            .then(|| MountGuard::new(data.join("db")))
            .transpose()?;
        for directory in [&state, &data.join("db/a"), &data.join("db/nested")] {
            fs::create_dir_all(directory)?;
        }
        for (name, text) in OWN.split(' ').filter_map(|file| file.split_once('=')) {
            fs::write(data.join(name), text)?;
        }
        let item = |name| DataItem {
            path: data.join(name),
            ..DataItem::default()
        };
        let items = vec![
            item("db/nested"),
            DataItem {
                excluded: vec!["a/log".into(), "nested".into()],
                ..item("db")
            },
            DataItem {
                is_file: true,
                treatment: Treatment::Copied,
                ..item("conf")
            },
            item("x/spool"),
        ];
        let workload = Workload {
            name: UNIT.into(),
            unit: Some(UNIT.into()),
            lineage: "first".into(),
            items,
            ..Workload::default()
        };
        Ok(Self {
            data,
            workloads: Workloads {
                fences,
                logs: root.path().join("log"),
                ..Workloads::new(&state)
            },
            workload,
            _volume: volume,
            _root: root,
            _turn: turn,
        })
    }

    fn fence(&self) -> io::Result<Option<Fenced>> {
        Fence::new(&self.workloads.fences, UNIT)?.state()
    }

    /// Runs two rounds, of which the last replaces every file.
    fn receive(&self, migration: MigrationId) -> io::Result<ArrivalGuard> {
        let mut guard = self.workloads.stage(migration, &self.workload, "a")?;
        let directories = guard.directories()?;
        for text in ["half", "new"] {
            for (item, directory) in self.workload.items.iter().zip(&directories) {
                let Some(directory) = directory else { continue };
                let directory = PathBuf::from(procfs::path::own_fd(directory.as_raw_fd()));
                fs::write(directory.join("next"), text)?;
                fs::rename(
                    directory.join("next"),
                    directory.join(if item.is_file { "conf" } else { "table" }),
                )?;
            }
            guard.install()?;
        }
        Ok(guard)
    }

    fn settle(&self, migration: MigrationId, role: Role, outcome: Outcome) -> io::Result<()> {
        self.workloads.decide(migration, role, outcome)?;
        self.workloads.recover(migration, role)
    }

    fn arrive(&self) -> io::Result<()> {
        let migration = random_id()?;
        self.receive(migration)?.keep();
        self.settle(migration, Role::Destination, Outcome::Committed)
    }

    fn park(&self, migration: MigrationId) -> io::Result<()> {
        let guard = self.workloads.depart(migration, &self.workload, "b")?;
        guard.fence().map(|()| guard.keep())
    }

    fn leave(&self) -> io::Result<()> {
        let migration = random_id()?;
        self.park(migration)?;
        self.settle(migration, Role::Source, Outcome::Committed)
    }

    /// Rolls an arrival back, as an agent does that has seen no other process write to the replicas.
    fn roll_back(guard: ArrivalGuard) -> io::Result<()> {
        let replicas = guard.replicas();
        drop(guard);
        replicas.reuse(|_| Ok(false))
    }

    /// Returns what an attempt finds in the staging directory of the first item.
    fn basis(&self) -> io::Result<String> {
        let guard = self.workloads.stage(random_id()?, &self.workload, "a")?;
        let directory = guard.directories()?.remove(0).expect("staged");
        files(Path::new(&procfs::path::own_fd(directory.as_raw_fd())))
    }

    fn codes(&self, item: DataItem) -> io::Result<Vec<&'static str>> {
        let workload = Workload {
            name: "other".into(),
            items: vec![item],
            ..Workload::default()
        };
        Ok(self
            .workloads
            .check(&workload)?
            .iter()
            .map(|found| found.obstacle.code)
            .collect())
    }

    /// Asserts the settled state, and how many entries never expire.
    fn assert_settled(&self, data: &str, fence: Option<Fenced>, held: usize) -> io::Result<()> {
        self.workloads.store().expire(Duration::ZERO, |_| true)?;
        assert_eq!((files(&self.data)?.as_str(), self.fence()?), (data, fence));
        assert_eq!(self.workloads.store().entries()?.len(), held);
        assert_eq!(self.workloads.unsettled()?, []);
        Ok(())
    }
}

/// Returns a host whose own data is that of the workload.
fn home() -> io::Result<Host> {
    let mut host = Host::new()?;
    host.workload.items.truncate(2);
    Ok(host)
}

/// Returns such a host after the workload has left it: for good, or in a temporary drain if it `is_due` to return.
fn left_home(is_due: bool) -> io::Result<Host> {
    let mut host = home()?;
    host.workload.returns_to = is_due.then(|| "a".into());
    host.leave().map(|()| host)
}

/// Returns a host that a temporary drain is about to send the workload to.
fn spare() -> io::Result<Host> {
    let mut host = Host::new()?;
    host.workload.returns_to = Some("a".into());
    fs::create_dir(&host.workloads.logs)?;
    Ok(host)
}

/// Runs `case` with ever more steps, until it no longer crashes.
fn until_complete(mut case: impl FnMut(usize) -> io::Result<bool>) -> io::Result<()> {
    let mut steps = 0;
    while case(steps)? {
        steps += 1;
    }
    assert!(steps > 3);
    Ok(())
}

/// Does that with a new host each time, without a volume and with one.
fn at_every_step(case: impl Fn(&Host, MigrationId, usize) -> io::Result<bool>) -> io::Result<()> {
    [false, true].into_iter().try_for_each(|has_volume| {
        until_complete(|steps| case(&Host::with_volume(has_volume)?, random_id()?, steps))
    })
}

#[test]
#[ignore = "needs root"]
fn an_aborted_arrival_leaves_the_hosts_own_data_after_any_crash() -> io::Result<()> {
    at_every_step(|host, migration, steps| {
        let abort = || host.settle(migration, Role::Destination, Outcome::Aborted);
        let has_crashed = crashes(steps, || {
            host.receive(migration)
                .map(ArrivalGuard::keep)
                .and_then(|()| abort())
        });
        assert!(host.fence()?.is_some() || files(&host.data)? == OWN);
        host.workloads.store().expire(Duration::ZERO, |_| true)?;
        abort()?;
        host.assert_settled(OWN, None, 0).map(|()| has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn a_committed_arrival_keeps_both_copies_after_any_crash() -> io::Result<()> {
    at_every_step(|host, migration, steps| {
        host.receive(migration)?.keep();
        let commit = || host.settle(migration, Role::Destination, Outcome::Committed);
        let has_crashed = crashes(steps, commit);
        commit()?;
        host.assert_settled(ARRIVED, None, 3)?;
        host.leave()?;
        host.assert_settled(OWN, Some(Fenced::Away), 0)
            .map(|()| has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn an_aborted_departure_moves_nothing_after_any_crash() -> io::Result<()> {
    at_every_step(|host, migration, steps| {
        let abort = || host.settle(migration, Role::Source, Outcome::Aborted);
        let has_crashed = crashes(steps, || host.park(migration).and_then(|()| abort()));
        abort()?;
        host.assert_settled(OWN, None, 0).map(|()| has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn a_committed_departure_can_be_taken_back_after_any_crash() -> io::Result<()> {
    at_every_step(|host, migration, steps| {
        host.arrive()?;
        host.park(migration)?;
        let commit = || host.settle(migration, Role::Source, Outcome::Committed);
        let has_crashed = crashes(steps, commit);
        commit()?;
        assert_eq!(
            (files(&host.data)?.as_str(), host.fence()?),
            (OWN, Some(Fenced::Away))
        );
        assert_eq!(host.workloads.take_back(UNIT)?.host, "b");
        host.assert_settled(ARRIVED, None, 3).map(|()| has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn an_interrupted_take_back_is_finished_by_repeating_it() -> io::Result<()> {
    at_every_step(|host, _, steps| {
        host.arrive()?;
        host.leave()?;
        let has_crashed = crashes(steps, || host.workloads.take_back(UNIT).map(drop));
        assert!(host.fence()?.is_some() || files(&host.data)? == ARRIVED);
        if let Err(error) = host.workloads.take_back(UNIT) {
            assert!(error.to_string().contains("has not left"), "{error}");
        }
        host.assert_settled(ARRIVED, None, 3).map(|()| has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn a_source_in_doubt_stays_fenced_with_its_data() -> io::Result<()> {
    let (host, migration) = (Host::new()?, random_id()?);
    host.park(migration)?;
    host.workloads.recover(migration, Role::Source)?;
    for result in [
        host.workloads.forget(UNIT),
        host.workloads.take_back(UNIT).map(drop),
    ] {
        let error = result.expect_err("refused");
        assert!(error.to_string().contains("in doubt"), "{error}");
    }
    assert_eq!(
        (files(&host.data)?.as_str(), host.fence()?),
        (OWN, Some(Fenced::Away))
    );
    host.settle(migration, Role::Source, Outcome::Committed)?;
    assert!(files(&host.workloads.fences)?.contains("moved to b"));
    host.assert_settled(LEFT, Some(Fenced::Away), 0)?;
    host.workloads.forget(UNIT)?;
    host.assert_settled(LEFT, None, 0)
}

#[test]
#[ignore = "needs root"]
fn only_an_earlier_copy_of_the_same_lineage_is_a_basis() -> io::Result<()> {
    let mut host = Host::new()?;
    host.workload.items.pop();
    host.leave()?;
    host.workload.lineage = "second".into();
    assert_eq!(host.basis()?, "");
    Host::roll_back(host.receive(random_id()?)?)?;
    assert_eq!(host.basis()?, "table=new");
    host.workload.lineage = "first".into();
    assert_eq!(host.basis()?, "table=own");
    host.assert_settled(LEFT, Some(Fenced::Away), 0)
}

#[test]
#[ignore = "needs root"]
fn a_replica_that_another_process_may_have_written_is_not_overwritten() -> io::Result<()> {
    for is_watched in [true, false] {
        let host = home()?;
        let guard = host.receive(random_id()?)?;
        let replicas = guard.replicas();
        fs::write(host.data.join("db/nested/line"), "cron")?;
        drop(guard);
        // Otherwise the agent has crashed.
        if is_watched {
            replicas.reuse(|index| Ok(index == 0))?;
        }
        assert_eq!(host.basis()?, "");
        assert!(files(&host.workloads.state.join("set-aside"))?.contains("line=cron"));
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_drain_knows_that_the_return_would_be_refused() -> io::Result<()> {
    let mut host = Host::with_volume(true)?;
    assert_eq!(host.workloads.check_return(&host.workload)?, []);
    host.workload.items = vec![host.workload.items[1].clone()];
    let _inner = MountGuard::new(host.data.join("db/wal"))?;
    for (treatment, bytes, cause) in [
        (Treatment::Moved, u64::MAX, "MiB are free)"),
        (Treatment::Copied, 0, "wal is a mount point)"),
    ] {
        let item = &mut host.workload.items[0];
        (item.treatment, item.bytes) = (treatment, bytes);
        let risk = host.workloads.check_return(&host.workload)?.remove(0);
        assert_eq!(risk.obstacle.code, "recall-refused");
        assert!(risk.object.ends_with(cause), "{risk:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_managed_item_returns_to_what_its_adapter_set_aside() -> io::Result<()> {
    let (mut host, migration) = (Host::new()?, random_id()?);
    host.workload.items.truncate(1);
    host.workload.items[0].treatment = Treatment::Managed;
    host.park(migration)?;
    let directory = Directory::at(&host.workload.items[0].path)?;
    let layer = Candidate {
        directory,
        role: "layer".into(),
        managed_ancestors: 0,
        may_copy: false,
    };
    host.workloads.store().add(&layer, UNIT, "left")?;
    host.settle(migration, Role::Source, Outcome::Committed)?;
    host.workload.items[0].path = host.data.join("another/layer");
    assert_eq!(host.basis()?, "table=own");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_copy_that_another_workload_shares_stays() -> io::Result<()> {
    let (host, migration) = (Host::new()?, random_id()?);
    host.arrive()?;
    let mut item = host.workload.items[2].clone();
    assert_eq!(host.codes(item.clone())?, ["data-in-use"]);
    item.digest = pmig_replica::digest(&item.path, &[])?;
    assert_eq!(host.codes(item.clone())?, ["data-shared"]);
    let other = Workload {
        name: "other".into(),
        items: vec![item],
        ..Workload::default()
    };
    host.workloads.stage(migration, &other, "a")?.keep();
    host.settle(migration, Role::Destination, Outcome::Committed)?;
    host.leave()?;
    host.assert_settled(&OWN.replace("conf=own", "conf=new"), Some(Fenced::Away), 1)
}

#[test]
#[ignore = "needs root"]
fn data_that_cannot_be_placed_is_refused() -> io::Result<()> {
    let host = Host::new()?;
    let item = |name| DataItem {
        path: host.data.join(name),
        ..DataItem::default()
    };
    symlink("db", host.data.join("link"))?;
    for refused in [
        item("link"),
        item("link/a"),
        item("conf"),
        item("db/../x"),
        DataItem {
            path: host.data.with_file_name("state"),
            ..item("x")
        },
        DataItem {
            excluded: vec!["../conf".into()],
            ..item("db")
        },
        DataItem {
            bytes: u64::MAX,
            ..item("x")
        },
    ] {
        assert_eq!(
            host.codes(refused.clone())?,
            ["data-unplaceable"],
            "{refused:?}"
        );
    }
    assert_eq!(
        host.codes(DataItem {
            doubt: Some("homes".into()),
            ..item("db")
        })?,
        ["data-in-doubt"]
    );
    let mut user = Command::new("cat")
        .current_dir(host.data.join("db/a"))
        .stdin(Stdio::piped())
        .spawn()?;
    let codes = host.codes(item("db"));
    user.wait()?;
    assert_eq!(codes?, ["data-in-use"]);
    assert_eq!(host.codes(item("db"))?, ["data-displaced"]);
    let error = Fence::new(&host.data, "../db.service")
        .map(drop)
        .expect_err("refused");
    assert!(
        error.to_string().contains("not the name of a service"),
        "{error}"
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_mount_point_keeps_its_owner_and_its_earlier_copy() -> io::Result<()> {
    let mut host = Host::with_volume(true)?;
    host.workload.items = vec![host.workload.items[1].clone()];
    let item = host.workload.items[0].clone();
    drop(host.receive(random_id()?)?);
    let status = item.path.metadata()?;
    assert_eq!((status.uid(), status.mode() & 0o777), (7, 0o750));
    host.assert_settled(OWN, None, 0)?;

    host.leave()?;
    assert_eq!(host.basis()?, "stale=own table=own");
    drop(host.receive(random_id()?)?);
    host.workloads.take_back(UNIT)?;
    assert_eq!(files(&host.data)?, OWN);

    let _inner = MountGuard::new(item.path.join("wal"))?;
    let found = host.workloads.check_departure(&host.workload)?;
    assert!(found[0].object.ends_with("wal is a mount point)"));
    Ok(())
}

#[test]
fn records_keep_their_format() -> io::Result<()> {
    let (first, second) = include_str!("../golden-1.json")
        .trim()
        .split_once('\n')
        .expect("two records");
    let switchover = Switchover::from_json(first.as_bytes()).expect("a switchover");
    let residence = Residence::from_json(second.as_bytes()).expect("a residence");
    assert_eq!(switchover.to_json()?, first);
    assert_eq!(residence.to_json()?, second);
    Ok(())
}

#[test]
fn the_fields_of_release_0_7_0_keep_their_format() -> io::Result<()> {
    let (first, second) = include_str!("../golden-0.7.0.json")
        .trim()
        .split_once('\n')
        .expect("two records");
    let switchover = Switchover::from_json(first.as_bytes()).expect("a switchover");
    let residence = Residence::from_json(second.as_bytes()).expect("a residence");
    assert_eq!(switchover.absence().address(), "b:7788");
    assert_eq!(switchover.workload.returns_to.as_deref(), Some("a"));
    assert_eq!(residence.toggled, [("db.socket".to_owned(), true)]);
    assert_eq!(switchover.to_json()?, first);
    assert_eq!(residence.to_json()?, second);
    Ok(())
}

#[test]
fn the_residences_of_release_0_17_0_open_whole() {
    assert_eq!(
        crate::released_records::whole::<Residence>("workloads", "json").len(),
        5
    );
}
