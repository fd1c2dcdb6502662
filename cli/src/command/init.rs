//! Implements `tidewire init`, which needs no cluster.

mod document;
mod script;
mod selection;

use std::path::Path;

use serde_json::{Value, json};
use tidewire_cdc::replication::publish::publishes_roots;
use tidewire_client::CommandError;
use tidewire_document::edit::EditableDocument;
use tidewire_node::standalone;
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::documents::{service_topics, topic_name};
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_shared::{Fault, TaskName, TaskSpec};

use self::document::{CDC, COPY, DocumentObjects};
use self::script::SetupScript;
use self::selection::SelectedTables;
use super::run::node_name;
use super::{import, wait};
use crate::args::init::{InitTaskArgs, RecordFormatArg};
use crate::input::read_text;
use crate::output::precheck::PrecheckView;
use crate::output::{OutputFormat, print_json, progress, warn, write};
use crate::target::variable;

pub(super) async fn run(args: InitTaskArgs, format: OutputFormat) -> Result<(), CommandError> {
    let target = kafka_section(&args.brokers, args.target_config.as_deref(), format)?;
    let prefix = topic_prefix(args.topic_prefix.as_deref())?;
    let (document, script) = if args.source.starts_with("postgres") && args.source.contains("://") {
        if args.source_config.is_some() {
            return Err(CommandError::invalid("--source-config", "applies only to a Kafka source")
                .remedy("put sslmode and the certificates into the URL"));
        }
        postgres_document(&args, target, &prefix, format).await?
    } else {
        if !args.tables.is_empty() || !args.exclude.is_empty() || args.publication.is_some() {
            let flags = "--tables, --exclude and --publication";
            return Err(CommandError::invalid(flags, "apply only to a PostgreSQL source")
                .remedy("edit `topics` in the document instead"));
        }
        if args.format.is_some() {
            return Err(CommandError::invalid("--format", "applies only to a PostgreSQL source")
                .remedy("omit it; a copy keeps its records as they are"));
        }
        (copy_document(&args, target, &prefix, format).await?, SetupScript::default())
    };

    let text = document::text(&document);
    let spec = parse(&document)?;
    let object = format!("task {}", spec.name());
    if spec != spec.clone().redacted() {
        warn(
            format,
            "the document contains a password; keep it private, or use {env: NAME} or {file: PATH}",
        );
    }
    progress(format, &format!("running the precheck of {object}"));
    let mut report = standalone::precheck(spec.clone()).await?;
    // An earlier position is only a warning if `tidewire run` would continue from it.
    if let Some(item) =
        report.items.iter_mut().find(|item| item.name == "earlier_position" && item.blocks())
        && let Ok(Some(_)) = standalone::predecessor(&spec, &node_name()).await
    {
        item.result = CheckResult::Warn;
        item.remedy = "for a separate task, choose other topics with --topic-prefix".into();
        item.found = format!("{object} already has a position in the target");
        item.message =
            "`tidewire run` continues that task, unless it still runs or its output has changed"
                .into();
    }
    for CheckItem { name, found, message, remedy, .. } in
        report.items.iter().filter(|item| item.result == CheckResult::Warn)
    {
        // Omit the remedy if there is a required SQL script. The user has to run the script first,
        // which may remove the warning.
        let fix = if script.required.is_empty() { format!("; {remedy}") } else { String::new() };
        warn(format, &format!("{name}: {found}: {message}{fix}"));
    }
    match format {
        OutputFormat::Json => {
            let precheck = PrecheckView::from(report.clone());
            print_json(&json!({
                "document": text,
                "precheck": precheck,
                "sql": script.required_json(),
                "optionalSql": script.optional_json(),
            }))?;
        }
        _ => write(&text)?,
    }
    if let Some(suggestion) = script.suggestion() {
        warn(format, &suggestion);
    }
    script.add_to(&mut report);
    if !report.passed() {
        return Err(wait::precheck_failed(&object, &report));
    }
    progress(format, "precheck passed; start the task with `tidewire run -f FILE`");
    if spec.as_postgres().is_some()
        && args.format.unwrap_or_default() == RecordFormatArg::DebeziumJson
    {
        let command = format!("tidewire task consumer {} --for flink", spec.name());
        progress(
            format,
            &format!(
                "`{command}` then shows how to read its topics. It also supports spark, \
                 clickhouse and connect"
            ),
        );
    }
    Ok(())
}

/// Validates `--topic-prefix`, and appends `.` unless the prefix already ends with a separator.
fn topic_prefix(given: Option<&str>) -> Result<String, CommandError> {
    let Some(prefix) = given else { return Ok(String::new()) };
    topic_name::check(prefix).map_err(|error| {
        CommandError::invalid("--topic-prefix", format_args!("is {error}"))
            .remedy("use a word such as staging")
    })?;
    let separator = if prefix.ends_with(['.', '_', '-']) { "" } else { "." };
    Ok(format!("{prefix}{separator}"))
}

/// Returns the document for the topics of a cluster.
async fn copy_document(
    args: &InitTaskArgs,
    target: Value,
    prefix: &str,
    format: OutputFormat,
) -> Result<EditableDocument, CommandError> {
    let source = kafka_section(&args.source, args.source_config.as_deref(), format)?;
    let name = args.name.as_ref().map_or("copy", TaskName::as_str);
    let mut document = document::begin(COPY, name, source, target);
    document::set_topics(&mut document, &[], prefix);

    let TaskSpec::KafkaToKafka(task) = parse(&document)? else {
        unreachable!("the document names its kind");
    };
    // Ignore an unreadable source here, because the precheck reports it.
    let Ok(topics) = standalone::source_topics(&task).await else { return Ok(document) };
    fit_to_target(&mut document, format).await?;

    for (topic, service) in service_topics::find(&topics) {
        warn(format, &format!("left out: {topic} belongs to {service}"));
    }
    document::set_topics(&mut document, &topics, prefix);
    Ok(document)
}

