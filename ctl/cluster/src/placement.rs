// SPDX-License-Identifier: GPL-2.0
//! The one cost function, for `--to-best`, `drain`, `run` and the balancer.
//!
//! A cost is an expected slowdown: a job with a CPU of its own, enough memory and no relay costs about 1.

use serde::Deserialize;
use serde::Serialize;

use crate::offer::Node;
use crate::offer::Offer;
use crate::offer::State;

/// Prefers the emptier of two hosts that both have a free CPU, or plenty of memory.
const SPREAD: f32 = 0.03;

/// The cost of having ties at all. It outweighs [`SPREAD`], so a job stays at home while a CPU is free there.
const TIED: f32 = 0.07;

/// The cost of a host whose memory is full. It rises steeply from about three quarters.
const FULL_MEMORY: f32 = 2.0;

/// What a job needs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Demand {
    /// Its runnable threads.
    pub cpus: f32,
    /// Its resident memory.
    pub memory_bytes: u64,
    /// Its home node, if it has ties or would have them elsewhere.
    pub home: Option<String>,
    /// The slowdown from its relayed traffic, away from home.
    pub relay_cost: f32,
    /// The labels that a host must have.
    pub labels: Vec<String>,
    /// Whether it could stay where it is. It then leaves the destination's memory reserve alone.
    pub is_optional: bool,
    /// The hosts that the source does not trust with it.
    #[serde(skip)]
    pub excluded: Vec<String>,
}

/// The expected slowdown of a job on a host.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cost {
    /// The sum of the others.
    pub total: f32,
    /// From sharing CPUs.
    pub cpu: f32,
    /// From scarce memory.
    pub memory: f32,
    /// From relaying its ties.
    pub ties: f32,
}

/// Returns [`Demand::relay_cost`] for this traffic per second, at 0.5 ms a frame and 50 MB/s.
///
/// A slow relay carries little, so the share of a CPU that the proxy uses is a lower bound. The deputy and both agents do
/// the same work again.
pub fn relay_cost(frames: f32, bytes: f32, proxy_cpu: f32) -> f32 {
    (frames * 0.5e-3 + bytes / 50e6)
        .max(4.0 * proxy_cpu)
        .min(2.0)
}

/// Returns the cost of a job on a host whose `load` and `available` memory include it.
pub(crate) fn cost(node: &Node, demand: &Demand, load: f32, available: u64) -> Cost {
    let Offer {
        cpus,
        memory_bytes,
        pressure,
        ..
    } = node.offer;
    let busy = load / cpus.max(1) as f32;
    let used = (1.0 - available as f32 / memory_bytes.max(1) as f32).max(0.0);
    let cpu = busy.max(1.0) + SPREAD * busy.min(1.0);
    let memory = FULL_MEMORY * used.powi(10) + SPREAD * used + pressure.memory / 100.0;
    let is_away = demand.home.as_ref().is_some_and(|home| *home != node.name);
    let ties = if is_away {
        TIED + demand.relay_cost
    } else {
        0.0
    };
    Cost {
        total: cpu + memory + ties,
        cpu,
        memory,
        ties,
    }
}

/// Returns the cost of adding a job to a host, or why the host cannot take it.
pub fn quote(node: &Node, demand: &Demand) -> Result<Cost, String> {
    let offer = &node.offer;
    let is_owners = offer.state == State::InUse && demand.home.as_ref() == Some(&node.name);
    if offer.state != State::Ready && !is_owners {
        return Err(offer.state.name().to_owned());
    }
    if demand.excluded.contains(&node.name) {
        return Err("[peers] restricts it to other users".to_owned());
    }

    if let Some(label) = demand
        .labels
        .iter()
        .find(|label| !offer.labels.contains(label))
    {
        return Err(format!("no label {label}"));
    }
    // More than its own threshold, or it would soon shed the job again.
    let reserve = if demand.is_optional {
        (offer.min_available_bytes / 2).saturating_mul(3)
    } else {
        0
    };
    match offer
        .available_bytes
        .checked_sub(demand.memory_bytes)
        .filter(|left| *left >= reserve)
    {
        Some(left) => Ok(cost(node, demand, offer.load + demand.cpus, left)),
        None => Err(format!(
            "only {} MiB available",
            offer.available_bytes >> 20
        )),
    }
}

/// Returns the hosts that can take a job, cheapest first.
pub fn rank<'a>(nodes: &'a [Node], demand: &Demand) -> Vec<(&'a Node, Cost)> {
    let mut all: Vec<_> = nodes
        .iter()
        .filter_map(|node| Some((node, quote(node, demand).ok()?)))
        .collect();
    all.sort_by(|one, other| one.1.total.total_cmp(&other.1.total));
    all
}
