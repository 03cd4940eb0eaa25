// SPDX-License-Identifier: GPL-2.0
//! Verdicts and openings, for rulesets as the tools print them.

use super::*;
use pmig_sys::rtnetlink::attribute;
use serde_json::json;
use serde_json::Value;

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

/// Returns a host with one chain of iptables, which accepts by default.
fn with_chain(table: &str, chain: &str, rules: &[&str]) -> Firewall {
    let rules = String::from_iter(rules.iter().map(|rule| format!("-A {chain} {rule}\n")));
    with_iptables(
        "10.0.0.1",
        &format!("*{table}\n:{chain} ACCEPT [0:0]\n{rules}COMMIT\n"),
    )
}

/// Returns a host with one base chain of nftables, which has a rule for each list of statements, and with this set or map.
fn with_statements((kind, hook): (&str, &str), rules: &[Value], named: Value) -> Firewall {
    let mut objects = vec![
        json!({"table": {"family": "ip", "name": "t"}}),
        json!({"chain": {"family": "ip", "table": "t", "name": "c", "type": kind, "hook": hook}}),
        named,
    ];
    let rule = |expr| json!({"rule": {"family": "ip", "table": "t", "chain": "c", "expr": expr}});
    objects.extend(rules.iter().map(rule));
    let ruleset = nftables::parse(&json!({ "nftables": objects }).to_string());
    host("eth0", "10.0.0.1", ruleset.expect("a ruleset"))
}

fn field(protocol: &str, name: &str) -> Value {
    json!({"payload": {"protocol": protocol, "field": name}})
}

