// SPDX-License-Identifier: GPL-2.0
//! Session, user and persistent keyrings stay on their host. Every login has them, and nothing shows who uses one, but for the
//! variable that sends Kerberos there.

use crate::image::process::Image;
use crate::image::tree::Tree;
use pmig_core::obstacle::source::SESSION_KEYRING;
use pmig_host::found::Found;
use pmig_host::paths::split;
use pmig_sys::gone::is_gone;
use pmig_sys::procfs;

/// Returns a risk for each process that has loaded Kerberos, and has its credential cache in a keyring.
pub(super) fn risks(tree: &Tree) -> Vec<Found> {
    let is_kerberos = |path| split(path).is_some_and(|(_, name)| name.starts_with(b"libkrb5.so"));
    let libraries = tree.files.iter().filter(|file| is_kerberos(&file.path));
    let libraries = Vec::from_iter(libraries.map(|file| file.id()));
    let has_kerberos = |image: &&Image| {
        image
            .vmas
            .iter()
            .any(|vma| libraries.contains(&vma.file.get()))
    };
    let has_keyring =
        |image: &&Image| match procfs::read(procfs::path::of(image.host_tid(), "environ")) {
            Ok(environment) => environment
                .split(|byte| *byte == 0)
                .any(|variable| variable.starts_with(b"KRB5CCNAME=KEYRING:")),
            Err(error) => !is_gone(&error),
        };
    let users = tree
        .processes
        .iter()
        .filter(has_kerberos)
        .filter(has_keyring);
    users
        .map(|image| Found::new(&SESSION_KEYRING, format!("process {}", image.host_pid())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restorer::testing;
    use pmig_wire::file::FileKind;
    use std::io::BufRead;
    use std::io::BufReader;
    use std::process::Command;
    use std::process::Stdio;

    #[test]
    fn only_a_user_of_kerberos_misses_a_keyring() -> std::io::Result<()> {
        for (library, cache, expected) in [
            (
                "/lib/libkrb5.so.3.3",
                "KEYRING:persistent:7",
                "session-keyring",
            ),
            ("/lib/libkrb5.so.3.3", "FILE:/tmp/tickets", ""),
            ("/lib/libc.so.6", "KEYRING:persistent:7", ""),
        ] {
            let mut command = Command::new("sh");
            command
                .args(["-c", "echo; read line"])
                .env("KRB5CCNAME", cache);
            let mut job = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()?;
            BufReader::new(job.stdout.as_mut().expect("a pipe")).read_line(&mut String::new())?;
            let mut tree = testing::image(job.id());
            let id = testing::add_file(&mut tree, FileKind::Regular, library.as_ref(), 0);
            testing::add_vma(&mut tree, 0x1000, 1, 0);
            tree.processes[0].vmas[0].file.set(id);
            assert_eq!(
                String::from_iter(risks(&tree).iter().map(|found| found.obstacle.code)),
                expected
            );
            job.wait()?;
        }
        Ok(())
    }
}
