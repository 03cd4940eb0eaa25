// SPDX-License-Identifier: GPL-2.0
//! Creates the dumped objects in the network namespace of the calling thread.

use crate::netns::configuration::all;
use crate::netns::configuration::flag;
use crate::netns::configuration::ifindex_range;
use crate::netns::configuration::is_kernel_route;
use crate::netns::configuration::name_of;
use crate::netns::configuration::number;
use crate::netns::configuration::of_device;
use crate::netns::configuration::ADDRESSES;
use crate::netns::configuration::ROUTES;
use crate::netns::nftables;
use libc::IFA_CACHEINFO;
use libc::IFA_FLAGS;
use libc::IFA_F_NODAD;
use libc::RTA_EXPIRES;
use libc::RTA_OIF;
use neli::consts::nl::NlmF;
use neli::consts::socket::NlFamily;
use pmig_host::addresses::parse_address;
use pmig_image::netns::NetlinkConfigImage;
use pmig_image::netns::NFTABLES_MESSAGES;
use pmig_image::netns::RTM_NEWNEXTHOP;
use pmig_sys::deadline::Deadline;
use pmig_sys::rtnetlink::attribute;
use pmig_sys::rtnetlink::attributes;
use pmig_sys::rtnetlink::Rtnetlink;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

/// The ID of a route's nexthop object.
const RTA_NH_ID: u16 = 30;
/// What a dump repeats of that object, and `RTM_NEWROUTE` rejects beside it.
const NEXTHOP_ATTRIBUTES: [u16; 6] = [
    RTA_OIF,
    libc::RTA_GATEWAY,
    libc::RTA_MULTIPATH,
    libc::RTA_VIA,
    libc::RTA_ENCAP_TYPE,
    libc::RTA_ENCAP,
];
/// How long to wait until all addresses are usable.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// Applies the configuration of another device to the device `index`, and waits until it is in place.
pub(crate) fn give(index: u32, all: &[NetlinkConfigImage]) -> io::Result<()> {
    let wanted = renumbered(all, index);
    let wanted: Vec<&NetlinkConfigImage> = wanted.iter().collect();
    make_all(&wanted, || Ok((of_device(index)?, false)))
}

/// Returns a device's configuration with the interface index replaced by `index`.
fn renumbered(all: &[NetlinkConfigImage], index: u32) -> Vec<NetlinkConfigImage> {
    let mut all = all.to_vec();
    for one in &mut all {
        let offset = ifindex_range(one);
        if let Some(number) = offset.and_then(|offset| one.content.get_mut(offset)) {
            number.copy_from_slice(&index.to_ne_bytes());
        }
    }
    all
}

/// Returns whether the kernel may have added this route for an on-link prefix of a router advertisement. No address brings
/// it back if that has `IFA_F_NOPREFIXROUTE`, as from systemd-networkd, or comes from DHCPv6.
fn may_be_advertised(route: &NetlinkConfigImage) -> bool {
    let (header, rest) = route
        .content
        .split_at(ROUTES.header.min(route.content.len()));
    let destination = attributes(rest)
        .into_iter()
        .find(|(name, _)| *name == libc::RTA_DST);
    let destination = destination.and_then(|(_, bytes)| parse_address(bytes));
    header.get(7) == Some(&libc::RTN_UNICAST)
        && matches!(destination, Some(IpAddr::V6(own)) if !own.is_unicast_link_local() && !own.is_multicast() && !own.is_loopback())
}

/// Returns the request for a dumped route. Only with `has_nexthops` does the ID of a nexthop mean the source's object.
fn route_request(content: &[u8], has_nexthops: bool) -> Vec<u8> {
    let (header, rest) = content.split_at(ROUTES.header.min(content.len()));
    let mut kept = attributes(rest);
    if has_nexthops && kept.iter().any(|(name, _)| *name == RTA_NH_ID) {
        kept.retain(|(name, _)| !NEXTHOP_ATTRIBUTES.contains(name));
    }
    let kept = kept
        .into_iter()
        .flat_map(|(name, own)| attribute(name, own));
    header.iter().copied().chain(kept).collect()
}

