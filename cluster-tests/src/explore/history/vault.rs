//! Draws DDL that puts a table under a name for which the document is less restrictive.
//!
//! In the schema `vault`, the tables `kept_*` have a filter, a column list or a mask, `secret_*`
//! and `tmp_*` are excluded, and all others are delivered whole. No entry selects the schema
//! `parked`.

use rand::Rng as _;

use super::History;
use crate::explore::script::Verb;

/// The tables that are only ever replaced by a table that was built under an excluded name.
pub(in crate::explore) const REPLACED_TABLES: [&str; 2] = ["vault.summary", "vault.kept_report"];

// `$v` is one of these tables, and `$g` one of the partitioned ones. The other variables are those
// of a history.
const ORDINARY: [&str; 2] = ["kept", "secret"];
const PARTITIONED: [&str; 2] = ["kept_log", "secret_log"];

const CREATE: &str = "CREATE TABLE vault.$v ($columns, PRIMARY KEY (id))";
const CREATE_PARTITIONED: &str =
    "CREATE TABLE vault.$v ($columns, PRIMARY KEY (id)) PARTITION BY RANGE (id);
     CREATE TABLE vault.part_$v PARTITION OF vault.$v DEFAULT";
const MARK: &str = "ALTER TABLE vault.$v ALTER card SET DEFAULT 'card-' || 'in-$v',
     ALTER secret SET DEFAULT 'secret-' || 'in-$v'";
pub(super) const WRITE: &str = "CALL other.write_vault()";

const DDL: &[&str] = &[
    "ALTER TABLE vault.$v RENAME TO plain_$v",
    "ALTER TABLE vault.$v RENAME TO plain_$v",
    "ALTER TABLE vault.plain_$v RENAME TO $v",
    "ALTER TABLE vault.plain_$v RENAME TO plain_$n",
    "ALTER TABLE vault.$v RENAME TO tmp_$n & ALTER TABLE vault.tmp_$n RENAME TO plain_$v",
    "ALTER TABLE vault.$v SET SCHEMA public",
    "ALTER TABLE vault.$v SET SCHEMA parked & ALTER TABLE parked.$v RENAME TO plain_$v &
     ALTER TABLE parked.plain_$v SET SCHEMA vault",
    "ALTER TABLE $t SET SCHEMA vault",
    "ALTER TABLE vault.$t SET SCHEMA public",
    "ALTER TABLE vault.$g DETACH PARTITION vault.part_$g",
    "ALTER TABLE vault.$g DETACH PARTITION vault.part_$g",
    "ALTER TABLE $leaf SET SCHEMA vault & ALTER TABLE $p DETACH PARTITION vault.$leaf",
    "ALTER TABLE vault.$v $retype & UPDATE vault.$v SET n = $n",
    "ALTER TABLE vault.$v $retype & UPDATE vault.$v SET n = $n",
];

impl History {
    pub(super) fn create_vault(&mut self) {
        for (stems, definition) in [(ORDINARY, CREATE), (PARTITIONED, CREATE_PARTITIONED)] {
            for stem in stems {
                self.sql(&format!("{definition}; {MARK}").replace("$v", &self.name_of(stem)), "");
            }
        }
        for table in REPLACED_TABLES {
            self.sql(&CREATE.replace("vault.$v", table), "");
        }
    }

    pub(super) fn change_vault(&mut self, table: &str) {
        let stem = self.choose(&[ORDINARY, PARTITIONED].concat());
        let root = self.choose(&PARTITIONED);
        let ddl = self.choose(DDL).replace("$v", &self.name_of(stem));
        self.sql(&ddl.replace("$g", &self.name_of(root)), table);
        self.sql(WRITE, "");
    }

    /// Replaces a table as dbt and `pg_repack` do.
    pub(super) fn replace_table(&mut self) {
        let table = self.choose(&REPLACED_TABLES);
        let name = table.trim_start_matches("vault.");
        let number = self.script.steps.len();
        let (new, old) = (format!("tmp_{number}_new"), format!("tmp_{number}_old"));
        self.sql(&format!("{CREATE}; {MARK} & {WRITE}").replace("$v", &new), "");
        if self.random.random() {
            self.step(Verb::Wait);
            self.step(Verb::Wait);
        }
        let swap = format!(
            "ALTER TABLE {table} RENAME TO {old}; ALTER TABLE vault.{new} RENAME TO {name} &
             {WRITE} & DROP TABLE vault.{old}"
        );
        self.sql(&swap, "");
    }

    /// No two databases use the same name.
    fn name_of(&self, stem: &str) -> String {
        format!("{stem}_{}", self.side as usize + 1)
    }
}
