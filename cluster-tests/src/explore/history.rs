//! Draws a history. A statement that does not apply to its table fails, and so has no effect.

mod listed;
mod vault;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tidewire_testbed::servers::postgres::{POSTGRES_VERSION, major};

pub(super) use self::vault::REPLACED_TABLES;
use super::documents;
use super::script::{SIDES, Script, Side, Verb};
use super::settings::Settings;
use super::source::first_id;

/// The number of draws in a history.
const LENGTH: u32 = 42;

// `$t` and `$u` are tables, `$p` is the partitioned one, `$leaf` its first or its default
// partition, and `$c` and `$d` are columns. `$n` is unique, `$rows` selects some rows, and `$lo`
// and `$hi` bound IDs. The first partition ends at `$split`, and `$far0` to `$far2` are unused IDs.
// PostgreSQL 11 needs literal bounds.
const INSERT: &str = "INSERT INTO $t (n) SELECT g FROM generate_series(1, 4) g";
const DELETE: &str = "DELETE FROM $t WHERE $rows";
const NEW_KEYS: &str = "UPDATE $t SET id = DEFAULT, uid = DEFAULT, label = DEFAULT WHERE $rows";
const EVENTS: &str = "INSERT INTO other.outbox (type) SELECT g FROM generate_series(1, 30) g";
const WRITES: &[&str] = &[
    INSERT,
    INSERT,
    "INSERT INTO $t (doc) VALUES (repeat('d', 3000))",
    "INSERT INTO $t (n) VALUES (1); SAVEPOINT s; DELETE FROM $t; ROLLBACK TO s; SAVEPOINT r;
     UPDATE $t SET n = $n WHERE $rows; RELEASE r",
    "UPDATE $t SET n = $n WHERE $rows",
    "UPDATE $t SET doc = repeat('$n', 3000) WHERE $rows",
    "UPDATE $t SET doc = repeat('$n', 3000); UPDATE $t SET n = $n WHERE $rows",
    "UPDATE $t SET id = nextval('other.ids') WHERE $rows",
    NEW_KEYS,
    "UPDATE $t SET n = $n WHERE $rows; UPDATE $t SET n = -$n WHERE $rows",
    "UPDATE $t SET grp = grp + 1 WHERE $rows",
    DELETE,
    "WITH moved AS (DELETE FROM $t WHERE $rows RETURNING id)
     INSERT INTO $u (id) SELECT id::int FROM moved",
    "SELECT pg_logical_emit_message(true, 'a', 'message')",
];
const DEFINITIONS: &[&str] = &[
    "CREATE TABLE $t ($columns, PRIMARY KEY (id))",
    "CREATE TABLE $t ($columns, PRIMARY KEY (id)); ALTER TABLE $t REPLICA IDENTITY FULL",
    "CREATE TABLE $t ($columns, PRIMARY KEY (id, at))",
];
const CHANGELOG: &str =
    "CREATE TABLE $t ($columns, PRIMARY KEY ($key)); ALTER TABLE $t REPLICA IDENTITY FULL";
const CHANGELOG_KEYS: &[&str] = &["id", "uid", "label", "grp, label"];
const KEYLESS: &str = "CREATE TABLE $t ($columns); ALTER TABLE $t REPLICA IDENTITY FULL";
const PARTITIONED: &str = "CREATE TABLE $p ($columns, PRIMARY KEY (id)) PARTITION BY RANGE (id);
     CREATE TABLE $p_1 PARTITION OF $p FOR VALUES FROM (MINVALUE) TO ($split);
     CREATE TABLE $p_2 PARTITION OF $p DEFAULT";
const MARK: &str = "ALTER TABLE $t ALTER card SET DEFAULT 'card-' || 'of-$t',
     ALTER secret SET DEFAULT 'secret-' || 'of-$t'";