fn make(one: &NetlinkConfigImage, has_nexthops: bool, kernel: &Rtnetlink) -> io::Result<()> {
    let mut content = one.content.clone();
    let how = match one.message {
        libc::RTM_NEWADDR => {
            // The address was in use a moment ago, so skip duplicate address detection. The last attribute of a type
            // wins.
            let rest = content.get(ADDRESSES.header..).unwrap_or_default();
            let own = attributes(rest)
                .into_iter()
                .find(|(name, _)| *name == IFA_FLAGS);
            let flags = own.and_then(|(_, own)| number(own, 0)).unwrap_or(0) | IFA_F_NODAD;
            content.extend(attribute(IFA_FLAGS, &flags.to_ne_bytes()));
            // A SLAAC address may be dynamic and yet never expire. From user space an infinite lifetime would make it
            // permanent (`inet6_addr_add()`, net/ipv6/addrconf.c), so it gets the longest finite one.
            let longest = u32::MAX - u32::from(!flag(&content, libc::IFA_F_PERMANENT as u8));
            let times =
                [one.lifetime.preferred, one.lifetime.valid, 0, 0].map(|time| time.min(longest));
            content.extend(attribute(
                IFA_CACHEINFO,
                &times.map(u32::to_ne_bytes).concat(),
            ));
            NlmF::REPLACE
        }
        libc::RTM_NEWROUTE => {
            content = route_request(&content, has_nexthops);
            if one.lifetime.valid != u32::MAX {
                let valid = one.lifetime.valid.to_ne_bytes();
                content.extend(attribute(RTA_EXPIRES, &valid));
            }
            NlmF::APPEND
        }
        RTM_NEWNEXTHOP => {
            // The kernel derives `nh_scope`, and rejects one that is given.
            *content.get_mut(1).ok_or(io::ErrorKind::InvalidData)? = 0;
            NlmF::EXCL
        }
        libc::RTM_NEWNEIGH => NlmF::REPLACE,
        _ => NlmF::EXCL,
    };
    let made = kernel.send(one.message, NlmF::CREATE | NlmF::ACK | how, content);
    made.map(drop)
}

/// Creates the missing objects in the calling thread's network namespace. The kernel adds some itself, and some depend
/// on others.
pub(crate) fn complete(wanted: &[NetlinkConfigImage]) -> io::Result<()> {
    let (filters, wanted): (Vec<&NetlinkConfigImage>, Vec<&NetlinkConfigImage>) = wanted
        .iter()
        .partition(|one| NFTABLES_MESSAGES.contains(&one.message));
    if !filters.is_empty() {
        nftables::make(&filters)?;
    }
    make_all(&wanted, || {
        let here = all()?;
        Ok((here.images, here.is_tentative))
    })
}

