// SPDX-License-Identifier: GPL-2.0
//! Dumps and restores the nftables ruleset of a network namespace: tables, chains, sets and rules, including those of
//! iptables-nft.
//!
//! Counters and the timeouts of set elements are reset. The kernel does not report the protocol for which an iptables
//! rule was written; where that matters it rejects the rule on restore, and the namespace is refused.

use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_host::modules::is_loaded;
use pmig_image::netns::Lifetime;
use pmig_image::netns::NetlinkConfigImage;
use pmig_image::netns::NFTABLES_MESSAGES;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::exchange;
use pmig_sys::rtnetlink::message;
use pmig_sys::rtnetlink::Rtnetlink;
use std::io;

/// `struct nfgenmsg`
const HEADER: usize = 4;
const NFNL_SUBSYS_NFTABLES: u16 = libc::NFNL_SUBSYS_NFTABLES as u16;
/// Bytes of set elements per message.
const ELEMENT_BATCH_BYTES: usize = 2048;

/// A type of nftables object.
struct Kind {
    /// `NFT_MSG_NEW*`; the matching `NFT_MSG_GET*` is the next value.
    message: u16,
    /// Attributes that the kernel assigns or counts, such as handles and use counts.
    own: &'static [u16],
}

const TABLES: Kind = Kind {
    message: libc::NFT_MSG_NEWTABLE as u16,
    own: &[3, 4],
};
const SETS: Kind = Kind {
    message: libc::NFT_MSG_NEWSET as u16,
    // Also the set's backend type and element count.
    own: &[16, 19, 20],
};
const OBJECTS: Kind = Kind {
    message: libc::NFT_MSG_NEWOBJ as u16,
    own: &[5, 6],
};
const CHAINS: Kind = Kind {
    message: libc::NFT_MSG_NEWCHAIN as u16,
    own: &[2, 6, 8],
};
const FLOWTABLES: Kind = Kind {
    message: 22,
    own: &[4, 5],
};
const RULES: Kind = Kind {
    message: libc::NFT_MSG_NEWRULE as u16,
    own: &[3, 6],
};
/// `NFTA_TABLE_OWNER`
const OWNER: u16 = 7;
const NFT_MSG_NEWSETELEM: u16 = libc::NFT_MSG_NEWSETELEM as u16;

fn word(payload: &[u8]) -> u32 {
    payload
        .first_chunk()
        .map_or(0, |own| u32::from_be_bytes(*own))
}

fn find(content: &[u8], wanted: u16) -> Option<&[u8]> {
    let rest = content.get(HEADER..).unwrap_or_default();
    let mut all = attributes(rest).into_iter();
    all.find_map(|(kind, payload)| (kind == wanted).then_some(payload))
}

fn dump(message: u16, content: Vec<u8>) -> io::Result<Vec<Vec<u8>>> {
    let kernel = Rtnetlink::connect(NlFamily::Netfilter)?;
    kernel.send(NFNL_SUBSYS_NFTABLES << 8 | message, NlmF::DUMP, content)
}

/// Dumps all objects of one type, without kernel-assigned attributes.
fn dump_all(kind: &Kind) -> io::Result<Vec<Vec<u8>>> {
    let replies = dump(kind.message + 1, vec![0; HEADER])?;
    Ok(replies.iter().map(|one| normalize(one, kind)).collect())
}

/// Returns an expression without its counters.
fn expression(payload: &[u8]) -> Vec<u8> {
    /// `NFTA_EXPR_NAME`, `NFTA_EXPR_DATA`, `NFTA_QUOTA_CONSUMED`
    const NAME: u16 = 1;
    const DATA: u16 = 2;
    const CONSUMED: u16 = 4;
    let parts = attributes(payload);
    let name = parts.iter().find(|(kind, _)| *kind == NAME);
    let name = name.map_or(&b""[..], |(_, name)| {
        name.strip_suffix(b"\0").unwrap_or(name)
    });
    let content = |data: &[u8]| match name {
        b"counter" | b"last" => Vec::new(),
        b"quota" => kept(data, &[CONSUMED]),
        _ => data.to_vec(),
    };
    let each = parts.iter().map(|(kind, payload)| match *kind {
        DATA => attribute(DATA, &content(payload)),
        kind => attribute(kind, payload),
    });
    each.collect::<Vec<_>>().concat()
}

