//! Arranges `--help`: commands by purpose, only the options that apply, and examples that can be
//! pasted.

use clap::{Command, CommandFactory};

use super::Args;
use crate::target::HELP_HEADING;

/// The sections of the help. Each entry has a command, a heading, and the subcommands listed under
/// that heading.
#[rustfmt::skip]
const GROUPS: &[(&str, &str, &[&str])] = &[
    ("tidewire", "Get started", &["init", "run", "import", "dev"]),
    ("tidewire", "Define and operate tasks", &["apply", "delete", "task", "connection", "secret"]),
    ("tidewire", "Monitor", &["top", "health", "alert", "audit", "positions"]),
    ("tidewire", "Run servers", &["coordinator", "node", "console"]),
    ("tidewire", "Manage the cluster", &["cluster", "nodes", "drill", "token", "profile"]),
    ("tidewire", "Other commands", &["schema", "version", "man", "completion", "help"]),

    ("tidewire task", "Define", &["apply", "precheck", "explain", "rename", "delete"]),
    ("tidewire task", "Run", &["start", "pause", "resume", "wait", "move", "terminate"]),
    ("tidewire task", "Inspect", &["list", "get", "describe", "logs", "history", "indicators"]),
    ("tidewire task", "Read the records", &["tail", "consumer"]),
    ("tidewire task", "Check and correct", &["verify", "snapshot", "dismiss", "rewind", "recover"]),
    ("tidewire task", "Migrate", &["topics", "groups", "compare", "cutover", "translate"]),
    ("tidewire task", "Other commands", &["help"]),
];

/// The commands that ignore the client options. They still accept them.
const WITHOUT_CLIENT: &[&str] = &[
    "init",
    "coordinator",
    "node",
    "dev",
    "schema",
    "health",
    "man",
    "completion",
    "task explain",
    "token generate",
    "cluster init",
    "cluster issue-cert",
    "cluster renew-cert",
    "cluster restore",
    "profile use",
    "profile list",
    "profile delete",
];

pub(super) fn for_terminal() -> Command {
    lay_out(hide_client_options(built(Args::command())))
}

pub(crate) fn for_man_pages() -> Command {
    hide_client_options(built(Args::command().disable_help_subcommand(true)))
}

/// Gives every subcommand its full name and the global options.
fn built(command: Command) -> Command {
    let mut command = command.bin_name("tidewire");
    command.build();
    command
}

fn hide_client_options(command: Command) -> Command {
    let name = command.get_bin_name().and_then(|name| name.strip_prefix("tidewire "));
    if !name.is_some_and(|name| WITHOUT_CLIENT.contains(&name)) {
        return command.mut_subcommands(hide_client_options);
    }
    command.mut_args(|option| match option.get_help_heading() {
        Some(HELP_HEADING) => option.hide(true),
        _ => option,
    })
}

fn lay_out(mut command: Command) -> Command {
    let name = command.get_bin_name().unwrap_or_default().to_owned();
    let groups = GROUPS.iter().filter(|(parent, ..)| *parent == name);
    let groups: String =
        groups.map(|(_, heading, names)| group(&command, heading, names)).collect();
    if !groups.is_empty() {
        command = command
            .override_usage(format!("{name} [OPTIONS] <COMMAND>"))
            .mut_subcommands(|subcommand| subcommand.hide(true));
    }

    // Put the examples into the template, which clap does not wrap. It wraps `{after-help}`, which
    // would split an example command across lines.
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}{{all-args}}\n\n{examples}"
    );
    command.help_template(template).mut_subcommands(lay_out)
}

/// Renders the subcommands in `names` under `heading`. clap itself supports only one heading for
/// all subcommands.
fn group(parent: &Command, heading: &'static str, names: &[&'static str]) -> String {
    let entries = names.iter().map(|&name| {
        let about = parent.find_subcommand(name).and_then(Command::get_about);
        Command::new(name).about(about.cloned().unwrap_or_default())
    });
    let mut list = Command::new("group")
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .subcommand_help_heading(heading)
        .help_template("{all-args}")
        .subcommands(entries);
    format!("{}\n", list.render_help().ansi())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::parse::parse;

    fn help(name: &str) -> String {
        let line = format!("tidewire {name} --help");
        parse(&line.split_whitespace().map(Into::into).collect::<Vec<_>>()).unwrap_err().to_string()
    }

    fn descendants(command: &Command) -> Vec<Command> {
        command.get_subcommands().flat_map(descendants).chain([command.clone()]).collect()
    }

    #[test]
    fn every_subcommand_is_in_one_group() {
        let root = for_terminal();
        for parent in [&root, root.find_subcommand("task").unwrap()] {
            let groups = GROUPS.iter().filter(|(name, ..)| parent.get_bin_name() == Some(name));
            let mut grouped: Vec<_> =
                groups.flat_map(|(.., names)| names.iter().copied()).collect();
            let mut defined: Vec<_> = parent.get_subcommands().map(Command::get_name).collect();
            grouped.sort_unstable();
            defined.sort_unstable();
            assert_eq!(grouped, defined);
        }
        assert!(help("task").contains("Migrate:\n  topics"));
    }

    #[test]
    fn only_clients_list_the_client_options() {
        for name in WITHOUT_CLIENT {
            let help = help(name);
            assert!(help.contains("Example") && !help.contains(HELP_HEADING), "{help}");
        }
        assert!(help("task list").contains(HELP_HEADING));
    }

    #[test]
    fn examples_are_not_wrapped_on_a_narrow_terminal() {
        for command in descendants(&for_terminal()) {
            let Some(examples) = command.get_after_help().map(ToString::to_string) else {
                continue;
            };
            let help = command.term_width(40).render_help().to_string();
            assert!(help.contains(&examples), "{help}");
        }
    }
}
