// SPDX-License-Identifier: GPL-2.0
//! Refuses a service whose main PID is taken, if something on the host would then take that number for the service's.
//!
//! A PID file in `/run` gets the host's PID, and the unit's commands enter the namespace. But systemd
//! believes a PID file or a `MAINPID=` of root, even for a process outside the unit (`service_load_pid_file()`, src/core/service.c).

use crate::engine::prelude::*;
use crate::threads;
use pmig_core::obstacle::unit::PID_PUBLISHED;
use pmig_host::paths::path_of;
use pmig_host::view;
use pmig_image::data;
use pmig_image::file_rules::runtime_file;
use pmig_runtime::systemd::image::ServiceImage;
use pmig_sys::gone::UnlessGone;
use pmig_vessels::plan;
use pmig_vessels::tids;
use std::fs;
use std::io;
use std::path::Path;

pub(super) fn check(tree: &Tree, check: &mut Check<'_>) {
    let has_host_pids = check.mode == CaptureMode::Running && tree.place_of(1).is_none();
    let Some(service) = tree.service().filter(|_| has_host_pids) else {
        return;
    };
    if let Some(cause) = loss_of_pid(tree, check.needs.taken_pty())
        && let Some(Some(way)) = check.report.checked("the PID files", published(tree))
    {
        let object = format!("{}, which {} {way}{cause}", service.main, service.name);
        check.report.add(&PID_PUBLISHED, object);
    }
}

/// Returns a remark on the cause if the main process would get another host PID. Only an outer child keeps that in a new namespace.
fn loss_of_pid(tree: &Tree, taken_pty: Option<u32>) -> Option<String> {
    let mut needed = match (plan::outer_child(tree), taken_pty) {
        (0, Some(index)) => {
            return Some(format!(
                " (its pty {index} is taken, so it gets another PID)"
            ))
        }
        (0, None) => plan::numbers(tree),
        (main, _) => [main].into(),
    };
    needed.retain(|number| !threads::restore::is_ending(*number));
    // The restore asks again, and fails on an error.
    matches!(tids::first_taken(needed), Ok(Some(_))).then(String::new)
}

/// Fails if the main process of the `survey` has got another `host_pid`, and that is a risk. Its own may have been taken since the
/// admission.
pub fn ensure_kept(survey: &Tree, host_pid: u32) -> Result<(), VesselError> {
    let Some(service) = survey.service().filter(|service| service.main != host_pid) else {
        return Ok(());
    };
    match published(survey).map_err(VesselError::agent("look for PID files"))? {
        Some(_) => Err(VesselError::PidTaken { tid: service.main }),
        None => Ok(()),
    }
}

fn published(tree: &Tree) -> io::Result<Option<String>> {
    match tree.service().filter(|_| tree.place_of(1).is_none()) {
        Some(service) => publication(tree, service, &view::on_host(Path::new("/etc/logrotate.d"))),
        None => Ok(None),
    }
}

