//! Implements `tidewire task topics` and `tidewire task groups`.

use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus};
use tidewire_proto::convert::optional;
use tidewire_proto::copy::v1::{ListCopyGroupsRequest, ListCopyTopicsRequest};
use tidewire_shared::{Fault, TaskName};

use super::object_name;
use crate::command::wait::{self, WAIT_TIMEOUT};
use crate::output::copy_groups::CopyGroupsView;
use crate::output::copy_topics::CopyTopicsView;
use crate::output::{OutputFormat, print, progress};

pub(super) async fn topics(
    client: &AdminClient,
    name: &TaskName,
    topic: Option<String>,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request =
        ListCopyTopicsRequest { name: name.to_string(), topic: topic.unwrap_or_default() };
    let is_detailed = !request.topic.is_empty();
    let response = client.call(&object_name(name), request, Admin::list_copy_topics).await?;
    let view = CopyTopicsView::new(name.as_str(), &response, is_detailed);
    print(format, &view, |_| view.render())
}

pub(super) async fn groups(
    client: &AdminClient,
    name: &TaskName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    progress(format, "reading the groups from both clusters");
    let request = ListCopyGroupsRequest { name: name.to_string(), wait: true };
    let client = client.with_default_timeout(WAIT_TIMEOUT);
    let response = client.call(&object_name(name), request, Admin::list_copy_groups).await?;

    // A script must not take a failed reading for a task without groups.
    let incomplete: Option<Fault> = optional("incomplete", response.incomplete.clone())?;
    if let Some(Fault { object, message, remedy, .. }) = incomplete
        && response.groups.is_empty()
    {
        let failure = CommandError::new(ExitStatus::Refused, "inconclusive", object, message);
        return Err(failure.remedy(remedy));
    }
    // The status only words the summary, so the groups are printed even if it cannot be read.
    let is_cut_over = wait::get(&client, name).await.is_ok_and(|task| task.is_cut_over);
    let view = CopyGroupsView::new(name.as_str(), &response);
    print(format, &view, |_| view.render(is_cut_over))
}
