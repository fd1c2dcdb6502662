//! Translates MirrorMaker 2 into one `kafka_to_kafka` task for each direction.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::translation::{ConnectorProperties, ConnectorTranslation, InertProperties};
use crate::{ConnectWorker, ConnectorIdentity, Import, ImportInput, client, problem, worker};

/// The most cluster aliases in one configuration. Each pair of clusters may be a flow, and each
/// flow reads all shared properties.
const CLUSTERS_MAX: usize = 256;
const FLOWS_MAX: usize = 256;
const INERT: &[InertProperties] = &[
    (
        "they tune MirrorMaker or its internal topics",
        "tasks.max* *plugin.version *.topic.replication.factor offset-syncs.* offset.lag.max emit.* refresh.* \
         sync.*.interval.seconds consumer.poll.timeout.ms admin.timeout.ms metric* add.source.alias.to.metrics \
         use.incremental.alter.configs heartbeats.replication.enabled replication.policy.internal.topic.separator.enabled \
         errors.log.* errors.retry.* exactly.once.* transaction.boundary heartbeatConnector* checkpointConnector* \
         admin.* *.admin.* offset.flush.* *.storage.* listeners rest.* dedicated.mode.enable.internal.rest \
         config.providers* plugin.* group.id scheduled.rebalance.max.delay.ms topic.creation.*",
    ),
    ("MirrorMaker ignores them", "clusters *->* *.converter.schemas.enable *.bootstrap.servers"),
    (
        client::TUNING,
        "consumer.* producer.* source.* target.* security.protocol sasl.* ssl.* *.ms max.* batch.size buffer.memory",
    ),
];
const UNSYNCED_CONFIGS: &str = "follower.replication.throttled.replicas,leader.replication.throttled.replicas,\
    message.timestamp.difference.max.ms,message.timestamp.type,unclean.leader.election.enable,min.insync.replicas";

/// How MirrorMaker runs, which decides the names of its connectors and topics.
pub(crate) enum Deployment {
    Dedicated,
    Strimzi,
}

/// Translates each enabled flow between `clusters`.
pub(crate) fn flows(
    all: &ConnectorProperties,
    deployment: &Deployment,
    request: ImportInput<'_>,
    import: &mut Import,
) {
    let mut seen = BTreeSet::new();
    let listed = all.get("clusters").map_or("", String::as_str).split(',').map(str::trim);
    let aliases: Vec<_> = listed.filter(|alias| seen.insert(*alias)).collect();
    if aliases.len() > CLUSTERS_MAX {
        let what = format!("has more than {CLUSTERS_MAX} aliases");
        return import.refuse(problem("clusters", what, "import the flows in several parts"));
    }

    let pairs =
        aliases.iter().flat_map(|source| aliases.iter().map(move |target| (*source, *target)));
    let enabled: Vec<_> =
        pairs.filter(|(source, target)| is_flow_enabled(all, source, target)).collect();
    if enabled.is_empty() {
        import.refuse(problem(
            "clusters",
            "has no enabled flow",
            "set SOURCE->TARGET.enabled=true for two of its aliases, without quotes",
        ));
    }
    if enabled.len() > FLOWS_MAX {
        let what = format!("has more than {FLOWS_MAX} enabled flows");
        return import.refuse(problem("clusters", what, "import the flows in several parts"));
    }

    // The scope of a property is its prefix `CLUSTER.` or `SOURCE->TARGET.`. A property without a
    // scope applies to every flow.
    let scope_by_name: BTreeMap<_, _> =
        all.keys().filter_map(|name| Some((name.as_str(), scope_of(name, &aliases)?))).collect();
    let scope = |name: &str| scope_by_name.get(name);
    let mut unused: Vec<_> = all.keys().filter(|name| scope(name).is_some()).collect();

    for (source, target) in enabled {
        let mut translation =
            ConnectorTranslation::new(ConnectorProperties::new(), request, import);
        translation.begin("kafka_to_kafka", &format!("{source}-to-{target}"));
        for (name, value) in
            all.iter().filter(|(name, _)| scope(name).is_none() && *name != "clusters")
        {
            if client::is_connection_setting(name) {
                for side in ["source", "target"] {
                    translation.add(&format!("{side}.cluster.{name}"), name, value);
                }
            } else {
                translation.add(name, name, value);
            }
        }

        // Each scope of this flow, and the prefix that replaces it. They are added after the shared
        // properties, and so override them.
        let scopes = [
            (format!("{source}."), "source.cluster."),
            (format!("{target}."), "target.cluster."),
            (format!("{source}->{target}."), ""),
        ];
        for (from, to) in scopes {
            unused.retain(|name| scope(name) != Some(&from));
            for (name, value) in all.iter().filter(|(name, _)| scope(name) == Some(&from)) {
                translation.add(&name.replacen(&from, to, 1), name, value);
            }
        }

        // Mark the property as read. `is_flow_enabled` has already evaluated it.
        translation.raw("enabled");
        let (name, state) = dedicated_state(all, deployment, source, target);
        flow(translation, Some(name), source, target, state);
    }

    for name in unused {
        import.unused.entry("no enabled flow uses them").or_default().insert(name.clone());
    }
}

