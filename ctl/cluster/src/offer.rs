// SPDX-License-Identifier: GPL-2.0
//! What a host tells the others about itself.

use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use serde::Serialize;

/// [`Offer::load`] is the mean over this time.
pub const LOAD_WINDOW: Duration = Duration::from_secs(1);

/// Whether a host takes processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// It does.
    #[default]
    Ready,
    /// It is drained.
    Drained,
    /// Its agent is shutting down.
    Stopping,
    /// It is a workstation whose owner is using it.
    InUse,
    /// Its configuration file is invalid.
    BadConfig,
    /// It has left, or does not answer.
    Down,
    /// It is a member, but has not sent an offer to this host yet.
    Unknown,
}

impl State {
    /// Returns the stable name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Drained => "drained",
            Self::Stopping => "stopping",
            Self::InUse => "in-use",
            Self::BadConfig => "bad-config",
            Self::Down => "down",
            Self::Unknown => "unknown",
        }
    }
}

/// Pressure stall information (PSI): `some avg10`, in percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the files of /proc/pressure")]
pub struct Pressure {
    pub cpu: f32,
    pub memory: f32,
    pub io: f32,
}

/// The resources of a host. It ends each packet, where earlier releases ignore appended fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Offer {
    /// Whether it takes processes.
    pub state: State,
    /// As `uname -r`.
    pub kernel: String,
    /// The CPU features in which current models differ. Admission compares all.
    pub cpu_features: Vec<String>,
    /// Online CPUs.
    pub cpus: u32,
    /// Runnable threads, including those of jobs that have a reservation.
    pub load: f32,
    /// `MemTotal`.
    pub memory_bytes: u64,
    /// `MemAvailable`, less the reservations.
    pub available_bytes: u64,
    /// With less available memory, the host sheds processes.
    pub min_available_bytes: u64,
    /// How long its tasks stall.
    pub pressure: Pressure,
    /// From its configuration.
    pub labels: Vec<String>,
}

pub(crate) fn is_printable(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Offer {
    /// Returns whether it is safe to compute with and to print.
    pub(crate) fn is_valid(&self) -> bool {
        let Pressure { cpu, memory, io } = self.pressure;
        let mut words = self
            .labels
            .iter()
            .chain(&self.cpu_features)
            .chain([&self.kernel]);
        [self.load, cpu, memory, io]
            .iter()
            .all(|number| (0.0..1e9).contains(number))
            && words.all(|word| is_printable(word))
    }
}

/// A member, as one host sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Node {
    /// The name in its certificate.
    #[serde(rename = "node")]
    pub name: String,
    /// Where its agent listens.
    pub address: SocketAddr,
    /// Whether it is the host that sees it.
    pub is_local: bool,
    /// Its last offer.
    pub offer: Offer,
    /// The age of that offer.
    pub age_ms: Option<u64>,
}
