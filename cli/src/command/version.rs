//! Implements `tidewire version`.

use tidewire_client::CommandError;

use super::cluster;
use crate::args::CommonArgs;
use crate::connect;
use crate::output::print;
use crate::output::version::{version_table, versions};

/// Prints the client's release even if the cluster is unreachable.
pub(super) async fn run(is_offline: bool, common: &CommonArgs) -> Result<(), CommandError> {
    let status = if is_offline {
        Ok(Default::default())
    } else {
        cluster::status(&connect::client(common)?).await
    };
    let views = versions(status.clone().unwrap_or_default());
    print(common.output, &views, |_| version_table(&views))?;
    status.map(drop)
}
