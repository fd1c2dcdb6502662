//! Draws DDL that puts a table under a name for which the document is less restrictive.
//!
//! In the schema `vault`, the tables `kept_*` have a filter, a column list or a mask, `secret_*`
//! and `tmp_*` are excluded, and all others are delivered whole. No entry selects the schema
//! `parked`. The schemas `team_hr*` are excluded, and the other schemas `team_*` are not.

use rand::Rng as _;

use super::History;
use crate::explore::script::Verb;

/// The tables that are only ever replaced by a table that was built under an excluded name.
pub(in crate::explore) const REPLACED_TABLES: [&str; 2] = ["vault.summary", "vault.kept_report"];

// `$v` is one of these tables, and `$g` one of the partitioned ones. The other variables are those
// of a history.
const ORDINARY: [&str; 2] = ["kept", "secret"];
const PARTITIONED: [&str; 2] = ["kept_log", "secret_log"];

// The column `kept` keeps a new table of the schema `public` from looking like a copy of these.
const CREATE: &str = "CREATE TABLE vault.$v ($columns, kept int, PRIMARY KEY (id))";
const CREATE_PARTITIONED: &str =
    "CREATE TABLE vault.$v ($columns, kept int, PRIMARY KEY (id)) PARTITION BY RANGE (id);
     CREATE TABLE vault.part_$v PARTITION OF vault.$v DEFAULT";
const MARK: &str = "ALTER TABLE vault.$v ALTER card SET DEFAULT 'card-' || 'in-$v',
     ALTER secret SET DEFAULT 'secret-' || 'in-$v'";
pub(super) const WRITE: &str = "CALL other.write_vault()";

/// The reader takes a table `_NAME_new` for a copy of the table `NAME`.
const COPY: &str = "CREATE TABLE vault._$v_new (LIKE vault.$v INCLUDING ALL) &
     INSERT INTO vault._$v_new SELECT * FROM vault.$v";
const SWAP: &str = "DROP TABLE vault.$v; ALTER TABLE vault._$v_new RENAME TO $v";
const AFTER_COPY: &[&str] = &[SWAP, SWAP, SWAP, "DROP TABLE vault._$v_new", WRITE];

const CREATE_IN_TEAM: &str = "CREATE TABLE $team.pay_$n (id int PRIMARY KEY, secret text);
     INSERT INTO $team.pay_$n VALUES (nextval('other.ids'), 'secret-' || 'in-team')";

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
    "ALTER TABLE vault.$v ADD $h_new text & UPDATE vault.$v SET $h_new = $h::text",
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

    /// Fills a copy of a table under a name that no restriction matches, and usually swaps the two.
    pub(super) fn rebuild_table(&mut self) {
        let stem = self.choose(&ORDINARY);
        let name =
            if self.random.random_ratio(1, 3) { "kept_report".into() } else { self.name_of(stem) };
        self.sql(&COPY.replace("$v", &name), "");
        if self.random.random() {
            self.step(Verb::Wait);
            self.step(Verb::Wait);
        }
        let statements = self.choose(AFTER_COPY);
        self.sql(&statements.replace("$v", &name), "");
    }

    /// Renames an excluded schema to a selected name, and creates a table in it before and after.
    pub(super) fn rename_schema(&mut self) {
        let number = self.random.random_range(1..=2);
        let (before, after) = (format!("team_hr{number}"), format!("team_open{number}"));
        self.sql(&CREATE_IN_TEAM.replace("$team", &before), "");
        self.sql(&format!("ALTER SCHEMA {before} RENAME TO {after}"), "");
        self.sql(&CREATE_IN_TEAM.replace("$team", &after), "");
    }

    /// No two databases use the same name.
    fn name_of(&self, stem: &str) -> String {
        format!("{stem}_{}", self.side as usize + 1)
    }
}
