// SPDX-License-Identifier: GPL-2.0
//! Reads the host's ruleset. The kernel tells which tables exist, so a host without any needs no tool.

use crate::firewall::ipsets;
use crate::firewall::iptables;
use crate::firewall::nftables;
use crate::firewall::rules::Ruleset;
use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use nix::errno::Errno;
use nix::libc;
use pmig_sys::command;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::rtnetlink;
use pmig_sys::rtnetlink::Rtnetlink;
use std::io;
use std::path::Path;

/// Size of `struct nfgenmsg`.
const HEADER: usize = 4;
/// `NFTA_TABLE_NAME` and `NFTA_GEN_ID`
const FIRST_ATTRIBUTE: u16 = 1;
/// From `linux/netfilter/ipset/ip_set.h`.
const IPSET_CMD_LIST: i32 = 7;
const IPSET_PROTOCOL_MIN: u8 = 6;
const IPSET_ATTR_PROTOCOL: u16 = 1;
const IPSET_ATTR_SETNAME: u16 = 2;
const IPSET_ATTR_ADT: u16 = 8;

fn message_type(message: i32) -> u16 {
    (libc::NFNL_SUBSYS_NFTABLES << 8 | message) as u16
}

/// Returns the attributes of a reply of nfnetlink.
fn attributes(reply: &[u8]) -> io::Result<Vec<(u16, &[u8])>> {
    let attributes = reply.get(HEADER..).map(rtnetlink::attributes);
    attributes.ok_or_else(|| io::Error::other("a reply of netfilter is too short"))
}

pub(super) fn first_attribute(reply: &[u8]) -> io::Result<&[u8]> {
    let mut all = attributes(reply)?.into_iter();
    let first = all.find(|(kind, payload)| *kind == FIRST_ATTRIBUTE && !payload.is_empty());
    let missing = || io::Error::other("a reply of nftables lacks its name or ID");
    first.map(|(_, payload)| payload).ok_or_else(missing)
}

/// Returns a value that each change of the nftables ruleset changes; `None` if the kernel lacks nftables.
pub(super) fn generation() -> io::Result<Option<Vec<u8>>> {
    let request = rtnetlink::message(message_type(libc::NFT_MSG_GETGEN), 0, &[0; HEADER]);
    let is_missing = |error: &io::Error| {
        let errno = error.raw_os_error().map(Errno::from_raw);
        matches!(errno, Some(Errno::EPROTONOSUPPORT | Errno::EINVAL))
    };
    match rtnetlink::exchange(&request) {
        Err(error) if is_missing(&error) => Ok(None),
        reply => Ok(Some(first_attribute(&reply?)?.to_vec())),
    }
}

/// Returns for each nftables table the variant of iptables that may have created it.
fn tables() -> io::Result<Vec<Option<&'static str>>> {
    if generation()?.is_none() {
        return Ok(Vec::new());
    }
    let kernel = Rtnetlink::connect(NlFamily::Netfilter)?;
    let request = message_type(libc::NFT_MSG_GETTABLE);
    let program = |reply: &[u8], name: &[u8]| {
        let mut known = iptables::TABLES.iter();
        known.find(|(known, _)| name.strip_suffix(b"\0") == Some(known.as_bytes()))?;
        match i32::from(*reply.first()?) {
            libc::NFPROTO_IPV4 => Some("iptables-nft"),
            libc::NFPROTO_IPV6 => Some("ip6tables-nft"),
            _ => None,
        }
    };
    let replies = kernel.send(request, NlmF::DUMP, vec![0; HEADER])?;
    let each = |reply: &Vec<u8>| Ok(program(reply, first_attribute(reply)?));
    replies.iter().map(each).collect()
}

/// Returns the attributes of each member of an ipset. Programs such as Docker create sets on hosts that lack ipset(8).
fn list_ipset(name: &str) -> io::Result<Vec<Vec<u8>>> {
    let request = [
        vec![0; HEADER],
        rtnetlink::attribute(IPSET_ATTR_PROTOCOL, &[IPSET_PROTOCOL_MIN]),
        rtnetlink::attribute(IPSET_ATTR_SETNAME, format!("{name}\0").as_bytes()),
    ];
    let kind = (libc::NFNL_SUBSYS_IPSET << 8 | IPSET_CMD_LIST) as u16;
    let (kernel, mut members) = (Rtnetlink::connect(NlFamily::Netfilter)?, Vec::new());
    for reply in kernel.send(kind, NlmF::DUMP, request.concat())? {
        for (_, list) in attributes(&reply)?
            .iter()
            .filter(|(kind, _)| *kind == IPSET_ATTR_ADT)
        {
            let entries = rtnetlink::attributes(list).into_iter();
            members.extend(entries.map(|(_, member)| member.to_vec()));
        }
    }
    Ok(members)
}

/// Runs a firewall tool. The `PATH` of `pmigctl explain` may lack it.
pub(super) fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let paths = ["/usr/sbin", "/sbin", "/usr/local/sbin"].map(|path| format!("{path}/{program}"));
    let Some(path) = paths.iter().find(|path| Path::new(path).exists()) else {
        let text = format!("the firewall has rules, and {program} is needed for them: install it");
        return Err(io::Error::new(io::ErrorKind::NotFound, text));
    };
    command::run(&[&[path.as_str()], arguments].concat())
}

pub(super) fn ruleset() -> io::Result<Ruleset> {
    let (tables, mut saved) = (tables()?, Vec::new());
    let mut needs_nft = tables.contains(&None);
    // nft does not show the parameters of iptables' extensions.
    for program in ["iptables-nft", "ip6tables-nft"] {
        if tables.contains(&Some(program)) {
            match run(&format!("{program}-save"), &[]) {
                Ok(text) => {
                    needs_nft |= text.contains("\n# Table ") || text.starts_with("# Table ");
                    saved.push((program, text));
                }
                // nft may have created a table of that name, and reads the same rules.
                Err(_) => needs_nft = true,
            }
        }
    }
    for (program, names) in [
        ("iptables-legacy", "ip_tables_names"),
        ("ip6tables-legacy", "ip6_tables_names"),
    ] {
        let names = procfs::read(procfs::path::net(names)).unless_gone()?;
        if names.is_some_and(|names| !names.is_empty()) {
            saved.push((program, run(&format!("{program}-save"), &[])?));
        }
    }
    let mut ruleset = match needs_nft {
        true => nftables::parse(&run("nft", &["--json", "list", "ruleset"])?)?,
        false => Ruleset::new(),
    };
    for (program, text) in saved {
        iptables::parse(&text, program, &mut ruleset)?;
    }
    ipsets::add_members(&mut ruleset, &list_ipset)?;
    Ok(ruleset)
}
