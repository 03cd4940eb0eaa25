// SPDX-License-Identifier: GPL-2.0
//! The released traits of a machine. They are frozen: the agent's own are in `machine.rs`.
//!
//! Rollback is by drop. Dropping a [`Source`] resumes the process, and dropping a [`Destination`] kills its vessel.
//! [`Source::commit`] and [`Destination::commit`] turn them into a [`Parked`] process, which waits for the decision
//! even if dropped.

use crate::policy::Allowance;
use crate::process::Process;
use crate::released::types::Builtin;
use crate::released::types::Captured;
use crate::released::types::Rounds;
use crate::released::types::Survey;
use crate::tie_table::table::TieTable;
use pmig_checkpoint::format::Description;
use pmig_checkpoint::reader::Checkpoint;
use pmig_checkpoint::writer::Writer;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrateExtras;
use pmig_proto::MigrateOptions;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Role;
use pmig_proto::Target;
use pmig_runtime::container::transfer::Parts;
use pmig_state::compat::facts::HostFacts;
use pmig_state::memory::page_store::PageStore;
use pmig_state::memory::postcopy::receiver::PostcopyTransfer;
use pmig_state::memory::postcopy::request::ProcessMemory;
use pmig_state::resources::private_copies::transfer::Ask;
use pmig_state::user::User;
use pmig_sys::kernel::PageTotals;
use pmig_sys::kernel::SessionInfo;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

fn no_checkpoints<T>() -> Result<T, Failure> {
    Err(Failure::new(
        FailureCode::SystemError,
        "this machine takes no checkpoints",
    ))
}

/// One host.
pub trait Machine: Send + Sync + fmt::Debug {
    /// Lets the agent bypass the adapters for pmig's own machines.
    #[doc(hidden)]
    fn builtin(&self) -> Option<Builtin> {
        None
    }
    /// Returns this host's encoded facts, for the peer to compare with its own.
    fn facts(&self) -> Result<Vec<u8>, Failure>;
    /// Returns the obstacles that arise from differences between this host, in `role`, and the peer with `facts`. The
    /// clocks are compared too, so the facts must be fresh.
    fn compare(&self, facts: &[u8], role: Role) -> Result<Vec<ObstacleReport>, Failure>;
    /// Returns the obstacles for CPU features that the local processes in `records` use and the peer with `facts`
    /// lacks.
    fn fit(&self, facts: &[u8], records: &[u8]) -> Result<Vec<ObstacleReport>, Failure>;
    /// Surveys running processes, and the files and addresses that move with them.
    fn survey(&self, target: &Target, extras: &MigrateExtras) -> Result<Survey, Failure>;
    /// Returns the PIDs of the trees that must move together with `target`, itself among them; none if it is alone. The first
    /// brings what they share.
    fn group(&self, _target: &Target) -> Result<Vec<u32>, Failure> {
        Ok(Vec::new())
    }
    /// [`Machine::survey`] with other than the default options.
    fn survey_with(
        &self,
        target: &Target,
        extras: &MigrateExtras,
        _options: &MigrateOptions,
    ) -> Result<Survey, Failure> {
        self.survey(target, extras)
    }
    /// Returns the source's obstacles to the frozen processes in `records`.
    fn admit(&self, records: &[u8]) -> Result<Vec<ObstacleReport>, Failure>;
    /// Returns the destination's obstacles to the processes in `survey`.
    fn receive(&self, survey: &Survey) -> Result<Vec<ObstacleReport>, Failure>;
    /// Begins an outgoing migration of the processes in `survey`, without touching them yet.
    fn source(
        &self,
        migration: MigrationId,
        target: &Target,
        survey: &Survey,
    ) -> Result<Box<dyn Source>, Failure>;
    /// [`Machine::source`] for a checkpoint that `user` gets to see, and with which the processes end if it `stops`.
    fn source_to_save(
        &self,
        _id: MigrationId,
        _target: &Target,
        _survey: &Survey,
        _user: Option<&User>,
        _stops: bool,
    ) -> Result<Box<dyn Source>, Failure> {
        no_checkpoints()
    }
    /// Returns the facts that a checkpoint keeps of this host.
    fn saved_facts(&self) -> Result<HostFacts, Failure> {
        HostFacts::from_bytes(&self.facts()?)
            .map_err(|error| Failure::new(FailureCode::SystemError, error.to_string()))
    }

    /// Identifies a process for stored records.
    fn identify(&self, pid: u32) -> io::Result<Process> {
        Process::of(pid)
    }

