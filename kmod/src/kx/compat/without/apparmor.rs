// SPDX-License-Identifier: GPL-2.0
//! Without `CONFIG_SECURITY_APPARMOR`, there are no labels to capture.

use crate::kx::prelude::*;
use crate::kx::task::Task;
use crate::resources::files::Files;
use crate::resources::records::Records;

#[derive(Default)]
pub(crate) struct Labels {}

pub(crate) struct LabelNames;

impl LabelNames {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self)
    }

    pub(crate) fn threads(&mut self, _: &mut Records, _: &[Task]) -> Result {
        Ok(())
    }

    pub(crate) fn files(&mut self, _: &mut Records, _: &Files) -> Result {
        Ok(())
    }

    pub(crate) fn finish(&self, _: &mut Records) -> Result {
        Ok(())
    }
}
