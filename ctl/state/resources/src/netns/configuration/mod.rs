// SPDX-License-Identifier: GPL-2.0
//! Dumps the configuration of a network namespace other than its devices: addresses, nexthops, routes,
//! neighbours, routing rules and nftables. Qdiscs, IPsec, ipsets and the like are dumped only for comparison.

mod restore;

use crate::netns::nftables;
use libc::IFA_CACHEINFO;
use libc::IFA_FLAGS;
use libc::NTF_PROXY;
use libc::NUD_PERMANENT;
use libc::RTA_OIF;
use libc::RTPROT_KERNEL;
use linux_raw_sys::netlink;
use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_host::addresses::interface_name;
use pmig_host::addresses::parse_address;
use pmig_host::modules::is_loaded;
use pmig_image::netns::Lifetime;
use pmig_image::netns::NetlinkConfigImage;
use pmig_image::netns::RTM_NEWNEXTHOP;
use pmig_image::tun::TunImage;
use pmig_sys::gone::UnlessGone;
use pmig_sys::procfs;
use pmig_sys::procfs::names;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::Rtnetlink;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::ops::Range;

pub(crate) use restore::complete;
pub(crate) use restore::give;

/// How to dump one type of netlink object.
struct Kind {
    family: NlFamily,
    /// The dump request.
    request: u16,
    /// The message that creates an object; 0 if the type is not restored.
    message: u16,
    /// Size of the family header that precedes the attributes.
    header: usize,
    /// Attributes that hold statistics or timers.
    statistics: &'static [u16],
}

const ADDRESSES: Kind = Kind {
    family: NlFamily::Route,
    request: libc::RTM_GETADDR,
    message: libc::RTM_NEWADDR,
    header: 8,
    statistics: &[libc::IFA_CACHEINFO],
};

const ROUTES: Kind = Kind {
    request: libc::RTM_GETROUTE,
    message: libc::RTM_NEWROUTE,
    header: 12,
    statistics: &[libc::RTA_CACHEINFO],
    ..ADDRESSES
};

const NEIGHBOURS: Kind = Kind {
    request: libc::RTM_GETNEIGH,
    message: libc::RTM_NEWNEIGH,
    statistics: &[libc::NDA_CACHEINFO, libc::NDA_PROBES],
    ..ROUTES
};

const RULES: Kind = Kind {
    request: libc::RTM_GETRULE,
    message: libc::RTM_NEWRULE,
    statistics: &[],
    ..ROUTES
};

/// `RTM_GETNEXTHOP`, without `NHA_OP_FLAGS`.
const NEXTHOPS: Kind = Kind {
    request: 106,
    message: RTM_NEWNEXTHOP,
    statistics: &[14],
    ..ADDRESSES
};

const QDISCS: Kind = Kind {
    request: libc::RTM_GETQDISC,
    message: 0,
    header: 20,
    statistics: &[libc::TCA_STATS, libc::TCA_XSTATS, libc::TCA_STATS2],
    ..ROUTES
};

/// IPsec policies: `XFRM_MSG_GETPOLICY`, with the size of `struct xfrm_userpolicy_id`.
const POLICIES: Kind = Kind {
    family: NlFamily::Xfrm,
    request: 0x15,
    message: 0,
    header: 64,
    statistics: &[],
};

/// IPsec security associations: `XFRM_MSG_GETSA`. Its dump takes no family header, and would log one as leftover bytes.
const ASSOCIATIONS: Kind = Kind {
    request: 0x12,
    header: 0,
    ..POLICIES
};

/// ipsets: `IPSET_CMD_LIST`.
const IPSETS: Kind = Kind {
    family: NlFamily::Netfilter,
    request: (libc::NFNL_SUBSYS_IPSET as u16) << 8 | 7,
    message: 0,
    header: 4,
    statistics: &[],
};

