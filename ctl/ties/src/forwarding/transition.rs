// SPDX-License-Identifier: GPL-2.0
//! What the commit of a migration does to forwarding. Once it is decided, a failure is reported and changes nothing.

use crate::forwarding::forwarder::Forwarder;
use crate::forwarding::inlet;
use crate::forwarding_table::listener;
use crate::forwarding_table::listener::Listener;
use crate::forwarding_table::Inlet;
use crate::forwarding_table::Outlet;
use crate::forwarding_table::OutletRecord;
use crate::forwarding_table::Session;
use crate::record::Key;
use crate::table::TieTable;
use pmig_proto::MigrationId;
use pmig_proto::Role;
use pmig_relay::channel;
use pmig_relay::spec::Endpoint;
use pmig_resources::ties::forwarding::capture::ForwardingPlan;
use pmig_resources::ties::forwarding::port::Port;
use pmig_resources::ties::forwarding::transplant::transplant;
use pmig_sys::atomic_file::Durability;
use pmig_sys::net;
use pmig_sys::process::copy_descriptor;
use pmig_sys::sync::lock;
use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The record of a departure, on disk since before the freeze. It is removed on drop.
#[derive(Debug)]
pub struct Intent {
    table: Arc<TieTable>,
    record: Option<OutletRecord>,
}

impl Intent {
    /// Records that this host is to forward `ports`. If the workload stays, the records of its switchover end that.
    pub fn write(
        table: Arc<TieTable>,
        mut record: OutletRecord,
        ports: Vec<Port>,
    ) -> io::Result<Self> {
        // It may have connections at the freeze, which a crash of this host must end.
        record.session = Some(Session {
            id: record.id,
            forwarder: None,
        });
        (record.ports, record.plan) = (ports, Some(ForwardingPlan::default()));
        let saved = table.forwardings.save_outlet(&record, Durability::Full);
        let record = Some(record);
        saved.and(Ok(Self { table, record }))
    }
}

impl Drop for Intent {
    fn drop(&mut self) {
        if let Some(record) = &self.record {
            self.table.forwardings.unlink_outlet(record.id);
        }
    }
}

/// On the source, before the module commits.
pub fn depart(
    table: &TieTable,
    mut record: OutletRecord,
    plan: ForwardingPlan,
    mut intent: Option<Intent>,
) -> io::Result<()> {
    record.session = (!plan.connections.is_empty()).then_some(Session {
        id: record.id,
        forwarder: None,
    });
    record.ports.clone_from(&plan.ports);
    record.plan = Some(plan);
    // This host may crash before the release, and must forward after its boot.
    let intended = intent.as_ref().and_then(|own| own.record.as_ref());
    let saved = match intended.is_some_and(|intended| intended.ports == record.ports) {
        true => table.forwardings.save_frozen(&record),
        false => table.forwardings.save_outlet(&record, Durability::Full),
    };
    // Its thread saves it again, and reports a failure.
    if record.session.is_some() {
        saved?;
    }
    intent.iter_mut().for_each(|own| own.record = None);
    table.forwardings.add_outlet(record.into());
    Ok(())
}

/// After the copy on this host was thawed, or was never committed.
pub(crate) fn after_thaw(table: &TieTable, (migration, role): Key) {
    if role == Role::Source {
        return table.forwardings.remove_outlet(migration);
    }
    end_loans(table, migration, Outlet::give_up_ports);
    if let Some(inlet) = table.forwardings.inlet(migration)
        && let Err(error) = table.forwardings.save_inlet(Inlet {
            is_active: true,
            ..inlet.clone()
        })
    {
        inlet::report(table, &inlet, &error.to_string());
    }
}

/// Before the copy on this host is killed: the source takes its sockets.
pub(crate) fn before_kill(table: &TieTable, (migration, role): Key) {
    let Some(outlet) = table
        .forwardings
        .outlet(migration)
        .filter(|_| role == Role::Source)
    else {
        return;
    };
    let mut outlet = lock(&outlet);
    let is_first_attempt = outlet.taken.is_empty() && outlet.listeners.is_empty();
    if let Some(plan) = outlet.record.plan.clone().filter(|_| is_first_attempt)
        && let Err(error) = take_sockets(table, &mut outlet, plan)
    {
        outlet.record.report(
            &table.failures,
            format!("cannot take over its sockets: {error}"),
        );
    }
}

