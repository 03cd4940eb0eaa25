// SPDX-License-Identifier: GPL-2.0
//! `pmigctl top`: collects the state of the cluster, and handles keys. `top_view` draws it.

use std::io;
use std::io::IsTerminal;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::time::Instant;

use pmig_agent::api::Event;
use pmig_agent::client::Client;
use pmig_proto::ExitStatus;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use ratatui::crossterm::event;
use ratatui::crossterm::event::KeyCode;
use ratatui::crossterm::event::KeyModifiers;
use ratatui::DefaultTerminal;

use super::context::Context;
use super::status;
use super::top_view::Update;
use super::top_view::View;

const INTERVAL: Duration = Duration::from_secs(1);
const KEY_INTERVAL: Duration = Duration::from_millis(200);

/// Shows the cluster until `q`. Prints the status once with `--json`, or if stdout is not a terminal.
pub(super) fn run(context: &Context) -> anyhow::Result<ExitStatus> {
    if context.json || !io::stdout().is_terminal() {
        return status::run(context);
    }
    Client::connect(&context.socket)?;
    let (sender, updates) = mpsc::channel();
    let (socket, ended) = (&context.socket, sender.clone());
    repeat(socket, &sender, |agent| agent.nodes().map(Update::Nodes));
    repeat(socket, &sender, |agent| {
        agent.processes().map(Update::Processes)
    });
    repeat(socket, &sender, |agent| agent.status().map(Update::Status));
    repeat(socket, &sender, move |agent| {
        let mut next = agent.events()?;
        loop {
            if let Event::End(record) = next()? {
                drop(ended.send(Update::Ended(record)));
            }
        }
    });
    let is_stopped = Arc::new(AtomicBool::new(false));
    for signal in [libc::SIGTERM, libc::SIGINT] {
        signal_hook::flag::register(signal, is_stopped.clone())?;
    }
    let result = ratatui::try_init().and_then(|terminal| show(terminal, &updates, &is_stopped));
    ratatui::restore();
    result?;
    Ok(ExitStatus::Success)
}

/// Asks the agent on a thread, so that a slow host holds up neither the keys nor the other panes.
fn repeat(
    socket: &Path,
    sender: &Sender<Update>,
    ask: impl Fn(Client) -> Result<Update, Failure> + Send + 'static,
) {
    let (socket, sender) = (socket.to_owned(), sender.clone());
    thread::spawn(move || loop {
        let begin = Instant::now();
        let (update, pause) = match Client::connect(&socket).and_then(&ask) {
            // A large cluster is asked less often.
            Ok(update) => (update, INTERVAL.max(begin.elapsed() * 4)),
            Err(failure) if failure.code == FailureCode::PermissionDenied => return,
            Err(failure) => (Update::Failed(failure.message), INTERVAL),
        };
        drop(sender.send(update));
        thread::sleep(pause);
    });
}

fn show(
    mut terminal: DefaultTerminal,
    updates: &Receiver<Update>,
    is_stopped: &AtomicBool,
) -> io::Result<()> {
    let (mut view, mut has_key) = (View::default(), true);
    while !is_stopped.load(Ordering::Relaxed) {
        if updates.try_iter().map(|update| view.apply(update)).count() > 0 || has_key {
            terminal.draw(|frame| view.draw(frame))?;
        }
        has_key = event::poll(KEY_INTERVAL)?;
        let Some(event::Event::Key(key)) = has_key.then(event::read).transpose()? else {
            continue;
        };
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => break,
            KeyCode::Char('c') if key.modifiers == KeyModifiers::CONTROL => break,
            KeyCode::Tab => view.next_pane(),
            KeyCode::Down | KeyCode::Char('j') => view.scroll(1),
            KeyCode::Up | KeyCode::Char('k') => view.scroll(-1),
            KeyCode::PageDown => view.scroll(10),
            KeyCode::PageUp => view.scroll(-10),
            _ => {}
        }
    }
    Ok(())
}
