// SPDX-License-Identifier: GPL-2.0
//! Image records of socket options.

/// A socket option that differs from the default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OptionValue {
    /// `SOL_SOCKET`, `IPPROTO_TCP` …
    pub level: u32,
    /// `SO_REUSEADDR`, `TCP_NODELAY` …
    pub name: u32,
    /// The value as `getsockopt` returns it.
    pub value: Vec<u8>,
}

impl OptionValue {
    /// Returns whether it has this level and name.
    pub fn is(&self, level: i32, name: i32) -> bool {
        (self.level, self.name) == (level as u32, name as u32)
    }
}