/// Address flags of duplicate address detection.
const DAD_FLAGS: u8 = libc::IFA_F_NODAD as u8 | libc::IFA_F_OPTIMISTIC as u8 | IFA_F_TENTATIVE;
const IFA_F_TENTATIVE: u8 = libc::IFA_F_TENTATIVE as u8;
/// Set by the kernel on addresses that it generates, and not accepted from user space.
const IFA_F_STABLE_PRIVACY: u32 = libc::IFA_F_STABLE_PRIVACY;
/// A route cache entry.
const RTM_F_CLONED: u32 = libc::RTM_F_CLONED;
/// The route flags that are kept. The kernel sets the others.
const USER_ROUTE_FLAGS: u32 = netlink::RTNH_F_PERVASIVE | netlink::RTNH_F_ONLINK;
/// Its third word is the remaining lifetime.
const RTA_CACHEINFO: u16 = libc::RTA_CACHEINFO;
/// The protocol of a route from a router advertisement.
const RTPROT_RA: u8 = 9;
const QDISC: &str = "a qdisc";
/// `USER_HZ`
const USER_HZ: u32 = 100;
/// The configuration of a network namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NetnsConfig {
    /// Objects that can be restored.
    pub(crate) images: Vec<NetlinkConfigImage>,
    /// Objects that cannot be restored, each with the name of its kind.
    others: BTreeSet<(&'static str, Vec<u8>)>,
    /// Whether an address is still tentative.
    is_tentative: bool,
}

impl NetnsConfig {
    /// Raises the metric of the default routes that the kernel has taken from router advertisements.
    ///
    /// netlink cannot set `RTF_ADDRCONF`. Without it, a route at the kernel's metric makes `ndisc_router_discovery()` drop each
    /// later advertisement, and SLAAC addresses expire. At the next metric it serves until the kernel has its own again.
    /// Each router gets a metric of its own, or `fib6_add_rt2node()` would merge their routes into a multipath route.
    pub(super) fn with_fallback_routers(mut self) -> io::Result<Self> {
        let (mut routers, mut free_metric) = (BTreeSet::new(), 0);
        // The dump is ordered by metric, so what an earlier migration has left comes last.
        for mut image in std::mem::take(&mut self.images) {
            if let Some(lowest) = fallback_metric(&image)? {
                if !routers.insert(with_metric(&image.content, 0)) {
                    continue;
                }
                let metric = lowest.max(free_metric);
                image.content = with_metric(&image.content, metric);
                free_metric = metric.saturating_add(1);
            }
            self.images.push(image);
        }
        Ok(self)
    }

    /// Names an object that cannot be restored, other than the qdiscs that every namespace has.
    pub(super) fn unsupported(&self) -> Option<&'static str> {
        self.others
            .iter()
            .map(|(kind, _)| *kind)
            .find(|kind| *kind != QDISC)
    }

    /// Names an object that only one of the two has.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        let [own, theirs] = [self, other].map(|config| BTreeSet::from_iter(&config.images));
        let image = own.symmetric_difference(&theirs).next();
        let unsupported = self.others.symmetric_difference(&other.others).next();
        unsupported
            .map(|(kind, _)| (*kind).to_owned())
            .or_else(|| image.map(|image| name_of(image)))
    }
}

/// Returns the lowest metric for the copy of `route`, if a kernel has added that for a router of the calling thread's network namespace.
fn fallback_metric(route: &NetlinkConfigImage) -> io::Result<Option<u32>> {
    let (header, rest) = route
        .content
        .split_at(ROUTES.header.min(route.content.len()));
    if !is_default_route(route)
        || header.first() != Some(&(libc::AF_INET6 as u8))
        || header.get(5) != Some(&RTPROT_RA)
    {
        return Ok(None);
    }
    let parts = attributes(rest);
    let value = |wanted: u16| number(parts.iter().find(|(name, _)| *name == wanted)?.1, 0);
    let device = value(RTA_OIF).map(interface_name).transpose()?.flatten();
    let Some((device, metric)) = device.zip(value(libc::RTA_PRIORITY)) else {
        return Ok(None);
    };
    let sysctl = |name: &str| {
        let name = format!("net/ipv6/conf/{}/{name}", names::escape(&device));
        procfs::read_to_string(names::unescape_path(&procfs::path::sysctl(&name)))
    };
    // A network manager that handles advertisements itself turns the kernel's handling off.
    if sysctl("accept_ra")?.trim() == "0" {
        return Ok(None);
    }
    let reserved: u32 = sysctl("ra_defrtr_metric")?
        .trim()
        .parse()
        .map_err(io::Error::other)?;
    Ok((metric >= reserved).then(|| metric.max(reserved.saturating_add(1))))
}

fn with_metric(route: &[u8], metric: u32) -> Vec<u8> {
    let (header, rest) = route.split_at(ROUTES.header.min(route.len()));
    let parts = attributes(rest)
        .into_iter()
        .flat_map(|(name, payload)| match name {
            libc::RTA_PRIORITY => attribute(name, &metric.to_ne_bytes()),
            _ => attribute(name, payload),
        });
    header.iter().copied().chain(parts).collect()
}

