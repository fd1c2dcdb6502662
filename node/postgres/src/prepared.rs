//! Keeps the plans of a session that repeats its statements. For a small catalog query, parsing and
//! planning cost the server about ten times as much as the execution.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::future::try_join;
use tokio_postgres::{Client, Error, Row, Statement};

use crate::parameter::{Parameter, typed};

/// Forces generic plans (12+). The server would otherwise plan each execution for the length of its
/// arrays.
pub(crate) const GENERIC_PLANS: &str = "SELECT set_config(name, 'force_generic_plan', false) \
    FROM pg_settings WHERE name = 'plan_cache_mode'";

/// The most prepared statements in a session. It bounds the server's memory if the text of
/// statements varies.
const MAX_STATEMENTS: usize = 64;

/// The prepared statements of one session, by their text.
#[derive(Debug, Default)]
pub(crate) struct PreparedStatements(Mutex<HashMap<String, Statement>>);

impl PreparedStatements {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Statement>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a query. The first execution does not wait for the statement to be prepared, so that
    /// queries which are awaited together keep their order.
    pub(crate) async fn query(
        &self,
        client: &Client,
        text: &str,
        parameters: &[&dyn Parameter],
    ) -> Result<Vec<Row>, Error> {
        let parameters = typed(parameters);
        let (values, types): (Vec<_>, Vec<_>) = parameters.iter().cloned().unzip();
        let known = self.lock().get(text).cloned();
        if let Some(statement) = known {
            return client.query(&statement, &values).await;
        }

        let query = client.query_typed(text, &parameters);
        let (rows, statement) = try_join(query, client.prepare_typed(text, &types)).await?;
        let mut statements = self.lock();
        if statements.len() == MAX_STATEMENTS {
            statements.clear();
        }
        statements.insert(text.to_owned(), statement);
        Ok(rows)
    }
}
