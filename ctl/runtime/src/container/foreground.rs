// SPDX-License-Identifier: GPL-2.0
//! What an engine provides so that a client in the foreground [stays attached](crate::lifecycle::attach).

use crate::container::image::ContainerImage;
use crate::container::oci::State;
use serde_json::Value;
use std::io;
use std::io::Read;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::time::SystemTime;

/// The pmigctl subcommand for both ends.
pub const VERB: &str = "container-attach";
/// Part of the name of a deputy container.
pub(crate) const DEPUTY_MARK: &str = "-pmig-deputy-";

/// What an engine does for a client in the foreground.
pub(crate) trait Foreground: Sync {
    /// Returns what `inspect` prints.
    fn inspect(&self, id: &str) -> io::Result<Value>;

    /// Returns whether there is a container `name`, running or not.
    fn exists(&self, name: &str) -> io::Result<bool>;

    fn state(&self, id: &str) -> io::Result<State>;

    /// Returns the PIDs of the clients that may end when the container does.
    fn waiters(&self, container: &ContainerImage, monitor: u32) -> io::Result<Vec<u32>>;

    /// Returns whether there may be such a client.
    fn is_awaited(&self, container: &ContainerImage, monitor: u32) -> io::Result<bool> {
        Ok(!self.waiters(container, monitor)?.is_empty())
    }

    /// Returns whether the engine's API may have clients that do not show what they wait for.
    fn has_api_clients(&self) -> io::Result<bool>;

    /// Returns whether a command other than the health check has started in a container `since` this Unix time.
    fn has_executed(&self, id: &str, since: Duration) -> io::Result<bool>;

    /// Renames a deputy container, disconnects it from its networks, and keeps it from being restarted.
    fn retire(&self, id: &str, name: &str, networks: &[&str]) -> io::Result<()>;

    /// Returns the volumes that [`Engine::remove`](crate::container::engine::Engine::remove) must be told of.
    fn volumes(&self, own: &Value) -> Vec<String>;

    /// Returns the ID of the container that had `previous_id` on its last host.
    fn successor(&self, previous_id: &str) -> io::Result<String>;

    /// Returns a socket that [`Self::read`] gets the container's output from.
    fn attach(&self, id: &str) -> io::Result<OwnedFd>;

    /// Returns a socket for its input, whose end closes its stdin. `output` is that of [`Self::attach`].
    fn input(&self, id: &str, output: &UnixStream) -> io::Result<UnixStream>;

    /// Copies the output to stdout and stderr, until it ends.
    fn read(
        &self,
        socket: &mut dyn Read,
        is_terminal: bool,
        to: [&mut dyn Write; 2],
    ) -> io::Result<()>;

    /// Returns a file that yields JSON for [`Self::status`] when the container has exited.
    fn watch(&self, id: &str) -> io::Result<OwnedFd>;

    fn status(&self, told: &Value) -> Option<i64>;

    fn resize(&self, id: &str, rows: u16, columns: u16) -> io::Result<()>;

    fn kill(&self, id: &str, signal: i32) -> io::Result<()>;
}

/// Unlike [`io::copy`] it never splices, which would hold the lock of a pipe while it waits. conmon takes no larger packets.
pub(crate) fn pass(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = [0; 8 << 10];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(count) => to.write_all(&buffer[..count])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

pub(crate) fn unix_time() -> io::Result<Duration> {
    SystemTime::UNIX_EPOCH.elapsed().map_err(io::Error::other)
}

/// Formats a Unix time for the event filters of both engines.
pub(crate) fn timestamp(time: Duration) -> String {
    format!("{}.{:09}", time.as_secs(), time.subsec_nanos())
}
