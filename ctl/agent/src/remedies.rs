// SPDX-License-Identifier: GPL-2.0
//! Spells out the flag or the setting that settles a refusal of a workload's data.

use crate::plan::Plan;
use pmig_core::obstacle::destination::DATA_IN_DOUBT;
use pmig_core::obstacle::source::DATA_IMMOVABLE;
use pmig_host::workload::Workload;
use pmig_image::data;
use pmig_image::tree::Tree;
use pmig_proto::printable;
use pmig_proto::ObstacleReport;
use pmig_resources::codec::tree::TreeCodec;

/// Rewrites the remedies among the `obstacles` of a survey with these `records`.
pub(crate) fn spell_out(obstacles: &mut [ObstacleReport], plan: &Plan, records: &[u8]) {
    let is_of_data = |report: &ObstacleReport| {
        [DATA_IN_DOUBT.code, DATA_IMMOVABLE.code].contains(&report.code.as_str())
    };
    let tree = obstacles
        .iter()
        .any(is_of_data)
        .then(|| Tree::from_records(records).ok())
        .flatten();
    let Some(workload) = tree.as_ref().and_then(data::workload) else {
        return;
    };
    let has_flags = !plan.request.home.is_drain() && !plan.is_unattended;
    for report in obstacles.iter_mut().filter(|report| is_of_data(report)) {
        if let Some(remedy) = remedy(report, workload, has_flags) {
            report.hint = printable(&remedy);
        }
    }
}

fn remedy(report: &ObstacleReport, workload: &Workload, has_flags: bool) -> Option<String> {
    let mut paths = workload.items.iter().map(|item| item.path.as_path());
    let path = paths.find(|path| report.path() == Some(path))?.to_str()?;
    let word = shlex::try_quote(path).ok()?;
    // A JSON string is a TOML string.
    let [name, path] = [workload.name.as_str(), path].map(serde_json::Value::from);
    let setting = format!("add `{name} = [{path}]` to pmig.toml");
    Some(match (report.code == DATA_IN_DOUBT.code, has_flags) {
        (true, true) => format!(
            "add `--copy-dir {word}` to take it along, or `--leave-dir {word}` to do without it"
        ),
        (true, false) => format!(
            "{setting}: under [copy-dirs] to take it along, or under [leave-dirs] to do without it"
        ),
        (false, true) => {
            format!("remove that cause, or copy it yourself and add `--leave-dir {word}`")
        }
        (false, false) => {
            format!("remove that cause, or copy it yourself and {setting}, under [leave-dirs]")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use pmig_host::found::Found;
    use pmig_host::workload::DataItem;
    use std::path::Path;

    #[test]
    fn the_line_that_settles_a_doubt_can_be_pasted() {
        let item = |path: &str| DataItem {
            path: path.into(),
            ..DataItem::default()
        };
        let workload = Workload {
            name: r"a\x2db.service".into(),
            items: vec![item("/srv/a"), item("/srv/a (b)")],
            ..Workload::default()
        };
        let report = Found::at(&DATA_IN_DOUBT, Path::new("/srv/a (b)"), "it holds homes").report();
        let other = Found::at(&DATA_IN_DOUBT, Path::new("/srv/a (1)/db"), "").report();
        assert_eq!(remedy(&other, &workload, true), None);
        let line = |has_flags| {
            let text = remedy(&report, &workload, has_flags).expect("a remedy");
            text.split('`').nth(1).expect("a line").to_owned()
        };
        assert_eq!(line(true), "--copy-dir '/srv/a (b)'");
        let config: Config =
            toml::from_str(&format!("[copy-dirs]\n{}", line(false))).expect("a setting");
        assert_eq!(config.data(&workload.name).added, [Path::new("/srv/a (b)")]);
    }
}