    /// Returns the agent's state directory, if it has one.
    fn state_directory(&self) -> Option<&Path> {
        None
    }
    /// Creates the vessels for the processes in `survey`. `container` is the source's [`Source::container`].
    fn destination(
        &self,
        migration: MigrationId,
        survey: &[u8],
        clock_offset_ns: i64,
        container: &[u8],
        allowance: &Allowance,
    ) -> Result<Box<dyn Destination>, Failure>;
    /// Like [`Machine::destination`], for a container whose image the source may send.
    fn destination_from(
        &self,
        migration: MigrationId,
        survey: &[u8],
        clock_offset_ns: i64,
        container: Parts<'_>,
        allowance: &Allowance,
    ) -> Result<Box<dyn Destination>, Failure> {
        self.destination(
            migration,
            survey,
            clock_offset_ns,
            container.archive,
            allowance,
        )
    }
    /// Returns this host's relays, if it can have any.
    fn ties(&self) -> Option<Arc<TieTable>> {
        None
    }
    /// Returns the module's sessions.
    fn sessions(&self) -> Result<Vec<SessionInfo>, Failure>;
    /// Adopts a committed session that has no owner.
    fn adopt(&self, session: &SessionInfo) -> Result<Box<dyn Parked>, Failure>;
    /// Adopts a session that is in post-copy and has no owner.
    fn resume(&self, session: &SessionInfo) -> Result<Box<dyn PostcopyTransfer>, Failure>;
}

/// The processes of an outgoing migration.
pub trait Source: Send + fmt::Debug {
    /// Returns the archive from which the destination's container engine creates the container; empty if this is no
    /// container.
    fn container(&self) -> &[u8] {
        &[]
    }
    /// Returns the next bytes of the container's image or root file system; none at their end.
    fn read_image(&mut self) -> Result<Vec<u8>, Failure> {
        Err(Failure::new(
            FailureCode::ProtocolError,
            "the peer asks for the image of what is no container",
        ))
    }
    /// Returns notes on what has lengthened the pause.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// Sets the options with which the processes were surveyed.
    fn use_options(&mut self, _options: &MigrateOptions) {}
    /// Sets the destination's agent.
    fn goes_to(&mut self, _destination: &PeerAddress) {}

    /// Directs pre-copy by orders, which the destination understands.
    fn use_orders(&mut self) {}
    /// Waits for the preparations that have run beside those of the destination.
    fn finish_preparing(&mut self) -> Result<(), Failure> {
        Ok(())
    }
    /// Sends the `wanted` blocks of the files in `survey` while the processes run. Returns the number of bytes.
    fn send_copies(
        &mut self,
        _survey: &Survey,
        _wanted: &[u8],
        _connection: &dyn Connection,
    ) -> Result<u64, Failure> {
        Ok(0)
    }
    /// Sets the parallel page streams. The connection passed to later calls is the first of them.
    fn use_streams(&mut self, _connections: &[Box<dyn Connection>]) -> Result<(), Failure> {
        Ok(())
    }
    /// Pre-copies memory, after a brief freeze to start dirty tracking. Calls `progress` periodically with the totals.
    /// [`Source::send_pages`] sends the pages dirtied afterwards, or all pages if they cannot be tracked.
    fn send_ahead(
        &mut self,
        rounds: &Rounds<'_>,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure>;
    /// Sends pre-copied and post-copy pages to this page store instead of the destination.
    fn use_shelf(&mut self, _page_store: PageStore) {}
    /// Forgets the pre-copied pages, for which the destination had no room after all: all memory is sent again.
    fn forget_ahead(&mut self);
    /// Freezes the processes.
    fn freeze(&mut self, deadline: Duration) -> Result<(), Failure>;
    /// Captures the frozen processes. Memory is left for post-copy if more than `least` bytes qualify, and never if
    /// `least` is `None`.
    fn capture(&mut self, least: Option<u64>) -> Result<Captured, Failure>;
    /// Returns the memory left for post-copy, readable while the frozen processes live; `None` if there is none.
    fn memory(&self) -> Result<Option<ProcessMemory>, Failure> {
        Ok(None)
    }
    /// Thaws the processes. They can be frozen again.
    fn thaw(&mut self) -> Result<(), Failure>;
    /// Records which blocks of the files offered at the capture the destination needs. [`Source::send_pages`] sends
    /// them too.
    fn want(&mut self, _wanted: &[u8]) -> Result<(), Failure> {
        Ok(())
    }
    /// Sends all pages of the captured processes and the end-of-stream marker. Calls `progress` periodically with the
    /// totals.
    fn send_pages(
        &mut self,
        connection: &dyn Connection,
        progress: &mut dyn FnMut(PageTotals),
    ) -> Result<PageTotals, Failure>;
    /// [`Source::send_ahead`] for a checkpoint, with the offered files.
    fn save_ahead(
        &mut self,
        _rounds: &Rounds<'_>,
        _writer: &mut Writer,
        _progress: &mut dyn FnMut(PageTotals),
    ) -> Result<(), Failure> {
        no_checkpoints()
    }
    /// [`Source::send_pages`] for a checkpoint. Returns its description, without the summary.
    fn save(&mut self, _writer: &mut Writer) -> Result<Description, Failure> {
        no_checkpoints()
    }
    /// Makes the frozen processes outlive this agent. From here on they wait for the decision.
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure>;
    /// Resumes the processes unchanged. Dropping does the same, but cannot report an error.
    fn abort(self: Box<Self>) -> Result<(), Failure>;
}

/// The processes of an incoming migration, while they are restored. Not `Send`: the creating thread may be in their
/// mount namespace.
pub trait Destination: fmt::Debug {
    /// Returns the PID that the first process will have on this host.
    fn pid(&self) -> u32;
    /// Sets the source's agent, which is the home node of ties that are new.
    fn comes_from(&mut self, _source: &PeerAddress) {}

