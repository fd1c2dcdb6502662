//! Implements `tidewire import --take-over --dry-run`: checks what `apply --start` will check.

use std::collections::BTreeMap;

use serde::Serialize;
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus};
use tidewire_import::{ConnectorIdentity, Import};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::convert::required;
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::{Remedy, TaskSpec};

use crate::command::wait;
use crate::output::precheck::{PrecheckView, precheck_table};
use crate::output::{OutputFormat, print, progress};

/// The precheck item that fails while the connector streams from the slot. The takeover has already
/// checked the slot itself.
const SLOT_ITEM: &str = "slot_state";

#[derive(Serialize)]
struct Checked {
    task: String,
    precheck: PrecheckView,
}

impl Checked {
    fn render(&self, wide: bool) -> String {
        format!("task {}\n{}", self.task, precheck_table(&self.precheck, wide))
    }
}

/// Prechecks the imported tasks and prints the reports. `stores_secrets` is whether the takeover
/// will store the secrets whose values the import has.
pub(super) async fn check(
    client: &AdminClient,
    import: &Import,
    stores_secrets: bool,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let secrets = if stores_secrets { import.secrets.clone() } else { BTreeMap::new() };
    let mut checked = Vec::new();
    let mut failures = Vec::new();
    for task in &import.tasks {
        let spec = task
            .document
            .spec(&secrets)
            .map_err(|error| CommandError::failed("the imported document", error))?;
        let name = spec.name().to_string();
        let object = format!("task {}", spec.name());
        check_name(client, &name, &object).await?;

        progress(format, &format!("prechecking {object}"));
        let report = precheck(client, spec, &object).await?;
        if !report.passed() {
            let failure =
                CommandError { details: Box::default(), ..wait::precheck_failed(&object, &report) };
            failures.push(failure.remedy("apply the fixes above, then run the dry run again"));
        }

        if let ConnectorIdentity::Debezium { slot, drops_slot: true, .. } = &task.connector {
            let reason = "is dropped when the connector stops, because of slot.drop.on.stop";
            failures.push(CommandError::refused(format!("slot {slot}"), reason).remedy(
                "end the worker with SIGKILL instead of stopping the connector, and then take over",
            ));
        }
        checked.push(Checked { task: name, precheck: report.into() });
    }

    print(format, &checked, |wide| {
        checked.iter().map(|checked| checked.render(wide)).collect::<Vec<_>>().join("\n\n")
    })?;
    CommandError::all(failures).map_or(Ok(()), Err)
}

async fn check_name(client: &AdminClient, name: &str, object: &str) -> Result<(), CommandError> {
    let request = pb::GetTaskRequest { name: name.to_owned() };
    match client.call(object, request, Admin::get_task).await {
        Ok(_) => Err(CommandError::refused(
            object,
            "already exists, so the takeover could not create it",
        )
        .remedy(Remedy::run(
            "if the existing task was only a trial, delete it",
            format!("tidewire task delete {name}"),
        ))),
        Err(failure) if failure.exit == ExitStatus::NotFound => Ok(()),
        Err(failure) => Err(failure),
    }
}

async fn precheck(
    client: &AdminClient,
    spec: TaskSpec,
    object: &str,
) -> Result<PrecheckReport, CommandError> {
    let request =
        pb::PrecheckTaskRequest { subject: Some(Subject::Spec(spec.into())), waive: None };
    let response = client.call(object, request, Admin::precheck_task).await?;
    let mut report: PrecheckReport = required("report", response.report)?;
    report.items.retain(|item| item.name != SLOT_ITEM);
    Ok(report)
}
