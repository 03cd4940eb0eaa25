// SPDX-License-Identifier: GPL-2.0

//! The server's record that its work is in a twin, and what keeps the server out of the twin's way meanwhile.

use crate::reboot::record::mapped;
use pmig_net::transport::address::PeerAddress;
use pmig_net::transport::address::DEFAULT_PORT;
use pmig_proto::Failure;
use pmig_proto::FailureCode;
use pmig_proto::MigrationId;
use pmig_resources::ties::forwarding::port::Port;
use pmig_runtime::systemd::fence::Fence;
use pmig_runtime::systemd::fence::FENCES;
use pmig_sys::atomic_file::sync_directory;
use pmig_sys::atomic_file::Durability;
use pmig_sys::kernel::netlink::Netlink;
use pmig_sys::kernel::Device;
use pmig_sys::procfs;
use pmig_sys::stored;
use pmig_sys::stored::Stored;
use pmig_twin::bounce;
use pmig_twin::host_ports;
use pmig_twin::links::Link;
use pmig_twin::merge::Merge;
use pmig_twin::merge::Step;
use pmig_twin::store::mac_beside;
use pmig_twin::store::Server;
use serde::Deserialize;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;
use std::time::UNIX_EPOCH;

/// The units of the boot test for it.
const FILE: &str = "/var/lib/pmig/away.json";
/// Runs [`pass_packets_on`].
pub(super) const BOUNCE_UNIT: &str = "pmig-away.service";
/// Brings the work home, and tries again until it is.
pub(super) const RETURN_UNIT: &str = "pmig-return.service";
const PORT_RANGE: &str = "net/ipv4/ip_local_port_range";
/// Has the value of [`PORT_RANGE`] that this boot has set.
const OWN_PORT_RANGE: &str = "/run/pmig/port-range";
const GUARDED: &str = "/run/pmig/away-guarded";

/// How far the work is. See [`super::calls`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Stage {
    /// It is this host's, running or saved.
    Home,
    Away,
    /// With the steps of the merge for each tree.
    Staged(Vec<Vec<Step>>),
    Back(Vec<Vec<Step>>),
}

/// The record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Away {
    pub(super) trip: MigrationId,
    /// The spare, as the administrator has named it.
    pub spare: String,
    /// The numeric address of its agent. The name server may be among the work.
    pub(super) address: String,
    pub(super) stage: Stage,
    /// When the work's files were complete, in nanoseconds of `CLOCK_REALTIME`.
    pub(super) departed_ns: i64,
    pub(super) server: Server,
    /// The units besides the saved work that must not run on both hosts: timers, sockets and container engines.
    pub(super) paused: Vec<String>,
    /// Where this host's own programs have reached the work.
    pub(super) listeners: Vec<Port>,
    pub(super) accepted: Vec<String>,
    pub(super) keeps_twin: bool,
    /// Whether the work stays away until a recall, and not only until the next boot.
    pub(super) is_drain: bool,
    /// Whether the twin has said that it runs the work.
    pub(super) has_arrived: bool,
    /// Whether it has gone down since, so that the processes of the departure have ended.
    pub(super) has_restarted: bool,
    /// Whether the work has come back, and has not been offered to the twin since.
    pub(super) has_returned: bool,
}

impl Stored for Away {}

impl Away {
    pub(super) fn read() -> io::Result<Option<Self>> {
        Self::load(FILE.as_ref())
    }

    /// Returns the record, if the twin has the work or may have it.
    pub fn current() -> io::Result<Option<Self>> {
        Ok(Self::read()?.filter(|away| away.stage != Stage::Home))
    }

    /// Returns whether [`RETURN_UNIT`] is to end a trip. That of a drain lasts until the recall, once the work has arrived.
    pub fn is_due() -> io::Result<bool> {
        let lasts = |away: &Self| away.is_drain && away.has_arrived && away.stage == Stage::Away;
        Ok(Self::read()?.is_some_and(|away| !lasts(&away)))
    }

    /// Returns how long ago the work has left, in whole seconds.
    pub fn age(&self) -> Duration {
        let departure = Duration::from_nanos(self.departed_ns.unsigned_abs());
        Duration::from_secs(
            UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .saturating_sub(departure)
                .as_secs(),
        )
    }

    /// Returns the fault of a trip that has ended without deleting its twin.
    pub(super) fn leftover(&self, cause: impl std::fmt::Display) -> String {
        format!(
            "{} still has the twin's files in /var/lib/pmig/twins: {cause}",
            self.spare
        )
    }