/// Returns how `service` makes its PID known. `rotations` is the directory of logrotate's rules.
fn publication(
    tree: &Tree,
    service: &ServiceImage,
    rotations: &Path,
) -> io::Result<Option<String>> {
    if data::workload(tree).is_some_and(|workload| workload.rewrites_pid_file) {
        return Ok(Some("writes into its PID file when it reloads".to_owned()));
    }
    if let Some(path) = data::workload(tree).and_then(|workload| workload.pid_file.as_ref()) {
        return Ok(Some(format!("keeps in {}", path.display())));
    }
    let setting = |key| service.unit.as_ref().and_then(|unit| unit.setting(key));
    let is_volatile = |path: &&str| {
        !path.starts_with(['/', '%'])
            || ["/run/", "/var/run/", "%t/"]
                .iter()
                .any(|run| path.starts_with(run))
    };
    let named = setting("PIDFile").filter(|path| !is_volatile(path));
    let open = tree
        .files
        .iter()
        .filter(|file| file.is_writable() && file.path.ends_with(b".pid"))
        .filter(|file| runtime_file(tree, &file.path).is_none());
    let mut files = open
        .map(|file| path_of(&file.path))
        .chain(named.map(Path::new));
    if let Some(path) = files.next() {
        return Ok(Some(format!("keeps in {}", path.display())));
    }
    let items = data::workload(tree).map_or(&[][..], |workload| &workload.items);
    for entry in fs::read_dir(rotations).unless_gone()?.into_iter().flatten() {
        let path = entry?.path();
        let rules = if path.is_file() {
            fs::read(path)?
        } else {
            Vec::new()
        };
        let words = rules.split(|byte| byte.is_ascii_whitespace() || b"\"'`()<;=".contains(byte));
        let mut files = words.filter(|word| word.ends_with(b".pid")).map(path_of);
        if let Some(path) = files.find(|path| items.iter().any(|item| item.covers(path))) {
            return Ok(Some(format!("keeps in {}", path.display())));
        }
    }
    let notifies = setting("Type").is_some_and(|kind| kind.starts_with("notify"));
    let main = tree
        .place_of(service.main)
        .map(|index| &tree.processes[index]);
    let main = main.filter(|image| notifies && image.file_user().0 == 0);
    let Some(program) = main.and_then(|image| tree.file(image.process.executable.get())) else {
        return Ok(None);
    };
    let code = fs::read(view::on_host(path_of(&program.path))).unless_gone()?;
    let sends = code.is_some_and(|code| memchr::memmem::find(&code, b"MAINPID=").is_some());
    Ok(sends.then(|| "tells systemd when it reloads".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_wire::file::open;
    use pmig_wire::file::FileKind;

    #[test]
    fn only_a_pid_that_the_host_would_believe_is_published() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let program = directory.path().join("daemon");
        for (settings, code, open_file, expected) in [
            ("PIDFile=/run/a.pid", "MAINPID=%d", "/srv/log", None),
            ("Type=notify", "READY=1", "/srv/log", None),
            (
                "PIDFile=/srv/a.pid",
                "",
                "/srv/log",
                Some("keeps in /srv/a.pid"),
            ),
            ("", "", "/run/a.pid", Some("keeps in /run/a.pid")),
            (
                "Type = notify",
                "MAINPID=%d",
                "/srv/log",
                Some("tells systemd when it reloads"),
            ),
        ] {
            fs::write(&program, code)?;
            let mut tree = pmig_fixtures::image(7);
            let id = pmig_fixtures::add_file(&mut tree, FileKind::Regular, &program, open::READ);
            tree.processes[0].process.executable.set(id);
            pmig_fixtures::add_file(
                &mut tree,
                FileKind::Regular,
                open_file.as_ref(),
                open::WRITE,
            );
            let unit = serde_json::json!({
                "own": { "name": "a.service", "aliases": [], "files": [{ "path": "/a.service", "text": settings }] },
                "related": [], "triggers": [], "conditions": [], "credentials": [],
            });
            let service = ServiceImage {
                name: "a.service".into(),
                main: 7,
                is_parted: false,
                unit: Some(serde_json::from_value(unit)?),
            };
            let found = publication(&tree, &service, directory.path())?;
            assert_eq!(found.as_deref(), expected, "{settings}");
            tree.workload = Some(pmig_host::workload::Workload {
                rewrites_pid_file: true,
                ..Default::default()
            });
            assert!(publication(&tree, &service, directory.path())?.is_some());
        }
        Ok(())
    }

    #[test]
    fn a_taken_pty_costs_only_a_service_of_a_user_its_pid() {
        // Above PID_MAX_LIMIT, so that nobody has it.
        let main = 5 << 20;
        for (name, expected) in [("a.service", false), ("user@1000/a.service", true)] {
            let mut tree = pmig_fixtures::image(main);
            tree.services.push(ServiceImage {
                name: name.into(),
                main,
                is_parted: false,
                unit: None,
            });
            let cause = loss_of_pid(&tree, Some(3));
            assert_eq!(cause.is_some_and(|cause| cause.contains("pty 3")), expected);
        }
    }

    #[test]
    fn a_main_process_that_has_lost_a_published_pid_fails_the_restore() {
        let main = std::process::id();
        let mut tree = pmig_fixtures::image(main);
        tree.services.push(ServiceImage {
            name: "a.service".into(),
            main,
            is_parted: false,
            unit: None,
        });
        assert!(ensure_kept(&tree, main + 1).is_ok());
        tree.workload = Some(pmig_host::workload::Workload {
            pid_file: Some("/srv/a.pid".into()),
            ..Default::default()
        });
        assert!(ensure_kept(&tree, main).is_ok());
        let result = ensure_kept(&tree, main + 1);
        assert!(matches!(result, Err(VesselError::PidTaken { tid }) if tid == main));
    }
}