fn is(left: Value, right: Value) -> Value {
    json!({"match": {"op": "==", "left": left, "right": right}})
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

#[test]
fn the_openings_of_all_containers_can_be_closed_without_their_records() {
    let rule = |comment| format!("-p tcp --dport 80 -m comment --comment \"{comment}\" -j ACCEPT");
    let rules = [
        "pmig forwards for 7: 0.0.0.0:80",
        "pmig forwards for 8: 0.0.0.0:80",
        "web",
    ]
    .map(rule);
    let firewall = with_input("10.0.0.1", &rules.each_ref().map(String::as_str));
    let commands = openings::commands(&firewall, openings::LABEL, &BTreeSet::new());
    assert_eq!(commands.len(), 2);
    assert!(commands
        .iter()
        .all(|words| words.contains(&"--delete".into())));
}

#[test]
fn a_short_reply_of_the_kernel_is_an_error() {
    let reply = [vec![0; 4], attribute(1, b"filter\0")].concat();
    assert_eq!(
        kernel::first_attribute(&reply).expect("a name"),
        b"filter\0"
    );
    for length in [0, 3, 4, 8] {
        let error = kernel::first_attribute(&reply[..length]).expect_err("no name");
        assert!(error.to_string().starts_with("a reply of"), "{error}");
    }
}

#[test]
fn the_lasting_members_of_an_ipset_are_compared() {
    // Each has its last byte, its timeout and a count of packets.
    let with_members = |members: &[(u8, u32, u8)]| {
        let mut firewall = with_input("10.0.0.1", &["-m set ! --match-set friends src -j DROP"]);
        let member = |(host, timeout, packets): &(u8, u32, u8)| {
            let address = attribute(1, &attribute(1, &[10, 1, 0, *host]));
            [
                address,
                attribute(6, &timeout.to_be_bytes()),
                attribute(25, &[*packets; 8]),
            ]
            .concat()
        };
        let list = |name: &str| match name {
            "friends" => Ok(vec![attribute(18, b"inner\0")]),
            _ => Ok(members.iter().map(member).collect()),
        };
        ipsets::add_members(&mut firewall.ruleset, &list).expect("members");
        firewall
    };
    let source = with_members(&[(1, 0, 0), (2, 0, 0)]);
    let alike = with_members(&[(2, 0, 5), (9, 60, 0), (1, 0, 7)]);
    assert_eq!(difference(&source, &alike, 80), None);
    let text = difference(&source, &with_members(&[(1, 0, 0), (3, 0, 0)]), 80);
    assert!(text.is_some_and(|text| text.contains("friends src [2 members")));
}

#[test]
fn the_lasting_elements_of_a_set_with_timeouts_are_compared() {
    let with_elements = |elements: Value| {
        let set = json!({"set": {"family": "ip", "table": "t", "name": "s", "flags": ["timeout"], "elem": elements}});
        let rule = json!([is(field("ip", "saddr"), json!("@s")), {"drop": null}]);
        with_statements(("filter", "input"), &[rule], set)
    };
    let banned = json!({"elem": {"val": "10.1.0.9", "expires": 59}});
    let (source, alike) = (json!(["10.1.0.1"]), json!(["10.1.0.1", banned]));
    let source = with_elements(source);
    assert_eq!(difference(&source, &with_elements(alike), 80), None);
    let text = difference(&source, &with_elements(json!([banned])), 80);
    assert!(text.is_some_and(|text| text.starts_with("for 10.1.0.1, drop")));
}

#[test]
fn the_rules_that_set_a_mark_count_if_a_verdict_depends_on_it() {
    let marking = |client: &str, verdict: &str| {
        let map =
            json!({"map": {"family": "ip", "table": "t", "name": "m", "elem": [[client, 1]]}});
        let (mark, value) = (
            json!({"meta": {"key": "mark"}}),
            json!({"map": {"key": field("ip", "saddr"), "data": "@m"}}),
        );
        let rules = [
            json!([{"mangle": {"key": mark, "value": value}}]),
            json!([is(mark, json!(1)), {verdict: null}]),
        ];
        with_statements(("filter", "input"), &rules, map)
    };
    let differs = |client, verdict| {
        difference(&marking("10.1.0.1", verdict), &marking(client, verdict), 80).is_some()
    };
    assert!(differs("10.1.0.2", "drop"));
    assert!(!differs("10.1.0.1", "drop") && !differs("10.1.0.2", "accept"));
}

#[test]
fn nat_that_leads_to_a_port_or_away_from_it_is_compared() {
    let nat = |rules: &[&str]| with_chain("nat", "PREROUTING", rules);
    let redirecting = nat(&["-p tcp --dport 80 -j REDIRECT --to-ports 8080"]);
    assert_eq!(
        difference(&redirecting, &nat(&[]), 8080).as_deref(),
        Some("only on the source, NAT leads to it from port 80")
    );
    assert_eq!(
        difference(&nat(&[]), &redirecting, 80).as_deref(),
        Some("for all clients, accept on the source and NAT to :8080 on the destination")
    );
    let alike = nat(&["-p tcp --dport 80 -j DNAT --to-destination 10.0.0.1:8080"]);
    for port in [80, 8080] {
        assert_eq!(difference(&redirecting, &alike, port), None);
    }
    let routing = nat(&["-p tcp --dport 81 -j DNAT --to-destination 10.9.0.1:8080"]);
    assert_eq!(difference(&nat(&[]), &routing, 8080), None);
}

#[test]
fn dnat_to_a_range_or_by_a_map_does_not_keep_the_port() {
    let target = |rule: Value| {
        let firewall = with_statements(("nat", "prerouting"), &[rule], Value::Null);
        firewall.describe_published(any(8080))[0].target
    };
    let port = field("tcp", "dport");
    let to = |ports: Value| json!([is(port.clone(), json!(8080)), {"dnat": {"addr": "10.88.0.2", "port": ports}}]);
    assert_eq!(target(to(Value::Null)), Some(8080));
    assert_eq!(target(to(json!({"range": [80, 90]}))), Some(UNKNOWN_PORT));
    let map = |value: Value| json!({"map": {"key": port, "data": {"set": [[8079, value], [8080, value]]}}});
    assert_eq!(target(to(map(json!(80)))), Some(80));
    let both = map(json!({"concat": ["10.88.0.2", 81]}));
    assert_eq!(
        target(json!([{"dnat": {"family": "ip", "addr": both}}])),
        Some(81)
    );
    let range = "-p tcp --dport 8080 -j DNAT --to-destination 10.88.0.2:80-90";
    let ports = with_chain("nat", "PREROUTING", &[range]).describe_published(any(8080));
    assert_eq!(ports[0].target, Some(UNKNOWN_PORT));
    // Any rule of the forward hook may then apply.
    assert!(
        !with_nftables()
            .describe("tcp", any(8080), Some(UNKNOWN_PORT))
            .is_forwardable
    );
}

#[test]
fn outgoing_packets_are_compared() {
    let output = |rules: &[&str]| with_chain("filter", "OUTPUT", rules);
    let first = |source: &Firewall, destination: &Firewall| {
        let mut all = source.describe_outgoing().into_iter();
        all.find_map(|port| Some((port.flow, destination.difference(&port, &[], &[])?)))
    };
    let (open, rule) = (output(&[]), "-d 10.1.0.5/32 -p tcp --dport 5432 -j REJECT");
    let text = "for 10.1.0.5, accept on the source and (drop if port 5432, else accept) on the destination";
    assert_eq!(
        first(&open, &output(&[rule])),
        Some((Flow::Outgoing, text.into()))
    );
    assert_eq!(
        first(&output(&[rule]), &output(&["-o lo -j ACCEPT", rule])),
        None
    );
    let harmless = [
        "-m conntrack --ctstate INVALID -j DROP",
        "-p icmp -j DROP",
        "-o docker0 -j DROP",
    ];
    assert_eq!(first(&open, &output(&harmless)), None);
    let mute = output(&["-m conntrack --ctstate NEW -j ACCEPT", "-j DROP"]);
    assert_eq!(
        first(&open, &mute).map(|(flow, _)| flow),
        Some(Flow::Established)
    );
    let proxied = with_chain(
        "nat",
        "OUTPUT",
        &["-p tcp --dport 80 -j REDIRECT --to-ports 3128"],
    );
    assert!(
        first(&proxied, &open).is_some_and(|(_, text)| text.contains("NAT to :3128 if port 80"))
    );
}

#[test]
fn the_rules_for_the_bridge_of_incus_must_cover_the_one_in_its_place() {
    let subnets = |text| Vec::from_iter(Subnet::parse(text));
    let interfaces = [("incusbr0".to_owned(), subnets("10.9.0.1/24"))].into();
    let missing = |name: &str, gateway, rules: &[&str]| {
        let network = Network {
            name: name.into(),
            subnets: subnets(gateway),
            ..Network::default()
        };
        bridges::missing_rule(
            &with_input("10.0.0.1", rules).ruleset,
            &interfaces,
            &network,
        )
    };
    let (accept, drop) = ("-i incusbr0 -j ACCEPT", "-s 10.9.0.0/24 -p tcp -j DROP");
    for (rules, is_missing) in [
        (&["-i ens3 -j DROP", "-s 10.0.0.0/8 -j DROP"][..], false),
        (&[accept], true),
        (&[accept, "-i pmigbr+ -j DROP"], true),
        (&[accept, "-i pmigbr+ -j ACCEPT"], false),
        (&[drop], true),
        (&["-d 10.9.0.1/32 -j DROP"], true),
        (&["-d 10.9.0.1 -j DROP"], true),
        (&["-d 10.9.0.1/32 -j DROP", "-d 10.8.0.1/32 -j DROP"], false),
        (&["-d 10.9.0.57/32 -j DROP"], false),
        (&[drop, "-s 10.8.0.1/32 -p tcp -j DROP"], true),
        (&[drop, "-s 10.8.0.0/24 -p tcp -j DROP"], false),
        (
            &[
                r#"-i incusbr0 -m comment --comment "generated for Incus network incusbr0" -j ACCEPT"#,
            ],
            false,
        ),
    ] {
        for name in ["incusbr0", "pmigbr0"] {
            assert_eq!(
                missing(name, "10.8.0.1/24", rules).is_some(),
                is_missing,
                "{rules:?}"
            );
        }
        assert_eq!(missing("pmigbr0", "10.9.0.1/24", rules), None);
    }
    let text = missing("incusbr0", "10.8.0.1/24", &[accept]).expect("a rule");
    assert!(
        text.starts_with("pmigbr0 with 10.8.0.1/24 (on the destination, chain INPUT"),
        "{text}"
    );
}
