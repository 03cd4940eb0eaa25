// SPDX-License-Identifier: GPL-2.0
//! Receives the file data and the pages of frozen processes.

use crate::host::common::failure;
use crate::host::destination::build_error;
use crate::host::destination::receive_error;
use crate::host::destination::HostDestination;
use crate::host::streams::Streams;
use pmig_host::error::VesselError;
use pmig_memory::page_store::PageStore;
use pmig_memory::postcopy::missing_pages::MissingPages;
use pmig_memory::postcopy::receiver::PostcopyReceiver;
use pmig_memory::postcopy::receiver::PostcopyTransfer;
use pmig_memory::precopy::receive::PrecopiedPages;
use pmig_memory::staging::mappings;
use pmig_net::transport::Connection;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_state::restorer::tree_restorer::TreeRestorer;
use pmig_sys::kernel::PageTotals;
use pmig_wire::PAGE_SIZE;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

impl HostDestination {
    /// Starts a thread for each page stream.
    pub(crate) fn open_streams(
        &mut self,
        connections: &[Box<dyn Connection>],
    ) -> Result<(), Failure> {
        self.streams = Streams::new(connections, || self.machine.open_outside())?;
        Ok(())
    }

    /// Returns whether the processes will need post-copy from the source.
    pub(crate) fn needs_postcopy(&self) -> bool {
        let mut images = self.tree.processes.iter();
        images.any(|image| !image.left_behind.is_empty())
    }

    /// Adds a connection for post-copy page requests.
    pub(crate) fn connect(&mut self, connection: Box<dyn Connection>) {
        if let Some(postcopy_receiver) = &self.postcopy_receiver {
            postcopy_receiver.connect(connection);
        }
    }

    /// See [`crate::machine::Destination::transfer`].
    pub(super) fn receive_frozen(
        &mut self,
        connection: &dyn Connection,
    ) -> Result<PageTotals, Failure> {
        let failed = failure(FailureCode::RestoreFailed);
        let mut totals = PageTotals::default();
        let mut stream = connection
            .try_clone()
            .map_err(pmig_proto::system_error("the page connection"))?;
        let restorer = &mut self.vessels.restorer;
        totals.bytes = restorer
            .receive_contents(&self.tree, &mut stream)
            .map_err(|error| receive_error(error.errno(), error))?;
        if let Some(page_store) = self.page_store.take() {
            let taken = self.take_from(&page_store);
            self.ahead = Arc::new(taken.map_err(failure(FailureCode::StoreUnavailable))?);
        }
        // Without pre-copy the link is the limit, and pages should start to flow at once.
        let fill = match self.may_defer || self.vessels.restorer.staged().vessels.is_none() {
            true => TreeRestorer::fill,
            false => TreeRestorer::fill_in_parallel,
        };
        while let Some(index) = fill(&mut self.vessels.restorer, &self.tree).map_err(&failed)? {
            self.receive_process(index, &mut totals)?;
            self.vessels
                .restorer
                .filled(&self.tree)
                .map_err(build_error)?;
            self.vessels.register_new()?;
        }
        totals.add(self.streams.wait()?);
        if let Some(vessels) = &self.vessels.restorer.staged().vessels {
            vessels.retire();
        }
        Ok(totals)
    }

    /// Has the process at `index`, which has its mappings, receive its pages or register for post-copy.
    fn receive_process(&mut self, index: usize, totals: &mut PageTotals) -> Result<(), Failure> {
        let failed = failure(FailureCode::RestoreFailed);
        let postcopy_failed = pmig_proto::system_error("userfaultfd");
        let (most, ahead) = (self.allowance.memory() / PAGE_SIZE, self.ahead.clone());
        let pid = self.vessels.restorer.pid(index).unwrap_or(0);
        let (kernel, session) = (&mut self.vessels.kernel, self.vessels.session);
        let Some(image) = self.tree.processes.get(index) else {
            return Err(failed(VesselError::Incomplete(
                pmig_wire::record::Kind::Process,
            )));
        };
        let mut missing_pages = MissingPages::with_deferral(&self.tree, index, self.may_defer);
        if let Some(staged) = self.vessels.restorer.staged_mappings(index) {
            missing_pages.forget_staged(&mappings::stored(staged, image));
        }
        if !missing_pages.is_empty() {
            // Pages installed now would fault in whole huge pages, covering the missing pages too.
            self.vessels
                .restorer
                .hold_huge_pages(index)
                .map_err(&failed)?;
        }
        if !missing_pages.before.is_empty() {
            let mut receive =
                |from: &UnixStream| kernel.receive_pages(session, pid, from.as_fd(), most);
            let given = ahead.give(image.host_pid(), &missing_pages.before, &mut receive);
            given.map_err(&failed)??;
        }
        self.streams
            .begin(move |stream| stream.receive((session, pid), most));
        // Otherwise the process receives its pages while the next ones are built.
        if !missing_pages.is_empty() || self.vessels.restorer.is_maker(index) {
            totals.add(self.streams.wait()?);
        }
        if !missing_pages.is_empty() {
            let postcopy_receiver = match &self.postcopy_receiver {
                Some(postcopy_receiver) => postcopy_receiver,
                None => {
                    let new = self
                        .spare
                        .take()
                        .map_or_else(|| PostcopyReceiver::new(ahead.clone()), Ok);
                    self.postcopy_receiver
                        .insert(new.map_err(&postcopy_failed)?)
                }
            };
            let add = |supply| postcopy_receiver.add(supply, image.host_pid(), &missing_pages);
            let added = self.vessels.restorer.supply_to(&self.tree, index, add);
            added.map_err(&failed)?.map_err(&postcopy_failed)?;
        }
        Ok(())
    }

    /// Returns the memory that the source has written to the page store.
    fn take_from(&self, page_store: &PageStore) -> io::Result<PrecopiedPages> {
        let images = self.tree.processes.iter();
        let mut all = Vec::new();
        for image in images {
            all.extend(page_store.take(image.host_pid(), &image.sent_ahead)?);
        }
        Ok(PrecopiedPages::of(all))
    }
}
