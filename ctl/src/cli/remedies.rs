// SPDX-License-Identifier: GPL-2.0
//! Chooses the remedy that is shown for a refusal: never a flag that the user has given.

use clap::parser::ValueSource;
use clap::ArgAction;
use pmig_core::obstacle::destination;
use pmig_core::obstacle::source;
use pmig_core::obstacle::surroundings;
use pmig_core::obstacle::Obstacle;
use pmig_proto::ObstacleReport;
use std::ffi::OsString;
use std::path::Path;
use std::path::PathBuf;

const SHARE: &str = "put it on a file system that both hosts mount";
const COPY: &str = "copy it to the destination yourself (rsync -a)";
const LIST: &str =
    "list it in pmig.toml: under [copy-dirs] to take it along, or under [leave-dirs] to do without it";
const CLOSE: &str = "have the program close it";
const PSEUDO_FILE: &str =
    "it cannot be copied: create its cgroup or device on the destination, or have the program close it";

/// What else helps where a remedy names flags, the best first. The last for each obstacle names none.
static ALTERNATIVES: &[(&Obstacle, &str)] = &[
    (&destination::FILE_MISSING, "copy it to the destination (rsync -a), or name its directory with `pmigctl migrate --copy-dir`"),
    (&destination::FILE_MISSING, COPY),
    (&destination::FILE_DIFFERS, "rename the destination's file and copy this one there (rsync -a), or install the same package on both hosts"),
    (&destination::FILE_NEWER, "rename the destination's file"),
    (&destination::FILE_CHANGED, "--overwrite discards the changes, unless the file is in use"),
    (&destination::FILE_CHANGED, "end the processes that use it, or put it back from a backup"),
    (&destination::DIRECTORY_MISSING, "create the directory on the destination, on a writable mount"),
    (&destination::HOME_UNREACHABLE, "let the destination connect to that port"),
    (&source::DIRECTORY_LOST, "copy it with `pmigctl migrate --copy-dir`, or keep the home node: migrate without flags, or drain --temporary"),
    (&source::DIRECTORY_LOST, SHARE),
    (&source::DATA_IMMOVABLE, "remove that cause, or copy it yourself and list it under [leave-dirs] in pmig.toml"),
    (&destination::DATA_IN_DOUBT, LIST),
    (&source::DATA_UNCLAIMED, LIST),
    (&source::VISIT_IMPOSSIBLE, "remove the cause in parentheses, or have the program close the file"),
    (&source::SERVED_DIRECTORY, "migrate without ssh, or bring it home first"),
    (&source::SERVED_SEVERED, "let it finish on this host"),
    (&source::TIE_UNSAVED, "checkpoint both ends together"),
    (&source::FILE_UNSAVABLE, CLOSE),
    (&source::CONTAINER_AWAITED, "detach or end that client"),
    (&source::SELINUX_CONFINED, "stop it here, and start it on the destination"),
    (&source::PARENT_WAITS, "migrate the parent too"),
    (&source::RELAY_FORBIDDEN, "migrate it together with the processes that it is tied to"),
    (&source::RELAY_MISSING, "install pmig-relay beside pmigctl or in /usr/libexec/pmig"),
    (&source::HUGETLB, "have the program unlink the file after opening it (DPDK: --huge-unlink)"),
    (&source::ADDRESS_STAYS, CLOSE),
    (&source::CONNECTION_ROUTED, CLOSE),
    (&surroundings::TWIN_CONFLICT, "give it a different new name on each host"),
];

/// The flags on a command line.
#[derive(Debug, Default)]
pub(crate) struct GivenFlags {
    /// Each as `--name`, and as `--name=value`.
    single: Vec<String>,
    /// Those that can be repeated, with a value. They may still help with another directory or address.
    repeatable: Vec<(String, String)>,
}

impl GivenFlags {
    /// Finds the flags of the subcommand among `words`.
    pub(crate) fn parse(
        mut command: clap::Command,
        words: impl IntoIterator<Item = OsString>,
    ) -> Self {
        let mut given = Self::default();
        let matches = command.try_get_matches_from_mut(words).unwrap_or_default();
        let Some((verb, matches)) = matches.subcommand() else {
            return given;
        };
        // These have only the setting.
        if matches!(verb, "drain" | "checkpoint") {
            given.single.push("--leave-dir".to_owned());
        }
        for argument in command
            .find_subcommand(verb)
            .into_iter()
            .flat_map(clap::Command::get_arguments)
        {
            let id = argument.get_id().as_str();
            let is_given = matches.value_source(id) == Some(ValueSource::CommandLine);
            let Some(name) = argument.get_long().filter(|_| is_given) else {
                continue;
            };
            for value in matches.get_raw(id).into_iter().flatten() {
                let (flag, mut value) = (format!("--{name}"), PathBuf::from(value));
                if flag == "--copy-dir" {
                    given.single.push("--copy-files".to_owned());
                    value = std::path::absolute(&value)
                        .unwrap_or(value)
                        .components()
                        .collect();
                }
                match argument.get_action() {
                    ArgAction::Append => given.repeatable.push((flag, value.display().to_string())),
                    _ => given
                        .single
                        .extend([format!("{flag}={}", value.display()), flag]),
                }
            }
        }
        given
    }