    /// Begins to connect to the home node for the directories that it serves. Follows [`Self::comes_from`].
    fn reach_home(&mut self) -> Result<(), Failure> {
        Ok(())
    }
    /// Waits for that connection, which must not add to the downtime.
    fn wait_for_home(&mut self) -> Result<(), Failure> {
        Ok(())
    }
    /// Opens the files that need not wait for the freeze. Follows [`Self::reach_home`].
    fn preopen(&mut self) -> Result<(), Failure> {
        Ok(())
    }
    /// Returns notes on what will be different here.
    fn notes(&self) -> Vec<String>;
    /// Restores the part of `captured` that needs no pages. Creates new vessels if the processes have changed since the
    /// survey, in which case [`Destination::pid`] may change too.
    fn build(&mut self, captured: &Captured) -> Result<(), Failure>;
    /// Fetches the private copies that the surveyed processes need.
    fn fetch_private_copies(&mut self, _ask: Ask<'_>) -> Result<(), Failure> {
        Ok(())
    }

    /// [`Destination::build`] after that. Fetches those that they have come to need since.
    fn build_with(&mut self, captured: &Captured, _ask: Ask<'_>) -> Result<(), Failure> {
        self.build(captured)
    }

    /// Returns the blocks that this host needs of the files offered last: first by the survey, then by the capture.
    /// Empty if it needs none.
    fn wanted(&mut self) -> Result<Vec<u8>, Failure> {
        Ok(Vec::new())
    }
    /// Receives the file blocks requested before the freeze. Returns the number of bytes.
    fn receive_copies(&mut self, _connection: &dyn Connection) -> Result<u64, Failure> {
        Ok(0)
    }
    /// Expects the source to direct pre-copy by orders.
    fn use_orders(&mut self) {}
    /// Returns whether there is room for `bytes` of pre-copied memory.
    fn has_room(&self, bytes: u64) -> bool;
    /// Loads the `sent_ahead` pages from this checkpoint, after the thaw.
    fn use_checkpoint(&mut self, _checkpoint: Arc<Checkpoint>) {}
    /// Reads memory from this page store.
    fn use_shelf(&mut self, _page_store: PageStore) {}
    /// Sets the parallel page streams. The connection passed to later calls is the first of them.
    fn use_streams(&mut self, _connections: &[Box<dyn Connection>]) -> Result<(), Failure> {
        Ok(())
    }
    /// Receives pre-copied memory. Returns the number of pages.
    fn receive_ahead(&mut self, connection: &dyn Connection) -> Result<u64, Failure>;
    /// Builds what it can from the survey, if no memory is pre-copied. [`Self::receive_ahead`] does so itself.
    fn prebuild(&mut self) {}
    /// Sets up post-copy in advance, while the processes still run on the source.
    fn expect_lack(&mut self) {}
    /// Lets the processes resume before their pre-copied pages are installed.
    fn allow_deferral(&mut self) {}

    /// Returns whether the processes will need post-copy from the source.
    fn is_supplied(&self) -> bool {
        false
    }
    /// Adds a connection to the source for post-copy page requests.
    fn connect(&mut self, _connection: Box<dyn Connection>) {}
    /// Receives pages until the end of the stream.
    fn receive_pages(&mut self, connection: &dyn Connection) -> Result<PageTotals, Failure>;
    /// Restores the state that depends on the pages, and parks the processes as they were on the source.
    fn finish(&mut self) -> Result<(), Failure>;
    /// Makes the parked processes outlive this agent. From here on they wait for the decision.
    fn commit(self: Box<Self>) -> Result<Box<dyn Parked>, Failure>;
}

/// A parked process that outlives its agent. Dropping it changes nothing.
pub trait Parked: Send + fmt::Debug {
    /// Returns its PID on this host.
    fn pid(&self) -> u32;
    /// Thaws it. Returns the time of the thaw, in nanoseconds of `CLOCK_REALTIME`. On failure none of its threads runs.
    fn thaw(&mut self) -> Result<i64, Failure>;
    /// Kills it.
    fn kill(&mut self) -> Result<(), Failure>;
    /// Returns a note on what [`Self::kill`] could not remove.
    fn remains(&self) -> Option<ObstacleReport> {
        None
    }
    /// Returns its post-copy transfer, if it has missing pages after the thaw.
    fn supply(self: Box<Self>) -> Option<Box<dyn PostcopyTransfer>> {
        None
    }
    /// Opens the memory of the frozen process.
    fn memory(&self) -> Result<ProcessMemory, Failure>;
}
