// SPDX-License-Identifier: GPL-2.0
//! Refuses the [risks](pmig_core::obstacle::Severity::Risk) that the user has not accepted.
//!
//! Both hosts report a risk as a note. Each decision to go on passes through [`enforce`] first.

use crate::plan::Plan;
use pmig_core::obstacle;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_core::obstacle::Obstacle;
use pmig_host::found::Found;
use pmig_proto::HomeMode;
use pmig_proto::ObstacleReport;
use pmig_proto::Severity;

/// Turns the risks among `all` into refusals, but for those that are `accepted`, and those that another flag has `implied`.
/// `accepted` is `None` if the request has no way to name any.
pub(crate) fn enforce(
    all: &mut [ObstacleReport],
    accepted: Option<&[String]>,
    implied: &[&Obstacle],
) {
    for report in all.iter_mut().filter(|report| !report.refuses()) {
        // A report does not tell a note from a risk.
        let known = obstacle::find(&report.code);
        let risk = known.unwrap_or(&destination::NOTED_BY_PEER);
        let is_accepted = accepted.is_some_and(|codes| codes.iter().any(|code| code == risk.code));
        if !risk.is_risk() || implied.contains(&risk) || is_accepted {
            continue;
        }
        if known.is_none() {
            let member = report.member.take();
            *report = ObstacleReport {
                member,
                ..Found::from(&*report).report()
            };
        }
        report.severity = Severity::Refusal;
        if accepted.is_some() {
            report.hint += &format!("; or add --accept {}", risk.code);
        }
    }
}

/// Does that for a migration.
pub(crate) fn enforce_plan(all: &mut [ObstacleReport], plan: &Plan) {
    let mut implied = Vec::new();
    // Nothing stays on a drained host that could change or lock a file.
    if plan.request.home.is_drain() {
        implied.extend([&source::INOTIFY_LEAVES, &source::FILE_LOCK_LEAVES]);
    }
    if plan.request.home == HomeMode::Sever {
        implied.extend([&source::DIRECTORY_STAYS, &source::LOCAL_SERVICES]);
        implied.push(&obstacle::data::COPY_INCOMPLETE);
    }
    // To name a host is to ask that the sockets be there, and peers that do not follow get an error.
    if !plan.is_unattended || has(all, &source::ADDRESS_MOVES) {
        implied.extend([&source::LISTENER_LEAVES, &source::ADDRESS_CHANGES]);
    }
    let accepted = (!plan.is_unattended).then_some(plan.request.accepted.as_slice());
    enforce(all, accepted, &implied);
}

/// Returns whether `report` is a risk of a migration that holds for a checkpoint too. All do, but those that only come from
/// being on another host than the files, peers and addresses that the job leaves where they are.
pub(crate) fn concerns_checkpoint(report: &ObstacleReport) -> bool {
    let of_distance = [
        &obstacle::data::COPY_INCOMPLETE,
        &obstacle::surroundings::LOCAL_CLIENTS,
        &obstacle::surroundings::SCHEDULED_JOB,
        &source::ADDRESS_CHANGES,
        &source::CONTAINER_STAYS,
        &source::DIRECTORY_STAYS,
        &source::FILE_LOCK_LEAVES,
        &source::INOTIFY_LEAVES,
        &source::LISTENER_LEAVES,
        &source::LOCAL_SERVICES,
        &source::PACKET_LEAVES,
    ];
    obstacle::find(&report.code).is_some_and(|kind| kind.is_risk() && !of_distance.contains(&kind))
}

/// Returns what a recall accepts: the `accepted` codes, and the risks that were taken on the way out and that the way back ends.
pub(crate) fn of_recall(accepted: &[String]) -> Vec<String> {
    let undone = [
        &destination::APPARMOR_DIFFERS,
        &destination::MOUNT_UNVERIFIED,
        &source::FILE_LOCK_LEAVES,
        &source::OVERLAY_MOVES,
        &source::PACKET_LEAVES,
    ];
    let undone = undone.iter().map(|risk| risk.code.to_owned());
    undone.chain(accepted.iter().cloned()).collect()
}

