// SPDX-License-Identifier: GPL-2.0
//! Lets `migrate` and `explain` take several targets, and `compose:PROJECT`. The released structs have room for one.

use crate::cli::names::parse_target;
use crate::cli::Command;
use clap::builder::Resettable;
use clap::Arg;
use clap::ArgAction;
use clap::ArgMatches;
use pmig_proto::Target;
use pmig_runtime::compose;

/// Returns at least one target.
fn parse_targets(text: &str) -> Result<Vec<Target>, String> {
    let Some(project) = text.strip_prefix("compose:") else {
        return Ok(vec![parse_target(text)?]);
    };
    match compose::members(project).map_err(|error| error.to_string())? {
        inits if inits.is_empty() => Err(format!(
            "the Compose project `{project}` has no running container"
        )),
        inits => Ok(inits.into_iter().map(Target::Process).collect()),
    }
}

/// Makes room for further targets, if `verb` takes them. `migrate` collects them with its host.
pub(super) fn allow(verb: clap::Command) -> clap::Command {
    let first = |target: Arg| {
        let help = target
            .get_help()
            .map(ToString::to_string)
            .unwrap_or_default();
        target.index(1)
            .help(format!("{help}; or `compose:PROJECT`. Several services and containers move together, or not at all"))
            .value_parser(|text: &str| parse_targets(text).map(|mut all| all.remove(0)))
    };
    let rest = |words: Arg| words.index(2).action(ArgAction::Append);
    match verb.get_name() {
        "migrate" => verb
            .mut_arg("target", first)
            .mut_arg("host", rest)
            .mut_arg("to_best", |flag| {
                flag.conflicts_with(Resettable::<clap::Id>::Reset)
                    .conflicts_with("to_port")
            })
            .override_usage("pmigctl migrate [OPTIONS] <TARGET>... <HOST|--to-best>"),
        "explain" => verb.mut_arg("target", first).arg(rest(
            Arg::new("more")
                .value_name("TARGET")
                .help("Further services and containers"),
        )),
        _ => verb,
    }
}

/// Returns the targets beside the one in `command`, and gives that its host.
pub(super) fn take(command: &mut Command, matches: &ArgMatches) -> Result<Vec<Target>, String> {
    let words = |id| {
        Vec::from_iter(
            matches
                .get_raw(id)
                .into_iter()
                .flatten()
                .map(|word| word.to_string_lossy().into_owned()),
        )
    };
    let (first, mut more) = match command {
        Command::Migrate(arguments) => {
            let mut more = words("host");
            arguments.host = more
                .pop_if(|last| !arguments.to_best || last.is_empty())
                .unwrap_or_default();
            (&arguments.target, more)
        }
        Command::Explain(arguments) => (&arguments.target, words("more")),
        _ => return Ok(Vec::new()),
    };
    more.extend(
        words("target")
            .into_iter()
            .filter(|word| word.starts_with("compose:")),
    );
    let mut all = Vec::new();
    for word in more {
        all.extend(
            parse_targets(&word)?
                .into_iter()
                .filter(|target| target != first),
        );
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::extension;
    use crate::cli::Cli;
    use clap::FromArgMatches;

    #[test]
    fn the_host_is_the_last_word_unless_it_is_chosen() {
        for (line, host, companions) in [
            ("migrate 5 b", "b", &[][..]),
            ("migrate 5 6 --only 7 b", "b", &[6, 7]),
            ("migrate 5 --to-best", "", &[]),
            ("migrate 5 6 --to-best", "", &[6]),
            ("explain 5 6 7 --to b", "", &[6, 7]),
        ] {
            let matches = extension::command()
                .try_get_matches_from(["pmigctl"].into_iter().chain(line.split(' ')))
                .expect(line);
            let mut command = Cli::from_arg_matches(&matches).expect(line).command;
            let found = take(&mut command, matches.subcommand().expect(line).1).expect(line);
            assert_eq!(Vec::from_iter(found.iter().map(Target::pid)), companions);
            if let Command::Migrate(arguments) = command {
                assert_eq!((arguments.target.pid(), &*arguments.host), (5, host));
            }
        }
    }
}