fn is_flow_enabled(all: &ConnectorProperties, source: &str, target: &str) -> bool {
    let flag = all.get(&format!("{source}->{target}.enabled")).or_else(|| all.get("enabled"));
    source != target && flag.is_some_and(|flag| flag.trim().eq_ignore_ascii_case("true"))
}

/// Returns the prefix of the flow or cluster that a property belongs to, or `None` if it is shared.
fn scope_of(name: &str, aliases: &[&str]) -> Option<String> {
    let cluster_of = |text: &str| {
        aliases
            .iter()
            .copied()
            .filter(|alias| text.strip_prefix(*alias).is_some_and(|rest| rest.starts_with('.')))
            .max_by_key(|alias| alias.len())
    };
    let flows = aliases.iter().filter_map(|source| {
        let target = cluster_of(name.strip_prefix(source)?.strip_prefix("->")?)?;
        Some(format!("{source}->{target}."))
    });
    let is_shared = name.starts_with("source.cluster.") || name.starts_with("target.cluster.");
    let cluster = if is_shared { None } else { cluster_of(name).map(|alias| format!("{alias}.")) };
    flows.max_by_key(String::len).or(cluster)
}

/// Returns the name of a flow's connector, and where its worker keeps its state.
fn dedicated_state(
    all: &ConnectorProperties,
    deployment: &Deployment,
    source: &str,
    target: &str,
) -> (String, ConnectWorker) {
    // A worker has the settings of its target cluster. It takes only a few top-level settings,
    // which then have priority.
    let top_level = |name: &str| all.get(name).map(|value| value.trim().to_owned());
    let setting = |name: &str| top_level(&format!("{target}.{name}"));
    let offsets = top_level("offset.storage.topic")
        .or_else(|| setting("offset.storage.topic"))
        .unwrap_or_else(|| format!("mm2-offsets.{source}.internal"));
    let group = setting("group.id").unwrap_or_else(|| format!("{source}-mm2"));
    let (name, status_topic) = match deployment {
        Deployment::Dedicated => ("MirrorSourceConnector".to_owned(), None),
        Deployment::Strimzi => {
            (format!("{source}->{target}.MirrorSourceConnector"), setting("status.storage.topic"))
        }
    };
    (
        name,
        ConnectWorker {
            offset_topics: vec![offsets],
            group: Some(group),
            status_topic,
            ..ConnectWorker::default()
        },
    )
}

/// Translates a `MirrorSourceConnector` that runs on a worker of its own.
pub(crate) fn connector(
    mut translation: ConnectorTranslation<'_>,
    worker: Option<&ConnectorProperties>,
) {
    let name = translation.text("name");
    translation.begin("kafka_to_kafka", name.as_deref().unwrap_or("mirror"));
    let state = worker::inherit(&mut translation, worker);
    // The worker's producer writes the records, whatever `target.cluster.` says.
    translation.rename("producer.", "target.producer.");
    for key in ["key.converter", "value.converter"] {
        if !translation.has(key) {
            worker::ask_for(&mut translation, key);
        }
    }
    if !translation
        .peek("header.converter")
        .is_some_and(|class| class.ends_with("ByteArrayConverter"))
    {
        translation.warn("header.converter: the task copies header values unchanged, where a connector without ByteArrayConverter writes them in Base64");
        translation.raw("header.converter");
    }
    flow(translation, name, "source", "target", state);
}

