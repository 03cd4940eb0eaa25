// SPDX-License-Identifier: GPL-2.0
//! Chooses the member that replicates data which several use.

use pmig_host::workload::DataItem;
use pmig_host::workload::Treatment;
use pmig_host::workload::Workload;

/// Leaves each item that lies within that of another member to this one. `members` are in the order of their creation on the
/// destination. An item that holds a moved one must be moved itself.
pub(crate) fn assign_carriers(members: &mut [&mut Workload]) -> Result<(), String> {
    let left_by: Vec<_> = members.iter().map(|member| member.left.clone()).collect();
    let mut items = Vec::new();
    for (
        turn,
        Workload {
            name, items: own, ..
        },
    ) in members.iter_mut().map(|member| &mut **member).enumerate()
    {
        items.extend(own.iter_mut().map(|item| (turn, name.as_str(), item)));
    }
    let is_managed = |item: &DataItem| item.treatment == Treatment::Managed;
    items.sort_by_cached_key(|(turn, _, item)| {
        (
            item.path.clone(),
            !is_managed(item),
            item.treatment == Treatment::Copied,
            *turn,
        )
    });
    let paths: Vec<_> = items.iter().map(|(_, _, item)| item.path.clone()).collect();
    let mut carried: Vec<(usize, &str, &DataItem)> = Vec::new();
    for (turn, name, item) in items {
        let Some(&(carrier_turn, carrier, outer)) = carried
            .iter()
            .find(|(other, _, outer)| *other != turn && outer.covers(&item.path))
        else {
            carried.push((turn, name, item));
            continue;
        };
        // A volume gets its path when the engine creates its container.
        let conflict = match is_managed(outer) {
            true => (carrier_turn > turn).then_some((name, carrier, &item.path)),
            false => is_managed(item).then_some((carrier, name, &outer.path)),
        };
        if let Some((user, owner, path)) = conflict {
            return Err(format!(
                "{user} uses a volume of {owner} by the path {}: mount it as a volume",
                path.display()
            ));
        }
        for left in &left_by[carrier_turn] {
            if item.covers(left) && !outer.covers(left) && !paths.contains(left) {
                return Err(format!("{name} uses {}, which {carrier} leaves behind: list it in [leave-dirs] for both or neither", left.display()));
            }
        }
        for left in &outer.excluded {
            item.excluded.extend(
                outer
                    .path
                    .join(left)
                    .strip_prefix(&item.path)
                    .map(Into::into),
            );
        }
        item.excluded.sort();
        item.excluded.dedup();
        item.carrier = Some(carrier.to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use Treatment::*;

    fn workload(name: &str, items: &[(&str, Treatment)]) -> Workload {
        let item = |&(path, treatment): &(&str, Treatment)| DataItem {
            path: path.into(),
            treatment,
            ..DataItem::default()
        };
        Workload {
            name: name.into(),
            items: items.iter().map(item).collect(),
            ..Workload::default()
        }
    }

    #[test]
    fn each_path_is_replicated_by_one_member() {
        let mut web = workload(
            "web",
            &[
                ("/volume", Managed),
                ("/www/html", Copied),
                ("/www/own", Moved),
                ("/srv", Copied),
            ],
        );
        let mut app = workload(
            "app",
            &[("/volume", Managed), ("/www", Moved), ("/srv", Moved)],
        );
        app.items[1].excluded = vec!["html/cache".into(), "own".into()];
        assert_eq!(assign_carriers(&mut [&mut web, &mut app]), Ok(()));
        let carriers = [&web, &app]
            .map(|member| Vec::from_iter(member.items.iter().map(|item| item.carrier.as_deref())));
        assert_eq!(
            carriers,
            [
                vec![None, Some("app"), None, Some("app")],
                vec![Some("web"), None, None]
            ]
        );
        assert_eq!(web.items[1].excluded, [Path::new("cache")]);
    }

    #[test]
    fn one_member_cannot_leave_the_data_of_another_behind() {
        let [mut app, mut web] = ["app", "web"].map(|name| workload(name, &[("/www", Moved)]));
        app.left = vec!["/www/uploads".into()];
        app.items[0].excluded = vec!["uploads".into()];
        let refusal = assign_carriers(&mut [&mut app, &mut web]).expect_err("refused");
        assert!(
            refusal.starts_with("web uses /www/uploads, which app leaves"),
            "{refusal}"
        );
        web.items[0].excluded = vec!["uploads".into()];
        assert_eq!(assign_carriers(&mut [&mut app, &mut web]), Ok(()));
    }

    #[test]
    fn a_volume_cannot_be_used_before_it_is_created() {
        for path in ["/volumes", "/volumes/db/part"] {
            let (mut backup, mut db) = (
                workload("backup", &[(path, Moved)]),
                workload("db", &[("/volumes/db", Managed)]),
            );
            let refusal = assign_carriers(&mut [&mut backup, &mut db]).expect_err("refused");
            assert!(
                refusal.starts_with(&format!("backup uses a volume of db by the path {path}:")),
                "{refusal}"
            );
        }
    }
}