/// ` & ` separates the transactions of one change.
const DDL: &[&str] = &[
    "$create & $insert",
    "$create & $insert",
    "CREATE TABLE $t ($columns) & $insert",
    "ALTER TABLE $t DROP CONSTRAINT $t_pkey & $insert",
    "ALTER TABLE $t ADD PRIMARY KEY (id)",
    "ALTER TABLE $t ADD pin text & $insert",
    "DROP TABLE $t",
    "DROP TABLE $t; $create; $insert",
    "ALTER TABLE $t RENAME TO $u",
    "ALTER TABLE $t RENAME TO swap; ALTER TABLE $u RENAME TO $t; ALTER TABLE swap RENAME TO $u",
    "TRUNCATE $t",
    "TRUNCATE $t & $insert",
    "VACUUM FULL $t",
    "ALTER TABLE $t SET UNLOGGED & $insert & ALTER TABLE $t SET LOGGED",
    "ALTER TABLE $t ALTER n TYPE bigint USING n::int + 1",
    "ALTER TABLE $t ALTER n TYPE int USING n::int + 1",
    "ALTER TABLE $t ALTER n TYPE text",
    "ALTER TABLE $t ALTER id TYPE text",
    "ALTER TABLE $t ALTER at TYPE timestamp(6)",
    "ALTER TABLE $t $retype & UPDATE $t SET n = $n WHERE $rows",
    "ALTER TABLE $t $retype & UPDATE $t SET n = $n WHERE $rows",
    "ALTER TABLE $t ADD c$n int NOT NULL DEFAULT $n",
    "ALTER TABLE $t ADD c$n int",
    "ALTER TABLE $t ADD c$n int & UPDATE $t SET c$n = 1 WHERE $rows &
     ALTER TABLE $t RENAME c$n TO d$n",
    "ALTER TABLE $t DROP $c",
    "ALTER TABLE $t RENAME $c TO c$n",
    "ALTER TABLE $t RENAME $c TO c$n; ALTER TABLE $t ADD $c text",
    "ALTER TABLE $t RENAME $c TO swap; ALTER TABLE $t RENAME $d TO $c;
     ALTER TABLE $t RENAME swap TO $d",
    "CREATE TYPE e$n AS ENUM ('x'); ALTER TABLE $t ADD c$n e$n & UPDATE $t SET c$n = 'x' &
     $afterwards",
    "CREATE DOMAIN e$n AS int; ALTER TABLE $t ADD c$n e$n[] & UPDATE $t SET c$n = '{1}' &
     $afterwards",
    "CREATE TYPE e$n AS (x int); ALTER TABLE $t ADD c$n e$n & UPDATE $t SET c$n = '(1)' &
     $afterwards",
    "$copy_column & $insert",
    "$copy_column & $swap_column & UPDATE $t SET n = $n WHERE $rows",
    "CALL other.rekey('$t', 'code')",
    "CALL other.rekey('$t', 'id')",
    "ALTER TABLE $t REPLICA IDENTITY FULL",
    "CREATE TABLE $p_$n PARTITION OF $p FOR VALUES FROM ($lo) TO ($hi) &
     INSERT INTO $p (n) VALUES (1), (2) & TRUNCATE $p_$n",
    "CREATE TABLE $p_$n (LIKE $p INCLUDING INDEXES);
     DO $$ BEGIN INSERT INTO $p_$n (id, code, at, grp)
       VALUES ($far0, nextval('other.codes'), now(), 0);
     EXCEPTION WHEN division_by_zero THEN NULL; END $$;
     ALTER TABLE $p ATTACH PARTITION $p_$n
       FOR VALUES FROM ($far0) TO ($far2) &
     INSERT INTO $p (id) VALUES ($far1)",
    "CREATE TABLE $p_$n (LIKE $p INCLUDING INDEXES);
     INSERT INTO $p_$n (id, code, at, grp) SELECT id, code, at, grp FROM $p_2 WHERE id < $hi;
     TRUNCATE $p_2; ALTER TABLE $p ATTACH PARTITION $p_$n FOR VALUES FROM ($split) TO ($hi)",
    "ALTER TABLE $p DETACH PARTITION $leaf",
    "ALTER TABLE $p ATTACH PARTITION $p_2 DEFAULT",
    "TRUNCATE $leaf",
    "DROP TABLE $leaf",
];
/// `$h` is a column that documents hide.
const COPY_COLUMN: &str = "ALTER TABLE $t ADD $h_new text & UPDATE $t SET $h_new = $h::text";
const COLUMN_SWAPS: &[&str] = &[
    "ALTER TABLE $t DROP $h; ALTER TABLE $t RENAME $h_new TO $h",
    "ALTER TABLE $t DROP $h & ALTER TABLE $t RENAME $h_new TO $h",
];
const AFTER_NEW_TYPE: &[&str] = &[
    "DROP TYPE e$n CASCADE",
    "ALTER TYPE e$n RENAME VALUE 'x' TO 'y'",
    "ALTER TYPE e$n RENAME TO f$n",
];
/// The new types of the column that masks select.
const CARD_TYPES: &[&str] = &[
    "text[] USING ARRAY[card::text]",
    "jsonb USING to_jsonb(card)",
    "bytea USING convert_to(card::text, 'UTF8')",
    "text USING card::text",
];
const RULE_EDITS: &[&str] = &[
    "objects.0.masks: [{columns: [note], replace: '*'}]",
    "objects.0.where: 'id NOT BETWEEN 2 AND 9'",
    "objects.0.where: 'id > 0'",
    "objects.0.rename: {columns: {n: total}}",
];
pub(super) const MISSPELT_COLUMN: &str = "nnote";
/// The edits that add a mask to one with a stored salt.
const MASK_EDITS: &[&str] = &[
    "objects.0.masks: [{columns: [card], hash: {salt: {secret: salt}}}, {columns: [note], replace: '*'}]",
    "objects.0.masks: [{columns: [card], hash: {salt: {secret: salt}}}, {columns: [nnote], replace: '*'}]",
];
const COLUMNS: &[&str] = &["card", "secret", "note", "doc"];

