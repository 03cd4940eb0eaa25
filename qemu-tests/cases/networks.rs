// SPDX-License-Identifier: GPL-2.0

//! Networks that programs have for themselves, connected to that of their hosts by bridges.

use super::same;
use std::time::Duration;

use anyhow::ensure;
use anyhow::Result;
use qemu_tests::Case;
use qemu_tests::Cluster;
use qemu_tests::Guest;

use crate::cases::refusals::refuses;
use crate::cases::sockets::fail_at_the_thaw;
use crate::cases::sockets::serve_with;
use crate::cases::sockets::to_and_fro;
use crate::cases::sockets::with_failures;
use crate::cases::sockets::Journey;
use crate::cases::sockets::SERVICE;
use crate::cases::workload::agents;
use crate::cases::workload::migrate;
use crate::cases::workload::Workload;

pub(crate) fn cases() -> Vec<Case> {
    vec![
        Case::new(
            "bridged_netns_moves_or_is_refused: a server in a network of its own, with its device, addresses and routes, moves to and fro while clients use it",
            bridge,
        )
        .timeout(300).thorough(),
        Case::new(
            "bridged_netns_moves_or_is_refused: the same with a bridge of its own, which has the addresses",
            inner_bridge,
        )
        .timeout(300).thorough(),
        Case::new(
            "bridged_netns_moves_or_is_refused: clients hear nothing of migrations that fail, and nothing is left of them",
            failures,
        )
        .timeout(300).thorough(),
        Case::new(
            "bridged_netns_moves_or_is_refused: a bridge that has changed meanwhile gives the processes back",
            changed,
        )
        .timeout(180).thorough(),
        Case::new(
            "macvlan_netns_moves: a server in a network of its own that uses an interface of its host, to and fro while clients use it",
            macvlan,
        )
        .timeout(300).thorough(),
        Case::new(
            "bridged_netns_moves_or_is_refused: who hears a group on a device of such a network still does",
            group,
        ).thorough(),
        Case::new(
            "bridged_netns_moves_or_is_refused: without the bridge the destination is refused by name",
            no_bridge,
        ).thorough(),
        Case::new(
            "bridged_netns_moves_or_is_refused: connections that only the first host routes are refused by name",
            routed,
        ).thorough(),
    ]
}

/// Puts the interface of a guest into a bridge, which gets its address.
pub(crate) fn build_bridge(guest: &Guest) -> Result<()> {
    let address = guest.address();
    guest.run_ok(&format!(
        "ip link add br0 type bridge
        ip link set br0 up
        ip address del {address}/24 dev eth0
        ip link set eth0 master br0
        ip address add {address}/24 dev br0"
    ))?;
    Ok(())
}

pub(crate) fn remove_bridge(guest: &Guest) -> Result<()> {
    let address = guest.address();
    guest.run_ok(&format!(
        "ip netns del box 2>/dev/null
        ip link del br0
        ip address add {address}/24 dev eth0"
    ))?;
    Ok(())
}

