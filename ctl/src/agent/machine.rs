// SPDX-License-Identifier: GPL-2.0
//! What an agent can do on its host, as traits: the protocol is the same on a real machine and on an imitated one.
//!
//! Undo is by value. A [`Source`] that is dropped lets the process run on; a [`Destination`] that is dropped kills its
//! vessel; after [`Source::commit`] or [`Destination::commit`] neither does, and what is left is a [`Parked`] process that
//! waits for the decision.

use super::Allowance;
use super::Cancel;
use crate::kernel::PageTotals;
use crate::kernel::SessionInfo;
use crate::proto::CopyMode;
use crate::proto::Failure;
use crate::proto::Luggage;
use crate::proto::MigrationId;
use crate::proto::ObstacleReport;
use crate::proto::Role;
use crate::proto::Target;
use crate::supply::Memory;
use crate::supply::Shelf;
use crate::transport::Connection;
use std::fmt;
use std::time::Duration;

/// One host.
pub trait Machine: Send + Sync + fmt::Debug {
    /// Facts about this host, for the other one to compare with its own.
    fn facts(&self) -> Result<Vec<u8>, Failure>;
    /// What the difference between this host, which plays the `role`, and the one with the `facts` forbids. The clocks are
    /// compared as well: the facts have to be fresh.
    fn compare(&self, facts: &[u8], role: Role) -> Result<Vec<ObstacleReport>, Failure>;
    /// What the processes of this host that `records` describe would miss in the CPU of the one with the `facts`.
    fn fit(&self, facts: &[u8], records: &[u8]) -> Result<Vec<ObstacleReport>, Failure>;
    /// Describes running processes, and what goes along.
    fn survey(&self, target: &Target, luggage: &Luggage) -> Result<Survey, Failure>;
    /// What stands against moving the frozen process away that `records` describe.
    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure>;
    /// What stands against the process here that `survey` describes.
    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure>;
    /// Begins to move processes away that `survey` describes. Nothing happens to them yet.
    fn source(
        &self,
        migration: MigrationId,
        target: &Target,
        survey: &Survey,
    ) -> Result<Box<dyn Source>, Failure>;
    /// Makes a vessel for the process that `survey` describes. `container` is what the source says in [`Source::container`].
    fn destination(
        &self,
        migration: MigrationId,
        survey: &[u8],
        clock_offset_ns: i64,
        container: &[u8],
        allowance: &Allowance,
    ) -> Result<Box<dyn Destination>, Failure>;
    /// The sessions of the module.
    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure>;
    /// Takes over a committed session that nobody owns.
    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure>;
    /// The same of one whose processes run and lack memory.
    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn Supply>, Failure>;
}

/// A running process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// PID on its host of the first process; 0 if that is not known.
    pub pid: u32,
    /// Its state: a record stream.
    pub records: Vec<u8>,
    /// What stands against moving it away.
    pub obstacles: Vec<ObstacleReport>,
    /// Bytes that it has in memory, 0 if that is not known.
    pub memory_bytes: u64,
    /// Which of the files that it offers are copied; none if there are no such.
    pub copies: Option<CopyMode>,
    /// The records do not make up processes; those of some that are refused do not.
    pub is_odd: bool,
    /// The user of the source who wants it moved; empty for root.
    pub user: String,
}

/// What has to be sent of a frozen process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Captured {
    /// Its state: a record stream.
    pub records: Vec<u8>,
    /// Bytes of memory that may have to be sent.
    pub memory_bytes: u64,
    /// Bytes of it that stay until it runs on the destination.
    pub later_bytes: u64,
}

/// How memory is sent while the processes run.
pub struct Rounds<'a> {
    /// Where it goes; to the shelf without.
    pub connection: Option<&'a dyn Connection>,
    /// Hears of each round: its number, from 1 on, and how many bytes are sent in it.
    pub begun: &'a dyn Fn(u32, u64),
    /// Whether they are wanted no more.
    pub cancel: &'a Cancel,
    /// How long it may take to freeze them.
    pub deadline: Duration,
    /// They are slowed down if they write to more than is sent.
    pub slows_down: bool,
}

