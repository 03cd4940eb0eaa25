// SPDX-License-Identifier: GPL-2.0
//! The messages between two agents, and between `pmigctl` and its agent. [`pmig_wire::message`] specifies their framing
//! and order.
#![forbid(unsafe_code)]

// Each paragraph is a floor, which imports only from those before it.
mod exit_status;
mod migration_id;
mod options;
mod schema;
mod target;

mod failure;

mod frame;

mod messages;
mod reports;

pub use exit_status::ExitStatus;
pub use failure::listed;
pub use failure::printable;
pub use failure::system_error;
pub use failure::Failure;
pub use failure::FailureCode;
pub use failure::ObstacleReport;
pub use failure::Owner;
pub use failure::Severity;
pub use failure::Side;
pub use failure::Subject;
pub use frame::read_body;
pub use frame::write_body;
pub use frame::Abort;
pub use frame::Answer;
pub use frame::Body;
pub use frame::Frame;
pub use frame::FrameError;
pub use frame::VERSION;
pub use messages::Accounts;
pub use messages::AccountsRequest;
pub use messages::Announcement;
pub use messages::Asker;
pub use messages::Capture;
pub use messages::Commit;
pub use messages::DataPlaced;
pub use messages::DataStaged;
pub use messages::Fetch;
pub use messages::Fetched;
pub use messages::HeadStart;
pub use messages::Hello;
pub use messages::JournalId;
pub use messages::Obstacles;
pub use messages::Offer;
pub use messages::PagesSent;
pub use messages::Ping;
pub use messages::PlaceData;
pub use messages::Precopied;
pub use messages::Prepare;
pub use messages::Prepared;
pub use messages::Purpose;
pub use messages::Query;
pub use messages::Ready;
pub use messages::Released;
pub use messages::Running;
pub use messages::Settled;
pub use messages::StageData;
pub use messages::Supplied;

pub use messages::TimeReply;
pub use messages::TimeRequest;
pub use messages::Wanted;
pub use messages::Welcome;
pub use migration_id::MigrationId;
pub use migration_id::ParseMigrationIdError;
pub use options::HomeMode;
pub use options::SurveyOptions;
pub use reports::ActiveMigration;
pub use reports::CopyMode;
pub use reports::Decision;
pub use reports::Forwarding;
pub use reports::InDoubtMigration;
pub use reports::MigrationReport;
pub use reports::PhaseTime;
pub use reports::Progress;
pub use reports::RelayFailure;
pub use reports::Role;
pub use reports::SessionReport;
pub use reports::StatusReport;
pub use reports::StrategyName;
pub use reports::TieReport;
pub use schema::Schema;
pub use schema::SchemaError;
pub use target::ParseTargetError;
pub use target::Target;