/// Creates the missing objects of `wanted`, retrying until all exist. `look` returns the existing objects, and whether
/// to keep waiting.
fn make_all(
    wanted: &[&NetlinkConfigImage],
    look: impl Fn() -> io::Result<(Vec<NetlinkConfigImage>, bool)>,
) -> io::Result<()> {
    let kernel = Rtnetlink::connect(NlFamily::Route)?;
    let end = Deadline::after(READY_TIMEOUT);
    let has_nexthops = wanted.iter().any(|one| one.message == RTM_NEWNEXTHOP);
    loop {
        let (here, is_tentative) = look()?;
        let missing = wanted
            .iter()
            .filter(|object| !here.iter().any(|found| found.is_like(object)));
        let missing: Vec<&NetlinkConfigImage> = missing.copied().collect();
        if missing.is_empty() && !is_tentative {
            return Ok(());
        }
        // An address comes with its prefix route.
        let has_addresses = missing.iter().all(|one| one.message != libc::RTM_NEWADDR);
        let others = (missing.iter())
            .filter(|one| !is_kernel_route(one) || has_addresses && may_be_advertised(one));
        let errors =
            others.filter_map(|object| Some((object, make(object, has_nexthops, &kernel).err()?)));
        let errors: Vec<_> = errors.collect();
        if !end.pause(Duration::from_millis(2)) {
            // Later objects may depend on the first.
            return Err(io::Error::other(match (errors.first(), missing.first()) {
                (Some((object, error)), _) => format!("cannot create {}: {error}", name_of(object)),
                (None, Some(object)) => format!("{} did not come back as it was", name_of(object)),
                (None, None) => "an address did not become usable in time".to_owned(),
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netns::configuration::dump_images;
    use crate::netns::configuration::is_default_route;
    use crate::netns::configuration::RULES;
    use pmig_image::netns::Lifetime;

    #[test]
    fn the_interface_index_is_rewritten() {
        let of = |message, content: &[&[u8]]| NetlinkConfigImage {
            message,
            content: content.concat(),
            lifetime: Lifetime::EVER,
        };
        let output = |number: u32| attribute(4, &number.to_ne_bytes());
        let route = |number| {
            let parts = [&[0; 12][..], &attribute(1, b"abcde"), &output(number)];
            of(libc::RTM_NEWROUTE, &parts)
        };
        let address = |number: u32| {
            of(
                libc::RTM_NEWADDR,
                &[&[2; 4], &number.to_ne_bytes(), b"rest"],
            )
        };
        let all = [route(7), address(7)];
        assert_eq!(renumbered(&all, 9), [route(9), address(9)]);
    }

    #[test]
    #[ignore = "needs root"]
    fn nexthops_and_advertised_routes_are_restored() {
        const LINK: &str = "ip link add v0 type veth peer name v1; ip link set v0 addrgenmode none up; ip link set v1 addrgenmode none up";
        const ROUTING: &str = "ip address add 10.0.0.1/24 dev v0
            ip nexthop add id 7 via 10.0.0.2 dev v0; ip nexthop add id 3 group 7; ip route add default nhid 3
            ip nexthop add id 9 via fe80::1 dev v0 proto ra; ip -6 route add default nhid 9 expires 600
            ip address add fd42::5/64 dev v0 nodad noprefixroute; ip -6 route add fd42::/64 dev v0 proto kernel metric 256 expires 600";
        let sh = |script: &str| {
            let mut shell = std::process::Command::new("sh");
            let output = shell.args(["-ec", script]).output().expect("sh runs");
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).expect("text")
        };
        let configured = |configure: &(dyn Fn() + Sync)| {
            pmig_sys::setns::aside(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
                sh(LINK);
                configure();
                let look = "ip nexthop; ip route; ip -6 route | grep -o '.* expires'";
                Ok((all()?, sh(look)))
            })
            .expect("a network namespace")
        };
        let (source, text) = configured(&|| drop(sh(ROUTING)));
        let (_, copied) = configured(&|| complete(&source.images).expect("a restore"));
        assert!(
            text.contains("default nhid 3") && text.contains("fd42::/64 dev v0 proto kernel"),
            "{text}"
        );
        assert_eq!(copied, text);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_slaac_address_that_never_expires_stays_dynamic() {
        let address: std::net::Ipv6Addr = "fd42::1".parse().expect("an address");
        let content = [
            &[libc::AF_INET6 as u8, 64, 0, 0][..],
            &1u32.to_ne_bytes(),
            &attribute(libc::IFA_ADDRESS, &address.octets()),
            &attribute(IFA_FLAGS, &libc::IFA_F_MANAGETEMPADDR.to_ne_bytes()),
        ];
        let wanted = NetlinkConfigImage {
            message: libc::RTM_NEWADDR,
            content: content.concat(),
            lifetime: Lifetime::EVER,
        };
        let restored = pmig_sys::setns::aside(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
            crate::netns::devices::loopback_up()?;
            complete(std::slice::from_ref(&wanted))?;
            Ok(all()?.images.into_iter().find(|image| *image == wanted))
        });
        let lifetime = restored.expect("a restore").expect("the address").lifetime;
        assert!(lifetime.preferred > u32::MAX - 3600, "{lifetime:?}");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_restored_default_route_leaves_the_kernels_metric_free() -> io::Result<()> {
        const ROUTE: &str = "ip -6 route add default via fe80::1 dev v0 proto ra expires 600";
        let sh = |script: &str| {
            let output = std::process::Command::new("sh")
                .args(["-ec", script])
                .output()?;
            assert!(output.status.success(), "{output:?}");
            io::Result::Ok(output.stdout)
        };
        pmig_sys::setns::aside(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
            sh("ip link add v0 type veth peer name v1; for v in v0 v1; do ip link set $v addrgenmode none up; done")?;
            sh(ROUTE)?;
            let captured = || {
                let mut images = all()?.with_fallback_routers()?.images;
                images.retain(is_default_route);
                io::Result::Ok(images)
            };
            let first = captured()?;
            sh("ip -6 route del default")?;
            complete(&first)?;
            assert_eq!(
                sh("ip -6 route show default | grep -o 'metric [0-9]*'")?,
                b"metric 1025\n"
            );
            sh(ROUTE)?;
            assert_eq!(captured()?, first);

            // The next host has another router.
            sh("ip -6 route del default metric 1024")?;
            sh(&ROUTE.replace("fe80::1", "fe80::2"))?;
            let second = captured()?;
            sh("ip -6 route flush default")?;
            complete(&second)?;
            assert_eq!(
                sh("ip -6 route show default | cut -d ' ' -f 3,9")?,
                b"fe80::2 1025\nfe80::1 1026\n"
            );
            assert_eq!(captured()?, second);

            sh(ROUTE)?;
            sh("echo 0 >/proc/sys/net/ipv6/conf/v0/accept_ra")?;
            assert_eq!(captured()?.len(), 3);
            Ok(())
        })
    }

    #[test]
    #[ignore = "needs root"]
    fn a_rule_is_restored_with_or_without_its_implied_mask() -> io::Result<()> {
        for mask in [Vec::new(), attribute(29, &[0xff; 2])] {
            pmig_sys::setns::aside(|| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)?;
                let mut rule = dump_images(&[RULES])?.0.remove(1);
                // `FRA_DPORT_RANGE`
                rule.content.extend(attribute(24, &[53, 0, 53, 0]));
                rule.content.extend(&mask);
                complete(&[rule])?;
                let rules = std::process::Command::new("ip")
                    .arg("rule")
                    .output()?
                    .stdout;
                assert_eq!(
                    String::from_utf8_lossy(&rules).matches("dport 53").count(),
                    1
                );
                Ok(())
            })?;
        }
        Ok(())
    }
}