/// Translates one direction, whose properties are named as those of a `MirrorSourceConnector`.
/// `source` and `target` are the cluster aliases to use if the properties set none.
fn flow(
    mut translation: ConnectorTranslation<'_>,
    name: Option<String>,
    source: &str,
    target: &str,
    state: ConnectWorker,
) {
    let [source, target] = [("source", source), ("target", target)].map(|(side, alias)| {
        translation
            .text_or_empty(&format!("{side}.cluster.alias"))
            .unwrap_or_else(|| alias.to_owned())
    });

    // Move the properties of each client under `SIDE.cluster.`, from the least specific prefix to
    // the most specific, so that the most specific one applies.
    for (side, role) in [("source", "consumer"), ("target", "producer")] {
        let prefix = format!("{side}.cluster.");
        for specific in [format!("{role}."), format!("{prefix}{role}."), format!("{side}.{role}.")]
        {
            translation.rename(&specific, &prefix);
        }
    }

    if translation
        .choice("source.cluster.auto.offset.reset", &[("earliest", false), ("latest", true)])
        == Some(true)
    {
        translation.document.set("start", "latest");
    }
    if translation
        .text("source.cluster.isolation.level")
        .is_none_or(|level| level != "read_committed")
    {
        translation.warn(
            "the task leaves out the records of aborted transactions, which MirrorMaker copies",
        );
    }

    client::translate(&mut translation, "source.cluster.", "source");
    client::translate(&mut translation, "target.cluster.", "target");
    for key in ["key.converter", "value.converter", "header.converter"] {
        translation.only_default(
            key,
            "ByteArrayConverter",
            "tasks copy records unchanged; use ByteArrayConverter if consumers expect that",
        );
    }
    translation.only_default(
        "transforms",
        "",
        "use `topics[].rename` for names, and a stream processor for the rest",
    );
    if translation.choice("errors.tolerance", &[("none", false), ("all", true)]) == Some(true) {
        translation.document.set("onBadRecord", "skip");
    }

    for (key, default) in [
        ("topic", "DefaultTopicFilter"),
        ("group", "DefaultGroupFilter"),
        ("config.property", "DefaultConfigPropertyFilter"),
    ] {
        translation.only_default(
            &format!("{key}.filter.class"),
            default,
            "use the lists of regular expressions",
        );
    }

    topics(&mut translation, &source, &target);
    topic_settings(&mut translation);
    groups(&mut translation);
    translation.finish(INERT, ConnectorIdentity::Mirror { name, alias: source }, state);
}

/// Reads a list that has a default, and possibly an old name.
fn list_or(translation: &mut ConnectorTranslation<'_>, key: &str, default: &str) -> Vec<String> {
    if let Some(stem) = key.strip_suffix(".exclude") {
        translation.rename(&format!("{stem}.blacklist"), key);
    }
    if !translation.has(key) {
        translation.add(key, key, default);
    }
    translation.list(key)
}

