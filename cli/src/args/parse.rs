//! Parses the command line, allowing for the habits that users bring from other tools.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Error, Parser, Subcommand};

use super::{Args, NodesCommand, help};

/// Other tools' verbs for which the error message suggests `apply` or `set`. clap suggests by
/// spelling, so it would offer `terminate` for `create`.
const WRITE_VERBS: [&str; 6] = ["create", "add", "new", "update", "edit", "modify"];

/// Parses `words` without correcting them. Lays out the help only if it is to be shown, because
/// that takes time.
fn parse_exactly(words: &[OsString]) -> Result<Args, Error> {
    Args::try_parse_from(words).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            help::for_terminal().try_get_matches_from(words).err().unwrap_or(error)
        }
        _ => error,
    })
}

/// Parses `words`. Accepts `node` for `nodes`, and suggests `apply` or `set` for one of the
/// [`WRITE_VERBS`].
pub(crate) fn parse(words: &[OsString]) -> Result<Args, Error> {
    let mut error = match parse_exactly(words) {
        Ok(args) => return Ok(args),
        Err(error) => error,
    };

    let parse_with = |index: usize, word: &str| {
        let mut words = words.to_vec();
        words[index] = word.into();
        parse_exactly(&words)
    };

    // Treat `node SUBCOMMAND` as `nodes SUBCOMMAND`. A clap alias cannot do this, because `node` is
    // the command that runs a server.
    if let Some(index) = words.windows(2).position(is_node_with_subcommand) {
        return parse_with(index, "nodes");
    }

    if let Some(ContextValue::String(verb)) = error.get(ContextKind::InvalidSubcommand)
        && WRITE_VERBS.contains(&verb.as_str())
        && let Some(index) = words.iter().position(|word| word == verb.as_str())
    {
        let existing_verb = ["apply", "set"].into_iter().find(|verb| {
            // Any other error, such as a missing argument, shows that the subcommand exists.
            let error_kind = parse_with(index, verb).err().map(|error| error.kind());
            error_kind != Some(ErrorKind::InvalidSubcommand)
        });
        if let Some(verb) = existing_verb {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(verb.to_owned()));
        }
    }
    Err(error)
}

/// Whether two words are `node` and a subcommand of `nodes`.
fn is_node_with_subcommand(pair: &[OsString]) -> bool {
    pair[0] == "node" && pair[1].to_str().is_some_and(NodesCommand::has_subcommand)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::CliCommand;

    fn command(line: &str) -> Result<CliCommand, Error> {
        let words = ["tidewire"].into_iter().chain(line.split(' ')).map(OsString::from);
        parse(&words.collect::<Vec<_>>()).map(|args| args.command)
    }

    #[test]
    fn every_noun_works_in_singular_and_plural() {
        for noun in Args::command().get_subcommands() {
            let Some(verb) = noun.get_subcommands().next() else { continue };
            for ending in ["", "s"] {
                let line = format!(
                    "{}{ending} {} --help",
                    noun.get_name().trim_end_matches('s'),
                    verb.get_name()
                );
                assert_eq!(command(&line).unwrap_err().kind(), ErrorKind::DisplayHelp, "{line}");
            }
        }
        assert!(matches!(command("node drain a b"), Ok(CliCommand::Nodes(_))));
        assert!(matches!(command("node --name list"), Ok(CliCommand::Node(_))));
    }

    #[test]
    fn create_suggests_the_command_that_creates() {
        for (line, verb) in [("task create -f a.yaml", "'apply'"), ("secret add a", "'set'")] {
            let text = command(line).unwrap_err().to_string();
            assert!(text.contains(verb) && !text.contains("terminate"), "{text}");
        }
    }

    #[test]
    fn yes_always_has_its_short_form() {
        fn check(command: &clap::Command) {
            let mut flags = command.get_arguments().filter(|it| it.get_long() == Some("yes"));
            assert!(flags.all(|it| it.get_short() == Some('y')), "{command}");
            command.get_subcommands().for_each(check);
        }
        check(&Args::command());
    }
}
