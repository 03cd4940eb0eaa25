// SPDX-License-Identifier: GPL-2.0
//! The history of finished migrations.

use crate::golden;
use crate::samples;
use crate::verbs::Host;
use pmig_agent::history::History;
use pmig_agent::history::HistoryEntry;
use pmig_agent::history::HistoryRecord;
use std::fs;

fn add(history: &History, record: &HistoryRecord) {
    history.add(HistoryEntry {
        record: record.clone(),
        reason: None,
        names: Vec::new(),
    });
}

fn records(history: &History) -> Vec<HistoryRecord> {
    let entries = history.entries().expect("read").into_iter();
    entries.map(|entry| entry.record).collect()
}

#[test]
fn both_files_are_read() {
    let history = History::new(&golden::path("state"));
    assert_eq!(records(&history), samples::history());
}

#[test]
fn lines_keep_their_keys() {
    let state = tempfile::tempdir().expect("a directory");
    let history = History::new(state.path());
    samples::history()
        .iter()
        .for_each(|past| add(&history, past));
    let written = fs::read_to_string(state.path().join("history")).expect("read");
    let released = golden::text("state/history.old") + &golden::text("state/history");
    let lines = |text: &str| text.lines().map(golden::json).collect();
    golden::assert_covers("history", &lines(&written), &lines(&released), &[]);
    assert!(written
        .lines()
        .all(|line| golden::json(line)["schema"] == 1));
}

#[test]
fn metrics_keep_their_names() {
    let output = Host::new().run(&["history", "--metrics"]);
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let lines = text.lines().filter(|line| !line.starts_with("# HELP"));
    let lines: Vec<String> = lines.map(str::to_owned).collect();
    golden::assert_lines("verbs/metrics.txt", &lines);
}

#[test]
fn unreadable_lines_are_reported_and_kept() {
    let host = Host::new();
    let path = host.state.path().join("history");
    let released = golden::text("state/history");
    let newer = released.replacen('{', "{\"schema\":2,", 1);
    let bytes = [b"{\"time\":\xff\n", newer.as_bytes()].concat();
    fs::write(&path, &bytes).expect("written");
    for format in ["--json", "--metrics"] {
        let output = host.run(&["history", format]);
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{log}");
        let lines: Vec<&str> = log.lines().collect();
        assert_eq!(lines.len(), 2, "{log}");
        assert!(lines[0].contains(&format!("{}:1", path.display())), "{log}");
        assert!(lines[1].contains(&format!("{}:2", path.display())), "{log}");
        assert!(lines[1].contains("schema 2"), "{log}");
    }
    let [left, _, failed] = samples::history();
    assert_eq!(records(&History::new(host.state.path())), [left, failed]);
    assert_eq!(fs::read(&path).expect("read"), bytes);
}

#[test]
fn estimates_warn_once_of_an_unreadable_history() {
    let state = tempfile::tempdir().expect("a directory");
    let [path, log] = ["history", "log"].map(|name| state.path().join(name));
    std::os::unix::fs::symlink(&path, &path).expect("a loop");
    let writer = fs::File::create(&log).expect("created");
    let subscriber = tracing_subscriber::fmt().with_writer(writer).finish();
    let history = History::new(state.path());
    let rates = tracing::subscriber::with_default(subscriber, || [history.rate(), history.rate()]);
    assert_eq!(rates, [None, None]);
    let log = fs::read_to_string(log).expect("read");
    assert_eq!(log.matches("WARN").count(), 1, "{log}");
    assert!(log.contains(&path.display().to_string()), "{log}");
}
