// SPDX-License-Identifier: GPL-2.0
//! Forwarding in `pmigctl status`, `pmigctl ties` and `pmigctl sever`.

use crate::agent::Agent;
use crate::forwarding::forwarder::Forwarder;
use crate::forwarding::inlet;
use crate::forwarding::protocol;
use crate::table::TieTable;
use pmig_host::stored_process::Process;
use pmig_proto::printable;
use pmig_proto::Forwarding;
use pmig_proto::TieReport;
use pmig_resources::ties::forwarding::port::Port;
use pmig_sys::atomic_file::Durability;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs::stat::Stat;
use pmig_sys::sync::lock;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::io;
use std::thread;

/// Returns the name of a workload, and what is forwarded for it.
fn kinds(name: String, has_ports: bool, forwarder: Option<&Process>) -> Vec<String> {
    let inventory = || {
        forwarder
            .map_or(Ok(None), Forwarder::open)?
            .map(|forwarder| forwarder.inventory())
            .transpose()
    };
    let is_idle =
        inventory().is_ok_and(|inventory| inventory.unwrap_or_default().endpoints.is_empty());
    let kinds = [
        has_ports.then_some("listener"),
        (!is_idle).then_some("forwarded-connection"),
    ];
    [name]
        .into_iter()
        .chain(kinds.into_iter().flatten().map(str::to_owned))
        .collect()
}

pub(crate) fn list(table: &TieTable) -> Vec<TieReport> {
    let mut all = Vec::new();
    for outlet in table.forwardings.outlets() {
        let outlet = lock(&outlet);
        let (record, connected) = (outlet.record.clone(), !outlet.is_unreachable);
        drop(outlet);
        let handle = record.workload.handle();
        let pid = match handle_of(table, record.pid) {
            Ok(meant) if meant == handle => record.pid,
            _ => handle,
        };
        let forwarder = record.session.and_then(|session| session.forwarder);
        all.extend(record.plan.is_none().then(|| TieReport {
            pid,
            is_home: true,
            peer: record.destination.host,
            connected,
            ties: kinds(
                record.workload.name,
                !record.ports.is_empty(),
                forwarder.as_ref(),
            ),
        }));
    }
    let inlets = table
        .forwardings
        .inlets()
        .into_iter()
        .filter(|inlet| inlet.is_active);
    all.extend(inlets.map(|inlet| TieReport {
        pid: inlet.forwarder.pid,
        is_home: false,
        peer: inlet.peer,
        connected: inlet.links != 0,
        ties: kinds(inlet.workload.name, false, Some(&inlet.forwarder)),
    }));
    all.retain(|report| report.ties.len() > 1);
    all.sort_by_key(|report| report.pid);
    all
}

/// Returns for each workload with forwarded ports whether a new client would reach its host. It calls each host once.
pub fn probe(agent: &dyn Agent) -> HashMap<String, Forwarding> {
    let (mut health, mut hosts) = (HashMap::new(), HashMap::<_, Vec<String>>::new());
    for outlet in agent
        .ties()
        .iter()
        .flat_map(|table| table.forwardings.outlets())
    {
        let outlet = lock(&outlet);
        let (record, name) = (&outlet.record, outlet.record.workload.name.clone());
        let is_open = |port: &Port| {
            outlet
                .listeners
                .iter()
                .any(|listener| listener.port == *port)
        };
        if let Some(port) = record.ports.iter().find(|port| !is_open(port)) {
            let cause = printable(&format!("this host does not listen on {port}"));
            health.insert(name, Forwarding::Broken(cause));
        } else if !record.ports.is_empty() {
            hosts
                .entry(record.destination.clone())
                .or_default()
                .push(name);
        }
    }
    let shared = std::sync::Mutex::new(&mut health);
    thread::scope(|scope| {
        for (host, names) in &hosts {
            let shared = &shared;
            scope.spawn(move || {
                let state = match protocol::connect(agent, host) {
                    Ok(_) => Forwarding::Works,
                    Err(error) => Forwarding::Broken(printable(&error.to_string())),
                };
                lock(shared).extend(names.iter().map(|name| (name.clone(), state.clone())));
            });
        }
    });
    health
}

/// Returns the handle that `pid` stands for. A workload's former PID does, unless it has been used again.
fn handle_of(table: &TieTable, pid: u32) -> io::Result<u32> {
    let mut handles = BTreeSet::new();
    for outlet in table.forwardings.outlets() {
        let outlet = lock(&outlet);
        if outlet.record.pid == pid {
            handles.insert(outlet.record.workload.handle());
        }
    }
    // After a reboot, a drained job has a PID but no process here.
    let is_of_job = table.records().iter().any(|record| record.pid() == pid);
    let is_unique = handles.len() == 1 && !is_of_job && Stat::read(pid).unless_gone()?.is_none();
    Ok(handles.pop_first().filter(|_| is_unique).unwrap_or(pid))
}

/// Ends what [`list`] shows for `pid`. Returns whether there was anything.
pub(crate) fn sever(table: &TieTable, pid: u32) -> io::Result<bool> {
    let handle = handle_of(table, pid)?;
    let mut is_found = false;
    for outlet in table.forwardings.outlets() {
        let mut outlet = lock(&outlet);
        if outlet.record.workload.handle() != handle || outlet.record.plan.is_some() {
            continue;
        }
        if outlet.lent_to.is_some() {
            return Err(io::Error::other("it is being migrated to this host"));
        }
        is_found = true;
        outlet.give_up_ports()?;
        for client in outlet.waiting.drain(..) {
            client.reject();
        }
        table
            .forwardings
            .save_outlet(&outlet.record, Durability::Full)?;
        let forwarder = outlet
            .record
            .session
            .clone()
            .and_then(|session| session.forwarder);
        drop(outlet);
        if let Some(forwarder) = forwarder.as_ref().map_or(Ok(None), Forwarder::open)? {
            forwarder.sever()?;
        }
    }
    for inlet in table.forwardings.inlets() {
        if inlet.forwarder.pid == pid && inlet.is_active {
            is_found = true;
            inlet::end(table, &inlet)?;
        }
    }
    Ok(is_found)
}
