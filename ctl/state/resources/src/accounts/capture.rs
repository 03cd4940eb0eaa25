// SPDX-License-Identifier: GPL-2.0
//! Finds the names on the source.

use crate::accounts::nss;
use pmig_image::accounts::Accounts;
use pmig_image::accounts::Id;
use pmig_image::data;
use pmig_image::file::OpenFile;
use pmig_image::file_rules;
use pmig_image::file_rules::Ownership;
use pmig_image::file_rules::Rule;
use pmig_image::tree::Tree;
use pmig_relay::spec::Endpoint;
use pmig_sys::gone::UnlessGone;
use std::collections::BTreeSet;
use std::collections::VecDeque;
use std::fs;
use std::io;

/// Adds the names to a survey.
pub fn describe(tree: &mut Tree) -> io::Result<()> {
    let mut ids = ids(tree);
    ids.extend(data_owners(tree)?);
    let named = ids.into_iter().map(|id| Ok((id, nss::name_of(id)?)));
    let mut accounts = named.collect::<io::Result<Accounts>>()?;
    for id in unix_clients(tree) {
        // One without a name may be forwarded from the host that the service returns to.
        if let Some(name) = nss::name_of(id)? {
            accounts.insert(id, Some(name));
        }
    }
    tree.accounts = accounts;
    Ok(())
}

/// Returns what `SO_PEERCRED` tells a service of its clients that stay.
fn unix_clients(tree: &Tree) -> BTreeSet<Id> {
    let images = tree.ties.image.iter();
    let forwarded = images.filter(|image| image.is_forwarded() && tree.container.is_none());
    let mut ids = BTreeSet::new();
    for channel in forwarded.flat_map(|image| image.channels()) {
        match &channel.endpoint {
            Endpoint::Unix {
                kind,
                names,
                peer_ids: [uid, gid],
            } if *kind != libc::SOCK_DGRAM && !names[0].is_empty() && names[1].is_empty() => {
                ids.extend([Id::User(*uid), Id::Group(*gid)]);
            }
            _ => {}
        }
    }
    ids.retain(|id| !matches!(id, Id::User(0) | Id::Group(0)));
    ids
}

/// Returns the owners of a service's data, and of the logs and runtime files that the destination may create.
fn data_owners(tree: &Tree) -> io::Result<BTreeSet<Id>> {
    /// How many entries of each item are inspected, breadth first.
    const MAX_ENTRIES: usize = 2000;
    let mut ids = BTreeSet::new();
    if tree.container.is_some() {
        return Ok(ids);
    }
    let mut add = |owner: Ownership| ids.extend([Id::User(owner.uid), Id::Group(owner.gid)]);
    // Data in doubt never moves.
    for item in data::items(tree).iter().filter(|item| item.doubt.is_none()) {
        let (mut queue, mut budget) = (VecDeque::from([item.path.clone()]), MAX_ENTRIES);
        while let Some(path) = queue.pop_front() {
            let is_excluded = item
                .excluded
                .iter()
                .any(|excluded| item.path.join(excluded) == path);
            let Some(metadata) = fs::symlink_metadata(&path)
                .unless_gone()?
                .filter(|_| !is_excluded)
            else {
                continue;
            };
            add(Ownership::from(&metadata));
            if metadata.is_dir() {
                for entry in fs::read_dir(&path)
                    .unless_gone()?
                    .into_iter()
                    .flatten()
                    .take(budget)
                {
                    queue.extend(entry.unless_gone()?.map(|entry| entry.path()));
                    budget -= 1;
                }
            }
        }
    }
    for of in &tree.files {
        if let Some(Rule::Log { file, .. }) = file_rules::rule(tree, of.id()) {
            add(*file);
        }
    }
    file_rules::runtime_files(tree)
        .iter()
        .for_each(|file| add(file.ownership));
    ids.retain(|id| !matches!(id, Id::User(0) | Id::Group(0)));
    Ok(ids)
}

fn ids(tree: &Tree) -> BTreeSet<Id> {
    // The IDs in a container belong to the accounts of its image.
    if tree.container.is_some() {
        return tree.container_user().map(Id::User).into_iter().collect();
    }
    let (mut ids, mut owners) = (BTreeSet::new(), Vec::new());
    let threads = tree.processes.iter().flat_map(|image| &image.threads);
    for thread in threads.filter_map(|thread| thread.credentials.as_ref()) {
        let cred = &thread.credentials;
        owners.extend([
            (cred.uid, cred.gid),
            (cred.euid, cred.egid),
            (cred.suid, cred.sgid),
            (cred.fsuid, cred.fsgid),
        ]);
        ids.extend(thread.groups.iter().copied().map(Id::Group));
    }
    let is_data = |file: &OpenFile| file.is_writable() || tree.copied.contains(&file.path);
    for offer in tree.offered() {
        if offer.group.iter().any(|file| is_data(file)) {
            owners.push((offer.contents.uid, offer.contents.gid));
        }
    }
    let nodes = tree.copied.nodes.iter();
    owners.extend(nodes.map(|entry| (entry.node.uid, entry.node.gid)));
    for (uid, gid) in owners {
        ids.extend([Id::User(uid.get()), Id::Group(gid.get())]);
    }
    ids.retain(|id| !matches!(id, Id::User(0) | Id::Group(0)));
    ids
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_image::ties::TiesImage;
    use pmig_relay::flow::Flow;
    use pmig_relay::spec::ChannelSpec;

    #[test]
    fn the_named_clients_of_a_service_are_compared_and_its_servers_are_not() -> io::Result<()> {
        let (mut tree, mut image) = (Tree::default(), TiesImage::forwarded());
        for (id, names) in [(1, ["/s", ""]), (2, ["", "/s"]), (987_654, ["/s", ""])] {
            let endpoint = Endpoint::Unix {
                kind: libc::SOCK_STREAM,
                names: names.map(Vec::from),
                peer_ids: [id; 2],
            };
            let spec = ChannelSpec {
                id,
                endpoint,
                is_shared: false,
            };
            image.state.channels.push((spec, Flow::default()));
        }
        tree.ties.image = Some(image);
        describe(&mut tree)?;
        let expected = [Id::User(1), Id::Group(1)].map(|id| (id, Some("daemon".to_owned())));
        assert_eq!(tree.accounts, expected.into());
        Ok(())
    }
}