/// Makes the network `box` with all that can be set up in it, connected to the bridge.
pub(crate) const BOX: &str = "
ip netns add box
ip link add box0 type veth peer name inner0 netns box
ip link set box0 master br0 up
inside() { ip netns exec box \"$@\"; }
inside ip link set lo up
inside ip link set inner0 address 02:70:6d:00:00:01 mtu 1400 up
inside ip address add 10.77.0.100/24 dev inner0
inside ip -6 address add fd77::100/64 dev inner0 nodad
inside ip address add 10.77.0.101/24 dev inner0 valid_lft 900 preferred_lft 800 noprefixroute
inside ip -6 address add fd78::1/64 dev inner0 nodad valid_lft 900 preferred_lft 800
inside ip -6 route add fd79::/64 via fe80::1 dev inner0 expires 900
inside ip route add default via 10.77.0.1
inside ip route add unreachable 192.0.2.0/24
inside ip rule add from 198.51.100.0/24 table 7
inside ip neighbour add 10.77.0.77 lladdr 02:70:6d:00:00:77 dev inner0 nud permanent
inside sysctl -q net.ipv4.conf.inner0.arp_announce=2 net.ipv4.ip_unprivileged_port_start=80
inside nft -f - <<END
table inet wall {
	counter seen { }
	quota much { over 500 mbytes; }
	limit often { rate 10 mbytes/second burst 512000 bytes; }
	set banned { type ipv4_addr; flags timeout; timeout 1h; elements = { 192.0.2.77 }; }
	set friends { type ipv4_addr; flags interval; elements = { 10.77.0.0/16, 192.0.2.1-192.0.2.9, 192.0.2.10 }; }
	set met { type ipv4_addr; size 1000; flags dynamic,timeout; timeout 1h; }
	map ways { type inet_service : verdict; elements = { 9 : drop, 22 : jump rest, 23 : goto rest }; }
	chain rest { return; }
	chain input {
		type filter hook input priority filter; policy accept;
		ct state established,related counter accept
		ip saddr @friends counter name seen
		tcp dport { 1, 3-5 } counter reject with tcp reset
		tcp dport vmap @ways
		update @met { ip saddr }
	}
}
table ip way { chain out { type nat hook postrouting priority srcnat; ip daddr 203.0.113.0/24 masquerade; }; }
END
# Until the kernel knows that nobody else has the address that it gives by itself, that has no route.
until [ -z \"$(inside ip -6 address show tentative)\" ]; do sleep 0.1; done
";

/// What a program sees of it.
const LOOK: &str = "ip -o link; ip -o address; ip route show table all; ip -6 route show table all; ip rule; \
    ip neighbour show nud permanent; nft --stateless --terse list ruleset; nft --stateless list set inet wall friends; \
    nft --stateless list set inet wall banned; nft --stateless list map inet wall ways; sysctl net.ipv4.conf.inner0.arp_announce net.ipv4.ip_unprivileged_port_start";

/// The same without numbers that hosts give, and times.
fn look(guest: &Guest, pid: u32) -> Result<String> {
    let text = format!(
        "nsenter --net --target {pid} bash -c '{LOOK}' | sed -E 's/link-netnsid [0-9]+//; s/(valid_lft|preferred_lft|expires) [0-9a-z]+//g; s/@if[0-9]+//' | sort"
    );
    guest.run_ok(&text)
}

/// Lets clients use a server in such a network while it makes a journey that ends at the other host.
fn serve_inside(cluster: &Cluster, network: &str, journey: Journey<'_>) -> Result<()> {
    for guest in cluster.guests() {
        build_bridge(guest)?;
    }
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok(network)?;
    cluster.network().forget_neighbours()?;
    let inside = "network=/run/netns/box";
    serve_with(cluster, SERVICE, inside, &|agents, workload| {
        let before = look(node1, workload.pid)?;
        let end = journey(agents, workload)?;
        let after = look(node2, workload.pid)?;
        same(&before, &after)?;
        // Somebody has the network at the first host still, which is not connected any more.
        for (guest, expected) in [(node1, 0), (node2, 1)] {
            let devices = guest.run_ok("ip -o link show type veth")?;
            ensure!(devices.lines().count() == expected, "{devices}");
        }
        Ok(end)
    })?;
    cluster.guests().iter().try_for_each(remove_bridge)
}

fn macvlan(cluster: &Cluster) -> Result<()> {
    const PAIR: &str = "ip link add box0 type veth peer name inner0 netns box
ip link set box0 master br0 up";
    const SINGLE: &str = "ip link add link eth0 name inner0 netns box type macvlan mode bridge";
    ensure!(BOX.contains(PAIR), "the network is made otherwise");
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    let with = |interface: &str| BOX.replace(PAIR, &SINGLE.replace("eth0", interface));
    node1.run_ok(&format!("ip link add own0 type dummy\n{}", with("own0")))?;
    let agents = agents(cluster)?;
    let workload = Workload::start(node1, "worker_threads network=/run/netns/box")?;
    refuses(&agents, workload.pid, "interface-missing")?;
    workload.finish(node1)?;
    drop(agents);
    node1.run_ok("ip netns del box; ip link del own0")?;

    node1.run_ok(&with("eth0"))?;
    cluster.network().forget_neighbours()?;
    let journey = with_failures(cluster);
    serve_with(
        cluster,
        SERVICE,
        "network=/run/netns/box",
        &|agents, workload| {
            let before = look(node1, workload.pid)?;
            let end = journey(agents, workload)?;
            let after = look(node2, workload.pid)?;
            same(&before, &after)?;
            let left = node1.run_ok("ip netns exec box ip -o link show type macvlan")?;
            ensure!(
                left.is_empty(),
                "somebody has the network still, and it uses the interface: {left}"
            );
            Ok(end)
        },
    )?;
    node1.run_ok("ip netns del box")?;
    Ok(())
}

fn bridge(cluster: &Cluster) -> Result<()> {
    serve_inside(cluster, BOX, &to_and_fro(cluster))
}

fn inner_bridge(cluster: &Cluster) -> Result<()> {
    const BRIDGED: &str = "name port0 netns box
ip -n box link add inner0 type bridge
ip -n box link set port0 mtu 1400 master inner0 up";
    let network = BOX.replace("name inner0 netns box", BRIDGED);
    ensure!(network != BOX, "the network is made otherwise");
    serve_inside(cluster, &network, &to_and_fro(cluster))
}

fn failures(cluster: &Cluster) -> Result<()> {
    serve_inside(cluster, BOX, &with_failures(cluster))
}

/// It is looked at again when the processes are about to run.
fn changed(cluster: &Cluster) -> Result<()> {
    let node2 = cluster.guest(1);
    serve_inside(cluster, BOX, &|agents, workload| {
        let filter = |on: u8| {
            node2.run_ok(&format!(
                "ip link set br0 type bridge vlan_filtering {on}; bridge vlan {} dev eth0 vid 7",
                if on == 1 { "add" } else { "del" }
            ))
        };
        fail_at_the_thaw(cluster, agents, workload, || filter(1))?;
        filter(0)?;
        migrate(cluster, agents, workload, 0, 1)?;
        Ok(1)
    })
}

/// Neither host has a device of that name.
fn group(cluster: &Cluster) -> Result<()> {
    cluster.guests().iter().try_for_each(build_bridge)?;
    let (node1, node2) = (cluster.guest(0), cluster.guest(1));
    node1.run_ok(BOX)?;
    // No route leads to the group, so it is the device that counts.
    node1.run_ok("ip netns exec box ip route del default")?;
    let agents = agents(cluster)?;
    let member = "import socket, struct, time
own = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
own.bind((\"\", 7000))
device = socket.if_nametoindex(\"inner0\")
group = socket.inet_aton(\"239.7.7.7\") + bytes(4) + struct.pack(\"i\", device)
own.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
time.sleep(600)";
    let inside = format!("nsenter --net=/run/netns/box python3 -c '{member}'");
    let pid = node1.start(&inside, "/shared/member.log")?;
    let hears = |prefix: &str| format!("{prefix} ip maddress show dev inner0 | grep -q 239.7.7.7");
    node1.wait_until(30, &hears("ip netns exec box"))?;
    agents.migrate(0, pid, 1)?;
    node2.run_ok(&hears(&format!("nsenter --net --target {pid}")))?;
    node2.run_ok(&format!("kill {pid}"))?;
    cluster.guests().iter().try_for_each(remove_bridge)
}

fn no_bridge(cluster: &Cluster) -> Result<()> {
    let node1 = cluster.guest(0);
    build_bridge(node1)?;
    node1.run_ok(BOX)?;
    let agents = agents(cluster)?;
    let workload = Workload::start(node1, "worker_threads network=/run/netns/box")?;
    refuses(&agents, workload.pid, "bridge-missing")?;
    workload.wait_for_beat(node1)?;
    workload.finish(node1)?;
    remove_bridge(node1)
}

/// As containers have it whose host translates their addresses.
fn routed(cluster: &Cluster) -> Result<()> {
    let node1 = cluster.guest(0);
    node1.run_ok(&format!(
        "ip link add br0 type bridge; ip link set br0 up
        {BOX}
        ip route add {SERVICE}/32 dev br0"
    ))?;
    let agents = agents(cluster)?;
    let server = "import socket
own = socket.create_server((\"\", 7000))
peer, _ = own.accept()
peer.recv(1)
peer.close()
own.accept()";
    let inside = format!("nsenter --net=/run/netns/box python3 -c '{server}'");
    let pid = node1.start(&inside, "/tmp/server.log")?;
    let client = "import socket, time
while True:
    try:
        own = socket.create_connection((\"ADDRESS\", 7000))
        break
    except ConnectionRefusedError:
        time.sleep(0.1)
print(\"connected\", flush=True)
time.sleep(600)";
    let client = client.replace("ADDRESS", SERVICE);
    let mut client = node1.spawn(&format!("exec python3 -c '{client}'"))?;
    client.wait_for_line("connected", Duration::from_secs(30))?;
    refuses(&agents, pid, "connection-routed")?;
    drop(client);
    // A server alone may go to where others route to it.
    node1.wait_until(30, "! ip netns exec box ss -Htn | grep -q .")?;
    refuses(&agents, pid, "bridge-missing")?;
    node1.run_ok(&format!("kill {pid}"))?;
    node1.run_ok("ip netns del box; ip link del br0")?;
    Ok(())
}
