//! Adapts the errors of the coordinator and the node, whose remedies name the flags of their own
//! commands.

use clap::{Args, Command};
use heck::ToLowerCamelCase;
use tidewire_client::CommandError;
use tidewire_shared::{Fault, Remedy};

use crate::args::run::RunArgs;
use crate::args::server::{CoordinatorArgs, NodeArgs};

pub(super) fn of_node(mut fault: Fault) -> CommandError {
    fault.object = fault.object.replace("--http-listen", "--node-http-listen");
    with_own_flags(fault.into())
}

/// Replaces each flag that `tidewire run` lacks with the key of a configuration file.
pub(super) fn with_own_flags(failure: CommandError) -> CommandError {
    let [own, coordinator, node] =
        [flags::<RunArgs>(), flags::<CoordinatorArgs>(), flags::<NodeArgs>()];
    let setting = |flag: String| {
        let file = match (coordinator.contains(&flag), node.contains(&flag)) {
            (true, true) => "--coordinator-config or --node-config",
            (true, false) => "--coordinator-config",
            (false, true) => "--node-config",
            (false, false) => return None,
        };
        match flag.as_str() {
            _ if own.contains(&flag) => None,
            "config" => Some(file.to_owned()),
            "ca" | "cert" | "key" => Some(format!("`tls.{flag}` (in {file})")),
            _ => Some(format!("`{}` (in {file})", flag.to_lower_camel_case())),
        }
    };

    let replace = |word: &str| {
        let flag = word.trim_end_matches([',', ';', ':']);
        match flag.strip_prefix("--").map(str::to_owned).and_then(setting) {
            Some(setting) => word.replace(flag, &setting),
            None => word.to_owned(),
        }
    };

    let commands = failure.remedy.all_commands();
    let lines = failure.remedy.text().lines().map(|line| {
        if commands.iter().any(|command| command == line.trim_start()) {
            return line.to_owned();
        }
        line.split(' ').map(replace).collect::<Vec<_>>().join(" ")
    });
    let remedy = Remedy::from_text(lines.collect::<Vec<_>>().join("\n"));
    failure.remedy(remedy)
}

fn flags<A: Args>() -> Vec<String> {
    let command = A::augment_args(Command::new(""));
    command.get_arguments().filter_map(|argument| argument.get_long()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prose_names_only_the_flags_of_run() {
        let remedy = Remedy::run("set --listen or --max-connections, or ask", "tool --join");
        let adapted =
            with_own_flags(CommandError::invalid("address", "is wrong").remedy(remedy)).remedy;
        let expected = "set --listen or `maxConnections` (in --coordinator-config), or ask";
        assert_eq!(adapted, Remedy::run(expected, "tool --join"));
    }
}
