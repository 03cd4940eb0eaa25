// SPDX-License-Identifier: GPL-2.0
//! For how long a host keeps what a workload has left.

use super::*;
use crate::Custody;
use pmig_host::set_aside::Entry;

const WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// Lets the clock jump by a month, and agents run for `elapsed`. Returns how many entries are left.
fn kept(host: &Host, elapsed: Duration, confirms: bool) -> io::Result<usize> {
    let store = host.workloads.store();
    for entry in store.entries()? {
        let time = entry.time - 4 * WEEK.as_secs();
        store.save(&Entry { time, ..entry })?;
    }
    for elapsed in [Duration::ZERO, elapsed / 2, elapsed / 2] {
        let ages = &mut host.workloads.ages()?;
        host.workloads
            .expire(WEEK, (ages, elapsed), |name, owner| {
                assert_eq!(
                    (name, &*owner.address, &*owner.lineage),
                    (UNIT, "b", "first")
                );
                confirms
            })?;
    }
    Ok(store.entries()?.len())
}

#[test]
#[ignore = "needs root"]
fn a_copy_is_kept_while_its_workload_is_due_to_return() -> io::Result<()> {
    let host = left_home(true)?;
    assert_eq!(kept(&host, WEEK, true)?, 2);
    host.workloads.take_back(UNIT)?;
    host.assert_settled(OWN, None, 1)
}

#[test]
#[ignore = "needs root"]
fn a_copy_is_kept_until_its_time_is_over_and_its_owner_confirms() -> io::Result<()> {
    let host = left_home(false)?;
    assert_eq!(kept(&host, WEEK, false)?, 2);
    assert_eq!(kept(&host, WEEK / 2, true)?, 2);
    host.workloads.forget(UNIT)?;
    assert_eq!(kept(&host, WEEK, false)?, 2);
    assert_eq!(kept(&host, WEEK, true)?, 0);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_host_confirms_only_data_that_it_has() -> io::Result<()> {
    let host = Host::new()?;
    let custody = |lineage| host.workloads.custody(UNIT, lineage);
    assert_eq!(custody("first")?, Custody::Missing);
    host.arrive()?;
    assert_eq!(
        [custody("first")?, custody("second")?],
        [Custody::Home, Custody::Missing]
    );
    fs::remove_dir_all(host.data.join("x/spool"))?;
    assert_eq!(custody("first")?, Custody::Missing);
    host.leave()?;
    assert_eq!(custody("first")?, Custody::Moved("b".into()));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_return_finishes_a_departure_that_has_failed_to_settle() -> io::Result<()> {
    let (host, migration) = (home()?, random_id()?);
    host.park(migration)?;
    assert!(crashes(2, || host.settle(
        migration,
        Role::Source,
        Outcome::Committed
    )));
    assert_eq!(host.workloads.unfinished()?, [(migration, Role::Source)]);
    let found = host.workloads.check(&host.workload)?;
    assert!(!found.iter().any(|found| found.refuses()), "{found:?}");
    assert_eq!(host.basis()?, "table=own");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_forgotten_copy_is_kept_if_no_host_can_confirm_it() -> io::Result<()> {
    let host = left_home(false)?;
    host.workloads.forget(UNIT)?;
    host.workloads.hear_forgotten(UNIT, true)?;
    assert_eq!(kept(&host, WEEK, true)?, 2);
    Ok(())
}