/// Names an object for messages.
fn name_of(object: &NetlinkConfigImage) -> String {
    let prefix = object.content.get(1).copied().unwrap_or(0);
    let address = |kind: &Kind, wanted: u16| {
        let all = attributes(object.content.get(kind.header..).unwrap_or_default());
        let found = all.into_iter().find(|(name, _)| *name == wanted);
        found
            .and_then(|(_, bytes)| parse_address(bytes))
            .map_or("?".to_owned(), |address| address.to_string())
    };
    match object.message {
        libc::RTM_NEWADDR => format!(
            "the address {}/{prefix}",
            address(&ADDRESSES, libc::IFA_ADDRESS)
        ),
        libc::RTM_NEWROUTE if prefix == 0 => "a default route".to_owned(),
        libc::RTM_NEWROUTE => format!("the route to {}/{prefix}", address(&ROUTES, libc::RTA_DST)),
        libc::RTM_NEWNEIGH => format!("the neighbour {}", address(&NEIGHBOURS, libc::NDA_DST)),
        libc::RTM_NEWRULE => "a routing rule".to_owned(),
        RTM_NEWNEXTHOP => "a nexthop".to_owned(),
        _ => "the nftables ruleset".to_owned(),
    }
}

/// Dumps the configuration of the calling thread's network namespace.
pub(crate) fn all() -> io::Result<NetnsConfig> {
    let (mut images, is_tentative) =
        dump_images(&[ADDRESSES, NEXTHOPS, ROUTES, NEIGHBOURS, RULES])?;
    let mut others = BTreeSet::new();
    let mut unsupported = |kind: &'static str, objects: Vec<Vec<u8>>| {
        others.extend(objects.into_iter().map(|object| (kind, object)));
    };
    dump_unsupported(&mut unsupported)?;
    if is_loaded("nf_tables") {
        images.extend(nftables::dump_ruleset(unsupported)?);
    }
    Ok(NetnsConfig {
        images,
        others,
        is_tentative,
    })
}

/// Dumps the objects of these types. Also returns whether an address is still tentative.
fn dump_images(kinds: &[Kind]) -> io::Result<(Vec<NetlinkConfigImage>, bool)> {
    let mut images = Vec::new();
    let mut is_tentative = false;
    for kind in kinds {
        for reply in dump(kind)? {
            is_tentative |= kind.message == ADDRESSES.message && flag(&reply, IFA_F_TENTATIVE);
            let content = normalize(&reply, kind);
            images.extend(content.map(|content| NetlinkConfigImage {
                message: kind.message,
                content,
                lifetime: lifetime(&reply, kind),
            }));
        }
    }
    Ok((images, is_tentative))
}

/// Returns the byte range of the interface index in a message: a header field, or `RTA_OIF`.
fn ifindex_range(one: &NetlinkConfigImage) -> Option<Range<usize>> {
    const NUMBER: usize = size_of::<u32>();
    if one.message != libc::RTM_NEWROUTE {
        return (one.message != RTM_NEWNEXTHOP).then_some(NUMBER..2 * NUMBER);
    }
    let mut offset = ROUTES.header;
    for (name, payload) in attributes(one.content.get(offset..)?) {
        offset = offset.saturating_add(NUMBER);
        if name == RTA_OIF {
            return Some(offset..offset.saturating_add(NUMBER));
        }
        offset = offset.saturating_add(payload.len().next_multiple_of(NUMBER));
    }
    None
}

/// Returns the addresses, routes and neighbours configured on a device in the calling thread's network namespace,
/// except the routes that the kernel adds.
pub(crate) fn of_device(index: u32) -> io::Result<Vec<NetlinkConfigImage>> {
    Ok(on_device(
        &dump_images(&[ADDRESSES, ROUTES, NEIGHBOURS])?.0,
        index,
    ))
}

/// Selects those among `all`.
pub(crate) fn on_device(all: &[NetlinkConfigImage], index: u32) -> Vec<NetlinkConfigImage> {
    let mut images = all.to_vec();
    let number = index.to_ne_bytes();
    images.retain(|one| {
        let offset = ifindex_range(one).filter(|_| !is_kernel_route(one));
        offset.and_then(|offset| one.content.get(offset)) == Some(&number[..])
    });
    images
}