/// What can happen next, and its weight.
const ACTIONS: &[(Action, u32)] = &[
    (Action::Write, 30),
    (Action::LargeRow, 2),
    (Action::Ddl, 30),
    (Action::ListedDdl, 8),
    (Action::VaultDdl, 14),
    (Action::Replacement, 3),
    (Action::Rebuild, 4),
    (Action::SchemaRename, 2),
    (Action::Step(Verb::Begin), 3),
    (Action::Step(Verb::Commit), 4),
    (Action::Step(Verb::Pause), 5),
    (Action::Step(Verb::Resume), 4),
    (Action::Step(Verb::Rewind), 2),
    (Action::Step(Verb::DropSlot), 2),
    (Action::Step(Verb::Release), 1),
    (Action::Step(Verb::Repair), 3),
    (Action::Step(Verb::Verify), 2),
    (Action::Step(Verb::Snapshot), 1),
    (Action::Step(Verb::GrowTopic), 1),
    (Action::Step(Verb::DeleteTopic), 1),
    (Action::Step(Verb::Expire), 2),
    (Action::Step(Verb::Compact), 3),
    (Action::Step(Verb::Apply), 3),
    (Action::Reloads, 3),
    (Action::Step(Verb::Kill), 1),
    (Action::Step(Verb::Wait), 6),
    (Action::Step(Verb::Check), 4),
];

#[derive(Clone, Copy)]
enum Action {
    Write,
    LargeRow,
    Ddl,
    ListedDdl,
    VaultDdl,
    Replacement,
    Rebuild,
    SchemaRename,
    Reloads,
    Step(Verb),
}

struct History {
    random: StdRng,
    script: Script,
    settings: Settings,
    side: Side,
    /// Whether two tables have names of which a topic keeps only the length.
    has_chinese_names: bool,
}

impl Script {
    /// Draws a document and a history for the default server.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        Self::draw_for(seed, major(POSTGRES_VERSION))
    }

    /// Draws a document and a history for a server of this major version.
    ///
    /// # Panics
    /// Panics if the generator's own choices are not YAML.
    #[must_use]
    pub fn draw_for(seed: u64, major: u32) -> Self {
        let (mut random, mut script) = (StdRng::seed_from_u64(seed), Self::default());
        if seed.is_multiple_of(4) {
            return super::files::draw(&mut random);
        }
        if seed % 8 == 7 {
            return super::sabotage::draw(&mut random);
        }
        documents::draw(&mut random, &mut script).unwrap();
        documents::fit_to_server(&mut script, major);
        // Another server than the default is one that the developer has chosen.
        if random.random_ratio(1, 3) && major == self::major(POSTGRES_VERSION) {
            script.push(Verb::NewestPostgres, None, "");
        }
        if random.random_ratio(1, 4) {
            script.push(Verb::CompactingBrokers, None, "");
        }
        let sides = &SIDES[..random.random_range(1..=2)];
        // Both tasks have the same document, and no two databases use the same name.
        if sides.len() == 1 && Settings::of(&script, "").unwrap().can_repair_tables() {
            script.push(Verb::Set, None, listed::ENTRY);
        }
        let settings = Settings::of(&script, "").unwrap();
        let has_chinese_names = random.random();
        let mut history = History { random, script, settings, side: Side::A, has_chinese_names };
        sides.iter().for_each(|side| history.begin(*side));
        for _ in 0..LENGTH {
            history.side = history.choose(sides);
            let (action, _) = ACTIONS.choose_weighted(&mut history.random, |it| it.1).unwrap();
            history.act(*action);
        }
        history.step(Verb::Check);
        sides.iter().for_each(|side| history.end(*side));
        history.step(Verb::Check);
        history.script
    }
}

