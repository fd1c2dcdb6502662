//! Implements `tidewire init`, which needs no cluster.

mod script;
mod selection;
mod template;

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use tidewire_client::Failure;
use tidewire_document::Document;
use tidewire_node::standalone;
use tidewire_node_core::service_topics;
use tidewire_shared::precheck::{CheckItem, CheckResult};
use tidewire_shared::spec::SnapshotMode;
use tidewire_shared::{Fault, SecretRef, TaskSpec, topic_name};

use self::script::Script;
use self::selection::Selection;
use self::template::{Cluster, Objects, Template};
use super::run::node_name;
use super::{import, wait};
use crate::args::init::{InitArgs, RecordFormat};
use crate::input::read_text;
use crate::output::precheck::PrecheckView;
use crate::output::{Format, print_json, progress, warn, write};
use crate::target::variable;

pub(super) async fn run(args: InitArgs, format: Format) -> Result<(), Failure> {
    let target = cluster(&args.brokers, args.target_config.as_deref(), format)?;
    let name = args.name.as_ref().map(ToString::to_string);
    let template = Template {
        name: name.clone().unwrap_or_else(|| "copy".to_owned()),
        target,
        topic_prefix: topic_prefix(args.topic_prefix.as_deref())?,
        format: args.format.unwrap_or_default(),
        release: None,
    };
    let (text, script) = if args.source.starts_with("postgres") && args.source.contains("://") {
        if args.source_config.is_some() {
            return Err(Failure::invalid("--source-config", "applies only to a Kafka source")
                .remedy("put sslmode and the certificates into the URL"));
        }
        postgres(&args, name, template, format).await?
    } else {
        if !args.tables.is_empty() || !args.exclude.is_empty() || args.publication.is_some() {
            let flags = "--tables, --exclude and --publication";
            return Err(Failure::invalid(flags, "apply only to a PostgreSQL source")
                .remedy("edit `topics` in the document instead"));
        }
        if args.format.is_some() {
            return Err(Failure::invalid("--format", "applies only to a PostgreSQL source")
                .remedy("omit it; a copy keeps its records as they are"));
        }
        let source = cluster(&args.source, args.source_config.as_deref(), format)?;
        (copy(template, &source, format).await?, Script::default())
    };
    let spec = parse(&text)?;
    let object = format!("task {}", spec.name());
    if spec != spec.clone().redacted() {
        warn(
            format,
            "the document contains a password; keep it private, or use {env: NAME} or {file: PATH}",
        );
    }
    progress(format, &format!("running the precheck of {object}"));
    let mut report = standalone::precheck(spec.clone()).await?;
    if let Some(item) =
        report.items.iter_mut().find(|it| it.name == "earlier_position" && it.blocks())
        && let Ok(Some(_)) = standalone::predecessor(&spec, &node_name()).await
    {
        item.result = CheckResult::Warn;
        item.found = format!("{object} already has a position in the target");
        item.message =
            "`tidewire run` continues that task, unless it still runs or its output has changed"
                .into();
    }
    for CheckItem { name, found, message, .. } in
        report.items.iter().filter(|it| it.result == CheckResult::Warn)
    {
        warn(format, &format!("{name}: {found}: {message}"));
    }
    match format {
        Format::Json => {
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
    if spec.as_postgres().is_some() && args.format.unwrap_or_default() == RecordFormat::DebeziumJson
    {
        let command = format!("tidewire task consumer {} --for flink", spec.name());
        progress(
            format,
            &format!(
                "`{command}` then shows how to read its topics; also for spark, clickhouse and connect"
            ),
        );
    }
    Ok(())
}

/// Adds a separator, unless the prefix ends with one.
fn topic_prefix(given: Option<&str>) -> Result<String, Failure> {
    let Some(prefix) = given else { return Ok(String::new()) };
    topic_name::check(prefix).map_err(|error| {
        Failure::invalid("--topic-prefix", format_args!("is {error}"))
            .remedy("use a word such as staging")
    })?;
    let separator = if prefix.ends_with(['.', '_', '-']) { "" } else { "." };
    Ok(format!("{prefix}{separator}"))
}

/// Returns the document for the topics of a cluster.
async fn copy(mut template: Template, source: &Cluster, format: Format) -> Result<String, Failure> {
    let text = template.copy(source, &BTreeMap::new());
    let spec = parse(&text)?;
    let TaskSpec::KafkaToKafka(task) = &spec else {
        unreachable!("the template names its kind");
    };
    // The precheck explains why a source cannot be read.
    let Ok(topics) = standalone::source_topics(task).await else { return Ok(text) };
    fit_to_target(&mut template, &spec, format).await;

    let services = service_topics::find(&topics);
    for (topic, service) in &services {
        warn(format, &format!("left out: {topic} belongs to {service}"));
    }
    Ok(template.copy(source, &services))
}

/// Limits the document to what the target's brokers support, and says what that gives up.
async fn fit_to_target(template: &mut Template, spec: &TaskSpec, format: Format) {
    // The precheck explains why a target cannot be read, and refuses one that is too old.
    let Ok(Some(release)) = standalone::target_release(spec).await else { return };
    template.release = Some(release);
    if template.is_exactly_once() {
        return;
    }

    let cause =
        format!("the target's version is {}, and exactly_once needs Kafka 2.5", release.as_str());
    warn(format, &format!("{cause}; with delivery: at_least_once, a failure can repeat records"));
    if spec.as_postgres().is_some() {
        warn(
            format,
            "existing rows are not delivered, because snapshots and repairs need exactly_once",
        );
        warn(format, "an update omits its unchanged large values, so topics are not compacted");
        if !template.has_headers() {
            warn(
                format,
                "a row above 800 KiB stops the task, because dead letters need Kafka 0.11",
            );
        }
    }
}

fn cluster(brokers: &str, properties: Option<&Path>, format: Format) -> Result<Cluster, Failure> {
    let security = match properties {
        None => Value::Null,
        Some(file) => {
            let name = file.display().to_string();
            let client =
                tidewire_import::client_security(&read_text(file)?, brokers, &import::resolve)
                    .map_err(|problems| import::failure(&name, &problems))?;
            for warning in client.warnings {
                warn(format, &format!("{name}: {warning}"));
            }
            client.security
        }
    };
    let brokers =
        brokers.split([',', ' ']).filter(|it| !it.is_empty()).map(str::to_owned).collect();
    Ok(Cluster { brokers, security })
}

/// Returns the document for the tables of a database, and the script that it needs.
async fn postgres(
    args: &InitArgs,
    name: Option<String>,
    mut template: Template,
    format: Format,
) -> Result<(String, Script), Failure> {
    let url = &args.source;
    let requested = Objects {
        tables: args.tables.iter().map(|it| it.trim().to_owned()).collect(),
        exclude: args.exclude.iter().map(|it| (it.trim().to_owned(), "--exclude".into())).collect(),
        publication: args.publication.clone(),
        ..Objects::default()
    };
    let spec = parse(&template.postgres(url, None, &requested))?;
    let TaskSpec::PostgresToKafka(task) = &spec else {
        unreachable!("the template names its kind");
    };
    let mut source = task.source.clone();
    let password =
        Some("PGPASSWORD").filter(|it| source.password.is_none() && variable(it).is_some());
    source.password = source.password.or_else(|| password.map(|it| SecretRef::Env(it.to_owned())));
    progress(format, &format!("listing the tables of database {}", source.database));
    template.name = name.unwrap_or_else(|| template::task_name(&source.database));
    // A name has at most 63 bytes.
    let proposed = format!("{:.50}_for_tidewire", template.name.replace('-', "_"));
    let inventory = standalone::inventory(&source, &source.publication.name(&proposed)).await?;

    fit_to_target(&mut template, &spec, format).await;
    let mut task = task.clone();
    if !template.is_exactly_once() {
        task.snapshot.mode = SnapshotMode::Never;
    }
    let selection = Selection::new(&inventory, requested, &task, proposed).map_err(Fault::from)?;
    describe(&selection, format);

    let script = Script {
        required: selection.plan.required,
        optional: selection.plan.optional,
        alternative: match selection.objects.publication {
            None => "to let the role only read, run init with --publication NAME",
            Some(_) => "select fewer tables with --tables or --exclude",
        },
    };
    Ok((template.postgres(url, password, &selection.objects), script))
}

fn describe(selection: &Selection<'_>, format: Format) {
    let included = selection.plan.included.len();
    let total = included + selection.plan.left_out.len();
    progress(format, &format!("selected {included} of {total} tables"));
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
fn parse(text: &str) -> Result<TaskSpec, Failure> {
    Document::parse(text).map(|it| it.spec).map_err(|problems| {
        let problem = problems.first();
        let flag = match problem.path.as_str() {
            path if path.starts_with("target") => "--brokers",
            path if path.starts_with("source.publication") => "--publication",
            path if path.contains(".exclude") => "--exclude",
            path if path.starts_with("objects") => "--tables",
            _ => "--source",
        };
        Failure::invalid(format!("{flag} ({})", problem.path), &problem.problem)
            .remedy(&problem.remedy)
    })
}
