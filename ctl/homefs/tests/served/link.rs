// SPDX-License-Identifier: GPL-2.0
//! Stands in for the two agents and their network: copies frames, late or not at all, and counts them.

use crate::lessor;
use crate::lessor::Lessor;
use crate::protocol::NO_REPLY;
use pmig_relay::frame::Frame;
use pmig_relay::frame::Kind;
use pmig_relay::frame::Notice;
use std::io::BufReader;
use std::io::Write;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::mpsc;
use std::sync::Arc;
use std::sync::Condvar;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;
use std::time::Instant;

#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    /// In each direction.
    pub(crate) latency: Duration,
    /// Whether nothing reaches the client.
    pub(crate) is_held: bool,
    /// Whether the server gets a request of a later version for the first one, as one of 0.3.0 does.
    pub(crate) garbles_hello: bool,
    /// The messages of the client, and the bytes of the server.
    pub(crate) requests: usize,
    pub(crate) answered_bytes: usize,
    /// The requests that have an answer.
    pub(crate) round_trips: usize,
    /// What either end has reported.
    pub(crate) failures: Vec<String>,
    /// Whether the server has closed a link.
    pub(crate) is_closed_by_server: bool,
    /// See [`Link::grant_leases`].
    lessor: Option<Lessor>,
    /// The frames for the client, each with when it is due.
    answers: Option<mpsc::Sender<(Instant, Vec<u8>)>>,
}

#[derive(Default)]
pub(crate) struct Link {
    state: Arc<(Mutex<State>, Condvar)>,
    sockets: Mutex<Vec<UnixStream>>,
}

impl Link {
    /// Reads or changes the state.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let result = work(&mut self.state.0.lock().expect("a lock"));
        self.state.1.notify_all();
        result
    }

    /// Leases each directory that is listed again. It must precede the only [`Self::connect`], and may be repeated.
    pub(crate) fn grant_leases(&self) {
        self.with(|state| state.lessor.get_or_insert_default().is_granting = true);
    }

    /// Recalls the leases. Returns a test of whether the client has returned them.
    pub(crate) fn recall_leases(&self) -> impl Fn() -> bool {
        let epoch = |state: &mut State| state.lessor.as_ref().map(|own| own.epoch);
        let before = self.with(|state| {
            let frame = state.lessor.as_mut().expect("leases").recall();
            let answers = state.answers.as_ref().expect("a link");
            answers.send((Instant::now(), frame)).expect("sent");
            epoch(state)
        });
        move || self.with(epoch) != before
    }

    pub(crate) fn cut(&self) {
        for socket in self.sockets.lock().expect("a lock").drain(..) {
            socket.shutdown(Shutdown::Both).expect("shut down");
        }
    }

    /// Returns the new ends of the client and of the server.
    pub(crate) fn connect(&self) -> [UnixStream; 2] {
        let [(client, near), (server, far)] = [(); 2].map(|()| UnixStream::pair().expect("a pair"));
        self.copy(&near, &far, true);
        self.copy(&far, &near, false);
        self.sockets.lock().expect("a lock").extend([near, far]);
        [client, server]
    }

    fn copy(&self, from: &UnixStream, to: &UnixStream, is_request: bool) {
        let [from, mut to] = [from, to].map(|socket| socket.try_clone().expect("a copy"));
        let ((sender, frames), shared) = (mpsc::channel(), self.state.clone());
        if !is_request {
            self.with(|state| state.answers = state.lessor.as_ref().map(|_| sender.clone()));
        }
        thread::spawn(move || {
            let mut from = BufReader::new(from);
            while let Ok(frame) = Frame::read(&mut from) {
                let mut state = shared.0.lock().expect("a lock");
                let mut bytes = match &mut state.lessor {
                    Some(lessor) if is_request => lessor.pass_request(&frame),
                    Some(lessor) => lessor.pass_answer(&frame),
                    None => frame.bytes().to_vec(),
                };
                if let Some(Notice::Failed(text)) = frame.notice() {
                    state.failures.push(text);
                }
                if !is_request {
                    state.answered_bytes += bytes.len();
                } else if frame.kind() == Kind::Message {
                    state.requests += 1;
                    let id = lessor::request(&frame).map(|(id, ..)| id);
                    state.round_trips += usize::from(id.is_some_and(|id| id != NO_REPLY));
                    if std::mem::take(&mut state.garbles_hello) {
                        *bytes.last_mut().expect("a variant") = 0x7f;
                    }
                }
                if sender
                    .send((Instant::now() + state.latency, bytes))
                    .is_err()
                {
                    return;
                }
            }
            shared.0.lock().expect("a lock").is_closed_by_server |= !is_request;
        });
        let shared = self.state.clone();
        thread::spawn(move || {
            for (due, bytes) in frames {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                let state = shared.0.lock().expect("a lock");
                drop(
                    shared
                        .1
                        .wait_while(state, |state| state.is_held && !is_request),
                );
                if to.write_all(&bytes).is_err() {
                    return;
                }
            }
        });
    }
}