    pub(super) fn peer(&self) -> Result<PeerAddress, Failure> {
        PeerAddress::parse(&self.address, DEFAULT_PORT)
            .map_err(|error| Failure::new(FailureCode::UnknownHost, error.to_string()))
    }

    /// Opens the trees that the twin can have written.
    pub(super) fn merges(&self) -> io::Result<Vec<Merge>> {
        let all = &self.server.file_systems;
        all.writable()
            .map(|tree| Ok(Merge::of_marked(tree, self.trip)?.within(all)))
            .collect()
    }

    pub(super) fn advance(&mut self, stage: Stage) -> io::Result<()> {
        self.stage = stage;
        self.store(FILE.as_ref(), Durability::Full)
    }

    pub(super) fn with_fences(&self, change: impl Fn(&Fence) -> io::Result<()>) -> io::Result<()> {
        let mut fences = self
            .paused
            .iter()
            .map(|unit| Fence::new(Path::new(FENCES), unit));
        fences.try_for_each(|fence| change(&fence?))
    }

    /// Keeps this host from using the twin's ports, and from answering for them. [`super::boot::release`] ends the latter.
    pub(super) fn yield_ports(&self) -> io::Result<()> {
        let range = procfs::path::sysctl(PORT_RANGE);
        if !Path::new(OWN_PORT_RANGE).try_exists()? {
            fs::create_dir_all("/run/pmig")?;
            fs::write(OWN_PORT_RANGE, fs::read(&range)?)?;
        }
        let ports = host_ports::EPHEMERAL;
        fs::write(range, format!("{} {}", ports.start(), ports.end()))?;
        let addresses = Vec::from_iter(self.server.links.iter().flat_map(Link::locals).map(mapped));
        let discarded = Netlink
            .open()
            .and_then(|mut kernel| kernel.guard(&addresses, &self.server.ports.others(), true));
        discarded.map_err(io::Error::other)?;
        fs::write(GUARDED, "")
    }

    /// Returns whether [`Self::yield_ports`] has succeeded in this boot.
    pub(super) fn has_guard() -> io::Result<bool> {
        Path::new(GUARDED).try_exists()
    }

    /// Gives this host its own range of ports again.
    pub(super) fn reclaim_ports() -> io::Result<()> {
        if Path::new(OWN_PORT_RANGE).try_exists()? {
            fs::write(procfs::path::sysctl(PORT_RANGE), fs::read(OWN_PORT_RANGE)?)?;
        }
        stored::remove(GUARDED.as_ref())?;
        stored::remove(OWN_PORT_RANGE.as_ref()).map(drop)
    }

    /// Removes it with its fences and staging directories.
    pub(super) fn forget(&self) -> io::Result<()> {
        self.server
            .file_systems
            .writable()
            .try_for_each(Merge::unmark)?;
        self.with_fences(Fence::remove)?;
        stored::remove(FILE.as_ref())?;
        sync_directory(FILE.as_ref())
    }
}

/// Passes the work's packets on to the twin. It returns at once if the work is not away.
pub fn pass_packets_on(ready: impl FnOnce()) -> io::Result<()> {
    let Some(Away { server, .. }) = Away::current()? else {
        ready();
        return Ok(());
    };
    let mut twin = BTreeMap::new();
    for link in &server.links {
        twin.extend(link.locals().map(|address| (address, mac_beside(link.mac))));
    }
    let _table = (!Away::has_guard()?)
        .then(|| bounce::discard_without_module(twin.keys().copied(), &server.ports))
        .transpose()?;
    bounce::run(&twin, &server.ports, ready)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_twin::store;

    #[test]
    fn the_records_of_a_trip_of_version_1_open() -> io::Result<()> {
        let golden =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/released/golden-0.18.0/reboot");
        let away = Away::load(&golden.join("away.json"))?.expect("a record");
        let twin = store::Record::load(&golden.join("twin.json"))?.expect("a record");
        assert_eq!(
            (&away.stage, twin.stage),
            (&Stage::Home, store::Stage::Declined)
        );
        assert_eq!((away.trip, &away.server), (twin.trip, &twin.server));
        assert!(away.server.work.contains(&"tick.timer".to_owned()));
        assert_eq!(away.server.file_systems.hidden, [Path::new("/pmig")]);
        Ok(())
    }
}
