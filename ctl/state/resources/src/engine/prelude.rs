// SPDX-License-Identifier: GPL-2.0
//! The types in the signatures of [`Resource`], for its implementations.

pub(crate) use crate::engine::demands::Demands;
pub(crate) use crate::engine::fdstore::FileRestorer;
pub(crate) use crate::engine::needs::Needs;
pub(crate) use crate::engine::resource::Codec;
pub(crate) use crate::engine::resource::Resource;
pub(crate) use crate::engine::stage::Capture;
pub(crate) use crate::engine::stage::Check;
pub(crate) use crate::engine::stage::Restore;
pub(crate) use crate::engine::stage::Stage;
pub(crate) use crate::engine::stage::Stage::*;
pub(crate) use pmig_host::error::VesselError;
pub(crate) use pmig_host::found::Found;
pub(crate) use pmig_image::capture_mode::CaptureMode;
pub(crate) use pmig_image::error::CaptureError;
pub(crate) use pmig_image::error::ImageError;
pub(crate) use pmig_image::records::Buffer;
pub(crate) use pmig_image::records::ByteCounts;
pub(crate) use pmig_image::tree::Tree;
pub(crate) use pmig_image::user::User;
pub(crate) use pmig_wire::file::FileKind;
pub(crate) use pmig_wire::record::Kind;
pub(crate) use pmig_wire::record::Record;