impl History {
    fn begin(&mut self, side: Side) {
        self.side = side;
        if self.random.random() {
            self.step(Verb::Polardb);
        }
        if self.settings.has_existing_publication() {
            let via_root = !self.settings.selects_leaves();
            let options = if via_root { "WITH (publish_via_partition_root)" } else { "" };
            self.sql(&format!("CREATE PUBLICATION theirs FOR ALL TABLES {options}"), "");
        }
        let [t, u, p, ..] = self.tables();
        let second = if self.random.random_ratio(1, 5) { KEYLESS } else { "$create" };
        for (table, definition) in [(&t, "$create"), (&u, second), (&p, PARTITIONED)] {
            self.sql(&format!("{definition}; {MARK}"), table);
        }
        if self.settings.has_listed_table() {
            self.create_listed();
        }
        if self.settings.has_vault() {
            self.create_vault();
        }
        let has_changelogs = self.settings.has_changelogs();
        if self.settings.has_partition_by() || (has_changelogs && self.random.random()) {
            for table in [&t, &u, &p, "$p_1", "$p_2"] {
                self.sql(&format!("ALTER TABLE {table} REPLICA IDENTITY FULL"), "");
            }
        }
        let has_snapshot = self.settings.has_initial_snapshot();
        if !has_snapshot {
            self.step(Verb::Start);
        }
        for table in [&t, &u, &p, &p] {
            self.sql(INSERT, table);
        }
        if self.settings.has_vault() {
            self.sql(vault::WRITE, "");
        }
        if has_snapshot {
            self.events(&EVENTS.replace("30", "400"));
            if has_changelogs {
                self.start_under_writes([&t, &u]);
            } else {
                self.step(Verb::Start);
            }
        }
        self.events(EVENTS);

        if self.has_chinese_names {
            for table in &self.tables()[3..] {
                self.sql("$create & $insert", table);
                if self.random.random() {
                    self.step(Verb::Wait);
                }
            }
        }
    }

    /// Changes rows on both sides of the cursor, and in a table that waits for its turn.
    fn start_under_writes(&mut self, tables: [&str; 2]) {
        for table in tables {
            self.sql(&INSERT.replace('4', "350"), table);
        }
        self.step(Verb::Start);
        for _ in 0..2 {
            for table in tables {
                let write = self.choose(WRITES);
                self.sql(write, table);
                self.sql(NEW_KEYS, table);
            }
            self.step(Verb::Wait);
        }
        if self.random.random() {
            self.step(Verb::Check);
        }
    }

    /// A repair must leave each key where later changes find it.
    fn end(&mut self, side: Side) {
        self.side = side;
        self.step(Verb::Shorten);
        self.step(Verb::Repair);
        for table in self.tables().iter().take(3) {
            self.sql(DELETE, table);
        }
        self.step(Verb::Verify);
    }

