// SPDX-License-Identifier: GPL-2.0
//! Starts the threads of the relays.

use crate::agent::Agent;
use crate::calls;
use crate::forwarding::outlet;
use crate::home;
use crate::homefs;
use crate::record::End;
use crate::remote;
use crate::table::TieTable;
use crate::tmp_archive;
use pmig_core::obstacle::destination::HOME_UNREACHABLE;
use pmig_host::found::Found;
use pmig_image::homefs::HomefsImage;
use pmig_image::ties::TiesImage;
use pmig_net::transport::address::PeerAddress;
use pmig_proto::MigrationId;
use pmig_proto::ObstacleReport;
use pmig_proto::Purpose;
use pmig_proto::Role;
use pmig_relay::spec::Origin;
use std::sync::Arc;
use std::thread;
use std::thread::JoinHandle;
use std::time::Duration;

/// The pause before a thread is created again.
const SPAWN_PAUSE: Duration = Duration::from_secs(1);

/// Gives each relay its thread, until the table is closed. Then waits for those of the deputies.
pub fn serve(agent: &Arc<dyn Agent>, table: &Arc<TieTable>) {
    let mut deputies: Vec<JoinHandle<()>> = Vec::new();
    let forwarding = agent.clone();
    match thread::Builder::new()
        .name("outlets".into())
        .spawn(move || outlet::serve(&forwarding))
    {
        Ok(thread) => deputies.push(thread),
        Err(error) => table.failures.report(
            MigrationId::HIDDEN,
            0,
            &format!("nothing is forwarded until the agent is restarted: {error}"),
        ),
    }
    tmp_archive::restore_all(table);
    while let Some((record, callers)) = table.next_unserved() {
        deputies.retain(|thread| !thread.is_finished());
        let key = record.key();
        let run = {
            let (agent, table) = (agent.clone(), table.clone());
            move || match record.end {
                End::Deputy { .. } => home::serve(agent.as_ref(), &table, &record, &callers),
                End::FileServer { .. } => homefs::serve(agent.as_ref(), &table, &record, &callers),
                End::Proxy { .. } | End::FileClient { .. } => {
                    remote::serve(&agent, &table, &record)
                }
            }
        };
        match thread::Builder::new().name("tie".into()).spawn(run) {
            Ok(thread) => deputies.extend((key.1 == Role::Source).then_some(thread)),
            Err(error) => {
                tracing::error!(%error, "cannot serve a relay; will retry");
                table.requeue(key);
                thread::sleep(SPAWN_PAUSE);
            }
        }
    }
    table.forwardings.wake();
    deputies.into_iter().for_each(|thread| drop(thread.join()));
    tmp_archive::save_all(table);
}

/// Returns an obstacle if this host cannot reach the home node of the processes in `records`, which come from `source`.
pub fn home_unreachable(
    agent: &dyn Agent,
    records: &[u8],
    source: &PeerAddress,
) -> Option<ObstacleReport> {
    // A drained home node is not needed.
    let state = TiesImage::among(records).map(|image| image.state);
    let state = state.filter(|state| !state.is_severed && !state.is_drained);
    let of_relay = state.map(|state| state.origin.map(|origin| (origin.host, origin.port)));
    let mut homes: Vec<_> = of_relay
        .into_iter()
        .chain(HomefsImage::among(records).map(|image| image.home))
        .collect();
    homes.dedup();
    let fails = |home: Option<(String, u16)>| {
        let (host, port) = home.unwrap_or_else(|| (source.host.clone(), source.port));
        let origin = Origin {
            host,
            port,
            migration: MigrationId::HIDDEN,
            epoch: 0,
        };
        (port != 0).then(|| calls::call(agent, &origin, Purpose::Status).err())?
    };
    let failure = homes.into_iter().find_map(fails)?;
    Some(Found::new(&HOME_UNREACHABLE, failure.message).report())
}