fn take_sockets(table: &TieTable, outlet: &mut Outlet, plan: ForwardingPlan) -> io::Result<()> {
    let connections = plan
        .connections
        .iter()
        .map(|(_, holder)| copy_descriptor(*holder));
    outlet.taken = connections.collect::<io::Result<_>>()?;
    let translated: HashMap<_, _> = plan.translated.into_iter().collect();
    for ((_, holder), socket) in plan.connections.iter().zip(&mut outlet.taken) {
        match translated
            .get(holder)
            .map(|outside| transplant(socket.as_fd(), *outside))
        {
            Some(Ok(Some(new))) => *socket = new,
            Some(Err(error)) => {
                outlet.record.report(
                    &table.failures,
                    format!("a connection of the container is reset: {error}"),
                );
                // In repair mode it would send no reset.
                let reset =
                    listener::resume(socket.as_fd()).and_then(|()| net::disconnect(socket.as_fd()));
                if let Err(error) = reset {
                    outlet
                        .record
                        .report(&table.failures, format!("cannot reset it: {error}"));
                }
            }
            Some(Ok(None)) | None => {}
        }
    }
    for planned in plan.listeners {
        let inode = plan
            .ports
            .contains(&planned.port)
            .then(|| planned.port.inode());
        outlet.listeners.push(Listener {
            socket: copy_descriptor(planned.holder)?,
            inode: inode.transpose()?.flatten(),
            port: planned.port,
            migrated: planned.migrated,
            is_adopted: false,
        });
    }
    Ok(())
}

/// After the copy on this host was killed, or was never committed.
pub(crate) fn after_kill(table: &TieTable, (migration, role): Key) {
    if role == Role::Destination {
        return abort_arrival(table, migration);
    }
    let Some(outlet) = table.forwardings.outlet(migration) else {
        return;
    };
    let mut outlet = lock(&outlet);
    let sockets = std::mem::take(&mut outlet.taken);
    if let Some(plan) = outlet
        .record
        .plan
        .take()
        .filter(|plan| !plan.connections.is_empty())
        && let Err(error) = relay(table, &mut outlet.record, plan, &sockets)
    {
        sockets.iter().for_each(channel::reset);
        outlet.record.report(
            &table.failures,
            format!("the connections that stayed on this host are lost: {error}"),
        );
    }
    table.forwardings.wake();
}

fn relay(
    table: &TieTable,
    record: &mut OutletRecord,
    plan: ForwardingPlan,
    sockets: &[OwnedFd],
) -> io::Result<()> {
    if sockets.is_empty() {
        return Err(io::Error::other("the agent has not taken them over"));
    }
    let connections = plan
        .connections
        .into_iter()
        .map(|(connection, _)| connection);
    let connections: Vec<_> = connections.zip(sockets.iter().map(AsFd::as_fd)).collect();
    for (connection, socket) in &connections {
        if matches!(connection.spec.endpoint, Endpoint::Tcp(_)) {
            listener::resume(*socket)?;
        }
    }
    let forwarder = Forwarder::start(table, record.id, true)?;
    forwarder
        .relay(connections)
        .or_else(|error| forwarder.sever().and(Err(error)))?;
    record.session = Some(Session {
        id: record.id,
        forwarder: Some(forwarder.process),
    });
    Ok(())
}

/// Ends the forwarder that `migration` has started here, and takes back the ports that it has borrowed.
fn abort_arrival(table: &TieTable, migration: MigrationId) {
    if let Some(inlet) = table.forwardings.inlet(migration)
        && let Err(error) = pmig_sys::setns::outside(|| inlet::end(table, &inlet))
    {
        inlet::report(table, &inlet, &format!("cannot end the forwarder: {error}"));
    }
    end_loans(table, migration, |outlet| {
        for listener in &mut outlet.listeners {
            listener.is_adopted = false;
        }
        Ok(())
    });
}

/// Takes back each outlet that is lent to `migration`, and passes it to `settle`.
fn end_loans(table: &TieTable, migration: MigrationId, settle: fn(&mut Outlet) -> io::Result<()>) {
    for outlet in table.forwardings.outlets() {
        let mut outlet = lock(&outlet);
        if outlet.lent_to == Some(migration) {
            outlet.lent_to = None;
            if let Err(error) = settle(&mut outlet) {
                outlet.record.report(&table.failures, error);
            }
        }
    }
}

