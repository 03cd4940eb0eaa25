// SPDX-License-Identifier: GPL-2.0
//! Mail that is left for a server which is away.

use super::*;
use pmig_host::logs::Log;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

/// Returns a host on which the workload has the maildrop `db/drop`, and the path of that.
fn with_maildrop() -> io::Result<(Host, PathBuf)> {
    let mut host = home()?;
    let maildrop = host.data.join("db/drop");
    host.workload.items[1].excluded.push("drop".into());
    host.workload.maildrops.push(Log {
        mode: 0o1730,
        ..Log::new(&maildrop, &host.data.metadata()?)?
    });
    Ok((host, maildrop))
}

#[test]
#[ignore = "needs root"]
fn complete_messages_are_deleted_once_they_are_delivered() -> io::Result<()> {
    let (host, maildrop) = with_maildrop()?;
    fs::create_dir(&maildrop)?;
    host.leave()?;
    for (name, mode) in [("complete", 0o744), ("partial", 0o644)] {
        fs::write(maildrop.join(name), name)?;
        fs::set_permissions(maildrop.join(name), fs::Permissions::from_mode(mode))?;
    }
    symlink("complete", maildrop.join("link"))?;
    let failed = host
        .workloads
        .send_mail(UNIT, |_, _, _| Err(io::Error::other("down")));
    assert_eq!(failed.expect_err("a failure").to_string(), "down");
    let mut sent = Vec::new();
    host.workloads.send_mail(UNIT, |next, _, file| {
        sent.push(format!("{} {}", next.host, io::read_to_string(file)?));
        Ok(())
    })?;
    assert_eq!(sent, ["b complete"]);
    fs::remove_file(maildrop.join("link"))?;
    host.arrive()?;
    assert_eq!(files(&maildrop)?, "partial=partial");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn only_whole_messages_reach_the_maildrop_of_the_owner() -> io::Result<()> {
    let (host, maildrop) = with_maildrop()?;
    host.arrive()?;
    assert_eq!(maildrop.metadata()?.mode() & 0o7777, 0o1730);
    let receive = |lineage, path: PathBuf, is_cut: bool| {
        let message = Log {
            mode: 0o4744,
            ..Log::new(&path, &maildrop.metadata()?)?
        };
        host.workloads
            .receive_mail((UNIT, lineage), &message, |file| {
                file.write_all(b"text")?;
                (!is_cut)
                    .then_some(())
                    .ok_or_else(|| io::Error::other("cut"))
            })
    };
    for (lineage, path, is_cut, cause) in [
        ("first", maildrop.join("a"), true, "cut"),
        ("other", maildrop.join("b"), false, "no such maildrop"),
        ("first", maildrop.join("../c"), false, "no such maildrop"),
    ] {
        let error = receive(lineage, path, is_cut).expect_err("a failure");
        assert!(error.to_string().contains(cause), "{error}");
    }
    for _ in 0..2 {
        receive("first", maildrop.join("d"), false)?;
    }
    assert_eq!(files(&maildrop)?, "d=text");
    assert_eq!(maildrop.join("d").metadata()?.mode() & 0o7777, 0o744);
    // The server picks it up, and the sender has missed the answer.
    fs::remove_file(maildrop.join("d"))?;
    for name in ["d", "e"] {
        receive("first", maildrop.join(name), false)?;
    }
    assert_eq!(files(&maildrop)?, "e=text");
    Ok(())
}
