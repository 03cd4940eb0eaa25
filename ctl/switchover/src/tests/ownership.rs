// SPDX-License-Identifier: GPL-2.0
//! Who owns a workload after a broken return, a checkpoint, or the loss of a host.

use super::*;
use crate::Rival;
use crate::Standing;
use pmig_host::workload::Member;
use pmig_host::workload::Trigger;

#[test]
#[ignore = "needs root"]
fn a_broken_return_can_be_taken_back_after_any_crash() -> io::Result<()> {
    until_complete(|steps| {
        let (host, migration) = (left_home(false)?, random_id()?);
        let has_crashed = crashes(steps, || host.receive(migration).map(ArrivalGuard::keep));
        host.settle(migration, Role::Destination, Outcome::Aborted)?;
        assert_eq!(host.fence()?, Some(Fenced::Away));
        host.workloads.take_back(UNIT)?;
        assert_eq!((files(&host.data)?.as_str(), host.fence()?), (OWN, None));
        Ok(has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn a_return_without_room_is_refused_and_leaves_the_earlier_copy_whole() -> io::Result<()> {
    let mut host = left_home(false)?;
    host.workload.items[0].bytes = u64::MAX;
    let refusal = host.workloads.check(&host.workload)?.remove(0);
    assert_eq!(refusal.obstacle.code, "data-unplaceable");
    let mut copies = host.workloads.store().entries()?.into_iter();
    let copy = copies.find(|entry| entry.origin == host.workload.items[0].path);
    assert!(refusal
        .object
        .contains(&format!("--remove {}`", copy.expect("a copy").id)));
    let refused = host.basis().expect_err("no room");
    assert!(refused.to_string().contains("MiB are needed"), "{refused}");
    host.workloads.take_back(UNIT)?;
    host.assert_settled(OWN, None, 1)
}

#[test]
#[ignore = "needs root"]
fn a_return_displaces_what_a_package_has_created_meanwhile() -> io::Result<()> {
    let host = left_home(false)?;
    fs::write(host.data.join("db/fresh"), "postinst")?;
    host.arrive()?;
    assert_eq!(
        files(&host.data)?,
        format!("{LEFT} db/nested/table=new db/stale=own db/table=new")
    );
    let mut kept = host.workloads.store().entries()?;
    kept.retain(|entry| entry.time != 0);
    assert_eq!(
        (kept.len(), files(&kept[0].path)?.as_str()),
        (1, "fresh=postinst")
    );
    assert_eq!(host.workloads.displaced_by(UNIT)?, kept);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_shared_unit_and_its_trigger_stay_fenced_until_all_are_taken_back() -> io::Result<()> {
    let mut host = Host::new()?;
    host.workload.items.clear();
    host.workload.triggers.push(Trigger {
        name: "db.timer".into(),
        ..Trigger::default()
    });
    let timer = Fence::new(&host.workloads.fences, "db.timer")?;
    for name in ["web", "worker"] {
        host.workload.name = name.into();
        host.leave()?;
    }
    drop(host.receive(random_id()?)?);
    for name in ["web", "worker"] {
        assert_eq!([host.fence()?, timer.state()?], [Some(Fenced::Away); 2]);
        host.workloads.take_back(name)?;
    }
    assert_eq!(files(&host.workloads.fences)?, "");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_checkpoint_fences_a_service_and_leaves_its_data() -> io::Result<()> {
    let host = Host::new()?;
    host.arrive()?;
    for lift in [Workloads::resume, Workloads::forget] {
        let migration = random_id()?;
        let guard = host
            .workloads
            .suspend(migration, UNIT, "a checkpoint")?
            .expect("a unit");
        guard.fence().map(|()| guard.keep())?;
        host.settle(migration, Role::Source, Outcome::Committed)?;
        drop(host.receive(random_id()?)?);
        host.assert_settled(ARRIVED, Some(Fenced::Arriving), 3)?;
        assert_eq!(host.workloads.absent()?, []);
        lift(&host.workloads, UNIT)?;
        host.assert_settled(ARRIVED, None, 3)?;
    }
    host.leave()?;
    host.assert_settled(OWN, Some(Fenced::Away), 0)
}

#[test]
#[ignore = "needs root"]
fn a_take_back_asks_the_lost_host_until_that_has_no_copy() -> io::Result<()> {
    let host = left_home(true)?;
    host.workloads.take_back(UNIT)?;
    for (standing, conflicts) in [(Standing::Owned, 1), (Standing::Gone, 0)] {
        let (workload, rival) = host.workloads.rivals()?.remove(0);
        assert_eq!(
            (&*rival.address, &*rival.lineage, workload.returns_to),
            ("b", "first", None)
        );
        host.workloads.hear_rival(UNIT, &rival, standing)?;
        assert_eq!(host.workloads.conflicts()?.len(), conflicts);
    }
    assert_eq!(host.workloads.rivals()?, []);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_dropped_record_leaves_nothing_to_recall() -> io::Result<()> {
    let host = left_home(false)?;
    let kept = host.workloads.store().entries()?;
    for (name, absent) in [("another", 1), (UNIT, 0)] {
        host.workloads.drop_record(name)?;
        assert_eq!(host.workloads.absent()?.len(), absent);
    }
    assert_eq!(host.workloads.store().entries()?, kept);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_dry_run_keeps_the_conflict_of_a_container_that_was_not_drained() -> io::Result<()> {
    let host = left_home(false)?;
    let mut known = host.workloads.residence(UNIT)?;
    known.workload.returns_to = None;
    for (name, rivals) in [("transient.service", 0), ("container:docker/web", 1)] {
        known.workload.name = name.into();
        host.workloads.save_residence(&known)?;
        host.workloads.identify(&mut Workload {
            name: name.into(),
            ..Workload::default()
        })?;
        assert_eq!(host.workloads.rivals()?.len(), rivals);
    }
    assert_eq!(host.workloads.rivals()?[0].1.lineage, "first");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_second_copy_is_a_conflict() -> io::Result<()> {
    let host = left_home(true)?;
    let found = |runs: bool| host.workloads.second_copies_by(|_| Ok(runs));
    assert_eq!(found(false)?, []);
    let returning = host.workloads.stage(random_id()?, &host.workload, "b")?;
    assert_eq!(found(true)?, []);
    drop(returning);
    assert_eq!(found(true)?[0].host, "b");
    // Even a dry run gives it a record of its own.
    host.workloads.identify(&mut Workload {
        name: UNIT.into(),
        ..Workload::default()
    })?;
    let (_, rival) = host.workloads.rivals()?.remove(0);
    assert_eq!((&*rival.host, &*rival.lineage), ("b", "first"));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_copy_that_is_given_up_neither_expires_nor_is_overwritten() -> io::Result<()> {
    let mut host = Host::new()?;
    host.arrive()?;
    let error = host.workloads.give_up(UNIT).map(drop).expect_err("refused");
    assert!(
        error.to_string().contains("no other host is known"),
        "{error}"
    );
    let asker = Rival {
        host: "a".into(),
        address: "a:1".into(),
        lineage: "second".into(),
        is_confirmed: true,
    };
    assert_eq!(
        host.workloads.answer_rival(UNIT, "first", asker.clone())?,
        Standing::Owned
    );
    assert_eq!(host.workloads.conflicts()?[0].host, "a");
    assert_eq!(host.workloads.give_up(UNIT)?.address(), "a:1");
    assert_eq!(
        host.workloads.answer_rival(UNIT, "first", asker)?,
        Standing::Gone
    );
    assert_eq!(host.workloads.conflicts()?, []);
    host.workload.lineage = "second".into();
    assert_eq!(host.basis()?, "");
    host.assert_settled(OWN, Some(Fenced::Away), 4)?;
    host.workloads.take_back(UNIT)?;
    host.assert_settled(ARRIVED, None, 3)
}

#[test]
#[ignore = "needs root"]
fn a_failed_arrival_keeps_the_replica_of_a_volume() -> io::Result<()> {
    let (mut host, migration) = (Host::new()?, random_id()?);
    let volume = host.data.join("_data");
    host.workload.items = vec![DataItem {
        path: volume.clone(),
        treatment: Treatment::Managed,
        reason: "volume db".into(),
        ..DataItem::default()
    }];
    let guard = host.receive(migration)?;
    fs::rename(&guard.managed()[0].1, &volume)?;
    host.workloads.withdraw_volumes(migration)?;
    Host::roll_back(guard)?;
    assert_eq!(host.basis()?, "table=new");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_visitor_remembers_where_it_returns_to() -> io::Result<()> {
    let host = spare()?;
    host.arrive()?;
    let mut found = Workload {
        name: UNIT.into(),
        ..Workload::default()
    };
    host.workloads.identify(&mut found)?;
    assert_eq!(
        (&*found.lineage, found.returns_to.as_deref()),
        ("first", Some("a"))
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn shared_data_is_taken_back_before_its_reader() -> io::Result<()> {
    let mut host = home()?;
    host.workload.group = vec![Member {
        name: UNIT.into(),
        ..Member::default()
    }];
    host.leave()?;
    (host.workload.name, host.workload.unit) = ("reader".into(), None);
    host.workload.items.truncate(1);
    host.workload.items[0].treatment = Treatment::Copied;
    host.leave()?;
    let refused = host.workloads.take_back("reader").expect_err("no data");
    assert!(refused.to_string().contains("shares data with db.service"));
    host.workloads.take_back(UNIT)?;
    host.workloads.take_back("reader")?;
    assert_eq!(files(&host.data)?, OWN);
    Ok(())
}

/// The old host gives up a workload's ports if it finds neither its switchover nor its absence.
#[test]
#[ignore = "needs root"]
fn a_switchover_is_listed_while_it_is_being_decided() -> io::Result<()> {
    let host = home()?;
    host.park(random_id()?)?;
    let workloads = &host.workloads;
    let mut switchover = workloads.switchovers()?.remove(0);
    for _ in 0..20 {
        switchover.migration = random_id()?;
        workloads.save_switchover(&switchover)?;
    }
    let all = workloads.unsettled()?;
    assert_eq!(all.len(), 21);
    std::thread::scope(|scope| {
        let decide =
            |(migration, role): &_| workloads.decide(*migration, *role, Outcome::Committed);
        let decider = scope.spawn(move || all.iter().try_for_each(decide));
        while !decider.is_finished() {
            assert_eq!(workloads.unsettled()?.len(), 21);
        }
        decider.join().expect("no panic")
    })
}
