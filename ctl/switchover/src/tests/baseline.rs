// SPDX-License-Identifier: GPL-2.0
//! A return to a host that has changed what the workload only reads.

use super::*;
use pmig_sys::id_map::IdMap;

const SITE: &str = "mkdir -p www/{old,kept,both}; for f in index cert old/page kept/page swap; do printf 1 >www/$f; done";

fn shell(directory: &Path, script: &str) -> io::Result<()> {
    let status = Command::new("bash")
        .args(["-ec", script])
        .current_dir(directory)
        .status()?;
    assert!(status.success(), "{script}");
    Ok(())
}

/// Drains a workload, runs a script in this host's copy of its web root and one in the workload's, and installs that.
fn returning(
    host: &Host,
    migration: MigrationId,
    [here, there]: [&str; 2],
) -> io::Result<ArrivalGuard> {
    let (root, departure) = (host.data.join("www"), random_id()?);
    shell(&host.data, &format!("rm -r *; {SITE}; cp -a www ../away"))?;
    let mut workload = Workload {
        returns_to: Some("a".into()),
        items: vec![DataItem {
            path: root.clone(),
            treatment: Treatment::Copied,
            ..DataItem::default()
        }],
        ..host.workload.clone()
    };
    let guard = host.workloads.depart(departure, &workload, "b")?;
    guard.record_baseline(&[])?;
    guard.keep();
    host.settle(departure, Role::Source, Outcome::Committed)?;
    shell(&root, here)?;
    workload.returns_to = None;
    let changes = host.workloads.changes(&workload)?.remove(0);
    let mut guard = host.workloads.stage(migration, &workload, "b")?;
    let staged = guard.directories()?.remove(0).expect("staged");
    let staged = fs::read_link(procfs::path::own_fd(staged.as_raw_fd()))?;
    shell(
        &host.data.with_file_name("away"),
        &format!("{there}; cp -a . {}", staged.display()),
    )?;
    let away = DataItem {
        path: host.data.with_file_name("away"),
        ..DataItem::default()
    };
    let predicted = crate::conflicts(&away, &changes, &IdMap::default())?;
    guard.install()?;
    assert_eq!(predicted.len(), guard.conflicts()?.len(), "a dry run");
    Ok(guard)
}

#[test]
#[ignore = "needs root"]
fn what_one_side_has_changed_is_kept_after_any_crash() -> io::Result<()> {
    let here = "printf 2 >index; touch -r cert index; rm -r old swap; \
        mkdir -m 750 new swap; printf 2 | tee new/page swap/page both/same >/dev/null; chmod 600 kept/page";
    let there = "printf 3 | tee cert kept/upload >/dev/null; printf 2 >both/same; touch index";
    until_complete(|steps| {
        let (host, migration) = (Host::new()?, random_id()?);
        let guard = returning(&host, migration, [here, there])?;
        assert!(guard.conflicts()?.is_empty());
        guard.keep();
        let commit = || host.settle(migration, Role::Destination, Outcome::Committed);
        let has_crashed = crashes(steps, commit);
        commit()?;
        let merged = "www/both/same=2 www/cert=3 www/index=2 www/kept/page=1 www/kept/upload=3 www/new/page=2 www/swap/page=2";
        host.assert_settled(merged, None, 0)?;
        let mode = |path| {
            host.data
                .join(path)
                .metadata()
                .map(|status| status.mode() & 0o777)
        };
        assert_eq!([mode("www/new")?, mode("www/kept/page")?], [0o750, 0o600]);
        assert!(!host.data.join("www/old").exists());
        Ok(has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn what_both_have_changed_refuses_the_return_by_name() -> io::Result<()> {
    for (here, there, name) in [
        ("printf 2 >index", "printf 3 >index", "index"),
        ("printf 2 >new", "printf 3 >new", "new"),
        ("rm cert", "printf 3 >cert", "cert"),
        ("printf 2 >cert", "rm cert", "cert"),
        ("rm -r old", "printf 3 >old/new", "old/new"),
        ("printf 2 >old/new", "rm -r old", "old/new"),
        ("rm -r ../www", "printf 3 >cert", "cert"),
        ("rm -r ../www", "printf 3 >new", "new"),
    ] {
        let host = Host::new()?;
        let guard = returning(&host, random_id()?, [here, there])?;
        let found = guard.conflicts()?;
        let found = Vec::from_iter(
            found
                .iter()
                .map(|found| (found.obstacle.code, found.object.as_str())),
        );
        let path = host.data.join("www").join(name);
        assert_eq!(
            found,
            [("data-conflict", &*path.to_string_lossy())],
            "{here}"
        );
        drop(guard);
        assert!(!files(&host.data)?.contains("=3"), "{here}");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_write_after_the_thaw_is_not_replaced() -> io::Result<()> {
    let (host, migration) = (Host::new()?, random_id()?);
    returning(&host, migration, ["printf 2 >index", "true"])?.keep();
    fs::write(host.data.join("www/index"), "4")?;
    host.settle(migration, Role::Destination, Outcome::Committed)?;
    let own = host.workloads.displaced_by(UNIT)?.remove(0);
    let index = |root: &Path| fs::read_to_string(root.join("index"));
    assert_eq!([index(&own.origin)?, index(&own.path)?], ["4", "2"]);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn an_item_that_was_deleted_whole_stays_deleted_after_any_crash() -> io::Result<()> {
    until_complete(|steps| {
        let (host, migration) = (Host::new()?, random_id()?);
        returning(&host, migration, ["rm -r ../www", "true"])?.keep();
        let commit = || host.settle(migration, Role::Destination, Outcome::Committed);
        let has_crashed = crashes(steps, commit);
        commit()?;
        assert!(!host.data.join("www").exists());
        host.assert_settled("", None, 0).map(|()| has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn the_files_of_a_disk_that_is_not_mounted_have_not_been_deleted() -> io::Result<()> {
    let (host, migration) = (Host::new()?, random_id()?);
    shell(&host.data, "rm -r *; touch file; mount -t tmpfs none .")?;
    fs::write(host.data.join("file"), "")?;
    let here = "cd /; umount \"${OLDPWD%/www}\"";
    returning(&host, migration, [here, "true"])?.keep();
    host.settle(migration, Role::Destination, Outcome::Committed)?;
    assert!(files(&host.data)?.contains("www/index=1"));
    Ok(())
}