/// A process that is being moved away.
pub trait Source: Send + fmt::Debug {
    /// What the container engine of the destination needs to make the container that it is; nothing if it is none.
    fn container(&self) -> &[u8] {
        &[]
    }
    /// Sends what the destination wants of the files that `survey` offers, while the processes run. Returns the number of
    /// bytes.
    fn send_copies(
        &mut self,
        _survey: &Survey,
        _wanted: &[u8],
        _connection: &dyn Connection,
    ) -> Result<u64, Failure> {
        Ok(0)
    }
    /// Pages go by these connections, side by side. Where one is given later it is the first of them.
    fn use_streams(&mut self, _connections: &[Box<dyn Connection>]) -> Result<(), Failure> {
        Ok(())
    }
    /// Sends memory while the processes run. They are frozen for a moment first. Calls `progress` now and then with what is sent. What they
    /// write to afterwards is sent by [`Source::send_pages`], and all of it if it cannot be noticed.
    fn send_ahead(
        &mut self,
        rounds: &Rounds<'_>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure>;
    /// Memory that is sent before they run on the destination goes there if it can stay away longer.
    fn use_shelf(&mut self, _shelf: Shelf) {}
    /// The destination had no room for that after all: everything is sent later.
    fn forget_ahead(&mut self);
    /// Freezes it.
    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure>;
    /// Describes it, frozen. If more than `least` bytes of memory can stay until it runs on the destination, they do; none do without
    /// that.
    fn capture(&mut self, least: Option<u64>) -> Result<Captured, Failure>;
    /// The memory that stays, to be read as long as the frozen process lives; none if all of it is sent.
    fn memory(&self) -> Result<Option<Memory>, Failure> {
        Ok(None)
    }
    /// Lets it run on, so that it can be frozen once more.
    fn thaw(&mut self) -> Result<(), Failure>;
    /// Takes notice of what the destination wants of the files that were offered with the captured process:
    /// [`Source::send_pages`] sends that too.
    fn want(&mut self, _wanted: &[u8]) -> Result<(), Failure> {
        Ok(())
    }
    /// Sends all pages of the captured process, and the end of the stream. Calls `progress` now and then with what is
    /// sent.
    fn send_pages(
        &mut self,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure>;
    /// Makes the frozen process outlive this agent. From here on it waits for the decision.
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure>;
    /// Lets it run on as if nothing had happened, and says if that failed. Dropping does the same in silence.
    fn abort(self: Box<Self>) -> Result<(), Failure>;
}

/// A process that is being built. It belongs to the thread that has made it, which may see the mounts of the process meanwhile.
pub trait Destination: fmt::Debug {
    /// The PID that it will have on this host.
    fn pid(&self) -> u32;
    /// What will be different here.
    fn notes(&self) -> Vec<String>;
    /// Builds what `captured` describes, as far as it needs no page. Makes a new vessel if the process has changed since
    /// the survey; then [`Destination::pid`] may change too.
    fn build(&mut self, captured: &Captured) -> Result<(), Failure>;
    /// Says what this host lacks of the files that were offered last: by the survey, then with the captured process. Nothing
    /// if it lacks none.
    fn wanted(&mut self) -> Result<Vec<u8>, Failure> {
        Ok(Vec::new())
    }
    /// Receives what was wanted before the freeze. Returns the number of bytes.
    fn receive_copies(&mut self, _connection: &dyn Connection) -> Result<u64, Failure> {
        Ok(0)
    }
    /// Whether there is room for so many bytes of memory that come before the processes are frozen.
    fn has_room(&self, bytes: u64) -> bool;
    /// Memory comes by this way.
    fn use_shelf(&mut self, _shelf: Shelf) {}
    /// Pages come by these connections, side by side. Where one is given later it is the first of them.
    fn use_streams(&mut self, _connections: &[Box<dyn Connection>]) -> Result<(), Failure> {
        Ok(())
    }
    /// Receives memory that comes before the processes are frozen. Returns the number of pages.
    fn receive_ahead(&mut self, connection: &dyn Connection) -> Result<u64, Failure>;
    /// Makes, while the processes still run, what it takes to bring them memory afterwards.
    fn expect_lack(&mut self) {}
    /// Lets the processes run before their pre-copied pages are in place.
    fn allow_deferral(&mut self) {}

    /// Whether it will run before it has all its memory.
    fn is_supplied(&self) -> bool {
        false
    }
    /// Another connection to the source that such memory may be asked for on.
    fn connect(&mut self, _connection: Box<dyn Connection>) {}
    /// Receives the pages, until their stream ends.
    fn receive_pages(&mut self, connection: &dyn Connection) -> Result<PageTotals, Failure>;
    /// Does what needs the pages, and parks the process as it was on the source.
    fn finish(&mut self) -> Result<(), Failure>;
    /// Makes the parked process outlive this agent. From here on it waits for the decision.
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure>;
}

/// Brings memory to processes of this host that run already. Dropping it before the end lets them wait for the next agent.
pub trait Supply: Send + Sync + fmt::Debug {
    /// Another connection to the source that pages may be asked for on.
    fn connect(&self, connection: Box<dyn Connection>);
    /// Waits until nothing is missing, and says whether that was in time.
    fn wait(&self, limit: Duration) -> bool;
    /// Bytes that are missing.
    fn missing(&self) -> u64;
}

/// A parked process that outlives its agent. Dropping it changes nothing.
pub trait Parked: Send + fmt::Debug {
    /// Its PID on this host.
    fn pid(&self) -> u32;
    /// Lets it run. Returns when it began to, in nanoseconds of `CLOCK_REALTIME`. If this fails, nothing of it runs.
    fn thaw(&mut self) -> Result<i64, Failure>;
    /// Kills it.
    fn kill(&mut self) -> Result<(), Failure>;
    /// What brings it the memory that it lacks, when it runs.
    fn supply(self: Box<Self>) -> Option<Box<dyn Supply>> {
        None
    }
    /// The memory of a frozen process.
    fn memory(&self) -> Result<Memory, Failure>;
}
