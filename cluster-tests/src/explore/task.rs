//! One task of a run, and the sessions on its database.

use anyhow::Result;
use postgres::Client;
use tidewire_testbed::servers::Postgres;
use tidewire_testbed::servers::postgres::PostgresAddress;
use tidewire_testbed::wait;

use super::restrictions::Restrictions;
use super::script::Side;
use super::settings::Settings;
use super::source;
use crate::servers::PostgresPair;

pub(super) const SLOTS: &str = "pg_replication_slots WHERE database = current_database()";

pub(super) struct Task {
    /// Also the name of its database.
    pub(super) name: String,
    pub(super) address: PostgresAddress,
    pub(super) client: Client,
    pub(super) second_session: Client,
    /// A session on the server with the slot.
    pub(super) slot_server: Client,
    pub(super) restrictions: Restrictions,
    pub(super) is_started: bool,
    pub(super) is_rewound: bool,
    pub(super) lacks_slot: bool,
}

impl Task {
    pub(super) fn create(
        name: String,
        side: Side,
        settings: &Settings,
        shared_server: &Postgres,
        pair: Option<&PostgresPair>,
    ) -> Result<Self> {
        let server = pair.map_or(shared_server, |pair| &pair.primary);
        let mut address = server.create_database(&name)?;
        let mut slot_address = address.clone();
        if let Some(pair) = pair {
            pair.wait_replayed()?;
            slot_address.port = pair.standby.address().port;
            address.standby = Some(slot_address.port);
        }

        let (mut client, mut second_session) = (address.connect()?, address.connect()?);
        source::prepare(&mut client, side)?;
        if settings.has_oracle_types() {
            source::add_oracle_types(&mut client)?;
        }
        for session in [&mut client, &mut second_session] {
            session.batch_execute("SET lock_timeout = '500ms'")?;
        }
        // The text in a `bytea` stays recognizable.
        client.batch_execute("SET bytea_output = escape")?;
        Ok(Self {
            name,
            address,
            client,
            second_session,
            slot_server: slot_address.connect()?,
            restrictions: Restrictions::default(),
            is_started: false,
            is_rewound: false,
            lacks_slot: false,
        })
    }

    pub(super) fn drop_slot(&mut self) -> Result<()> {
        self.is_rewound = true;
        self.lacks_slot = true;
        let drop = format!(
            "SELECT pg_terminate_backend(active_pid) FROM {SLOTS};
             DO $$ BEGIN FOR attempt IN 1..100 LOOP
               EXIT WHEN NOT EXISTS (SELECT FROM {SLOTS} AND active); PERFORM pg_sleep(0.01);
             END LOOP; END $$;
             SELECT pg_drop_replication_slot(slot_name) FROM {SLOTS}"
        );
        wait::until("the slot is dropped", || {
            anyhow::Ok(Some(self.slot_server.batch_execute(&drop)?))
        })
    }
}
