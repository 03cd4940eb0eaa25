// SPDX-License-Identifier: GPL-2.0
//! What earlier releases have stored and promised: their files, names and JSON output.
//!
//! Release 0.2.0 wrote everything in `golden/`, and each later one its `golden-VERSION/`, which the module of that name tests; see the
//! READMEs there. If a test here fails, fix the code, not the file.

mod config;
mod covers;
mod facts;
mod golden;
mod history;
mod journal;
mod names;
mod samples;
mod trust;
mod undo_log;
mod v0_17;
mod v0_3;
mod v0_4;
mod verbs;
