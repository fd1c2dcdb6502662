//! Arguments of `tidewire health`.

#[derive(Debug, clap::Args)]
pub(crate) struct HealthArgs {
    /// URL to request, or the HOST:PORT of a server's --http-listen for its /readyz. By default,
    /// the servers that listen on TIDEWIRE_COORDINATOR_HTTP_LISTEN and TIDEWIRE_NODE_HTTP_LISTEN.
    pub(crate) url: Option<String>,
    /// Ask the leading coordinator whether every task that should run is healthy, at
    /// /healthz/tasks.
    #[arg(long)]
    pub(crate) tasks: bool,
}
