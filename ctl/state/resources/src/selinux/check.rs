// SPDX-License-Identifier: GPL-2.0
//! Decides which contexts may leave, and which may arrive.

use crate::selinux::contexts;
use crate::selinux::contexts::type_of;
use pmig_core::obstacle::destination::SELINUX_DIFFERS;
use pmig_core::obstacle::source::SELINUX_CONFINED;
use pmig_host::found::Found;
use pmig_host::report::Report;
use pmig_host::view::on_host;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_sys::procfs::path::SELF;
use pmig_sys::selinux;
use pmig_wire::selinux::subject;
use std::fs;
use std::io;
use std::path::Path;

/// The domain that `packaging/pmig.cil` gives the agent.
const AGENT: &str = "pmig_t";
const UNCONFINED: &str = "unconfined_u:unconfined_r:unconfined_t:";

/// Refuses what no policy has been written for.
pub(super) fn on_source(tree: &Tree, found: &mut Vec<Found>) {
    let mut contexts = contexts::of(tree, subject::THREAD).map(|(_, context)| context);
    let has_home = tree.homefs.image.is_some() || tree.ties.of_job().is_some();
    let refused = match &tree.container {
        Some(_) => contexts.next().map(|_| "a container".to_owned()),
        // Its domain may not use FUSE, or execute its deputy.
        None => contexts
            .find(|context| has_home && !matches!(type_of(context), "unconfined_t" | AGENT))
            .map(|context| format!("a job of {} that keeps a home node", type_of(context))),
    };
    found.extend(refused.map(|object| Found::new(&SELINUX_CONFINED, object)));
}

pub(super) fn on_destination(tree: &Tree, report: &mut Report) {
    let contexts = contexts::distinct(tree);
    let cause = match (contexts.is_empty(), selinux::is_enabled()) {
        // At its next start it would be confined, and could not use its unlabelled data.
        (true, true) if data::workload(tree).is_some() => Some("the source has no SELinux".into()),
        // A job stays as unconfined as it was.
        (true, _) => return,
        (false, false) => Some("only the source uses it".into()),
        (false, true) => report.checked("SELinux", lack(contexts)).flatten(),
    };
    if let Some(cause) = cause {
        report.add(&SELINUX_DIFFERS, cause);
    }
}

fn lack<'a>(contexts: impl IntoIterator<Item = &'a str>) -> io::Result<Option<String>> {
    let own = selinux::attribute(SELF, "current")?;
    if type_of(&own) != AGENT {
        return Ok(Some(format!(
            "the destination's agent runs as {} and not as {AGENT}",
            type_of(&own)
        )));
    }
    for context in contexts {
        if !selinux::is_valid(context)? {
            return Ok(Some(format!("the destination's policy lacks {context}")));
        }
    }
    Ok(None)
}

/// Returns the SELinux user and the range of a login, by seusers(5). A line for a group could apply, and gives `None`.
fn login<'a>(seusers: &'a str, name: &str) -> Option<(&'a str, &'a str)> {
    let entries = seusers
        .lines()
        .filter_map(|line| line.trim().split_once(':'));
    let of = |wanted: &str| entries.clone().find(|(name, _)| *name == wanted);
    let has_groups = entries.clone().any(|(name, _)| name.starts_with('%'));
    let (_, rest) = of(name).or(of("__default__").filter(|_| !has_groups))?;
    rest.split_once(':')
}

fn seusers() -> io::Result<String> {
    let read = |path: &str| fs::read_to_string(on_host(Path::new(path)));
    let config = read("/etc/selinux/config")?;
    let policy = config
        .lines()
        .find_map(|line| line.trim().strip_prefix("SELINUXTYPE="));
    read(&format!(
        "/etc/selinux/{}/seusers",
        policy.unwrap_or("default")
    ))
}

fn has_login_context(tree: &Tree, seusers: &str, name: &str) -> bool {
    let Some(("unconfined_u", range)) = login(seusers, name) else {
        return false;
    };
    // Without a context, a thread would keep the agent's.
    let mut threads = tree.processes.iter().flat_map(|image| &image.threads);
    threads.all(|thread| {
        let context = contexts::get(tree, subject::THREAD, thread.tid());
        context
            .and_then(|context| context.strip_prefix(UNCONFINED))
            .is_some_and(|own| own == range || own == "s0")
    })
}

/// Returns whether the user `name` gains nothing by the contexts of `tree`. An unconfined one can label files and sockets at will.
pub(super) fn is_within_login(tree: &Tree, name: &str) -> bool {
    !selinux::is_enabled() || seusers().is_ok_and(|text| has_login_context(tree, &text, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::tree::TreeCodec;
    use pmig_image::process::Image;
    use pmig_image::ties::TiesImage;

    fn tree(context: &str) -> Tree {
        let mut tree = Tree::from(Image::empty(5));
        tree.selinux = [((subject::THREAD, 5), context.to_owned())].into();
        Tree::from_records(&tree.to_records()).expect("a tree")
    }

    #[test]
    fn a_user_gets_only_the_context_of_his_login() {
        let seusers = "# comment\nann:user_u:s0\n__default__:unconfined_u:s0-s0:c0.c1023\n";
        let own = tree("unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023");
        assert!(has_login_context(&own, seusers, "bob"));
        assert!(!has_login_context(&own, seusers, "ann"));
        assert!(!has_login_context(
            &own,
            &format!("%staff:staff_u:s0\n{seusers}"),
            "bob"
        ));
        assert!(!has_login_context(
            &own,
            "__default__:unconfined_u:s0",
            "bob"
        ));
        assert!(!has_login_context(
            &tree("system_u:system_r:init_t:s0"),
            seusers,
            "bob"
        ));
        assert!(!has_login_context(
            &Tree::from(Image::empty(5)),
            seusers,
            "bob"
        ));
    }

    #[test]
    fn a_confined_job_keeps_no_home_node() {
        for (context, expected) in [
            ("user_u:user_r:user_t:s0", "selinux-confined"),
            ("unconfined_u:unconfined_r:unconfined_t:s0", ""),
        ] {
            let (mut tree, mut ties, mut found) = (tree(context), TiesImage::default(), Vec::new());
            ties.job.pid = 5;
            tree.ties.image = Some(ties);
            on_source(&tree, &mut found);
            assert_eq!(
                String::from_iter(found.iter().map(|found| found.obstacle.code)),
                expected
            );
        }
    }

    #[test]
    fn a_context_that_this_host_lacks_is_refused() {
        let mut report = Report::default();
        on_destination(&tree("system_u:system_r:absent_t:s0"), &mut report);
        assert_eq!(report.0[0].code, "selinux-differs");
    }
}
