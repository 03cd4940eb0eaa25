// SPDX-License-Identifier: GPL-2.0
//! The source side of post-copy: serves pages from the frozen copy of the processes.

use crate::postcopy::receiver::POSTCOPY_CONNECTIONS;
use crate::postcopy::request::ProcessMemory;
use pmig_net::transport::Connection;
use pmig_proto::system_error;
use pmig_proto::Failure;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::sync::mpsc::Sender;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;

/// Serves a destination's page requests. Dropping it closes the connections.
#[derive(Debug)]
pub struct PageServer {
    handles: Vec<Box<dyn Connection>>,
    threads: Vec<JoinHandle<()>>,
    /// Channels that hand the memory to the waiting threads.
    waiting: Vec<Sender<Arc<ProcessMemory>>>,
    sent: Arc<AtomicU64>,
}

impl PageServer {
    /// Opens the connections and spawns the threads, which can be done before the freeze. Requests are answered after
    /// [`PageServer::serve`].
    pub fn new(
        connect: impl Fn() -> Result<Box<dyn Connection>, Failure>,
    ) -> Result<Self, Failure> {
        let mut server = Self {
            handles: Vec::new(),
            threads: Vec::new(),
            waiting: Vec::new(),
            sent: Arc::default(),
        };
        for _ in 0..POSTCOPY_CONNECTIONS {
            let mut connection = connect()?;
            let handle = connection.try_clone();
            server
                .handles
                .push(handle.map_err(system_error("the page connection"))?);
            let ((sender, memory), sent) = (channel(), server.sent.clone());
            server.waiting.push(sender);
            let serve = move || {
                let Ok(memory) = memory.recv() else { return };
                if let Err(error) = memory.serve(connection.as_mut(), &sent) {
                    tracing::warn!(%error, "a post-copy connection failed");
                }
                connection.shutdown();
            };
            let thread = thread::Builder::new().name("pmig-memory".to_owned());
            let thread = thread.spawn(serve).map_err(system_error("a thread"))?;
            server.threads.push(thread);
        }
        Ok(server)
    }

    /// Starts serving from `memory`.
    pub fn serve(mut self, memory: ProcessMemory) -> Self {
        // After the commit a lost connection is replaced, and page faults wait until the loss is noticed.
        for connection in &self.handles {
            if let Err(error) = connection.keep_alive_for(Duration::ZERO) {
                tracing::warn!(%error, "cannot shorten the keepalive of a post-copy connection");
            }
        }
        let memory = Arc::new(memory);
        for thread in self.waiting.drain(..) {
            // The thread cannot exit before it has received this.
            let _ = thread.send(memory.clone());
        }
        self
    }

    /// Returns whether a connection has closed.
    pub fn is_over(&self) -> bool {
        self.threads.iter().any(JoinHandle::is_finished)
    }

    /// Returns the number of bytes sent.
    pub fn bytes(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

impl Drop for PageServer {
    fn drop(&mut self) {
        self.waiting.clear();
        self.handles.iter().for_each(|one| one.shutdown());
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a page server thread panicked");
            }
        }
    }
}
