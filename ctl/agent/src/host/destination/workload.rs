// SPDX-License-Identifier: GPL-2.0
//! The destination's admission checks for a workload's packages, surroundings and data.

use crate::host::machine::HostMachine;
use crate::machine::Machine;
use crate::survey::Survey;
use pmig_discovery::surroundings;
use pmig_host::found::Found;
use pmig_host::surroundings::Surroundings;
use pmig_image::data;
use pmig_image::inet::address_of;
use pmig_image::tree::Tree;
use pmig_runtime::lifecycle;
use pmig_switchover::Workloads;
use pmig_wire::inet::property::OWN_PORT;
use std::io;
use std::net::IpAddr;

/// Returns the refusals for missing packages, which explain all other obstacles.
pub(super) fn missing_packages(tree: &Tree) -> io::Result<Vec<Found>> {
    data::workload(tree).map_or(Ok(Vec::new()), surroundings::missing_packages)
}

/// Returns the refusals for what it would notice of this host.
pub(super) fn check_surroundings(machine: &HostMachine, tree: &Tree) -> io::Result<Vec<Found>> {
    let Some(workload) = data::workload(tree).filter(|own| own.surroundings.is_some()) else {
        return Ok(Vec::new());
    };
    let mut workload = workload.clone();
    if let Some(source) = &mut workload.surroundings {
        drop_client_ports(source, tree);
    }
    surroundings::compare(&workload, &moving_addresses(tree), &machine.inhabitants()?)
}

/// Returns the risks for the ports of a job, and for the surroundings of a container that its user moves.
pub(super) fn check_job(
    machine: &HostMachine,
    survey: &Survey,
    tree: &Tree,
) -> io::Result<Vec<Found>> {
    if survey.ports.is_empty() {
        return Ok(Vec::new());
    }
    let mut source: Surroundings = serde_json::from_slice(&survey.ports)?;
    drop_client_ports(&mut source, tree);
    let name = tree.container.as_ref().map(lifecycle::data::workload_name);
    let inhabitants = match source.peers.is_empty() {
        true => Default::default(),
        false => machine.inhabitants()?,
    };
    surroundings::compare_job(
        (name.unwrap_or_default(), &source),
        &moving_addresses(tree),
        survey.user.is_empty(),
        &inhabitants,
    )
}

/// Drops the UDP ports that the kernel has chosen: no client knows them. Only the module can tell those.
fn drop_client_ports(source: &mut Surroundings, tree: &Tree) {
    let is_automatic = |port: u16| {
        tree.inet_sockets.iter().any(|socket| {
            socket.kind() == libc::SOCK_DGRAM as u32
                && socket.own().port() == port
                && !socket.has(OWN_PORT)
        })
    };
    source
        .ports
        .retain(|port| port.protocol != "udp" || !is_automatic(port.address.port()));
}

fn moving_addresses(tree: &Tree) -> Vec<IpAddr> {
    let moving = tree.addresses.iter();
    moving
        .map(|moved| address_of(moved.family.get(), moved.address))
        .collect()
}

/// Returns the obstacles to its data. The engine of a container must be there.
pub(super) fn check_data(machine: &HostMachine, tree: &Tree) -> io::Result<Vec<Found>> {
    let Some(mut workload) = data::workload(tree).filter(|own| !own.is_in_place).cloned() else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    if let Some(image) = &tree.container {
        // The note makes the source offer the container again, without that item.
        if lifecycle::data::archived_root(image)?.is_some() {
            lifecycle::data::archive_root(&mut workload, &mut found);
        }
        lifecycle::data::relocate(image, &mut workload)?;
    }
    let state = machine
        .state_directory()
        .ok_or_else(|| io::Error::other("this agent has no state directory"))?;
    found.extend(pmig_discovery::missing_mounts(&workload)?);
    found.extend(Workloads::new(state).check(&workload)?);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::inet::InetSocketImage;
    use pmig_wire::inet::InetSocket;
    use std::net::UdpSocket;
    use zerocopy::FromZeros;

    #[test]
    #[ignore = "needs root"]
    fn a_high_udp_port_is_compared_if_the_program_has_chosen_it() -> io::Result<()> {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        let address = socket.local_addr()?;
        for (flags, expected) in [(OWN_PORT, true), (0, false)] {
            let mut record = InetSocket::new_zeroed();
            record.family.set(libc::AF_INET as u32);
            record.protocol.set(libc::IPPROTO_UDP as u32);
            record.port.set(address.port().into());
            record.flags.set(flags);
            let mut tree = Tree::default();
            tree.inet_sockets.push(InetSocketImage::new(record));
            let mut source =
                surroundings::describe_job(&[std::process::id()], &[])?.expect("a port");
            drop_client_ports(&mut source, &tree);
            assert_eq!(
                source.ports.iter().any(|port| port.address == address),
                expected
            );
        }
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn the_published_ports_of_a_container_of_a_user_are_compared() -> io::Result<()> {
        let published = [([0, 0, 0, 0], 8080).into(), ([127, 0, 0, 1], 8081).into()];
        let source = surroundings::describe_job(&[], &published)?.expect("a port");
        let described = Vec::from_iter(source.ports.iter().map(|port| port.address));
        assert_eq!(described, published[..1]);
        Ok(())
    }
}
