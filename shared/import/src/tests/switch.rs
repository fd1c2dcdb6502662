//! Rehearsals, and the properties that decide whether consumers notice a switch.

use super::*;

fn rehearsal(configuration: &str) -> Import {
    let (worker, version, purpose) = (Some(WORKER), Some("3.7"), ImportPurpose::Rehearsal);
    import(ImportInput { configuration, worker, version, resolver: None, purpose }).unwrap()
}

fn warnings(properties: &str) -> String {
    run(&format!("{CONNECTOR}{properties}"), "3.7").unwrap().warnings.join("\n")
}

#[test]
fn rehearsal_shares_no_name_secret_or_topic_with_the_takeover() {
    let import = rehearsal(&format!("{CONNECTOR}heartbeat.interval.ms=1000\nerrors.tolerance=all"));
    assert_eq!(import.secrets.keys().collect::<Vec<_>>(), ["orders-cdc-rehearsal-password"]);
    let spec = import.tasks[0].document.spec(&import.secrets).unwrap();
    let task = spec.as_postgres().unwrap();
    let table = TableName { schema: "public".into(), table: "t".into() };
    assert_eq!(task.objects[0].topic_of("shop", &table).unwrap(), "rehearsal.shop.public.t");
    assert_eq!(
        task.auxiliary_topics().collect::<Vec<_>>(),
        [
            "rehearsal.shop.dead-letters",
            "rehearsal.__debezium-heartbeat.shop",
            "rehearsal.shop.message"
        ]
    );
    let key = |path| import.tasks[0].document.get(path).clone();
    assert_eq!(["source.heartbeat.mode", "snapshot.mode"].map(key), ["off", "never"]);
    assert!(
        !import.warnings.concat().contains("not its position")
            && warnings("").contains("not its position")
    );
}

#[test]
fn rehearsal_of_a_mirror_changes_no_group_or_acl() {
    let import = rehearsal(&format!("{MIRROR}sync.group.offsets.enabled=true"));
    let key = |path| import.tasks[0].document.get(path).clone();
    assert_eq!(key("topics")[0]["rename"], "rehearsal.a.{topic}");
    assert_eq!(
        ["syncAcls", "syncGroups", "start"].map(key),
        [json!(false), json!(null), json!("latest")]
    );
}

#[test]
fn codec_is_that_of_the_old_producer() {
    assert_eq!(key("", "3.7", "target.compression"), "none");
    assert_eq!(key("producer.override.compression.type=zstd", "3.7", "target.compression"), "zstd");
}

#[test]
fn property_has_an_effect_only_in_the_releases_that_read_it() {
    let properties = "heartbeat.interval.ms=1000\nheartbeat.topics.prefix=old";
    assert_eq!(key(properties, "1.9", "format.heartbeats.topic"), "old.shop");
    assert_eq!(key(properties, "3.7", "format.heartbeats.topic"), "__debezium-heartbeat.shop");
    assert_eq!(key("publish.via.partition.root=true", "2.7", "partitionedTables"), json!(null));
}

#[test]
fn whatever_endangers_the_switch_has_a_warning() {
    for property in ["slot.drop.on.stop=true", "lsn.flush.mode=manual", "snapshot.mode=when_needed"]
    {
        assert!(warnings(property).contains(property.split('=').next().unwrap()), "{property}");
    }
}

#[test]
fn long_list_of_tables_stays_within_the_limits_of_expressions() {
    let names = (0..3_000).map(|it| format!("public.table_{it}")).collect::<Vec<_>>().join(",");
    let import = run(&format!("{CONNECTOR}table.include.list={names}"), "3.7").unwrap();
    let spec = import.tasks[0].document.spec(&import.secrets).unwrap();
    let rules = &spec.as_postgres().unwrap().objects;
    let table = TableName { schema: "public".into(), table: "Table_2999".into() };
    assert!(rules[0].tables.is_empty() && ObjectRule::find(rules, &table).unwrap().is_some());
}

#[test]
fn field_transforms_become_masks_and_column_lists() {
    let properties = format!(
        "{FLATTEN}transforms=t,m,r
         transforms.t.add.fields=op,table
         transforms.m.type=org.apache.kafka.connect.transforms.MaskField$Value
         transforms.m.fields=ssn
         transforms.r.type=org.apache.kafka.connect.transforms.ReplaceField$Value
         transforms.r.blacklist=card,__table
         transforms.r.renames=note:Remark,userId:uid"
    );
    let rule = &key(&properties, "3.7", "objects")[0];
    assert_eq!(rule["masks"], json!([{"matching": [r".*\.ssn"], "replace": "", "keepNull": true}]));
    assert_eq!(rule["columns"], json!({"excludeMatching": [r".*\.card"]}));
    assert_eq!(
        key(&properties, "3.7", "format.flatten.fields"),
        json!([{"name": "__op", "from": "op"}])
    );
    let import = run(&format!("{CONNECTOR}{properties}"), "3.7").unwrap();
    let spec = import.tasks[0].document.spec(&import.secrets).unwrap();
    let renames = &spec.as_postgres().unwrap().objects[0].rename.columns;
    assert_eq!(json!(renames), json!({"note": "Remark", "userId": "uid"}));
}

#[test]
fn key_columns_reselection_and_binary_payloads_are_translated() {
    let columns = key("message.key.columns=a.b:c,d;(.*).e:f", "3.7", "format.keyColumns");
    assert_eq!(columns, json!(["(?i)a.b.c", "(?i)a.b.d", "(?i)(.*).e.f"]));
    let reselect =
        "post.processors=r\nr.type=io.debezium.processors.reselect.ReselectColumnsPostProcessor
        r.reselect.null.values=false";
    assert_eq!(key(reselect, "3.7", "source.unchangedValues"), "fetch");
    let binary = "value.converter=io.debezium.converters.BinaryDataConverter
        value.converter.delegate.converter.type=org.apache.kafka.connect.json.JsonConverter
        value.converter.delegate.converter.type.schemas.enable=false
        transforms=o\ntransforms.o.type=io.debezium.transforms.outbox.EventRouter";
    assert_eq!(key(binary, "3.7", "objects")[0]["outbox"]["binaryPayload"], true);
    assert_eq!(key(binary, "3.7", "format.valueEncoding"), "json");
}

#[test]
fn mirrormaker_takes_its_group_only_from_the_target_cluster() {
    let group =
        |line: &str| run(&format!("{MIRROR}{line}"), "4.1").unwrap().tasks[0].worker.group.clone();
    assert_eq!(
        ["group.id=mirror", "b.group.id=mirror"].map(group),
        ["a-mm2", "mirror"].map(|it| Some(it.to_owned()))
    );
}
