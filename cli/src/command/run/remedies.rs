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
    let known = KnownFlags {
        run: flags::<RunArgs>(),
        coordinator: flags::<CoordinatorArgs>(),
        node: flags::<NodeArgs>(),
    };

    let commands = failure.remedy.all_commands();
    let lines = failure.remedy.text().lines().map(|line| {
        if commands.iter().any(|command| command == line.trim_start()) {
            return line.to_owned();
        }
        line.split(' ').map(|word| known.replace_flag(word)).collect::<Vec<_>>().join(" ")
    });
    let remedy = Remedy::from_text(lines.collect::<Vec<_>>().join("\n"));
    failure.remedy(remedy)
}

/// The long flags of `tidewire run` and of the two servers, without their dashes.
struct KnownFlags {
    run: Vec<String>,
    coordinator: Vec<String>,
    node: Vec<String>,
}

impl KnownFlags {
    /// Replaces a word that is a flag of a server with the setting that stands for it.
    fn replace_flag(&self, word: &str) -> String {
        let flag = word.trim_end_matches([',', ';', ':']);
        match flag.strip_prefix("--").and_then(|name| self.setting(name)) {
            Some(setting) => word.replace(flag, &setting),
            None => word.to_owned(),
        }
    }

    /// Says where to set a flag that only a server has.
    fn setting(&self, flag: &str) -> Option<String> {
        let [of_run, of_coordinator, of_node] = [&self.run, &self.coordinator, &self.node]
            .map(|flags| flags.iter().any(|known| known == flag));
        let file = match (of_coordinator, of_node) {
            (true, true) => "--coordinator-config or --node-config",
            (true, false) => "--coordinator-config",
            (false, true) => "--node-config",
            (false, false) => return None,
        };
        match flag {
            _ if of_run => None,
            "config" => Some(file.to_owned()),
            "ca" | "cert" | "key" => Some(format!("`tls.{flag}` (in {file})")),
            _ => Some(format!("`{}` (in {file})", flag.to_lower_camel_case())),
        }
    }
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
