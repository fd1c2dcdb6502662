//! The scenarios that move schemas, share groups and offsets that are stored outside Kafka.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidewire_testbed::writer::ProducerRecord;

use super::{Fixture, shifted};
use crate::sweep::run::{NoAnswer, Run, expect};

/// The schemas appear just before the cutover, so the periodic copy rarely has them.
pub(super) fn schemas(run: &Run<'_>) -> Result<()> {
    let (source, target) = (&run.lane.source_registry, &run.lane.target_registry);
    let urls = format!("source: {{url: '{}'}}, target: {{url: '{}'}}", source.url, target.url);
    // The shared subjects of earlier cases would add requests to each later one.
    for registry in [source, target] {
        registry.state().subjects.clear();
    }
    let fixture = Fixture::running(run, &format!("schemas: {{{urls}, sync: true}}"))?;

    let (subject, referenced) = (format!("{}-value", run.name), format!("{}.Type", run.name));
    let rare = format!("{}.Rare", run.name);
    let first = source.state().schemas.keys().last().map_or(1, |last| last + 1);
    let reference = json!({"name": "type", "subject": referenced, "version": 1});
    let schemas = [
        json!({"schema": referenced}),
        json!({"schema": subject, "references": [reference]}),
        json!({"schema": rare}),
    ];

    run.step(|| {
        source.put(&referenced, 1, first, schemas[0].clone());
        source.put(&subject, 1, first + 1, schemas[1].clone());
        source.put(&rare, 1, first + 2, schemas[2].clone());
        source.state().levels.insert(rare.clone(), "FULL".to_owned());
        run.task("cutover")?;

        let state = target.state();
        let copies = [first, first + 1, first + 2].map(|id| state.schemas.get(&id).cloned());
        expect("the schemas", &copies, &schemas.clone().map(Some))?;
        expect("the level", &state.levels.get(&rare).map(String::as_str), &Some("FULL"))?;
        let modes =
            [&subject, &referenced, &rare].map(|it| state.modes.get(it).map(String::as_str));
        expect("the modes", &modes, &[Some("READWRITE"); 3])
    })?;

    fixture.check()
}

/// The copy retains less than its source, one of its records uses a schema that the target lacks,
/// and the topic of that schema is not copied. A failed request must hide none of these.
pub(super) fn refused_cutover(run: &Run<'_>) -> Result<()> {
    let (source, target) = (&run.lane.source_registry, &run.lane.target_registry);
    let urls = format!("source: {{url: '{}'}}, target: {{url: '{}'}}", source.url, target.url);
    let other = format!("{}-other", run.name);
    source.state().subjects.clear();
    let id = source.state().schemas.keys().last().map_or(1, |last| last + 1);
    source.put(&format!("{other}-value"), 1, id, json!({"schema": other}));

    let lines = format!("syncAcls: true\nschemas: {{{urls}}}\ntopics: [{{match: [{}]}}]", run.name);
    let fixture = Fixture::running(run, &lines)?;
    fixture.source.create_topic(&other, 1, &[])?;
    fixture.target.alter_topic_config(run.name, &[("retention.ms", Some("9000000000000"))])?;
    let mut records = vec![ProducerRecord::value("text"); 120];
    records[60] = ProducerRecord::value([&[0], &id.to_be_bytes()[..]].concat());
    fixture.source.send(run.name, &records);
    run.repeat(|| run.catch_up())?;

    let command = format!("task cutover {} --dry-run --accept * -o json", run.name);
    run.rounds(|| {
        run.step(|| {
            let report: Value = serde_json::from_str(&run.command(&command)?)?;
            let names: Vec<_> =
                crate::items(&report["findings"]).filter_map(|it| it["name"].as_str()).collect();
            let is_unknown = report["uncopiedTopics"].is_null()
                || names.iter().any(|it| it.starts_with("un") || *it == "foreign:schemas");
            ensure!(!is_unknown, NoAnswer(format!("the cutover is inconclusive: {names:?}")));

            let expected = format!("retention:{0} schemas:{0}", run.name);
            expect("the findings", &names.join(" "), &expected)?;
            let is_listed = crate::items(&report["uncopiedTopics"]).any(|it| *it == other);
            expect("whether the other topic is listed", &is_listed, &true)
        })
    })
}

pub(super) fn share_group(run: &Run<'_>) -> Result<()> {
    let group = format!("{}-share", run.lane.name);
    let mut fixture = shifted(run, &format!("syncGroups.match: [{group}]"))?;
    let mut have_clients_stopped = false;
    run.step(|| {
        if !have_clients_stopped {
            fixture.write_more();
            fixture.source.set_share_offset(&group, run.name, 12)?;
            have_clients_stopped = true;
        }
        run.task("cutover")?;
        fixture.check()?;
        let start = fixture.target.share_offsets(&group, run.name)?.remove(&0);
        fixture.check_next(start.context("the group has no offset on the target")?, 12)
    })
}

pub(super) fn translate(run: &Run<'_>) -> Result<()> {
    let mut fixture = shifted(run, "")?;
    fixture.write_more();
    run.repeat(|| run.catch_up())?;
    let translate = |offset: u64, flags: &str| {
        let name = run.name;
        let output =
            run.command(&format!("task translate {name} {name}:0:{offset} -o json{flags}"))?;
        let report: Value = serde_json::from_str(&output)?;
        report["translations"][0]["to"]["offset"].as_u64().context("no offset")
    };
    run.rounds(|| {
        run.step(|| {
            let offset = translate(12, "")?;
            fixture.check_next(offset, 12)?;
            expect("the offset on the source", &translate(offset, " --reverse")?, &12)
        })
    })
}
