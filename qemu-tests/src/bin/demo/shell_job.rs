// SPDX-License-Identifier: GPL-2.0

//! A job of an interactive shell that is migrated, and that its user goes on controlling.

use std::time::Duration;

use anyhow::Context;
use anyhow::Result;
use qemu_tests::agents::TOOL;
use qemu_tests::Guest;
use qemu_tests::Running;

use crate::screen::Screen;

const JOB: &str = "/pmig/workloads/home_job.py";
const PATIENCE: Duration = Duration::from_secs(120);

/// The user's terminal.
struct Terminal<'a> {
    shell: Running,
    screen: &'a Screen,
    /// How many of its lines have been shown.
    shown: usize,
}

impl Terminal<'_> {
    /// Types `keys`, and shows the terminal up to the line with `answer`, which it returns.
    fn enter(&mut self, keys: &str, answer: &str) -> Result<String> {
        self.shell.write(keys.as_bytes())?;
        let line = self.shell.wait_for_line(answer, PATIENCE)?;
        let text = self.shell.so_far()?.text();
        for line in text.lines().skip(self.shown) {
            self.screen.note(line.trim_end());
            self.shown += 1;
            if line.contains(answer) {
                break;
            }
        }
        Ok(line)
    }
}

/// Starts the job on `node1`, and migrates it to node2.
pub(crate) fn show(node1: &Guest, screen: &Screen) -> Result<()> {
    screen.step("on node1, in an interactive shell: a job that answers each line");
    let login = "cd /; TERM=dumb PS1='node1$ ' exec script -qec 'bash --norc -i' /dev/null";
    let command = node1.command(["/bin/bash", "-c", login]).piped_input();
    let mut terminal = Terminal {
        shell: command.spawn()?,
        screen,
        shown: 0,
    };
    let ready = terminal.enter(&format!("{JOB}\n"), "ready ")?;
    let pid = ready.trim_end_matches('.').rsplit(' ').next();
    let pid = pid.context("the job has not said its PID")?;
    terminal.enter("one\n", "got one on node1")?;

    screen.step(&format!("on node1: pmigctl migrate {pid} node2"));
    screen.note(&node1.run_ok(&format!("{TOOL} migrate {pid} node2"))?);
    screen.step("in the same shell: a line, Ctrl-Z, fg, another line, Ctrl-C");
    terminal.enter("two\n", "got two on node2")?;
    terminal.enter("\x1a", "Stopped")?;
    terminal.enter("fg\nthree\n", "got three on node2")?;
    terminal.shell.write(b"\x03")?;
    node1.wait_until(60, &format!("[ ! -e /proc/{pid} ]"))?;
    terminal.enter("echo status $?\n", "status 130")?;
    terminal.shell.write(b"exit\n")?;
    terminal.shell.wait(PATIENCE).map(drop)
}
