// SPDX-License-Identifier: GPL-2.0
//! The names that scripts use: verbs, flags, their values, and error and obstacle codes. Later releases may add more.

use crate::golden;
use clap::Command;
use pmig_core::obstacle;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use serde_json::json;

/// Obstacles that no longer occur. Their codes are not reused.
const RETIRED: [&str; 16] = [
    "amx",
    "cpu-vendor",
    "data-overwritten",
    "data-stays",
    "file-description-parted",
    "inode-changes",
    "log-changes",
    "netlink-leaves",
    "peer-outdated",
    "peer-unverified",
    "ring-timeouts",
    "selinux-unlabelled",
    "service-hooks",
    "service-hooks-missing",
    "tun-leaves",
    "unix-maker-gone",
];

fn list(verb: &str, command: &Command, lines: &mut Vec<String>) {
    lines.push(verb.to_owned());
    for argument in command.get_arguments() {
        lines.extend(argument.get_short().map(|short| format!("{verb} -{short}")));
        let variable = argument.get_env().map(|name| name.to_string_lossy());
        lines.extend(variable.map(|name| format!("{verb} ${name}")));
        let Some(long) = argument.get_long() else {
            continue;
        };
        lines.push(format!("{verb} --{long}"));
        for value in argument.get_possible_values() {
            lines.push(format!("{verb} --{long}={}", value.get_name()));
        }
    }
    for below in command.get_subcommands() {
        list(&format!("{verb} {}", below.get_name()), below, lines);
    }
}

#[test]
fn no_verb_or_flag_is_lost() {
    let mut lines = Vec::new();
    list("pmigctl", &pmig_ctl::cli::command(), &mut lines);
    golden::assert_includes("../golden-0.17.0/names/command-line.txt", &lines);
}

#[test]
fn no_obstacle_code_is_lost() {
    assert!(RETIRED.iter().all(|code| obstacle::find(code).is_none()));
    let codes = obstacle::all().map(|kind| kind.code).chain(RETIRED);
    let codes = Vec::from_iter(codes.map(str::to_owned));
    golden::assert_includes("../golden-0.17.0/names/obstacles.txt", &codes);
}

#[test]
fn errors_keep_their_names_and_exit_codes() {
    let line = |code: &FailureCode| {
        assert_eq!(json!(code), code.name());
        format!("{code} {}", Failure::new(*code, "").exit_status().number())
    };
    let lines = Vec::from_iter(FailureCode::ALL.iter().map(line));
    golden::assert_includes("../golden-0.17.0/names/errors.txt", &lines);
}
