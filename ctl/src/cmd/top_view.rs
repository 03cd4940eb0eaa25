// SPDX-License-Identifier: GPL-2.0
//! The screen of `pmigctl top`.

use std::collections::HashMap;
use std::collections::VecDeque;

use pmig_agent::api::cluster::Processes;
use pmig_agent::history::HistoryRecord;
use pmig_cluster::offer::Node;
use pmig_cluster::offer::State;
use pmig_proto::ActiveMigration;
use pmig_proto::Role;
use pmig_proto::StatusReport;
use ratatui::layout::Constraint;
use ratatui::layout::Layout;
use ratatui::layout::Rect;
use ratatui::style::Color;
use ratatui::style::Style;
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::Block;
use ratatui::widgets::Paragraph;
use ratatui::Frame;

use super::history;
use super::nodes;
use super::ps;
use super::table;

/// How many finished migrations, and how many samples of a node's load, are shown.
const MAX_FINISHED: usize = 10;
const MAX_SAMPLES: usize = 12;

/// From idle to two runnable threads per CPU.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

pub(super) enum Update {
    Nodes(Vec<Node>),
    Processes(Processes),
    Status(StatusReport),
    Ended(HistoryRecord),
    Failed(String),
}

#[derive(Default)]
pub(super) struct View {
    nodes: Vec<Node>,
    loads: HashMap<String, VecDeque<char>>,
    moved: Processes,
    status: StatusReport,
    finished: VecDeque<HistoryRecord>,
    error: Option<String>,
    /// The pane that scrolls, and the first row of each.
    focus: usize,
    offsets: [usize; 3],
}

type Rows = Vec<(Vec<String>, Color)>;

impl View {
    pub(super) fn apply(&mut self, update: Update) {
        match update {
            Update::Nodes(all) => {
                for Node { name, offer, .. } in &all {
                    let level = (offer.load / offer.cpus.max(1) as f32 * 3.5).round() as usize;
                    let samples = self
                        .loads
                        .entry(name.clone())
                        .or_insert_with(|| [' '; MAX_SAMPLES].into());
                    samples.pop_front();
                    samples.push_back(if offer.state == State::Down {
                        ' '
                    } else {
                        BARS[level.min(BARS.len() - 1)]
                    });
                }
                (self.nodes, self.error) = (all, None);
            }
            Update::Processes(all) => self.moved = all,
            Update::Status(status) => self.status = status,
            Update::Ended(record) => {
                self.finished.push_front(record);
                self.finished.truncate(MAX_FINISHED);
            }
            Update::Failed(text) => self.error = Some(text),
        }
    }

    pub(super) fn next_pane(&mut self) {
        self.focus = (self.focus + 1) % self.offsets.len();
    }

    pub(super) fn scroll(&mut self, rows: isize) {
        self.offsets[self.focus] = self.offsets[self.focus].saturating_add_signed(rows);
    }

    fn node_rows(&self) -> Rows {
        let row = |node: &Node| {
            let mut cells = nodes::member_row(node);
            cells.insert(
                2,
                self.loads.get(&node.name).into_iter().flatten().collect(),
            );
            let color = match node.offer.state {
                State::Ready if node.offer.load > node.offer.cpus as f32 + 0.5 => Color::Yellow,
                State::Ready => Color::Green,
                State::Down | State::BadConfig => Color::Red,
                _ => Color::Blue,
            };
            (cells, color)
        };
        self.nodes.iter().map(row).collect()
    }

    /// Returns the name of the node at an address.
    fn name<'a>(&'a self, peer: &'a str) -> &'a str {
        let is_it = |node: &&Node| {
            [node.address.to_string(), node.address.ip().to_string()]
                .iter()
                .any(|own| own == peer)
        };
        self.nodes
            .iter()
            .find(is_it)
            .map_or(peer, |node| &node.name)
    }