fn kept(payload: &[u8], own: &[u16]) -> Vec<u8> {
    let all = attributes(payload).into_iter();
    let kept = all.filter(|(kind, _)| !own.contains(kind));
    let kept = kept.map(|(kind, payload)| attribute(kind, payload));
    kept.collect::<Vec<_>>().concat()
}

/// Applies [`expression`] to a list of expressions.
fn expressions(payload: &[u8]) -> Vec<u8> {
    let each = attributes(payload).into_iter();
    let each = each.map(|(kind, one)| attribute(kind, &expression(one)));
    each.collect::<Vec<_>>().concat()
}

fn normalize(reply: &[u8], kind: &Kind) -> Vec<u8> {
    // The last two bytes of the header hold the ruleset generation.
    let mut content = reply.get(..2).unwrap_or_default().to_vec();
    content.resize(HEADER, 0);
    // `NFTA_OBJ_TYPE`: `NFT_OBJECT_COUNTER`, `NFT_OBJECT_QUOTA`
    let object = find(reply, 3).filter(|_| kind.message == OBJECTS.message);
    let (is_counter, is_quota) = (object.map(word) == Some(1), object.map(word) == Some(2));
    for (name, payload) in attributes(reply.get(HEADER..).unwrap_or_default()) {
        let payload = match (kind.message, name) {
            _ if kind.own.contains(&name) => continue,
            // `NFTA_RULE_EXPRESSIONS`
            (message, 4) if message == RULES.message => expressions(payload),
            // `NFTA_OBJ_DATA`
            (_, 4) if is_counter => Vec::new(),
            (_, 4) if is_quota => kept(payload, &[4]),
            _ => payload.to_vec(),
        };
        content.extend(attribute(name, &payload));
    }
    content
}

/// Returns messages that create the elements of a set. Dynamic sets are skipped: traffic refills them.
fn elements(set: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    const NFT_SET_EVAL: u32 = libc::NFT_SET_EVAL as u32;
    /// `NFTA_SET_TABLE`, `NFTA_SET_NAME`, `NFTA_SET_FLAGS`. Element messages use the same first two, and the third for
    /// the list.
    const TABLE: u16 = 1;
    const NAME: u16 = 2;
    const FLAGS: u16 = 3;
    const LIST: u16 = 3;
    if find(set, FLAGS).map_or(0, word) & NFT_SET_EVAL != 0 {
        return Ok(Vec::new());
    }
    let mut begin = set.get(..HEADER).unwrap_or_default().to_vec();
    for name in [TABLE, NAME] {
        begin.extend(attribute(name, find(set, name).unwrap_or_default()));
    }
    let replies = dump(NFT_MSG_NEWSETELEM + 1, begin.clone())?;
    let lists = replies.iter().filter_map(|one| find(one, LIST));
    let mut all: Vec<(Vec<u8>, bool, Vec<u8>)> = lists.flat_map(attributes).map(element).collect();
    // Hash sets are dumped in any order, and intervals must be added in ascending order, each end before the next
    // start.
    all.sort();
    let mut messages = Vec::new();
    let mut list = Vec::new();
    let mut all = all.into_iter().peekable();
    while let Some((.., one)) = all.next() {
        list.extend(one);
        if list.len() > ELEMENT_BATCH_BYTES || all.peek().is_none() {
            messages.push([&begin[..], &attribute(LIST, &list)].concat());
            list.clear();
        }
    }
    Ok(messages)
}

/// Returns the sort key of an element (its key, and whether it starts an interval), followed by the encoded element.
fn element((kind, payload): (u16, &[u8])) -> (Vec<u8>, bool, Vec<u8>) {
    /// `NFTA_SET_ELEM_*`
    const KEY: u16 = 1;
    const FLAGS: u16 = 3;
    const EXPIRATION: u16 = 5;
    const EXPRESSION: u16 = 7;
    const EXPRESSIONS: u16 = 11;
    const END: u32 = libc::NFT_SET_ELEM_INTERVAL_END as u32;
    let (mut key, mut begins, mut content) = (Vec::new(), true, Vec::new());
    for (name, payload) in attributes(payload) {
        let payload = match name {
            EXPIRATION => continue,
            EXPRESSION => expression(payload),
            EXPRESSIONS => expressions(payload),
            _ => payload.to_vec(),
        };
        match name {
            KEY => key.clone_from(&payload),
            FLAGS => begins = word(&payload) & END == 0,
            _ => {}
        }
        content.extend(attribute(name, &payload));
    }
    (key, begins, attribute(kind, &content))
}

