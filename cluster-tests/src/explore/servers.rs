//! The servers that runs share, of which a script chooses one broker and one PostgreSQL.

use std::sync::OnceLock;

use anyhow::Result;
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, VERSIONS};
use tidewire_testbed::servers::{KafkaOptions, Postgres};
use tidewire_testbed::wait;

use super::script::{SIDES, Script, Verb};
use crate::copy::QUICK_CLEANER;
use crate::servers::{Broker, dedicated_postgres, postgres};

const NEWEST_VERSION: &str = VERSIONS[VERSIONS.len() - 1];
/// Enough for the largest number of runs side by side.
const LIMITS: [(&str, &str); 3] =
    [("max_replication_slots", "150"), ("max_wal_senders", "150"), ("max_connections", "400")];

/// Each server starts when the first script needs it.
#[derive(Debug, Default)]
pub(super) struct SharedServers {
    kafka: OnceLock<Broker>,
    compacting_kafka: OnceLock<Broker>,
    newest_postgres: OnceLock<Postgres>,
}

/// The servers of one run.
#[derive(Clone, Copy)]
pub(super) struct RunServers<'e> {
    pub(super) kafka: &'e Broker,
    /// Whether a topic without a cleanup policy of its own is compacted.
    pub(super) compacts_by_default: bool,
    pub(super) postgres: &'e Postgres,
    /// The version for a run that starts a primary and a standby of its own.
    pub(super) pair_version: &'static str,
}

impl SharedServers {
    pub(super) fn for_script(&self, script: &Script) -> RunServers<'_> {
        let compacts_by_default = script.has(Verb::CompactingBrokers);
        let kafka = if compacts_by_default {
            self.compacting_kafka.get_or_init(|| Broker::start(KafkaOptions::compacting()))
        } else {
            self.kafka.get_or_init(|| {
                let settings = vec![(QUICK_CLEANER.0.into(), QUICK_CLEANER.1.into())];
                Broker::start(KafkaOptions { settings, ..KafkaOptions::default() })
            })
        };
        let (postgres, pair_version) = if script.has(Verb::NewestPostgres) {
            let newest =
                self.newest_postgres.get_or_init(|| dedicated_postgres(NEWEST_VERSION, &LIMITS));
            (newest, NEWEST_VERSION)
        } else {
            (postgres(), POSTGRES_VERSION)
        };
        RunServers { kafka, compacts_by_default, postgres, pair_version }
    }
}

impl RunServers<'_> {
    /// Removes the topics, slots and databases of a run whose processes have stopped.
    pub(super) fn remove(&self, run: &str) -> Result<()> {
        for topic in self.kafka.topics()?.iter().filter(|topic| topic.starts_with(run)) {
            self.kafka.delete_topic(topic)?;
        }
        let mut server = self.postgres.connect()?;
        for side in SIDES {
            let statement = format!("DROP DATABASE IF EXISTS {run}{side}");
            let terminate = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{run}{side}'"
            );
            wait::until("the database is dropped", || {
                server.batch_execute(&terminate)?;
                anyhow::Ok(server.batch_execute(&statement).map(|()| true)?)
            })?;
        }
        Ok(())
    }
}