    fn act(&mut self, action: Action) {
        let table = self.table();
        match action {
            Action::Write => {
                let write = self.choose(WRITES);
                self.sql(write, &table);
                if self.random.random_ratio(1, 3) {
                    self.events(EVENTS);
                }
            }
            // Without dead letters, such a row stops the task.
            Action::LargeRow if !self.settings.takes_large_rows() => {}
            Action::LargeRow => {
                // A node does not keep a value of the last size.
                let bytes = self.choose(&[1_200_000, 2_200_000, 34_000_000]);
                self.sql(&format!("INSERT INTO $t (doc) VALUES (repeat('l', {bytes}))"), &table);
            }
            Action::Ddl => {
                let ddl = self.choose(DDL);
                self.sql(ddl, &table);
            }
            Action::ListedDdl if !self.settings.has_listed_table() => {}
            Action::ListedDdl => self.change_listed(),
            Action::VaultDdl | Action::Replacement | Action::Rebuild | Action::SchemaRename
                if !self.settings.has_vault() => {}
            Action::VaultDdl => self.change_vault(&table),
            Action::Replacement => self.replace_table(),
            Action::Rebuild => self.rebuild_table(),
            Action::SchemaRename => self.rename_schema(),
            Action::Reloads => {
                self.sql("TRUNCATE $t; $insert & $insert; TRUNCATE $t, $u; $insert", &table)
            }
            Action::Step(Verb::Apply) => {
                // Another list of masks would reveal the values of the first.
                let edits = &RULE_EDITS[usize::from(self.settings.masks("card"))..];
                let adds_mask = self.settings.has_stored_salt() && self.random.random_ratio(2, 3);
                let edit = self.choose(if adds_mask { MASK_EDITS } else { edits });
                self.script.push(Verb::Apply, Some(self.side), edit);
            }
            Action::Step(Verb::Begin) => {
                let write = self.choose(WRITES);
                let statements = self.fill(write, &table);
                self.script.push(Verb::Begin, Some(self.side), &statements);
            }
            Action::Step(
                verb @ (Verb::Snapshot
                | Verb::GrowTopic
                | Verb::DeleteTopic
                | Verb::Expire
                | Verb::Compact),
            ) => {
                self.script.push(verb, Some(self.side), &table);
            }
            Action::Step(verb) => self.step(verb),
        }
    }

    fn step(&mut self, verb: Verb) {
        let side = if matches!(verb, Verb::Wait | Verb::Check) { None } else { Some(self.side) };
        self.script.push(verb, side, "");
    }

    fn events(&mut self, statement: &str) {
        if self.settings.has_outbox() {
            self.sql(statement, "");
        }
    }

    fn sql(&mut self, template: &str, table: &str) {
        for statements in self.fill(template, table).split(" &") {
            self.script.push(Verb::Sql, Some(self.side), statements);
        }
    }

    /// The first three exist at the start. No two databases use the same name.
    fn tables(&self) -> [String; 5] {
        let number = self.side as usize + 1;
        let [fourth, fifth] =
            if self.has_chinese_names { ["商品", "库存"] } else { ["t", "u"] };
        [("t", 0), ("u", 0), ("p", 0), (fourth, 2), (fifth, 2)]
            .map(|(stem, offset)| format!("{stem}_{}", number + offset))
    }

    fn table(&mut self) -> String {
        let index = self.choose(&[0, 0, 0, 1, 1, 2, 2, 3, 4]);
        self.tables()[index].clone()
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }

    fn fill(&mut self, template: &str, table: &str) -> String {
        let (first, [_, _, partitioned, ..]) = (first_id(self.side), self.tables());
        let low = first + self.random.random_range(12..60);
        let far = first as usize + 9000 + self.script.steps.len() * 2;
        let is_changelog = self.settings.has_changelogs() && self.random.random_ratio(3, 4);
        let values = [
            ("$copy_column", COPY_COLUMN.to_owned()),
            ("$swap_column", self.choose(COLUMN_SWAPS).to_owned()),
            ("$create", if is_changelog { CHANGELOG } else { self.choose(DEFINITIONS) }.to_owned()),
            ("$key", self.choose(CHANGELOG_KEYS).to_owned()),
            ("$afterwards", self.choose(AFTER_NEW_TYPE).to_owned()),
            (
                "$retype",
                format!("ALTER card DROP DEFAULT, ALTER card TYPE {}", self.choose(CARD_TYPES)),
            ),
            ("$insert", INSERT.to_owned()),
            ("$columns", "LIKE other.template INCLUDING ALL".to_owned()),
            ("$rows", format!("id::int % 3 = {}", self.random.random_range(0..3))),
            ("$leaf", self.choose(&["$p_1", "$p_2"]).to_owned()),
            ("$split", (first + 12).to_string()),
            ("$far0", far.to_string()),
            ("$far1", (far + 1).to_string()),
            ("$far2", (far + 2).to_string()),
            ("$lo", low.to_string()),
            ("$hi", (low + 30).to_string()),
            ("$h", self.choose(&["card", "secret"]).to_owned()),
            ("$t", table.to_owned()),
            ("$u", self.table()),
            ("$p", partitioned),
            ("$c", self.choose(COLUMNS).to_owned()),
            ("$d", self.choose(COLUMNS).to_owned()),
            ("$n", self.script.steps.len().to_string()),
        ];
        values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}