/// Returns the addresses of the tun and tap devices that migrate with the processes.
pub(crate) fn of_tuns(all: &[TunImage]) -> impl Iterator<Item = IpAddr> + '_ {
    all.iter().flat_map(|one| addresses(&one.setup))
}

/// Returns the IP addresses among these objects.
pub(crate) fn addresses(all: &[NetlinkConfigImage]) -> impl Iterator<Item = IpAddr> + '_ {
    /// `IFA_ADDRESS`, which is the peer's if there is an `IFA_LOCAL`.
    const OWN: [u16; 2] = [libc::IFA_ADDRESS, libc::IFA_LOCAL];
    let all = all.iter().filter(|one| one.message == ADDRESSES.message);
    all.filter_map(|one| {
        let rest = attributes(one.content.get(ADDRESSES.header..)?).into_iter();
        let own = rest.filter(|(name, _)| OWN.contains(name));
        let (_, own) = own.max_by_key(|(name, _)| *name)?;
        parse_address(own)
    })
}

/// Returns the gateways of the default routes among these objects.
pub(crate) fn gateways(all: &[NetlinkConfigImage]) -> impl Iterator<Item = IpAddr> + '_ {
    let routes = all.iter().filter(|one| is_default_route(one));
    let parts =
        routes.flat_map(|one| attributes(one.content.get(ROUTES.header..).unwrap_or_default()));
    parts
        .filter(|(name, _)| *name == libc::RTA_GATEWAY)
        .filter_map(|(_, own)| parse_address(own))
}

/// Returns whether this is a default route or covers half of the address space (prefix length at most 1).
pub(crate) fn is_default_route(one: &NetlinkConfigImage) -> bool {
    let length = one.content.get(1).copied().unwrap_or(0);
    one.message == ROUTES.message && length <= 1
}

