//! Implements `tidewire audit`.

use tidewire_client::{Admin, AdminClient, CommandError};
use tidewire_proto::admin::v1 as pb;

use crate::args::AuditArgs;
use crate::output::audit::{EntryView, audit_table};
use crate::output::{OutputFormat, print};

/// Object kinds that appear in the audit log.
const KINDS: [&str; 9] =
    ["task", "node", "coordinator", "connection", "channel", "secret", "token", "drill", "cluster"];

pub(super) async fn run(
    client: &AdminClient,
    args: AuditArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    if let Some(unknown) = args.object.first().filter(|kind| !KINDS.contains(&kind.as_str())) {
        let reason = "unknown object kind";
        return Err(CommandError::invalid(unknown, reason).remedy(format!(
            "use one of {}, followed by a name: `tidewire audit task orders`",
            KINDS.join(", ")
        )));
    }
    let request = pb::AuditLogRequest { object: args.object.join(" ") };
    let response = client.call("audit log", request, Admin::audit_log).await?;
    let skipped = response.entries.len().saturating_sub(args.last);
    let views: Vec<EntryView> =
        response.entries.into_iter().skip(skipped).map(EntryView::from).collect();
    print(format, &views, |_| audit_table(&views))
}