/// Settles what the previous agent has left, except for the migrations that are `parked`.
pub(crate) fn recover(
    table: &TieTable,
    parked: &[Key],
    has_run: impl Fn(MigrationId) -> bool,
) -> io::Result<()> {
    let was_shut_down = table.forwardings.take_shutdown()?;
    for outlet in table.forwardings.outlets() {
        let arrivals = parked.iter().filter(|(_, role)| *role == Role::Destination);
        lock(&outlet).awaited = arrivals.copied().collect();
        let key = (lock(&outlet).record.id, Role::Source);
        // If the workload has stayed, the switchover's records end the outlet.
        if !parked.contains(&key) {
            lock(&outlet).is_interrupted = !was_shut_down;
            after_kill(table, key);
        }
    }
    for inlet in table.forwardings.inlets() {
        let key = (inlet.session, Role::Destination);
        if inlet.forwarder.has_ended()? {
            table.forwardings.remove_inlet(inlet.session);
        } else if !inlet.is_active && !parked.contains(&key) {
            match has_run(inlet.session) {
                true => after_thaw(table, key),
                false => after_kill(table, key),
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::inotify::AddWatchFlags;
    use nix::sys::inotify::InitFlags;
    use nix::sys::inotify::Inotify;
    use pmig_host::workload::Workload;
    use pmig_net::transport::address::PeerAddress;

    /// inotify has no event for `fsync()`, but nothing else opens the directory.
    #[test]
    fn the_record_of_a_departure_is_synced() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let table = TieTable::load(&state.path().join("ties"));
        let directory = state.path().join("forwarding");
        std::fs::create_dir(&directory)?;
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        inotify.add_watch(
            &directory,
            AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_OPEN,
        )?;
        let record = OutletRecord {
            id: MigrationId::from_bytes([1; 16]),
            workload: (&Workload::default()).into(),
            pid: 0,
            destination: PeerAddress {
                host: "new".into(),
                port: 1,
            },
            ports: Vec::new(),
            plan: None,
            session: None,
        };
        depart(&table, record, ForwardingPlan::default(), None)?;
        let events = Vec::from_iter(inotify.read_events()?.iter().map(|event| event.mask));
        let expected = [
            AddWatchFlags::IN_MOVED_TO,
            AddWatchFlags::IN_OPEN | AddWatchFlags::IN_ISDIR,
        ];
        assert!(events.ends_with(&expected), "{events:?}");
        Ok(())
    }

    /// A crash of the host may leave a file that was not synced empty or torn.
    #[test]
    fn the_next_agent_has_the_frozen_record_or_else_the_intent() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let load = || Arc::new(TieTable::load(&state.path().join("ties")));
        let id = MigrationId::from_bytes([1; 16]);
        let destination = PeerAddress {
            host: "new".into(),
            port: 1,
        };
        let record =
            |pid| OutletRecord::new(id, (&Workload::default()).into(), pid, destination.clone());
        let ports = |number| {
            vec![Port::Tcp {
                address: ([0; 4], number).into(),
                is_v6_only: false,
            }]
        };
        let found = || {
            let record = lock(&*load().forwardings.outlet(id)?).record.clone();
            Some((record.pid, record.ports))
        };
        drop(Intent::write(load(), record(1), ports(80))?);
        assert_eq!(found(), None);

        let directory = state.path().join("forwarding");
        for (frozen, after_crash) in [(80, 1), (81, 2)] {
            let table = load();
            let intent = Intent::write(table.clone(), record(1), ports(80))?;
            let plan = ForwardingPlan {
                ports: ports(frozen),
                ..ForwardingPlan::default()
            };
            depart(&table, record(2), plan, Some(intent))?;
            assert_eq!(found(), Some((2, ports(frozen))));
            for left in ["", "{"] {
                std::fs::write(directory.join(format!("{id}.frozen")), left)?;
                assert_eq!(found(), Some((after_crash, ports(frozen))));
            }
            after_thaw(&table, (id, Role::Source));
            assert_eq!(directory.read_dir()?.count(), 0);
        }
        Ok(())
    }
}