    /// Returns the remedy for `refusal`.
    pub(crate) fn remedy<'a>(&self, refusal: &'a ObstacleReport) -> &'a str {
        // The remedies of `restore` do not.
        let may_copy = refusal.hint.contains("--copy-");
        if may_copy
            && refusal.code == destination::FILE_MISSING.code
            && refusal.path().is_some_and(is_pseudo_file)
        {
            return PSEUDO_FILE;
        }
        let alternatives = ALTERNATIVES
            .iter()
            .filter(|(obstacle, _)| obstacle.code == refusal.code)
            .map(|(_, remedy)| *remedy)
            .filter(|remedy| may_copy || !remedy.contains("--copy-"));
        std::iter::once(refusal.hint.as_str())
            .chain(alternatives)
            .find(|remedy| !flags_in(remedy).any(|flag| self.has(flag, refusal)))
            .unwrap_or(&refusal.hint)
    }

    fn has(&self, flag: &str, refusal: &ObstacleReport) -> bool {
        // An address, or a directory.
        let covers = |value: &str| {
            refusal.object == value || refusal.path().is_some_and(|path| path.starts_with(value))
        };
        self.single.iter().any(|given| given == flag)
            || self
                .repeatable
                .iter()
                .any(|(given, value)| given == flag && covers(value))
    }
}

fn flags_in(remedy: &str) -> impl Iterator<Item = &str> {
    let words = remedy.split(|letter: char| !letter.is_alphanumeric() && !"-=".contains(letter));
    words.filter(|word| word.starts_with("--"))
}

fn is_pseudo_file(path: &Path) -> bool {
    let is_below = |directories: &[&str]| directories.iter().any(|top| path.starts_with(top));
    is_below(&["/proc", "/sys", "/dev"]) && !is_below(&["/dev/shm", "/dev/hugepages"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use pmig_host::found::Found;

    fn remedy(line: &str, obstacle: &'static Obstacle, path: &str) -> String {
        let words = || {
            ["pmigctl"]
                .into_iter()
                .chain(line.split(' '))
                .map(OsString::from)
        };
        crate::cli::command()
            .try_get_matches_from(words())
            .expect(line);
        let refusal = Found::at(obstacle, Path::new(path), "").report();
        GivenFlags::parse(crate::cli::command(), words())
            .remedy(&refusal)
            .to_owned()
    }

    #[test]
    fn a_flag_is_advised_until_it_is_given() {
        let advised =
            |line, obstacle| flags_in(&remedy(line, obstacle, "/srv/data/wal")).collect::<String>();
        let (missing, newer) = (&destination::FILE_MISSING, &destination::FILE_NEWER);
        for (line, obstacle, flag) in [
            ("migrate 7 b", missing, "--copy-files"),
            ("migrate --copy-files 7 b", missing, "--copy-dir"),
            (
                "explain --copy-files=replace --to b 7",
                missing,
                "--copy-dir",
            ),
            ("drain --copy-files --to b", missing, "--copy-dir"),
            ("migrate --copy-dir /srv/dat 7 b", missing, "--copy-dir"),
            ("migrate --copy-dir /srv/data/ 7 b", missing, ""),
            ("migrate --copy-files 7 b", newer, "--copy-files=replace"),
            ("migrate --copy-files=replace 7 b", newer, ""),
            ("migrate 7 b", &source::DATA_IMMOVABLE, "--leave-dir"),
            ("drain --to b", &source::DATA_IMMOVABLE, ""),
            ("drain --to b", &destination::DATA_IN_DOUBT, ""),
            ("migrate --home never 7 b", &source::PARENT_WAITS, ""),
            ("checkpoint --sever 7 file", &source::TIE_UNSAVED, ""),
            (
                "restore --keep-logs file",
                &destination::FILE_CHANGED,
                "--overwrite",
            ),
        ] {
            assert_eq!(advised(line, obstacle), flag, "{line}");
        }
    }

    #[test]
    fn nobody_is_told_to_copy_a_pseudo_file() {
        let remedy = |path| remedy("migrate 7 b", &destination::FILE_MISSING, path);
        assert_eq!(
            remedy("/sys/fs/cgroup/a.service/memory.pressure"),
            PSEUDO_FILE
        );
        for path in ["/dev/shm/a", "/srv/sys/a", "/system", "/srv/a /sys/b"] {
            assert_eq!(remedy(path), destination::FILE_MISSING.hint);
        }
    }

    #[test]
    fn every_refusal_has_a_remedy_without_flags() {
        let command = crate::cli::command();
        let arguments = command
            .get_subcommands()
            .flat_map(clap::Command::get_arguments);
        let names: Vec<_> = arguments.filter_map(clap::Arg::get_long).collect();
        let is_ours = |flag: &&str| names.contains(&flag[2..].split('=').next().expect("a name"));
        let texts = pmig_core::obstacle::all().map(|obstacle| obstacle.hint);
        let given = GivenFlags {
            single: texts
                .flat_map(flags_in)
                .filter(is_ours)
                .map(str::to_owned)
                .collect(),
            repeatable: Vec::new(),
        };
        // Its `--user` is systemctl's.
        let all = pmig_core::obstacle::all().filter(|obstacle| *obstacle != &source::USER_SERVICE);
        for obstacle in all.filter(|obstacle| obstacle.refuses()) {
            let refusal = Found::process(obstacle).report();
            assert_eq!(
                flags_in(given.remedy(&refusal)).find(is_ours),
                None,
                "{}",
                obstacle.code
            );
        }
        assert!(ALTERNATIVES.iter().all(|(_, remedy)| remedy.len() <= 110));
    }
}