/// Returns the conntrack entries that use NAT.
fn nat_entries() -> io::Result<Vec<Vec<u8>>> {
    /// `IPCTNL_MSG_CT_GET`
    const CONNECTIONS: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 1;
    /// `CTA_STATUS`, and in it `IPS_NAT_MASK`
    const STATUS: u16 = 3;
    const TRANSLATED: u16 = 0x30;
    let kernel = Rtnetlink::connect(NlFamily::Netfilter)?;
    let mut all = kernel.send(CONNECTIONS, NlmF::DUMP, vec![0; HEADER])?;
    all.retain(|one| find(one, STATUS).map_or(0, word) & u32::from(TRANSLATED) != 0);
    Ok(all)
}

/// Returns the netlink port IDs of the sockets that own tables in the calling thread's network namespace.
pub(crate) fn owners() -> io::Result<Vec<u32>> {
    if !is_loaded("nf_tables") {
        return Ok(Vec::new());
    }
    let tables = dump_all(&TABLES)?;
    let owners = tables.iter().filter_map(|one| find(one, OWNER));
    Ok(owners.map(word).collect())
}

/// Returns the objects that can be restored, and passes each kind of the others to `unsupported`, with its name.
pub(super) fn dump_ruleset(
    mut unsupported: impl FnMut(&'static str, Vec<Vec<u8>>),
) -> io::Result<Vec<NetlinkConfigImage>> {
    /// `NFTA_CHAIN_TYPE`, `NFTA_CHAIN_FLAGS`, and in these `NFT_CHAIN_BINDING`
    const TYPE: u16 = 7;
    const FLAGS: u16 = 10;
    const BOUND: u16 = 4;
    let mut found = Vec::new();
    let tables = dump_all(&TABLES)?;
    if tables.is_empty() {
        return Ok(found);
    }
    let (sets, chains) = (dump_all(&SETS)?, dump_all(&CHAINS)?);
    let is_bound = |one: &&Vec<u8>| find(one, FLAGS).map_or(0, word) & u32::from(BOUND) != 0;
    let has_owner = |one: &&Vec<u8>| find(one, OWNER).is_some();
    unsupported(
        "an nftables table that a process owns",
        tables.iter().filter(has_owner).cloned().collect(),
    );
    unsupported(
        "an anonymous nftables chain",
        chains.iter().filter(is_bound).cloned().collect(),
    );
    if chains.iter().any(|one| find(one, TYPE) == Some(b"nat\0")) {
        unsupported("a conntrack entry with NAT", nat_entries()?);
    }
    let elements: io::Result<Vec<_>> = sets.iter().map(|set| elements(set)).collect();
    let all = [
        tables,
        sets,
        dump_all(&OBJECTS)?,
        chains,
        elements?.concat(),
        dump_all(&FLOWTABLES)?,
        dump_all(&RULES)?,
    ];
    for (message, all) in NFTABLES_MESSAGES.into_iter().zip(all) {
        found.extend(all.into_iter().map(|content| NetlinkConfigImage {
            message,
            content,
            lifetime: Lifetime::EVER,
        }));
    }
    Ok(found)
}

/// Atomically replaces the ruleset of the calling thread's network namespace.
pub fn make(wanted: &[&NetlinkConfigImage]) -> io::Result<()> {
    const NFNL_MSG_BATCH_BEGIN: u16 = libc::NFNL_MSG_BATCH_BEGIN as u16;
    const END: u16 = libc::NFNL_MSG_BATCH_END as u16;
    /// `NFTA_SET_ID`
    const SET_ID: u16 = 10;
    /// Without a name it deletes all tables.
    const NFT_MSG_DELTABLE: u16 = libc::NFT_MSG_DELTABLE as u16;
    let mut batch_header = vec![0; 2];
    batch_header.extend(NFNL_SUBSYS_NFTABLES.to_be_bytes());
    let mut batch = message(NFNL_MSG_BATCH_BEGIN, 0, &batch_header);
    batch.extend(message(
        NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_DELTABLE,
        0,
        &[0; HEADER],
    ));
    for (number, one) in wanted.iter().enumerate() {
        let mut content = one.content.clone();
        if one.message == NFNL_SUBSYS_NFTABLES << 8 | SETS.message {
            content.extend(attribute(SET_ID, &(number as u32 + 1).to_be_bytes()));
        }
        let flags = libc::NLM_F_CREATE | libc::NLM_F_APPEND;
        batch.extend(message(one.message, flags, &content));
    }
    batch.extend(message(END, 0, &batch_header));
    exchange(&batch).map(drop)
}
