// SPDX-License-Identifier: GPL-2.0
//! podman containers.

mod archive;
pub mod container;
pub mod created_container;
pub mod image;
pub mod runtime_override;
