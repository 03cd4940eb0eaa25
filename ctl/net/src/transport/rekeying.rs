// SPDX-License-Identifier: GPL-2.0
//! A kTLS connection whose reads and writes perform key updates.

use crate::transport::ktls_keys::TrafficKeys;
use crate::transport::Connection;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

/// One handle of such a connection.
#[derive(Debug)]
pub(crate) struct Rekeying {
    inner: Box<dyn Connection>,
    keys: Arc<TrafficKeys>,
}

impl Rekeying {
    pub(crate) fn new(inner: Box<dyn Connection>, keys: TrafficKeys) -> Self {
        let keys = Arc::new(keys);
        Self { inner, keys }
    }
}

impl Read for Rekeying {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.keys.read(self.inner.as_mut(), buffer)
    }
}

impl Write for Rekeying {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.keys.write(self.inner.as_mut(), buffer)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl Connection for Rekeying {
    fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.inner.set_read_timeout(timeout)
    }

    fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        self.inner.set_write_timeout(timeout)
    }

    fn wait_for_ever(&self) -> io::Result<()> {
        self.inner.wait_for_ever()
    }

    fn keep_alive_for(&self, silence: Duration) -> io::Result<()> {
        self.inner.keep_alive_for(silence)
    }

    fn try_clone(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(Self {
            inner: self.inner.try_clone()?,
            keys: self.keys.clone(),
        }))
    }

    fn shutdown(&self) {
        self.inner.shutdown();
    }

    fn peer(&self) -> String {
        self.inner.peer()
    }

    fn identity(&self) -> String {
        self.inner.identity()
    }

    fn identify(&mut self, name: String) {
        self.inner.identify(name);
    }

    fn renews_keys(&self) -> bool {
        true
    }

    fn socket(&self) -> BorrowedFd<'_> {
        self.inner.socket()
    }
}
