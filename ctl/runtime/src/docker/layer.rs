// SPDX-License-Identifier: GPL-2.0
//! Finds the writable layer of a container, with the graph driver `overlay2` or the containerd image store.

use crate::container::json;
use crate::container::json::text;
use crate::docker::shim;
use pmig_sys::command;
use pmig_sys::procfs::mountinfo;
use pmig_sys::procfs::names;
use pmig_sys::setns;
use serde_json::Value;
use std::io;
use std::path::PathBuf;

const GRAPH_DRIVER: &str = "overlay2";
const SNAPSHOTTER: &str = "overlayfs";

/// Returns whether a container, or the daemon, has a storage driver whose layers are known.
pub(super) fn is_supported(inspected: &Value) -> bool {
    [GRAPH_DRIVER, SNAPSHOTTER].contains(&text(inspected, "/Driver"))
}

/// Returns the directory below which the daemon with this `info` creates writable layers.
pub(super) fn root(info: &Value) -> io::Result<PathBuf> {
    if info["Driver"] != SNAPSHOTTER {
        return Ok(PathBuf::from(text(info, "/DockerRootDir")).join(GRAPH_DRIVER));
    }
    let (address, _) = setns::outside(shim::containerd)?;
    let filter = format!("type==io.containerd.snapshotter.v1,id=={SNAPSHOTTER}");
    let plugin = command::run(&[
        "ctr",
        "--address",
        &address,
        "plugins",
        "list",
        "--detailed",
        &filter,
    ])?;
    let mut exports = plugin.lines().map(str::trim);
    exports
        .find_map(|line| Some(line.strip_prefix("root")?.trim().into()))
        .ok_or_else(|| io::Error::other("containerd names no directory for its snapshots"))
}

fn upper_in<'a>(mut options: impl Iterator<Item = &'a str>) -> io::Result<&'a str> {
    let upper = options.find_map(|option| option.strip_prefix("upperdir="));
    upper
        .filter(|path| path.starts_with('/'))
        .ok_or_else(|| io::Error::other("the container has no upper layer"))
}

/// Returns the upper directory of a container, which need not run. Docker does not report that of a snapshot.
pub(super) fn upper(container: &Value) -> io::Result<PathBuf> {
    if container["Driver"] != SNAPSHOTTER {
        return Ok(text(container, "/GraphDriver/Data/UpperDir").into());
    }
    let (address, _) = setns::outside(shim::containerd)?;
    // It only prints a mount(8) command.
    let mount = command::run(&[
        "ctr",
        "--address",
        &address,
        "--namespace",
        shim::NAMESPACE,
        "snapshots",
        "--snapshotter",
        SNAPSHOTTER,
        "mounts",
        "/",
        text(container, "/Id"),
    ])?;
    let (_, options) = mount.trim().split_once(" -o ").unwrap_or_default();
    upper_in(options.split(',')).map(PathBuf::from)
}

/// Like [`upper`] for a running container, and fast enough for a freeze.
pub(super) fn mounted_upper(container: &Value) -> io::Result<PathBuf> {
    if container["Driver"] != SNAPSHOTTER {
        return upper(container);
    }
    let mounts = mountinfo::of(&json::number(container, "/State/Pid").to_string())?;
    let root = mounts.iter().filter(|mount| mount.point == b"/");
    upper_in(
        root.flat_map(|mount| &mount.file_system_options)
            .map(String::as_str),
    )
    .map(names::unescape_path)
}