    fn migration_rows(&self) -> Rows {
        let local = self
            .nodes
            .iter()
            .find(|node| node.is_local)
            .map_or("here", |node| &node.name);
        let route = |host: &str, role, peer: &str| match role {
            Role::Source => format!("{host} → {}", self.name(peer)),
            Role::Destination => format!("{} → {host}", self.name(peer)),
        };
        let active = |host: &str, one: &ActiveMigration, id: String| {
            let part = one
                .done_bytes
                .saturating_mul(100)
                .checked_div(one.total_bytes)
                .map(|part| format!(" {part} %"));
            let text = format!(
                "{}{}, {:.1} s  {id}",
                one.phase,
                part.unwrap_or_default(),
                one.age_ms as f32 / 1e3
            );
            (
                vec![
                    "active".to_owned(),
                    one.pid.to_string(),
                    route(host, one.role, &one.peer),
                    text,
                ],
                Color::Cyan,
            )
        };
        let mut rows = Rows::new();
        for one in &self.status.in_doubt {
            rows.push((
                vec![
                    "in doubt".to_owned(),
                    one.pid.to_string(),
                    route(local, one.role, &one.peer),
                    one.migration.to_string(),
                ],
                Color::Red,
            ));
        }
        rows.extend(
            self.status
                .active
                .iter()
                .map(|one| active(local, one, one.migration.to_string())),
        );
        // Only root gets the status, which is fresher.
        let is_listed = |host: &str, peer: &str| {
            !self.status.agent.is_empty() && [host, self.name(peer)].contains(&local)
        };
        let elsewhere = self
            .moved
            .migrations
            .iter()
            .filter(|(host, one)| !is_listed(host, &one.peer));
        rows.extend(elsewhere.map(|(host, one)| active(host, one, String::new())));
        for one in &self.finished {
            let role = if one.arrived {
                Role::Destination
            } else {
                Role::Source
            };
            let (state, color) = if one.failure.is_some() {
                ("failed", Color::Yellow)
            } else {
                ("done", Color::Reset)
            };
            rows.push((
                vec![
                    state.to_owned(),
                    one.pid.to_string(),
                    route(local, role, &one.peer),
                    history::row(one).pop().unwrap_or_default(),
                ],
                color,
            ));
        }
        rows
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        let (members, migrations) = (self.node_rows(), self.migration_rows());
        let height = |rows: &Rows| {
            Constraint::Length(
                (rows.len().max(1) + 3).min(usize::from(frame.area().height) / 3) as u16,
            )
        };
        let [top, middle, bottom, last] = Layout::vertical([
            height(&members),
            Constraint::Fill(1),
            height(&migrations),
            Constraint::Length(1),
        ])
        .areas(frame.area());
        let mut header = nodes::HEADER.to_vec();
        header.insert(2, "RECENT LOAD");
        let processes = self
            .moved
            .processes
            .iter()
            .map(|one| (ps::row(one), Color::Reset))
            .collect();
        frame.render_widget(self.pane(0, "Nodes", &header, members, top), top);
        frame.render_widget(
            self.pane(1, "Moved processes", &ps::HEADER, processes, middle),
            middle,
        );
        frame.render_widget(
            self.pane(
                2,
                "Migrations",
                &["STATE", "PID", "ROUTE", "DETAIL"],
                migrations,
                bottom,
            ),
            bottom,
        );
        let missing = self
            .moved
            .missing
            .first()
            .map(|(node, failure)| format!("{node}: {}", failure.message));
        frame.render_widget(
            Line::from(vec![
                " q quit  Tab pane  ↑↓ scroll  ".dim(),
                self.error.clone().or(missing).unwrap_or_default().red(),
            ]),
            last,
        );
    }

    /// A narrow terminal cuts off the last columns, where ratatui's table would shorten all.
    fn pane(
        &mut self,
        index: usize,
        title: &str,
        header: &[&str],
        rows: Rows,
        area: Rect,
    ) -> Paragraph<'static> {
        let (cells, colors): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
        let offset = &mut self.offsets[index];
        *offset = colors
            .len()
            .saturating_sub(area.height.saturating_sub(3).into())
            .min(*offset);
        let block = Block::bordered().title(format!(" {title}: {} ", colors.len()));
        let mut lines = table::lines(&table::with_header(header, cells))
            .into_iter()
            .map(Line::from);
        let first = lines.next().map(Stylize::bold);
        let rest = lines
            .zip(colors)
            .skip(*offset)
            .map(|(line, color)| line.fg(color));
        let border = if index == self.focus {
            Style::new()
        } else {
            Style::new().dim()
        };
        Paragraph::new(first.into_iter().chain(rest).collect::<Vec<_>>())
            .block(block.border_style(border))
    }
}