/// Limits the document to what the target's brokers support, and warns about each feature that the
/// task loses.
async fn fit_to_target(
    document: &mut EditableDocument,
    format: OutputFormat,
) -> Result<(), CommandError> {
    // Ignore an unreadable target here. The precheck reports it, and also refuses brokers that are
    // too old.
    if let Ok(Some(release)) = standalone::target_release(&parse(document)?).await {
        document::fit_to_release(document, release).iter().for_each(|line| warn(format, line));
    }
    Ok(())
}

/// Builds the document's `source` or `target` section for a Kafka cluster.
fn kafka_section(
    brokers: &str,
    properties: Option<&Path>,
    format: OutputFormat,
) -> Result<Value, CommandError> {
    let addresses: Vec<_> = brokers.split([',', ' ']).filter(|broker| !broker.is_empty()).collect();
    let mut section = json!({"brokers": addresses});
    let Some(file) = properties else { return Ok(section) };

    let name = file.display().to_string();
    let client = tidewire_import::client_security(&read_text(file)?, brokers, &import::resolve)
        .map_err(|problems| import::failure(&name, &problems))?;
    for warning in client.warnings {
        warn(format, &format!("{name}: {warning}"));
    }
    if !client.security.is_null() {
        section["security"] = client.security;
    }
    Ok(section)
}

/// Returns the document for the tables of a database, and the script that it needs.
async fn postgres_document(
    args: &InitTaskArgs,
    target: Value,
    prefix: &str,
    format: OutputFormat,
) -> Result<(EditableDocument, SetupScript), CommandError> {
    let requested = DocumentObjects {
        tables: trimmed(&args.tables),
        exclude: trimmed(&args.exclude),
        publication: args.publication.clone(),
    };
    let mut document = document::begin(CDC, "unnamed", json!({"url": args.source}), target);
    requested.write(&mut document, prefix);
    document::set_format(&mut document, args.format.unwrap_or_default());

    let in_url = parse_postgres(&document)?.source;
    if in_url.password.is_none() && variable("PGPASSWORD").is_some() {
        document.set("source.password.env", "PGPASSWORD");
    }
    let name = match &args.name {
        Some(name) => name.to_string(),
        None => document::task_name(&in_url.database),
    };
    document.set("name", name.as_str());
    if !in_url.database.is_ascii() {
        document.set("displayName", in_url.database);
    }

    let source = parse_postgres(&document)?.source;
    progress(format, &format!("listing the tables of database {}", source.database));
    // Truncate the task name so that the publication name fits PostgreSQL's limit of 63 bytes.
    let proposed = format!("{:.50}_for_tidewire", name.replace('-', "_"));
    let inventory = standalone::inventory(&source, &source.publication.name(&proposed)).await?;
    // With the default, the rows would move to other topics after an upgrade of the server.
    if !publishes_roots(inventory.version_num) {
        document.set("partitionedTables", "leaves");
    }

    fit_to_target(&mut document, format).await?;
    let task = parse_postgres(&document)?;
    let selection =
        SelectedTables::new(&inventory, requested, &task, proposed).map_err(Fault::from)?;
    selection.objects.write(&mut document, prefix);
    print_selection(&selection, format);

    let script = SetupScript {
        required: selection.plan.required,
        optional: selection.plan.optional,
        alternative: match selection.objects.publication {
            None => "to let the role only read, run init with --publication NAME",
            Some(_) => "select fewer tables with --tables or --exclude",
        },
    };
    Ok((document, script))
}

fn trimmed(names: &[String]) -> Vec<String> {
    names.iter().map(|name| name.trim().to_owned()).collect()
}

fn print_selection(selection: &SelectedTables<'_>, format: OutputFormat) {
    let included = selection.plan.included.len();
    let total = included + selection.plan.left_out.len();
    progress(format, &format!("selected {included} of {total} tables"));
    for (tables, extension) in &selection.of_extensions {
        progress(format, &format!("excluded: {tables} belongs to extension {extension}"));
    }
    for problem in &selection.plan.left_out {
        let mut line = format!("left out: {} {}", problem.table, problem.message);
        if selection.plan.unsolved.contains(problem) {
            line += &format!("; {}", problem.remedy);
        }
        warn(format, &line);
    }

    let columns = selection.secret_columns().join(", ");
    if !columns.is_empty() {
        let advice = "hide them with `masks` or `columns.exclude`";
        warn(format, &format!("these columns may hold passwords or tokens: {columns}; {advice}"));
    }
}

/// Parses a generated document. Only the flags can make it invalid.
fn parse(document: &EditableDocument) -> Result<TaskSpec, CommandError> {
    tidewire_document::Document::parse(&document::text(document)).map(|parsed| parsed.spec).map_err(
        |problems| {
            let problem = problems.first();
            let flag = match problem.path.as_str() {
                path if path.starts_with("target") => "--brokers",
                path if path.starts_with("source.publication") => "--publication",
                path if path.contains(".exclude") => "--exclude",
                path if path.starts_with("objects") => "--tables",
                _ => "--source",
            };
            CommandError::invalid(format!("{flag} ({})", problem.path), &problem.problem)
                .remedy(&problem.remedy)
        },
    )
}

fn parse_postgres(document: &EditableDocument) -> Result<PostgresTask, CommandError> {
    match parse(document)? {
        TaskSpec::PostgresToKafka(task) => Ok(task),
        TaskSpec::KafkaToKafka(_) => unreachable!("the document names its kind"),
    }
}
