// SPDX-License-Identifier: GPL-2.0
//! Verdicts and openings, for rulesets as the tools print them.

use super::*;

/// By nft 1.0.6: it drops all input but TCP ports 80 and 8000 to 8100, and 11211 for 10.1.0.0/16 and 10.2.0.5. It has podman's DNAT
/// from 8080 to 80 and from 15432 to 5432, and forwards to 5432 only from 10.1.0.0/16.
const NFTABLES: &str = include_str!("ruleset.json");
/// The same verdicts in the input hook, in the style of ufw.
const IPTABLES: &str = r#"*filter
:INPUT DROP [0:0]
:FORWARD DROP [0:0]
:not-local - [0:0]
:f2b-web - [0:0]
-A INPUT -p tcp -m multiport --dports 80,443 -j f2b-web
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -j not-local
-A INPUT -s 10.2.0.5/32 -p tcp -m tcp --dport 11211 -m comment --comment "-j DROP" -j ACCEPT
-A INPUT -s 10.1.128.0/17 -p tcp -m tcp --dport 11211 -j ACCEPT
-A INPUT -s 10.1.0.0/17 -i en+ -p tcp -m tcp --dport 11211 -j ACCEPT
-A INPUT -p tcp -m multiport --dports 22,80,8000:8100 -j ACCEPT
-A INPUT -m limit --limit 3/min --limit-burst 10 -j LOG --log-prefix "[BLOCK] "
-A not-local -m addrtype --dst-type LOCAL -j RETURN
-A not-local -j DROP
-A f2b-web -s 203.0.113.7/32 -j REJECT --reject-with icmp-port-unreachable
COMMIT
"#;

fn host(interface: &str, address: &str, ruleset: Ruleset) -> Firewall {
    let entrance = Entrance {
        interface: interface.into(),
        subnet: Subnet::parse(&format!("{address}/24")).expect("a subnet"),
        is_secondary: false,
    };
    Firewall {
        ruleset,
        entrances: vec![entrance],
    }
}

fn with_nftables() -> Firewall {
    let ruleset = nftables::parse(NFTABLES).expect("a ruleset");
    host("eth0", "10.0.0.1", ruleset)
}

fn with_iptables(address: &str, text: &str) -> Firewall {
    let mut ruleset = Ruleset::new();
    iptables::parse(text, "iptables-nft", &mut ruleset).expect("a ruleset");
    host("ens3", address, ruleset)
}

fn with_input(address: &str, rules: &[&str]) -> Firewall {
    let rules = String::from_iter(rules.iter().map(|rule| format!("-A INPUT {rule}\n")));
    let text = format!("*filter\n:INPUT ACCEPT [0:0]\n{rules}COMMIT\n");
    with_iptables(address, &text)
}

fn any(port: u16) -> SocketAddr {
    ([0; 4], port).into()
}

fn difference(source: &Firewall, destination: &Firewall, port: u16) -> Option<String> {
    let port = source.describe("tcp", any(port), None);
    destination.difference(&port, &Vec::from_iter(source.addresses()), &[])
}

#[test]
fn hosts_are_compared_by_their_verdicts() {
    let (first, second) = (with_nftables(), with_iptables("10.0.0.2", IPTABLES));
    for port in [80, 8050, 11211, 6379] {
        assert_eq!(difference(&first, &second, port), None, "{port}");
        assert_eq!(difference(&second, &first, port), None, "{port}");
    }
    assert_eq!(
        difference(&second, &first, 22).as_deref(),
        Some("for all clients, accept on the source and drop on the destination")
    );
}

#[test]
fn a_port_that_would_be_exposed_differs() {
    let open = host("eth0", "10.0.0.2", Ruleset::new());
    assert_eq!(
        difference(&with_nftables(), &open, 11211).as_deref(),
        Some("for clients from 0.0.0.0 to before 10.1.0.0, drop on the source and accept on the destination")
    );
    assert_eq!(difference(&with_nftables(), &open, 80), None);
}

#[test]
fn ipv6_has_verdicts_of_its_own() {
    let source = with_nftables();
    let port = source.describe("tcp", "[::]:6379".parse().expect("an address"), None);
    let text = with_iptables("10.0.0.2", IPTABLES).difference(&port, &[], &[]);
    assert!(text.is_some_and(|text| text.contains("drop on the source")));
}

#[test]
fn hosts_that_let_only_each_other_in_are_alike() {
    let source = with_input("10.0.0.1", &["! -s 10.0.0.2/32 -j DROP"]);
    let destination = with_input("10.0.0.2", &["-s 10.0.0.1/32 -j ACCEPT", "-j DROP"]);
    assert_eq!(difference(&source, &destination, 80), None);
    let other = with_input("10.0.0.2", &["! -s 10.0.0.3/32 -j DROP"]);
    let text = difference(&source, &other, 80);
    assert!(text.is_some_and(|text| text.starts_with("for 10.0.0.3, drop")));
}