/// Passes each kind of object that cannot be restored to `found`, with its name.
fn dump_unsupported(mut found: impl FnMut(&'static str, Vec<Vec<u8>>)) -> io::Result<()> {
    let qdiscs = dump(&QDISCS)?;
    found(
        QDISC,
        qdiscs
            .iter()
            .filter_map(|one| normalize(one, &QDISCS))
            .collect(),
    );
    let mut proxies = vec![0; NEIGHBOURS.header];
    if let Some(flags) = proxies.get_mut(10) {
        *flags = NTF_PROXY;
    }
    found("a proxy ARP or NDP entry", request(&NEIGHBOURS, proxies)?);
    // `bridge fdb add … static`
    let bridges = [&[libc::AF_BRIDGE as u8], &[0; NEIGHBOURS.header - 1][..]].concat();
    let places = request(&NEIGHBOURS, bridges)?.into_iter();
    found(
        "a static bridge FDB entry",
        places
            .filter(|one| one.get(8..10) == Some(&libc::NUD_NOARP.to_ne_bytes()))
            .collect(),
    );
    if is_loaded("ip_set") {
        // `IPSET_ATTR_PROTOCOL`
        let version = attribute(1, &[7]);
        let content = [vec![0; IPSETS.header], version].concat();
        found("an ipset", request(&IPSETS, content)?);
    }
    // IPVS services follow a header of three lines.
    let ipvs = procfs::read_to_string(procfs::path::net("ip_vs"))
        .unless_gone()?
        .unwrap_or_default();
    found(
        "an IPVS service",
        ipvs.lines()
            .skip(3)
            .map(|line| line.as_bytes().to_vec())
            .collect(),
    );
    if is_loaded("xfrm_user") {
        found("an IPsec policy", dump(&POLICIES)?);
        found("an IPsec security association", dump(&ASSOCIATIONS)?);
    }
    for file in ["ip_tables_names", "ip6_tables_names", "arp_tables_names"] {
        let names = procfs::read(procfs::path::net(file)).unless_gone()?;
        found(
            "an iptables-legacy table",
            names
                .into_iter()
                .filter(|names| !names.is_empty())
                .collect(),
        );
    }
    Ok(())
}

fn dump(kind: &Kind) -> io::Result<Vec<Vec<u8>>> {
    request(kind, vec![0; kind.header])
}

fn request(kind: &Kind, content: Vec<u8>) -> io::Result<Vec<Vec<u8>>> {
    // A socket for each: neli reads in another thread, and a read that races with the end of a dump leaves `EINVAL` for the
    // next one (`netlink_dump()`, net/netlink/af_netlink.c).
    Rtnetlink::connect(kind.family)?.send(kind.request, NlmF::DUMP, content)
}

fn number(bytes: &[u8], offset: usize) -> Option<u32> {
    let bytes = bytes.get(offset * 4..)?.first_chunk()?;
    Some(u32::from_ne_bytes(*bytes))
}

/// Returns the remaining lifetime of an address or a route.
fn lifetime(reply: &[u8], kind: &Kind) -> Lifetime {
    let rest = reply.get(kind.header..).unwrap_or_default();
    let times = attributes(rest).into_iter().find_map(|(name, payload)| {
        match (kind.message, name) {
            (libc::RTM_NEWADDR, IFA_CACHEINFO) => Some((number(payload, 0)?, number(payload, 1)?)),
            (libc::RTM_NEWROUTE, RTA_CACHEINFO) => {
                // 0 means that it never expires.
                let left = number(payload, 2).filter(|left| *left != 0)?;
                Some((left / USER_HZ, left.div_ceil(USER_HZ)))
            }
            _ => None,
        }
    });
    times.map_or(Lifetime::EVER, |(preferred, valid)| Lifetime {
        preferred,
        valid,
    })
}

/// Returns whether an address message has this flag.
fn flag(address: &[u8], flag: u8) -> bool {
    address.get(2).is_some_and(|flags| flags & flag != 0)
}

/// Strips statistics and transient flags from a dumped object. Returns `None` if the object itself is transient.
fn normalize(reply: &[u8], kind: &Kind) -> Option<Vec<u8>> {
    let (header, rest) = reply.split_at(kind.header.min(reply.len()));
    let mut kept = header.to_vec();
    match kind.message {
        libc::RTM_NEWADDR => *kept.get_mut(2)? &= !DAD_FLAGS,
        libc::RTM_NEWROUTE | RTM_NEWNEXTHOP => {
            let flags = kept.last_chunk_mut::<4>()?;
            let all = u32::from_ne_bytes(*flags);
            if all & RTM_F_CLONED != 0 {
                return None;
            }
            *flags = (all & USER_ROUTE_FLAGS).to_ne_bytes();
        }
        // Dynamic neighbour entries are resolved again.
        libc::RTM_NEWNEIGH if *kept.get(8..10)? != NUD_PERMANENT.to_ne_bytes() => return None,
        _ => {}
    }
    for (name, payload) in attributes(rest) {
        if kind.message == libc::RTM_NEWADDR && name == IFA_FLAGS {
            let flags =
                number(payload, 0).unwrap_or(0) & !(u32::from(DAD_FLAGS) | IFA_F_STABLE_PRIVACY);
            kept.extend(attribute(name, &flags.to_ne_bytes()));
        } else if !kind.statistics.contains(&name) {
            kept.extend(attribute(name, payload));
        }
    }
    Some(kept)
}

/// Returns whether this is a route that the kernel adds for an address.
fn is_kernel_route(one: &NetlinkConfigImage) -> bool {
    one.message == libc::RTM_NEWROUTE && one.content.get(5) == Some(&RTPROT_KERNEL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_left_out() {
        let value = |kind: u16, value: u8| attribute(kind, &[value]);
        let header = [0; 12];
        let reply = [&header[..], &value(12, 7), &value(4, 8)].concat();
        let expected = [&header[..], &value(4, 8)].concat();
        assert_eq!(normalize(&reply, &ROUTES), Some(expected));
        assert_eq!(normalize(&reply[..6], &QDISCS), Some(vec![0; 6]));
    }

    #[test]
    fn a_tentative_address_compares_equal() {
        let address = |flags: u8| {
            let wide = u32::from(flags).to_ne_bytes();
            [
                &[10, 64, flags, 0, 2, 0, 0, 0][..],
                &attribute(IFA_FLAGS, &wide),
            ]
            .concat()
        };
        let normalize = |flags| normalize(&address(flags), &ADDRESSES);
        assert_eq!(normalize(0x80 | IFA_F_TENTATIVE), normalize(0x80));
        assert_ne!(normalize(0x80), normalize(0));
    }

    #[test]
    fn only_permanent_neighbours_are_kept() {
        let neighbour = |state: u16| [&[0; 8][..], &state.to_ne_bytes(), &[0; 2]].concat();
        assert!(normalize(&neighbour(NUD_PERMANENT), &NEIGHBOURS).is_some());
        assert_eq!(normalize(&neighbour(2), &NEIGHBOURS), None);
    }
}
