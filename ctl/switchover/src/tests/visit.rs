// SPDX-License-Identifier: GPL-2.0
//! What a visit leaves on a host, and what a forgotten workload does.

use super::*;
use crate::Custody;
use crate::LogChunk;
use pmig_host::logs::Log;
use std::io::Write;

fn end_visits(host: &Host) -> io::Result<()> {
    host.workloads.end_visits(&host.workloads.visits()?)
}

fn append(path: PathBuf, text: &str) -> io::Result<()> {
    let file = fs::File::options().create(true).append(true).open(path);
    file?.write_all(text.as_bytes())
}

#[test]
#[ignore = "needs root"]
fn a_visited_host_ends_as_it_began_after_any_crash() -> io::Result<()> {
    until_complete(|steps| {
        let host = spare()?;
        host.arrive()?;
        assert_eq!(host.workloads.custody(UNIT, "first")?, Custody::Visiting);
        assert_eq!(host.workloads.visits()?, []);
        host.leave()?;
        assert_eq!(host.fence()?, Some(Fenced::Away));
        let has_crashed = crashes(steps, || end_visits(&host));
        end_visits(&host)?;
        assert_eq!(host.workloads.store().entries()?, []);
        host.assert_settled(OWN, None, 0)?;
        assert!(host.workloads.fenced()?.is_empty() && host.workloads.visits()?.is_empty());
        // An earlier host of the visitor still finds it.
        assert_eq!(
            host.workloads.custody(UNIT, "first")?,
            Custody::Moved("b".into())
        );
        host.workloads.forget(UNIT)?;
        assert_eq!(host.workloads.rivals()?, []);
        Ok(has_crashed)
    })
}

#[test]
#[ignore = "needs root"]
fn a_fence_that_is_older_than_the_visit_stays() -> io::Result<()> {
    let mut host = left_home(false)?;
    host.workload.returns_to = Some("a".into());
    host.arrive()?;
    host.leave()?;
    end_visits(&host)?;
    assert_eq!(
        (host.fence()?, host.workloads.visits()?),
        (Some(Fenced::Away), Vec::new())
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn what_a_visitor_has_not_taken_along_is_kept() -> io::Result<()> {
    let mut host = spare()?;
    host.arrive()?;
    let conf = host.workload.items.remove(2);
    host.leave()?;
    for steps in 0.. {
        if !crashes(steps, || end_visits(&host)) {
            break;
        }
    }
    host.workloads.store().expire(Duration::ZERO, |_| true)?;
    let kept = host.workloads.store().entries()?;
    assert_eq!(
        Vec::from_iter(kept.iter().map(|entry| &entry.origin)),
        [&conf.path]
    );
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_visitor_takes_home_the_data_that_it_no_longer_has_open() -> io::Result<()> {
    let mut host = spare()?;
    host.arrive()?;
    assert!(host.workloads.missed_by(&host.workload)?.is_empty());
    let spool = host.workload.items.remove(3).path;
    assert_eq!(host.workloads.missed_by(&host.workload)?, [spool.as_path()]);
    host.workload.left.push(spool);
    assert!(host.workloads.missed_by(&host.workload)?.is_empty());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_new_instance_gets_empty_directories_and_no_conflict() -> io::Result<()> {
    for (is_alive, rivals) in [(true, 0), (false, 1)] {
        let host = home()?;
        let nested = host.data.join("db/nested");
        std::os::unix::fs::chown(&nested, Some(7), Some(8))?;
        host.leave()?;
        host.assert_settled(LEFT, Some(Fenced::Away), 0)?;
        host.workloads.forget(UNIT)?;
        let status = nested.metadata()?;
        assert_eq!(
            (status.uid(), status.gid(), files(&nested)?),
            (7, 8, String::new())
        );
        assert!(host.workloads.is_forgotten(UNIT)?);
        host.workloads.hear_forgotten(UNIT, is_alive)?;
        assert_eq!(
            (
                host.workloads.rivals()?.len(),
                host.workloads.is_forgotten(UNIT)?
            ),
            (rivals, false)
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn each_line_of_a_visit_goes_home_once() -> io::Result<()> {
    let (mut host, elsewhere) = (spare()?, tempfile::tempdir()?);
    let home = Workloads {
        logs: elsewhere.path().into(),
        ..host.workloads.clone()
    };
    let (here, there) = (
        |name| host.workloads.logs.join(name),
        |name| home.logs.join(name),
    );
    let log = |path: &str, is_file| Log {
        path: path.into(),
        is_file,
        user: "7".into(),
        mode: 0o750,
        ..Log::default()
    };
    host.workload.logs = vec![
        log("shop", false),
        log("web.log", true),
        log("plain.out", true),
    ];
    append(here("web.log"), "own\n")?;
    append(there("web.log"), "before\n")?;
    let _without_append = fs::File::create(there("plain.out"))?;
    host.arrive()?;
    assert_eq!(here("shop").metadata()?.uid(), 7);
    let deliver = |chunk: LogChunk| home.receive_log("b", &chunk);
    for name in [
        "web.log",
        "shop/app.log",
        "shop/bin.index",
        "plain.out",
        "other.log",
    ] {
        append(here(name), "1\n")?;
    }
    let lost = host
        .workloads
        .send_logs(UNIT, |_| Err(io::Error::other("no route")));
    assert!(lost.is_err_and(|error| error.to_string().ends_with("no route")));
    host.workloads.send_logs(UNIT, deliver)?;
    append(here("web.log"), "2\n")?;
    fs::rename(here("web.log"), here("web.log.1"))?;
    append(here("web.log"), "3\n")?;
    // As logrotate's `copytruncate` does.
    fs::write(here("shop/app.log"), "longer\n")?;
    host.leave()?;
    host.workloads.send_logs(UNIT, deliver)?;
    end_visits(&host)?;
    assert_eq!(
        files(&home.logs)?,
        "plain.out.b=1\n plain.out= shop/app.log=1\nlonger\n shop/bin.index.b=1\n web.log.1=2\n web.log=before\n1\n3\n"
    );
    assert_eq!(
        files(&host.workloads.logs)?,
        "other.log=1\n web.log.1=own\n1\n2\n web.log=3\n"
    );
    assert!(!here("shop").exists());
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_log_outside_the_log_directory_is_refused() -> io::Result<()> {
    let mut host = spare()?;
    host.workload.logs = vec![Log {
        path: "../escape".into(),
        ..Log::default()
    }];
    let refused = host.arrive().expect_err("an invalid path");
    assert!(
        refused.to_string().starts_with("the log ../escape"),
        "{refused}"
    );
    host.assert_settled(OWN, None, 0)
}
