// SPDX-License-Identifier: GPL-2.0
//! `pmigctl top`

use crate::cmd::context::Context;
use crate::cmd::history;
use crate::cmd::status;
use crate::cmd::table;
use pmig_agent::api::Event;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use std::collections::VecDeque;
use std::io;
use std::io::IsTerminal;
use std::io::Write;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// Refresh interval.
const INTERVAL: Duration = Duration::from_millis(500);
/// How many finished migrations are shown.
const MAX_FINISHED: usize = 10;
/// Moves the cursor home and clears the screen (ECMA-48).
const CLEAR: &str = "\x1b[H\x1b[J";

/// Redraws the status until interrupted. Prints it once with `--json`, or if stdout is not a terminal.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    if context.json || !io::stdout().is_terminal() {
        return status::run(context);
    }
    let mut next = Client::connect(&context.socket)?.events()?;
    let (sender, events) = mpsc::channel();
    thread::spawn(move || while next().is_ok_and(|event| sender.send(event).is_ok()) {});
    let mut ended = VecDeque::new();
    loop {
        for event in events.try_iter() {
            if let Event::End(history_record) = event {
                ended.push_front(history::row(&history_record));
                ended.truncate(MAX_FINISHED);
            }
        }
        let mut screen = CLEAR.as_bytes().to_vec();
        status::write(&mut screen, &Client::connect(&context.socket)?.status()?)?;
        writeln!(screen)?;
        table::write_rows(&mut screen, ended.make_contiguous())?;
        io::stdout().write_all(&screen)?;
        thread::sleep(INTERVAL);
    }
}
