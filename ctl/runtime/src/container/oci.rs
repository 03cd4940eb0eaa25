// SPDX-License-Identifier: GPL-2.0
//! The state files of the OCI runtimes crun and runc.

use crate::container::json;
use pmig_host::process_tree;
use pmig_host::view;
use pmig_sys::atomic_file;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use serde_json::Value;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::path::PathBuf;

/// Each runtime with the name of its state file, and the keys of the PID and the start time of the init process in it.
pub(crate) const RUNTIMES: [(&str, &str, [&str; 2]); 2] = [
    ("crun", "status", ["pid", "process-start-time"]),
    (
        "runc",
        "state.json",
        ["init_process_pid", "init_process_start"],
    ),
];
/// The FIFO next to the state file that marks a container as created but not started.
const EXEC_FIFO: &str = "exec.fifo";
const MAX_SIZE: u64 = 16 << 20;

/// The state file of a container.
#[derive(Debug)]
pub struct State {
    path: PathBuf,
    keys: [&'static str; 2],
    value: Value,
}

impl State {
    /// Finds that of the container `id`. `root` is the runtime's `--root`, unless that is the default.
    pub fn find(root: Option<&Path>, id: &str) -> io::Result<Self> {
        for (name, file, keys) in RUNTIMES {
            let root = root.map_or_else(|| Path::new("/run").join(name), Path::to_owned);
            let path = view::on_host(&root.join(id).join(file));
            // That of a user may be a FIFO, or endless.
            let file = File::options()
                .read(true)
                .custom_flags(libc::O_NONBLOCK)
                .open(&path);
            if let Some(file) = file.unless_gone()? {
                let text = io::read_to_string(file.take(MAX_SIZE))?;
                return Ok(Self {
                    path,
                    keys,
                    value: serde_json::from_str(&text)?,
                });
            }
        }
        Err(io::Error::other(
            "no OCI runtime has created this container",
        ))
    }

    /// Makes a created container count as running. Its init process waits for the FIFO for ever.
    pub fn skip_start(&self) -> io::Result<()> {
        fs::remove_file(self.path.with_file_name(EXEC_FIFO))
    }

    /// Returns the inodes of the pipes that it was given as stdin, stdout and stderr; 0 for any other file.
    pub(crate) fn pipes(&self) -> io::Result<[u64; 3]> {
        let own = &self.value["external_descriptors"];
        // crun stores the list as a string.
        let links = own
            .as_str()
            .map_or_else(|| serde_json::from_value(own.clone()), serde_json::from_str);
        let links: [String; 3] = links.map_err(|error| {
            io::Error::other(format!(
                "{}: external_descriptors: {error}",
                self.path.display()
            ))
        })?;
        Ok(links.map(|link| {
            let inode = link
                .strip_prefix("pipe:[")
                .and_then(|rest| rest.strip_suffix(']'));
            inode.and_then(|inode| inode.parse().ok()).unwrap_or(0)
        }))
    }

    /// Returns the directory of its bundle.
    pub(crate) fn bundle(&self) -> io::Result<&str> {
        let mut labels = json::list(&self.value, "/config/labels").iter();
        let of_runc = labels.find_map(|one| one.as_str()?.strip_prefix("bundle="));
        let found = self.value["bundle"].as_str().or(of_runc);
        found.ok_or_else(|| io::Error::other("the OCI runtime names no bundle"))
    }

    /// Returns the PID of the init process.
    pub(crate) fn init(&self) -> io::Result<u32> {
        let pid = self.value[self.keys[0]]
            .as_u64()
            .and_then(|pid| u32::try_from(pid).ok());
        pid.ok_or_else(|| io::Error::other("the OCI runtime names no init process"))
    }

    /// Records `pid` as the init process. Runtimes identify it by its start time, so call this whenever that changes.
    pub(crate) fn set_init(mut self, pid: u32) -> io::Result<()> {
        let start = process_tree::start_time(pid)
            .ok_or_else(|| io::Error::other("the process has exited"))?;
        let [number, time] = self.keys;
        self.value[number] = pid.into();
        self.value[time] = start.into();
        let bytes = serde_json::to_vec(&self.value)?;
        atomic_file::replace(&self.path, &bytes, 0o666, Durability::Volatile).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_runtimes_name_the_pipes_of_a_container() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let links = serde_json::json!(["/dev/null", "pipe:[17]", "pipe:[18]"]);
        for (file, links) in [
            ("state.json", links.clone()),
            ("status", links.to_string().into()),
        ] {
            fs::create_dir(root.path().join(file))?;
            let state = serde_json::json!({ "external_descriptors": links });
            fs::write(root.path().join(file).join(file), state.to_string())?;
            assert_eq!(State::find(Some(root.path()), file)?.pipes()?, [0, 17, 18]);
            fs::write(
                root.path().join(file).join(file),
                r#"{"external_descriptors": "["}"#,
            )?;
            let error = State::find(Some(root.path()), file)?
                .pipes()
                .map(drop)
                .expect_err("refused");
            assert!(
                error.to_string().contains("external_descriptors"),
                "{error}"
            );
        }
        let error = State::find(Some(root.path()), "missing")
            .map(drop)
            .expect_err("refused");
        assert!(error.to_string().contains("no OCI runtime"), "{error}");
        Ok(())
    }
}
