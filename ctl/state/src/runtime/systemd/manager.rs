// SPDX-License-Identifier: GPL-2.0
//! Queries the systemd system manager or a user manager.

use crate::runtime::systemd::service::word;
use crate::runtime::systemd::service::Properties;
use pmig_sys::command::run;
use std::io;

/// An instance of systemd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Manager {
    System,
    /// `systemd --user` of this UID.
    User(u32),
}

impl Manager {
    /// Queries properties of a unit, or of the manager if `name` is `None`.
    pub(crate) fn properties(self, name: Option<&str>, wanted: &str) -> io::Result<Properties> {
        Ok(parse(&self.show(name.as_slice(), wanted)?))
    }

    /// Queries properties of several units, in the order of `names`.
    pub(crate) fn properties_of_each(
        self,
        names: &[&str],
        wanted: &str,
    ) -> io::Result<Vec<Properties>> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        // Every unit has an ID, so none of the paragraphs is empty.
        let text = self.show(names, &format!("Id,{wanted}"))?;
        Ok(text.split("\n\n").map(parse).collect())
    }

    /// Returns whether the manager is shutting down, and so starts no units.
    pub(crate) fn is_stopping(self) -> io::Result<bool> {
        let state = self.properties(None, "SystemState")?;
        Ok(word(&state, "SystemState") == "stopping")
    }

    fn show(self, names: &[&str], wanted: &str) -> io::Result<String> {
        let systemctl = match self {
            Self::System => "systemctl".to_owned(),
            // The socket is in a directory that the user controls, so connect without root privileges.
            Self::User(uid) => format!(
                "setpriv --reuid={uid} --regid=65534 --clear-groups \
                 env -i XDG_RUNTIME_DIR=/run/user/{uid} systemctl --user"
            ),
        };
        let wanted = format!("--property={wanted}");
        let mut words: Vec<&str> = systemctl.split(' ').collect();
        words.extend(["show", &wanted, "--"]);
        words.extend(names);
        run(&words)
    }
}

/// Reads the `NAME=VALUE` lines of `systemctl show`.
pub(crate) fn parse(text: &str) -> Properties {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}