#[test]
fn an_undecided_condition_must_be_on_both_hosts() {
    let rule = "-p tcp -m set ! --match-set friends src -m tcp --dport 80 -j DROP";
    let [source, alike] = ["10.0.0.1", "10.0.0.2"].map(|address| with_input(address, &[rule]));
    assert_eq!(difference(&source, &alike, 80), None);
    let open = with_input("10.0.0.2", &[]);
    let text = difference(&source, &open, 80).expect("a difference");
    assert!(text.contains("(drop if not --match-set friends src, else accept) on the source"));
    assert_eq!(difference(&source, &open, 81), None);
}

#[test]
fn a_service_address_counts_only_if_it_moves() {
    let address = SocketAddr::from(([10, 0, 0, 100], 80));
    let rule = "-d 10.0.0.100/32 -j DROP";
    let port = with_input("10.0.0.1", &[rule]).describe("tcp", address, None);
    let (open, moving) = (with_input("10.0.0.2", &[]), [address.ip()]);
    assert_eq!(open.difference(&port, &[], &[]), None);
    assert!(open.difference(&port, &[], &moving).is_some());
    let alike = with_input("10.0.0.2", &[rule]);
    assert_eq!(alike.difference(&port, &[], &moving), None);
}

#[test]
fn a_published_port_is_filtered_in_the_forward_hook() {
    let (source, open) = (with_nftables(), with_input("10.0.0.2", &["-j DROP"]));
    let [web, database, proxied] =
        [8080, 15432, 9000].map(|port| source.describe_published(any(port)).remove(0));
    assert_eq!((web.target, web.is_forwardable), (Some(80), true));
    assert_eq!(open.difference(&web, &[], &[]), None);
    assert_eq!(database.target, Some(5432));
    assert!(!database.is_forwardable && open.difference(&database, &[], &[]).is_some());
    assert_eq!(proxied.target, None);
}

#[test]
fn only_the_administrators_rules_filter_the_ports_of_docker() {
    let published = |rule: &str| {
        let text = format!(
            "*filter\n:FORWARD DROP [0:0]\n:DOCKER - [0:0]\n:DOCKER-USER - [0:0]\n-A FORWARD -j DOCKER-USER\n-A FORWARD -o docker0 -j DOCKER\n-A DOCKER-USER {rule}\nCOMMIT\n\
             *nat\n:DOCKER - [0:0]\n-A DOCKER ! -i docker0 -p tcp -m tcp --dport 8080 -j DNAT --to-destination 172.17.0.2:80\nCOMMIT\n"
        );
        let port = with_iptables("10.0.0.1", &text).describe_published(any(8080));
        (port[0].target, port[0].is_forwardable)
    };
    assert_eq!(published("-j RETURN"), (Some(80), true));
    assert_eq!(published("-p tcp --dport 81 -j DROP"), (Some(80), true));
    assert_eq!(published("-i ens3 -j DROP"), (Some(80), false));
}

#[test]
fn the_forward_chain_of_iptables_filters_an_engine_that_has_a_table_of_its_own() {
    let text = "*filter\n:FORWARD DROP [0:0]\n-A FORWARD -s 10.1.0.0/16 -j ACCEPT\nCOMMIT\n";
    let port = with_iptables("10.0.0.1", text).describe("tcp", any(8080), Some(80));
    let open = with_input("10.0.0.2", &[]);
    assert!(!port.is_forwardable && open.difference(&port, &[], &[]).is_some());
}

#[test]
fn only_the_chains_in_the_way_are_opened_and_closed_again() {
    let commands = |firewall: &Firewall, ports: &[u16]| {
        let wanted = ports.iter().copied().map(any).collect();
        let all = openings::commands(firewall, "pmig 7:", &wanted).into_iter();
        Vec::from_iter(all.map(|words| words.join(" ")))
    };
    assert_eq!(
        commands(&with_nftables(), &[80, 9000]),
        ["nft insert rule inet filter input meta nfproto ipv4 tcp dport 9000 accept comment \"pmig 7: 0.0.0.0:9000\""]
    );
    assert_eq!(
        commands(&with_input("10.0.0.1", &["-j DROP"]), &[80]),
        ["iptables-nft --wait --table filter --insert INPUT -p tcp --dport 80 -j ACCEPT -m comment --comment pmig 7: 0.0.0.0:80"]
    );
    let own = "-p tcp --dport 80 -m comment --comment \"pmig 7: 0.0.0.0:80\" -j ACCEPT";
    let opened = with_input("10.0.0.1", &["-s 10.9.9.9/32 -j DROP", own, "-j DROP"]);
    assert_eq!(commands(&opened, &[80]), [""; 0]);
    assert_eq!(
        commands(&opened, &[]),
        [format!(
            "iptables-nft --wait --table filter --delete INPUT {}",
            own.replace('"', "")
        )]
    );
}
