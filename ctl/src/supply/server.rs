// SPDX-License-Identifier: GPL-2.0
//! The frozen copy of a process as the source of its memory.

use super::Memory;
use super::LINES;
use crate::agent::system_error;
use crate::proto::Failure;
use crate::transport::Connection;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;

/// Answers a destination that asks for memory. Its connections end when it is dropped.
#[derive(Debug)]
pub struct Server {
    handles: Vec<Box<dyn Connection>>,
    threads: Vec<JoinHandle<()>>,
    /// What the threads wait for before they answer.
    waiting: Vec<Sender<Arc<Memory>>>,
    sent: Arc<AtomicU64>,
}

impl Server {
    /// Makes its connections and threads, for which nobody has to be frozen. It answers from [`Server::serve`] on.
    pub fn new(
        connect: impl Fn() -> Result<Box<dyn Connection>, Failure>,
    ) -> Result<Self, Failure> {
        let mut server = Self {
            handles: Vec::new(),
            threads: Vec::new(),
            waiting: Vec::new(),
            sent: Arc::default(),
        };
        for _ in 0..LINES {
            let mut line = connect()?;
            let handle = line.try_clone();
            server
                .handles
                .push(handle.map_err(system_error("the page connection"))?);
            let ((giver, memory), sent) = (channel(), server.sent.clone());
            server.waiting.push(giver);
            let serve = move || {
                let Ok(memory) = memory.recv() else { return };
                if let Err(error) = memory.serve(line.as_mut(), &sent) {
                    tracing::warn!(%error, "a destination gets no more memory by this connection");
                }
                line.shutdown();
            };
            let thread = thread::Builder::new().name("pmig-memory".to_owned());
            let thread = thread.spawn(serve).map_err(system_error("a thread"))?;
            server.threads.push(thread);
        }
        Ok(server)
    }

    /// Answers from this memory.
    pub fn serve(mut self, memory: Memory) -> Self {
        let memory = Arc::new(memory);
        for thread in self.waiting.drain(..) {
            // It cannot have ended before it has heard this.
            let _ = thread.send(memory.clone());
        }
        self
    }

    /// Whether a connection has ended.
    pub fn is_over(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// How much was sent.
    pub fn bytes(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.waiting.clear();
        self.handles.iter().for_each(|one| one.shutdown());
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a thread that sent memory has come to no end");
            }
        }
    }
}