pub(crate) fn has(all: &[ObstacleReport], kind: &Obstacle) -> bool {
    all.iter().any(|report| report.code == kind.code)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::migrate::MigrateRequest;
    use pmig_proto::Target;

    const OF_PEERS: [&str; 2] = ["listener-leaves", "address-changes"];

    fn judged(kinds: &[&'static Obstacle], change: impl FnOnce(&mut Plan)) -> ObstacleReport {
        let mut plan = Plan::new(MigrateRequest::of(Target::Process(1)));
        change(&mut plan);
        let mut all = Vec::from_iter(kinds.iter().map(|kind| Found::new(kind, "x").report()));
        enforce_plan(&mut all, &plan);
        all.remove(0)
    }

    #[test]
    fn each_risk_refuses_until_its_own_code_is_accepted() {
        let risks = Vec::from_iter(
            obstacle::all().filter(|kind| kind.is_risk() && !OF_PEERS.contains(&kind.code)),
        );
        for code in [
            "agent-confined",
            "clock-skew",
            "data-unclaimed",
            "directory-stays",
            "directory-not-served",
            "directory-local",
            "new-connections-local",
            "service-missing",
            "share-assumed",
        ] {
            assert!(risks.iter().any(|risk| risk.code == code), "{code}");
        }
        for risk in &risks {
            let others = risks.iter().filter(|other| *other != risk);
            let refused = judged(&[risk], |plan| {
                plan.request.accepted = others.map(|other| other.code.into()).collect()
            });
            assert!(refused.refuses(), "{refused:?}");
            assert!(
                refused.hint.ends_with(&format!("--accept {}", risk.code)),
                "{refused:?}"
            );
            assert!(!judged(&[risk], |plan| plan.request.accepted =
                vec![risk.code.into()])
            .refuses());
            let unattended = judged(&[risk], |plan| plan.is_unattended = true);
            assert!(
                unattended.refuses() && unattended.hint == risk.hint,
                "{unattended:?}"
            );
        }
    }

    #[test]
    fn only_a_user_takes_a_socket_away_from_its_peers() {
        for risk in OF_PEERS.map(|code| obstacle::find(code).expect("a code")) {
            let unattended = |plan: &mut Plan| plan.is_unattended = true;
            assert!(!judged(&[risk], |_| {}).refuses());
            assert!(judged(&[risk], unattended).refuses());
            assert!(!judged(&[risk, &source::ADDRESS_MOVES], unattended).refuses());
        }
    }

    #[test]
    fn other_obstacles_keep_their_severity() {
        assert!(judged(&[&source::SOCKET], |plan| plan.request.accepted =
            vec!["socket".into()])
        .refuses());
        assert!(!judged(&[&source::TIE_PIPE], |_| {}).refuses());
    }

    #[test]
    fn a_recall_accepts_what_it_undoes_and_what_it_is_told() {
        let recalls =
            |plan: &mut Plan| plan.request.accepted = of_recall(&["container-stays".into()]);
        assert!(!judged(&[&source::PACKET_LEAVES], recalls).refuses());
        assert!(!judged(&[&source::CONTAINER_STAYS], recalls).refuses());
        assert!(judged(&[&source::DIRECTORY_STAYS], recalls).refuses());
    }

    #[test]
    fn a_checkpoint_has_the_risks_of_what_it_would_lack() {
        let concerns = |code| {
            let kind = obstacle::find(code).expect("a code");
            concerns_checkpoint(&Found::new(kind, "x").report())
        };
        for code in ["exit-status-lost", "session-keyring", "setting-stays"] {
            assert!(concerns(code), "{code}");
        }
        for code in ["listener-leaves", "directory-stays", "tie-pipe"] {
            assert!(!concerns(code), "{code}");
        }
    }

    #[test]
    fn severing_accepts_only_what_it_asks_for() {
        let severs = |plan: &mut Plan| plan.request.home = HomeMode::Sever;
        assert!(!judged(&[&source::DIRECTORY_STAYS], severs).refuses());
        assert!(judged(&[&source::OVERLAY_MOVES], severs).refuses());
    }

    #[test]
    fn a_code_that_only_the_peer_knows_is_a_risk() {
        let code = "noted-by-destination";
        for (accepted, refuses) in [(Vec::new(), true), (vec![code.to_owned()], false)] {
            let mut all = [ObstacleReport {
                code: "from-the-future".into(),
                ..Found::new(&source::TIE_PIPE, "x").report()
            }];
            enforce(&mut all, Some(&accepted), &[]);
            assert_eq!((all[0].refuses(), all[0].code == code), (refuses, refuses));
        }
    }
}
