//! `--ignore` and `--override` of `tidewire run`, whose values are `ITEM` or `TASK:ITEM`.

use tidewire_client::CommandError;

use crate::args::apply::WaiveArgs;
use crate::command::apply::DocumentEntry;

/// Refuses a waiver that names no task, unless the documents define exactly one task. A waiver is
/// stored with the task, so one flag must not disable a check for a whole directory.
pub(super) fn check(waive: &WaiveArgs, entries: &[DocumentEntry]) -> Result<(), CommandError> {
    let tasks = entries.iter().filter_map(DocumentEntry::spec).count();
    match waive.ignore.iter().chain(&waive.overrides).find(|value| !value.contains(':')) {
        Some(item) if tasks != 1 => {
            let reason = format!("{item} names no task, and the documents have {tasks}");
            Err(CommandError::invalid("--ignore, --override", reason)
                .remedy(format!("write TASK:{item}")))
        }
        _ => Ok(()),
    }
}

/// Returns the items that apply to a task.
pub(super) fn of_task(waive: &WaiveArgs, name: &str) -> WaiveArgs {
    let item = |value: &String| {
        let (task, item) = value.split_once(':').unwrap_or((name, value));
        (task == name).then(|| item.to_owned())
    };
    WaiveArgs {
        ignore: waive.ignore.iter().filter_map(item).collect(),
        overrides: waive.overrides.iter().filter_map(item).collect(),
    }
}
