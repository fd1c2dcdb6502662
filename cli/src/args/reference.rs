//! Generates the CLI and server configuration references. `UPDATE_EXPECT=1` rewrites the pages.

use clap::{Arg, Command, CommandFactory};
use expect_test::expect_file;
use heck::ToSnakeCase;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidewire_client::ExitStatus;

use super::Args;

#[test]
fn cli_reference_is_current() {
    let mut root = Args::command().disable_help_subcommand(true);
    root.build();
    let mut page = "<!-- Generated from cli/src/args.rs by cli/src/args/reference.rs. -->\n\
        # Command line\n\n\
        [Automation](../guides/automation.md) describes timeouts and JSON output.\n\n\
        ## Exit codes\n\n| Code | Meaning |\n|---|---|\n| 0 | Success. |\n"
        .to_owned();
    for exit in <ExitStatus as strum::IntoEnumIterator>::iter() {
        let meaning = strum::EnumMessage::get_documentation(&exit).unwrap();
        page += &row(&[(exit as u8).to_string(), meaning.to_owned()]);
    }
    page += "\n## Global options\n";
    page += &options(root.get_arguments());
    page.extend(root.get_subcommands().map(|command| section(command, "##")));
    expect_file!["../../../docs/reference/cli.md"].assert_eq(&page);
}

fn section(command: &Command, heading: &str) -> String {
    let about = command.get_long_about().or_else(|| command.get_about()).unwrap().to_string();
    let name = command.get_bin_name().unwrap();
    let mut text = format!("\n{heading} {name}\n\n{}.\n", about.trim_end_matches('.'));
    if let Some(examples) = command.get_after_help() {
        text += &format!("\n```text\n{}\n\n{examples}\n```\n", command.clone().render_usage());
    }
    // `cluster restore` reads a server's configuration too, but has options of its own.
    let reads_config = command.get_arguments().any(|arg| arg.get_id() == "config");
    if reads_config && command.get_name() != "restore" {
        return text + "\nSee [Server configuration](server-configuration.md) for the options.\n";
    }
    text += &options(command.get_arguments().filter(|arg| !arg.is_global_set()));
    text.extend(command.get_subcommands().map(|command| section(command, "###")));
    text
}

fn options<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let rows: String =
        args.filter(|arg| !arg.is_hide_set() && arg.get_id() != "help").map(option).collect();
    if rows.is_empty() { rows } else { format!("\n| Argument | Description |\n|---|---|\n{rows}") }
}

fn option(arg: &Arg) -> String {
    let mut help = format!("{}.", arg.get_help().unwrap());
    let values = arg.get_possible_values().iter().map(|value| code(value.get_name())).collect();
    let defaults = arg.get_default_values().iter().map(|value| code(value.display())).collect();
    let variable: Vec<_> = arg.get_env().iter().map(|name| code(name.display())).collect();
    for (label, list) in [("Variable", variable), ("Values", values), ("Default", defaults)] {
        if arg.get_action().takes_values() && !list.is_empty() {
            help += &format!(" {label}: {}.", list.join(", "));
        }
    }
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    row(&[code(format!("{short}{arg}")), help])
}

#[test]
fn server_configuration_reference_is_current() {
    let page = [
        "<!-- Generated from coordinator/src/config.rs, node/src/config.rs and cli/src/args/server.rs \
         by cli/src/args/reference.rs. -->\n\
         # Server configuration\n\n\
         `--config FILE` reads the keys from a YAML file, and rejects unknown ones. An environment variable \
         overrides the file, and a\nflag overrides both. In flags and variables, separate list items with \
         commas and write a peer as `NAME=HOST:PORT`.\n\n\
         The file has the size and nesting limits of a document. Numbers and booleans may be quoted, and a list \
         may be one string\nwith commas. A key without a value counts as omitted. If a key is repeated, the last \
         one applies and a warning is logged.\n\
         Conflicting values of a security setting are refused: `tls` and its keys, `adminTokenHash`, `certDir`, \
         and the keys\nthat start with `allow` or end in `File`.\n\n\
         See also [Deployment](../guides/deployment.md) and the [log options](cli.md#global-options).\n",
        &settings::<tidewire_coordinator::CoordinatorConfig>(
            "coordinator",
            include_str!("../../../coordinator/src/config.rs"),
            &json!({"name": "c1", "listen": "c1:7400", "dataDir": "/data"}),
        ),
        &settings::<tidewire_node::NodeConfig>(
            "node",
            include_str!("../../../node/src/config.rs"),
            &json!({"name": "n1", "coordinators": []}),
        ),
    ];
    expect_file!["../../../docs/reference/server-configuration.md"].assert_eq(&page.concat());
}

/// Describes the keys of `T`, defined in `source`. Deserializing `required` yields the defaults.
fn settings<T: Serialize + DeserializeOwned>(
    server: &str,
    source: &str,
    required: &Value,
) -> String {
    let root = Args::command();
    let command = root.find_subcommand(server).unwrap();
    let mut text =
        format!("\n## tidewire {server}\n\n| Key | Flag | Variable | Default | Description |\n");
    text += "|---|---|---|---|---|\n";
    for (key, value) in json!(T::deserialize(required).unwrap()).as_object().unwrap() {
        let arg = command.get_arguments().find(|arg| *arg.get_id() == key.to_snake_case());
        text += &row(&[
            code(key),
            arg.and_then(Arg::get_long).map(|long| code(format!("--{long}"))).unwrap_or_default(),
            arg.and_then(Arg::get_env).map(|name| code(name.display())).unwrap_or_default(),
            if required.get(key).is_some() { "Required".to_owned() } else { scalar(value) },
            doc_comment(source, key),
        ]);
        for (inner, value) in value.as_object().into_iter().flatten() {
            text += &format!(
                "| `{key}.{inner}` | | {}",
                row(&[scalar(value), doc_comment(source, inner)])
            );
        }
    }
    text
}

fn doc_comment(source: &str, key: &str) -> String {
    let (before, _) = source.split_once(&format!("\n    pub {}:", key.to_snake_case())).expect(key);
    let above = before.lines().rev().map(str::trim).skip_while(|line| line.starts_with("#["));
    let mut lines: Vec<_> = above.map_while(|line| line.strip_prefix("/// ")).collect();
    assert!(!lines.is_empty(), "{key} has no doc comment");
    lines.reverse();
    lines.join(" ")
}

fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => code(text),
        Value::Bool(_) | Value::Number(_) => code(value),
        _ => String::new(),
    }
}

fn code(text: impl std::fmt::Display) -> String {
    format!("`{text}`")
}

fn row(cells: &[String]) -> String {
    let cells: Vec<_> =
        cells.iter().map(|cell| cell.trim().replace('|', "\\|").replace('\n', " ")).collect();
    format!("| {} |\n", cells.join(" | "))
}
