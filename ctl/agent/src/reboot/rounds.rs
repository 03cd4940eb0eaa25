// SPDX-License-Identifier: GPL-2.0

//! Keeps a replica current while the work is saved, in either direction.

use crate::migrate::data::replication_failure;
use crate::migrate::phases::Observer;
use crate::reboot::calls::failed;
use pmig_net::cancel::Cancel;
use pmig_proto::Failure;
use pmig_proto::Progress;
use pmig_replica::Control;
use pmig_replica::Sender;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Duration;

/// Another round would not shorten the pause noticeably.
const SHORT_ROUND: Duration = Duration::from_millis(100);
/// The time between two rounds during the save, and between two progress reports.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs rounds until they stop getting shorter, and then `save` while more follow. `prepare` precedes each round, is told whether
/// `save` has begun, and returns the open files. A round that fails trips `cancel`.
pub(super) fn around<T>(
    (sender, control): (&mut Sender<'_>, &Control),
    mut prepare: impl FnMut(&mut Sender<'_>, bool) -> io::Result<Vec<PathBuf>> + Send,
    (cancel, observer): (&Cancel, Observer<'_>),
    save: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let ((has_converged, convergence), (end, has_ended)) = (mpsc::channel(), mpsc::channel::<()>());
    let mut run = move || {
        let (mut before, mut idle) = (Duration::MAX, Duration::ZERO);
        while has_ended.recv_timeout(idle) == Err(RecvTimeoutError::Timeout) {
            let open = prepare(sender, !idle.is_zero()).map_err(failed)?;
            let round = sender.round(&open).map_err(replication_failure)?;
            tracing::debug!(?round, "the twin's files");
            if idle.is_zero() && (round.duration < SHORT_ROUND || round.duration > before / 4 * 3) {
                idle = INTERVAL;
                let _ = has_converged.send(());
            }
            before = round.duration;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let rounds = scope
            .spawn(move || run().inspect_err(|failure: &Failure| _ = cancel.trip(failure.clone())));
        let converged = loop {
            match convergence.recv_timeout(INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                converged => break converged,
            }
            let now = control.progress();
            // The total is unknown while the hosts list their files.
            if now.bytes_total != 0 {
                observer(Progress::Bytes {
                    done: now.bytes_done,
                    total: now.bytes_total,
                });
            }
        };
        let saved = converged.map(|()| save());
        drop(end);
        let rounds = rounds
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        match saved {
            Ok(saved) => saved.and_then(|saved| rounds.map(|()| saved)),
            Err(ended) => cancel
                .check()
                .and(rounds)
                .and(Err(failed(io::Error::other(ended)))),
        }
    })
}
