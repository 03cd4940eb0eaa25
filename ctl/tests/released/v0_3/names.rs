// SPDX-License-Identifier: GPL-2.0
//! The names that scripts use: verbs, flags, their values, and obstacle codes. Later releases may add more.

use super::file;
use crate::golden;
use clap::Command;
use clap::CommandFactory;
use pmig_core::obstacle;
use pmig_ctl::cli::Cli;

pub(crate) fn list(verb: &str, command: &Command, lines: &mut Vec<String>) {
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
    list("pmigctl", &Cli::command(), &mut lines);
    golden::assert_includes(&file("names/command-line.txt"), &lines);
}

#[test]
fn no_obstacle_code_is_lost() {
    let codes: Vec<String> = obstacle::all().map(|one| one.code.to_owned()).collect();
    golden::assert_includes(&file("names/obstacles.txt"), &codes);
}
