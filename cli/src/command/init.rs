//! Implements `tidewire init`, which needs no cluster.

mod template;

use std::path::Path;

use serde_json::{Value, json};
use tidewire_client::Failure;
use tidewire_document::Document;
use tidewire_node::standalone;
use tidewire_shared::precheck::{CheckItem, CheckResult};
use tidewire_shared::{SecretRef, TaskSpec};

use self::template::{Cluster, Selection, Template};
use super::run::node_name;
use super::{import, wait};
use crate::args::init::InitArgs;
use crate::input::read_text;
use crate::output::precheck::PrecheckView;
use crate::output::{Format, print_json, progress, warn, write};
use crate::target::variable;

pub(super) async fn run(args: InitArgs, format: Format) -> Result<(), Failure> {
    let target = cluster(&args.brokers, args.target_config.as_deref())?;
    let name = args.name.as_ref().map(ToString::to_string);
    let template = Template { name: name.clone().unwrap_or_else(|| "copy".to_owned()), target };
    let text = if args.source.starts_with("postgres") && args.source.contains("://") {
        if args.source_config.is_some() {
            return Err(Failure::invalid("--source-config", "applies only to a Kafka source")
                .remedy("put sslmode and the certificates into the URL"));
        }
        postgres(&args.source, name, template, format).await?
    } else {
        template.copy(&cluster(&args.source, args.source_config.as_deref())?)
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
        item.message = "`tidewire run` continues that task, unless its output has changed".into();
    }
    for CheckItem { name, found, message, .. } in
        report.items.iter().filter(|it| it.result == CheckResult::Warn)
    {
        warn(format, &format!("{name}: {found}: {message}"));
    }
    match format {
        Format::Json => {
            print_json(&json!({"document": text, "precheck": PrecheckView::from(report.clone())}))?;
        }
        _ => write(&text)?,
    }
    if !report.passed() {
        return Err(wait::precheck_failed(&object, &report));
    }
    progress(format, "precheck passed; start the task with `tidewire run -f FILE`");
    Ok(())
}

fn cluster(brokers: &str, properties: Option<&Path>) -> Result<Cluster, Failure> {
    let security = match properties {
        None => Value::Null,
        Some(file) => {
            tidewire_import::client_security(&read_text(file)?, brokers, &import::resolve)
                .map_err(|problems| import::failure(&file.display().to_string(), &problems))?
        }
    };
    let brokers =
        brokers.split([',', ' ']).filter(|it| !it.is_empty()).map(str::to_owned).collect();
    Ok(Cluster { brokers, security })
}

/// Returns the document for the tables of a database.
async fn postgres(
    url: &str,
    name: Option<String>,
    mut template: Template,
    format: Format,
) -> Result<String, Failure> {
    let TaskSpec::PostgresToKafka(task) =
        parse(&template.postgres(url, None, &Selection::default()))?
    else {
        unreachable!("the template names its kind");
    };
    let mut source = task.source;
    let password =
        Some("PGPASSWORD").filter(|it| source.password.is_none() && variable(it).is_some());
    source.password = source.password.or_else(|| password.map(|it| SecretRef::Env(it.to_owned())));
    progress(format, &format!("listing the tables of database {}", source.database));
    let found = standalone::discover(&source).await?;
    if found.truncated {
        warn(format, "the database has too many tables to list; only the first were inspected");
    }
    let selection = Selection::of(&found.tables);
    progress(format, &selection.summary());
    template.name = name.unwrap_or_else(|| template::task_name(&source.database));
    Ok(template.postgres(url, password, &selection))
}

/// Parses a generated document. Only the flags can make it invalid.
fn parse(text: &str) -> Result<TaskSpec, Failure> {
    Document::parse(text).map(|it| it.spec).map_err(|problems| {
        let problem = problems.first();
        let flag = if problem.path.starts_with("target") { "--brokers" } else { "--source" };
        Failure::invalid(format!("{flag} ({})", problem.path), &problem.problem)
            .remedy(&problem.remedy)
    })
}
