// SPDX-License-Identifier: GPL-2.0
//! Compatibility with the release at commit ffbccd0: its files, messages, JSON output and public Rust paths.
//!
//! That release wrote everything in `golden/`; see the README there. If a test here fails, fix the code, not the file.
#![allow(deprecated)]

mod behaviour;
mod config;
mod golden;
mod history;
mod journal;
mod messages;
mod paths;
mod samples;
mod trust;
mod undo_log;
mod verbs;