fn topics(translation: &mut ConnectorTranslation<'_>, source: &str, target: &str) {
    let separator =
        translation.text_or_empty("replication.policy.separator").unwrap_or_else(|| ".".to_owned());
    let policy = translation.text("replication.policy.class");
    let prefix = match policy.as_deref().and_then(|class| class.rsplit('.').next()) {
        None | Some("DefaultReplicationPolicy") => format!("{source}{separator}"),
        Some("IdentityReplicationPolicy") => String::new(),
        Some(_) => {
            let remedy = "use IdentityReplicationPolicy, and set `topics[].rename` in the document";
            return translation.refuse("replication.policy.class", "is a custom policy", remedy);
        }
    };

    let mut selected: Vec<_> =
        list_or(translation, "topics", ".*").iter().map(|entry| topic_pattern(entry)).collect();
    selected.sort();
    selected.dedup();
    if selected.iter().any(|entry| entry.starts_with('/')) {
        translation.only_default("refresh.topics.enabled", "true", "list the topics by name");
    }

    let mut exclude: Vec<_> = list_or(translation, "topics.exclude", r".*\.replica")
        .iter()
        .map(|entry| topic_pattern(entry))
        .collect();
    // Exclude the internal topics that MirrorMaker never copies, whatever its topic lists say.
    // Their names depend on the release of Kafka.
    let declared = translation.text("strimzi.version");
    let version = translation.request.version.or(declared.as_deref());
    if version.is_none() && selected.iter().any(|entry| entry.starts_with('/')) {
        translation.warn("topics that end in -internal or .internal are copied, as from Kafka 4; for an earlier release, add --from-version");
    }
    match version.and_then(|version| version.split('.').next()?.parse::<u16>().ok()) {
        Some(..4) => exclude.push("/.*[-.]internal/".to_owned()),
        _ => exclude.extend(["mm2*.internal", "*.checkpoints.internal"].map(str::to_owned)),
    }

    if !prefix.is_empty() && !separator.is_empty() && !target.is_empty() {
        // Exclude topics that were mirrored from the target, to prevent a replication loop.
        exclude
            .extend([format!("{target}{separator}*"), format!("*{separator}{target}{separator}*")]);
    }

    let rename = (!prefix.is_empty()).then(|| format!("{prefix}{{topic}}"));
    translation.set(
        "topics",
        [json!({"match": selected, "exclude": exclude, "rename": rename})],
        "topics",
    );
    if translation.flag("emit.heartbeats.enabled") != Some(false)
        || translation.flag("emit.checkpoints.enabled") != Some(false)
    {
        translation.warn("tasks write no heartbeat or checkpoint topics; monitor them with `tidewire task get`, and move consumers with `syncGroups` instead of RemoteClusterUtils");
    }
}

/// Converts a regular expression to a topic name if possible, or else puts it between slashes.
fn topic_pattern(expression: &str) -> String {
    literal(expression).unwrap_or_else(|| format!("/{expression}/"))
}

/// Returns the name that an expression stands for, if it has no operator other than a dot.
fn literal(expression: &str) -> Option<String> {
    let name = expression.replace(r"\.", ".").replace(r"\-", "-");
    name.chars().all(tidewire_shared::documents::topic_name::is_legal).then_some(name)
}

fn topic_settings(translation: &mut ConnectorTranslation<'_>) {
    // MirrorMaker's default is 2. Its value -1 has no equivalent, so the key is then left unset.
    let replicas = translation.number::<i32>("replication.factor").unwrap_or(2);
    if replicas == -1 {
        translation.warn(
            "with replication.factor=-1, MirrorMaker creates topics with the target brokers' \
             default.replication.factor, but the task uses each source topic's replication \
             factor; set `newTopics.replicationFactor` to keep the brokers' value",
        );
    }
    translation.set(
        "newTopics.replicationFactor",
        Some(replicas).filter(|count| *count != -1),
        "replication.factor",
    );
    let synchronizes = translation.flag("sync.topic.configs.enabled");
    translation.set("syncConfigs.enabled", synchronizes, "sync.topic.configs.enabled");
    let key = "config.properties.exclude";
    let names: Option<Vec<_>> =
        list_or(translation, key, UNSYNCED_CONFIGS).iter().map(|entry| literal(entry)).collect();
    if names.is_none() {
        translation.refuse(key, "has a regular expression", "list the configurations by name");
    }
    translation.set("syncConfigs.exclude", names, key);
    let copies_acls = translation.flag("sync.topic.acls.enabled").unwrap_or(true);
    translation.document.set("syncAcls", copies_acls);
}

fn groups(translation: &mut ConnectorTranslation<'_>) {
    if translation.flag("sync.group.offsets.enabled") != Some(true) {
        return translation.ignore_all("groups", "group offsets are not synchronized");
    }
    for (key, default, field) in [
        ("groups.exclude", "console-consumer-.*,connect-.*,__.*", "exclude"),
        ("groups", ".*", "match"),
    ] {
        let entries = list_or(translation, key, default);
        let globs: Option<Vec<_>> =
            entries.iter().flat_map(|entry| entry.split('|')).map(as_glob).collect();
        if globs.is_none() {
            translation.refuse(
                key,
                format!("`{}` cannot be written as a glob", entries.join(",")),
                "use only names, `.*` and `|`",
            );
        }
        translation.set(&format!("syncGroups.{field}"), globs, key);
    }
}

/// Converts a regular expression that consists only of names and `.*`.
fn as_glob(expression: &str) -> Option<String> {
    let parts: Vec<_> = expression.split(".*").map(literal).collect::<Option<_>>()?;
    Some(parts.join("*"))
}
