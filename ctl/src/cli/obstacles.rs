// SPDX-License-Identifier: GPL-2.0
//! Obstacles as text: first the refusals, each with its remedy, then the notes. A cause is said once, followed by
//! the other objects that have it.

use crate::cli::remedies::GivenFlags;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_proto::printable;
use pmig_proto::ObstacleReport;
use pmig_proto::Side;
use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::io::Write;
use std::sync::LazyLock;

/// How many further objects are named if they differ only in their numbers. `--json` has all.
const MAX_NAMED: usize = 3;

static GIVEN: LazyLock<GivenFlags> =
    LazyLock::new(|| GivenFlags::parse(crate::cli::command(), std::env::args_os()));

/// Whether every process gets this note between the two hosts. Results leave such notes out unless `-v` is given.
pub(crate) fn is_routine(obstacle: &ObstacleReport) -> bool {
    let of_hosts = [
        &destination::MODULE_VERSION,
        &destination::KERNEL_BUILD,
        &destination::VDSO_REDIRECTED,
        &destination::CPU_OLDER,
        &destination::KERNEL_OLDER,
    ];
    !obstacle.refuses() && of_hosts.iter().any(|kind| kind.code == obstacle.code)
}

/// Whether this note says what happens to a part of a workload's data.
pub(crate) fn is_of_data(note: &ObstacleReport) -> bool {
    is_detail_of_data(note)
        || [source::DATA_MOVES.code, destination::DATA_DISPLACED.code].contains(&note.code.as_str())
}

/// Whether this note is about data that stays in place on the source. Plans show it, and results only with `-v`.
pub(crate) fn is_detail_of_data(note: &ObstacleReport) -> bool {
    [source::DATA_COPIED.code, destination::DATA_SHARED.code].contains(&note.code.as_str())
}

/// The obstacles that have one cause.
pub(crate) struct Paragraph<'a> {
    /// The one whose message is shown.
    pub(crate) first: &'a ObstacleReport,
    /// The lines below it: the other objects, and the remedy of a refusal.
    pub(crate) details: Vec<String>,
}

/// Returns the refusals among `obstacles`, by cause.
pub(crate) fn refusals(obstacles: &[ObstacleReport]) -> Vec<Paragraph<'_>> {
    paragraphs(obstacles.iter().filter(|obstacle| obstacle.refuses()))
}

fn paragraphs<'a>(obstacles: impl Iterator<Item = &'a ObstacleReport>) -> Vec<Paragraph<'a>> {
    let remedy = |obstacle: &'a ObstacleReport| {
        if obstacle.refuses() {
            GIVEN.remedy(obstacle)
        } else {
            ""
        }
    };
    let causes = grouped(obstacles, |obstacle| {
        let around = obstacle.message.split_once(object_of(obstacle));
        (
            &obstacle.code,
            around.ok_or(&obstacle.message),
            remedy(obstacle),
        )
    });
    let paragraph = |group: Vec<&'a ObstacleReport>| {
        let first = group[0];
        let distinct = grouped(group.into_iter().map(object_of), |object| object);
        let others = grouped(
            distinct.iter().skip(1).map(|equal| equal[0]),
            without_numbers,
        );
        let mut details: Vec<String> = others.iter().map(|objects| likewise(objects)).collect();
        if !remedy(first).is_empty() {
            details.push(format!("→ {}", remedy(first)));
        }
        Paragraph { first, details }
    };
    causes.into_iter().map(paragraph).collect()
}

/// Groups `items` by `key`, in the order of first appearance. No group is empty.
fn grouped<T: Copy, K: Eq + Hash>(
    items: impl Iterator<Item = T>,
    key: impl Fn(T) -> K,
) -> Vec<Vec<T>> {
    let (mut groups, mut indices) = (Vec::<Vec<T>>::new(), HashMap::new());
    for item in items {
        let index = *indices.entry(key(item)).or_insert(groups.len());
        match groups.get_mut(index) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}

fn object_of(obstacle: &ObstacleReport) -> &str {
    match obstacle.object.as_str() {
        "" => "the process",
        object => object,
    }
}

/// Strips the numbers from a process or a part of one. Other objects, such as missing files, each need the user's attention.
fn without_numbers(object: &str) -> String {
    match object.split_once(' ') {
        Some((kind @ ("process" | "thread" | "descriptor" | "mapping"), rest)) => {
            let detail = rest.split_once(' ').unwrap_or_default().1;
            format!("{kind} {}", detail.replace(char::is_numeric, ""))
        }
        _ => object.to_owned(),
    }
}

fn likewise(objects: &[&str]) -> String {
    let (named, rest) = objects.split_at(objects.len().min(MAX_NAMED));
    match rest.len() {
        0 => format!("likewise {}", named.join(", ")),
        more => format!("likewise {} and {more} more", named.join(", ")),
    }
}

impl Paragraph<'_> {
    /// Writes it, indented.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self { first, details } = self;
        let side = match first.side {
            Side::Destination if first.refuses() => " (destination)",
            _ => "",
        };
        // File names are in them.
        writeln!(
            out,
            "  {} [{}]{side}",
            printable(&first.message),
            first.code
        )?;
        details
            .iter()
            .try_for_each(|line| writeln!(out, "    {}", printable(line)))
    }
}

