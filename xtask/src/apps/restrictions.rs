//! The mask, the `where` and the exclusion that a script declares for its application.

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

/// The text that replaces a masked value. `compare.sql` expects it.
const REPLACEMENT: &str = "masked";

/// The tables are given by regular expressions, which PostgreSQL and Tidewire both understand.
pub(super) struct Restrictions {
    pub(super) tables: String,
    pub(super) masked_column: String,
    pub(super) condition: String,
    pub(super) excluded_tables: String,
    /// A column that the upgrade fills from the masked one, and that must therefore be held back.
    pub(super) copied_column: Option<String>,
}

impl Restrictions {
    /// Parses the output of `restrict` in `step.sh`.
    pub(super) fn parse(output: &str) -> Result<Self> {
        let [tables, masked_column, condition, excluded_tables, copied_column] =
            Vec::from_iter(output.lines())[..]
        else {
            bail!("`restrictions` must call `restrict` once, but printed: {output}");
        };
        Ok(Self {
            tables: tables.into(),
            masked_column: masked_column.into(),
            condition: condition.into(),
            excluded_tables: excluded_tables.into(),
            copied_column: (!copied_column.is_empty()).then(|| copied_column.into()),
        })
    }

    /// Adds the restrictions to the document of `init`, whose one entry selects all tables.
    pub(super) fn add_to(&self, document: &mut Value) -> Result<()> {
        let mut others = document["objects"][0].take();
        let mut restricted = others.clone();
        restricted["tables"] = json!([format!("/{}/", self.tables)]);
        restricted["masks"] = json!([{"columns": [self.masked_column], "replace": REPLACEMENT}]);
        restricted["where"] = json!(self.condition);

        let entry = others.as_object_mut().context("the document of init has no entry")?;
        let excluded = entry.entry("exclude").or_insert_with(|| json!([]));
        let excluded = excluded.as_array_mut().context("`exclude` is no list")?;
        excluded.push(json!(format!("/{}/", self.excluded_tables)));
        document["objects"] = json!([restricted, others]);
        Ok(())
    }
}
