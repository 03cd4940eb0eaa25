// SPDX-License-Identifier: GPL-2.0
//! The source's thread, which runs the rounds. It stays in the host's mount namespace.

use crate::host::common::members;
use crate::host::common::own_tree;
use crate::migrate::causes::reason_or;
use crate::migrate::data::error_of;
use crate::migrate::data::replication_failure;
use crate::migrate::data::thread_ended;
use nix::fcntl::openat2;
use nix::fcntl::OFlag;
use nix::fcntl::OpenHow;
use nix::fcntl::ResolveFlag;
use nix::fcntl::AT_FDCWD;
use pmig_host::set_aside::HOLDER;
use pmig_host::workload::DataItem;
use pmig_net::cancel::Cancel;
use pmig_net::transport::Connection;
use pmig_proto::system_error;
use pmig_proto::Failure;
use pmig_proto::Target;
use pmig_replica::Control;
use pmig_replica::Round;
use pmig_replica::Sender;
use pmig_replica::Source;
use pmig_resources::data::open_files;
use pmig_runtime::container::layer::is_layer;
use pmig_sys::id_map::IdMap;
use std::io;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

/// The least time between two background rounds, and between two progress reports.
const INTERVAL: Duration = Duration::from_millis(500);

/// What the thread does next. Each order is answered with the last round so far.
#[derive(Debug)]
pub(super) enum Order {
    /// A round, after which others follow in the background.
    Round,
    /// A round, after which the processes are frozen.
    RoundBeforeFreeze,
    /// The last round, with the records of each frozen writer.
    LastRound(Vec<Arc<[u8]>>),
    Verify,
}

/// Dropping it ends the thread, without waiting for it.
#[derive(Debug)]
pub(super) struct Rounds {
    orders: mpsc::Sender<Order>,
    answers: mpsc::Receiver<Round>,
    connection: Box<dyn Connection>,
    cancel: Cancel,
    pub(super) control: Arc<Control>,
}

impl Rounds {
    /// Starts the thread for the `items` of `writers`. If it fails, it trips `cancel`.
    pub(super) fn start(
        connection: Box<dyn Connection>,
        (items, ids): (&[DataItem], &IdMap),
        writers: Vec<Target>,
        cancel: &Cancel,
    ) -> Result<Self, Failure> {
        let open = |item: &DataItem| {
            let source = source_of(item).map_err(error_of(item.path.display()));
            source.map(|source| source.with_ids(ids.clone()))
        };
        let sources = items.iter().map(open).collect::<Result<_, _>>()?;
        let lost = system_error("the data connection");
        let ((orders, inbox), (outbox, answers)) = (mpsc::channel(), mpsc::channel());
        let rounds = Self {
            orders,
            answers,
            connection: connection.try_clone().map_err(&lost)?,
            cancel: cancel.clone(),
            control: Arc::default(),
        };
        let guard = cancel.guard(connection.as_ref()).map_err(&lost)?;
        let (control, cancel) = (rounds.control.clone(), cancel.clone());
        let span = tracing::Span::current();
        let work = move || {
            let _held = (span.enter(), guard);
            // The processes must not wait for its drop.
            let mut sender =
                Sender::start(connection, sources, control).map_err(replication_failure);
            let served = sender
                .as_mut()
                .map_err(|failure| failure.clone())
                .and_then(|sender| serve(sender, &writers, &inbox, &outbox));
            if let Err(failure) = served {
                cancel.trip(reason_or(&cancel, failure));
            }
            drop(outbox);
        };
        thread::Builder::new()
            .name("data".into())
            .spawn(work)
            .map_err(system_error("a thread"))?;
        Ok(rounds)
    }

    pub(super) fn order(&self, order: Order) {
        // `wait` reports why the thread has ended.
        let _ = self.orders.send(order);
    }

    /// Waits for the answer to the oldest order, for as long as the destination is alive.
    pub(super) fn wait(&self, report: impl Fn()) -> Result<Round, Failure> {
        loop {
            let answer = self.answers.recv_timeout(INTERVAL);
            self.cancel.check()?;
            report();
            match answer {
                Err(RecvTimeoutError::Timeout) => {}
                answer => return answer.map_err(|_| thread_ended()),
            }
        }
    }
}

impl Drop for Rounds {
    fn drop(&mut self) {
        self.control.cancel();
        self.connection.shutdown();
    }
}

fn source_of(item: &DataItem) -> io::Result<Source> {
    // Its owner could have replaced a component by a symlink since the survey.
    let how = OpenHow::new()
        .flags(OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
    let source = match item.path.parent().zip(item.path.file_name()) {
        Some((parent, name)) if item.is_file => {
            Source::file(openat2(AT_FDCWD, parent, how)?, name, &item.path)
        }
        _ if is_layer(item) => {
            Source::new(openat2(AT_FDCWD, &item.path, how)?, &item.path).upper_layer()
        }
        // On the destination it may be a mount point, which holds what is set aside.
        _ => Source::new(openat2(AT_FDCWD, &item.path, how)?, &item.path).exclude(HOLDER.as_ref()),
    };
    Ok(item
        .excluded
        .iter()
        .fold(source, |source, path| source.exclude(path)))
}

/// The answers count the bytes of all rounds.
fn serve(
    sender: &mut Sender<'_>,
    writers: &[Target],
    inbox: &mpsc::Receiver<Order>,
    outbox: &mpsc::Sender<Round>,
) -> Result<(), Failure> {
    let open = || {
        let pids = writers.iter().map(members).collect::<Result<Vec<_>, _>>()?;
        open_files::of_running(&pids.concat()).map_err(system_error("the open files"))
    };
    let (mut last, mut idle) = (Round::default(), Duration::MAX);
    loop {
        let order = match inbox.recv_timeout(idle) {
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            order => order.ok(),
        };
        let round = match &order {
            None | Some(Order::Round | Order::RoundBeforeFreeze) => {
                sender.round(&open()?).map(Some)
            }
            Some(Order::LastRound(captures)) => {
                let mut open = Vec::new();
                for records in captures {
                    open.extend(open_files::of_frozen(&own_tree(records)?));
                }
                sender.last_round(&open).map(Some)
            }
            Some(Order::Verify) => sender.verify().map(|()| None),
        };
        if let Some(mut round) = round.map_err(replication_failure)? {
            match order {
                Some(_) => tracing::info!(?round, "data"),
                None => tracing::debug!(?round, "data"),
            }
            round.bytes_transferred += last.bytes_transferred;
            last = round;
        }
        idle = match order {
            // Memory gets at least half of the link.
            None | Some(Order::Round) => last.duration.max(INTERVAL),
            _ => Duration::MAX,
        };
        if order.is_some() && outbox.send(last.clone()).is_err() {
            return Ok(());
        }
    }
}
