// SPDX-License-Identifier: GPL-2.0
//! Completes the module's records from user space. A survey and a capture are this one sequence.

use crate::host::common::enter;
use crate::host::common::failure;
use crate::host::source::admission::view_of;
use pmig_host::view::NamespaceView;
use pmig_host::view::NamespaceViewGuard;
use pmig_image::capture_mode::CaptureMode;
use pmig_image::tree::Tree;
use pmig_proto::CopyMode;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::SurveyOptions;
use pmig_resources::cpu_origin;
use pmig_resources::inet;
use pmig_resources::mounts::saved_binds;
use pmig_resources::name_services;
use pmig_resources::siblings;
use pmig_resources::unix::in_flight;
use pmig_runtime::container::image::Container;
use pmig_state::capture;
use pmig_sys::kernel::Kernel;

/// The steps in which a survey decides what moves, and a capture follows it.
pub(super) trait Selection {
    /// Returns the module, to take the files that are in flight in unix sockets.
    fn kernel(&mut self) -> Result<&mut dyn Kernel, Failure>;

    /// Takes the ties out of the tree, which has its mounts. Returns whether its files can be inspected.
    fn outside_view(&mut self, tree: &mut Tree) -> Result<bool, Failure>;

    /// Selects its files. The calling thread sees them as the processes do.
    fn in_view(&mut self, tree: &mut Tree) -> Result<(), Failure>;
}

/// The parameters of the sequence.
pub(super) struct Description<'a> {
    pub(super) mode: CaptureMode,
    pub(super) copies: Option<CopyMode>,
    pub(super) options: &'a SurveyOptions,
    pub(super) container: Option<&'a Container>,
    /// See [`crate::plan::Plan::saved_binds`].
    pub(super) saved_binds: &'a [Vec<u8>],
    /// See [`cpu_origin::note::describe`].
    pub(super) may_use_all_cpus: bool,
}

/// The namespaces of the processes, which the calling thread is in until the guard is dropped.
pub(super) type Entered = (Option<NamespaceViewGuard>, Option<NamespaceView>);

impl Description<'_> {
    /// Completes `tree`. Returns `None` if `selection` has ended that early.
    pub(super) fn run(
        &self,
        tree: &mut Tree,
        selection: &mut dyn Selection,
    ) -> Result<Option<Entered>, Failure> {
        let failed = failure(FailureCode::CaptureFailed);
        tree.copied.is_unprivileged = self.options.is_unprivileged && self.options.is_checkpoint;
        tree.installed.is_enabled = !self.options.is_checkpoint;
        siblings::capture::link(tree, self.mode).map_err(&failed)?;
        if !tree.unix_messages.is_empty() {
            in_flight::borrow_in_flight(tree, selection.kernel()?, self.mode).map_err(&failed)?;
        }
        capture::describe_mounts(tree, self.container);
        name_services::capture::disconnect(tree, self.mode).map_err(&failed)?;
        saved_binds::mark(tree, self.saved_binds);
        if !selection.outside_view(tree)? {
            return Ok(None);
        }
        let view = view_of(tree)?;
        let guard = enter(view.as_ref())?;
        selection.in_view(tree)?;
        capture::describe(tree, self.mode, self.copies).map_err(&failed)?;
        cpu_origin::note::describe(tree, self.may_use_all_cpus)
            .map_err(pmig_proto::system_error("the CPU affinity"))?;
        if !self.options.without_view {
            inet::capture::restart_connects(tree);
        }
        Ok(Some((guard, view)))
    }
}