/// Writes `obstacles`. `remarks`, which have no code, are listed with the notes.
pub(crate) fn write_obstacles(
    out: &mut dyn Write,
    obstacles: &[ObstacleReport],
    remarks: &[String],
) -> io::Result<()> {
    let refusals = refusals(obstacles);
    if !refusals.is_empty() {
        writeln!(out, "Refusals:")?;
    }
    refusals.iter().try_for_each(|refusal| refusal.write(out))?;
    let notes = paragraphs(obstacles.iter().filter(|obstacle| !obstacle.refuses()));
    if !notes.is_empty() || !remarks.is_empty() {
        writeln!(out, "Notes:")?;
    }
    notes.iter().try_for_each(|note| note.write(out))?;
    remarks
        .iter()
        .try_for_each(|one| writeln!(out, "  {}", printable(one)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::headline;
    use pmig_host::found::Found;
    use pmig_proto::Failure;

    #[test]
    fn a_cause_is_said_once() {
        let mut found = vec![Found::process(&source::COMPAT); 2];
        for number in 8..48 {
            found.push(Found::new(
                &source::OTHER_FILE,
                format!("descriptor {number} (a)"),
            ));
            found.push(Found::new(&source::COMPAT, format!("process {number}")));
        }
        found.push(Found::new(&source::OTHER_FILE, "descriptor 50 (b)"));
        found.extend(["/1", "/2", "/3"].map(|path| Found::new(&destination::FILE_REWOUND, path)));
        let failure = Failure::not_movable(found.iter().map(Found::report).collect());
        assert_eq!(
            headline(&failure),
            "the process cannot be moved: 2 obstacles"
        );
        let mut text = Vec::new();
        write_obstacles(&mut text, &failure.obstacles, &[]).expect("a vector");
        let expected = "\
Refusals:
  the process runs 32-bit or x32 code [32-bit]
    likewise process 8, process 9, process 10 and 37 more
    → only 64-bit programs can be migrated
  descriptor 8 (a) is a type of file that cannot be migrated [other-file]
    likewise descriptor 9 (a), descriptor 10 (a), descriptor 11 (a) and 36 more
    likewise descriptor 50 (b)
    → the program must close it first
Notes:
  /1 is put back to the checkpoint [file-rewound]
    likewise /2
    likewise /3
";
        assert_eq!(String::from_utf8_lossy(&text), expected);
    }

    #[test]
    fn every_part_of_the_data_is_shown() {
        let note = |number| {
            Found::new(
                &source::DATA_MOVES,
                format!("/srv/{number} (1 MiB, its home)"),
            )
            .report()
        };
        let (notes, mut text) = (Vec::from_iter((0..9).map(note)), Vec::new());
        write_obstacles(&mut text, &notes, &[]).expect("a vector");
        let text = String::from_utf8_lossy(&text);
        assert!(
            notes.iter().all(|note| text.contains(&note.object)),
            "{text}"
        );
    }

    #[test]
    fn causes_with_one_code_stay_apart() {
        let reports = [
            (1, "process 19 stays"),
            (2, "a qdisc"),
            (3, "process 19 stays"),
        ]
        .map(|(pid, cause)| ObstacleReport {
            message: format!("process {pid}: {cause}"),
            ..Found::new(&source::NETWORK_NAMESPACE, format!("process {pid}")).report()
        });
        let causes = refusals(&reports);
        let messages: Vec<_> = causes.iter().map(|cause| &cause.first.message).collect();
        assert_eq!(
            messages,
            ["process 1: process 19 stays", "process 2: a qdisc"]
        );
        assert_eq!(causes[0].details[0], "likewise process 3");
    }
}
