//! Detects replication loops, in which a copy task reads its own output, directly or through other
//! tasks. A task stops at a topic for which one of its expressions fails, so no loop passes through
//! such a topic.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidewire_shared::TopicId;
use tidewire_shared::documents::spec::TopicRule;

use super::{CopyContext, PrecheckFinding, listed};
use crate::facts::EndpointFacts;
use crate::target_of;

/// Limits the search, which would not terminate if every hop lengthened the topic name.
const MAX_HOPS: usize = 16;

/// A copy task, as an edge between two clusters.
struct Edge<'a> {
    /// The name of the task, or `None` for the task being checked.
    task: Option<&'a str>,
    from: usize,
    to: usize,
    rules: &'a [TopicRule],
}

/// A topic that the task's records reach, and the path to it.
struct SearchNode {
    cluster: usize,
    topic: String,
    path: Vec<String>,
}

/// The loops that a search found.
#[derive(Default)]
struct Loops {
    paths: Vec<String>,
    through_other_tasks: bool,
}

/// Checks that the task's output never reaches one of its source topics.
pub(super) fn check(context: &CopyContext<'_>) -> PrecheckFinding {
    let message = "the task would copy its own output in an endless loop";
    let certain = loops(context, &edges(context, MatchBy::Brokers));
    if !certain.paths.is_empty() {
        return PrecheckFinding::fail(listed(&certain.paths, "; "), message, remedy(&certain));
    }
    let likely = loops(context, &edges(context, MatchBy::Ids));
    if likely.paths.is_empty() {
        return PrecheckFinding::pass("no replication loop");
    }
    // Distinct clusters can share an ID if they were set up from the same example configuration.
    let found = format!("{}, based on cluster IDs", listed(&likely.paths, "; "));
    let unless = format!("{message}, unless distinct clusters share a cluster ID");
    PrecheckFinding::fail(found, unless, remedy(&likely)).overridable()
}

fn remedy(loops: &Loops) -> &'static str {
    if loops.through_other_tasks {
        "exclude one task's output from the other task, for example rename: \
             \"west.{topic}\" and exclude: [\"west.*\"]. To copy topics back after their \
             cutover, grant Read on __tidewire_positions in this task's source cluster, or \
             set start"
    } else {
        "exclude the target topics, for example rename: \"dr.{topic}\" and exclude: \
             [\"dr.*\"], or use a different target"
    }
}

/// Describes the path of each topic that loops back to the task.
fn loops(context: &CopyContext<'_>, edges: &[Edge<'_>]) -> Loops {
    let Some(ours) = edges.first() else { return Loops::default() };
    let existing =
        context.copies.iter().map(|copied| (copied.source.name.clone(), copied.target.clone()));
    let loops = loops_from(edges, ours.to, existing);
    if !loops.paths.is_empty() {
        // Prefer loops through existing topics to hypothetical ones.
        return loops;
    }
    let future_topics = future_topics(context, edges).into_iter();
    let labeled = future_topics.map(|(name, copy)| (format!("{name} (if created)"), copy));
    loops_from(edges, ours.to, labeled)
}

/// Searches for a loop from each of `topics`, which pairs the label of a source topic with the name
/// of its copy in `target_cluster`.
fn loops_from(
    edges: &[Edge<'_>],
    target_cluster: usize,
    topics: impl Iterator<Item = (String, String)>,
) -> Loops {
    let mut loops = Loops::default();
    for (topic, copy) in topics {
        let Some(path) = find_cycle(edges, target_cluster, &copy) else { continue };
        // This task writes the first and the last topic of a path.
        loops.through_other_tasks |= path.len() > 2;
        loops.paths.push(format!("{topic} to {}", path.join(" to ")));
    }
    loops
}

/// Returns topics that the task would select if they were created, with their target names.
/// Candidates come from the rules of all tasks, with one example name per pattern.
fn future_topics(context: &CopyContext<'_>, edges: &[Edge<'_>]) -> BTreeMap<String, String> {
    let rules = edges.iter().flat_map(|edge| edge.rules);
    let names = rules.flat_map(TopicRule::examples);
    let absent =
        names.filter(|name| !context.copies.iter().any(|copied| copied.source.name == *name));
    let selected = absent.filter_map(|name| {
        let copy = target_of(&context.task.topics, &name).ok()??;
        Some((name, copy))
    });
    selected.collect()
}

/// The evidence used to decide that two clusters are the same.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MatchBy {
    /// A shared broker address or topic ID.
    Brokers,
    /// A shared broker address, topic ID or cluster ID.
    Ids,
}

/// Whether a topic name has the same unique topic ID on the source and target. `None` if no IDs can
/// be compared.
fn same_topics(context: &CopyContext<'_>) -> Option<bool> {
    let listed = context.facts.listed.as_deref().unwrap_or_default();
    let positions = context.facts.positions_topic.as_ref().ok().and_then(Option::as_ref);
    let positions = positions.map(|topic| (topic.name.as_str(), Some(topic.id)));
    let copies = context.copies.iter().filter_map(|copied| {
        let topic_facts = context.facts.target.topics.get(&copied.target)?.as_ref().ok()?;
        Some((copied.target.as_str(), topic_facts.as_ref().map(|copy| copy.id)))
    });
    let asked = context.facts.same_name_topics.iter().map(|(name, id)| (name.as_str(), *id));
    copies.chain(positions).chain(asked).find_map(|(name, at_target)| {
        let at_source = listed.iter().find(|topic| topic.name == name)?.id;
        match (at_source, at_target) {
            (at_source, None) => at_source.is_known().then_some(false),
            (TopicId::UNKNOWN, _) | (_, Some(TopicId::UNKNOWN)) => None,
            (at_source, Some(at_target)) => Some(at_source == at_target),
        }
    })
}

impl CopyContext<'_> {
    /// Whether cluster IDs identify clusters. False if the source and target share an ID but are
    /// known to be distinct.
    pub(super) fn cluster_ids_are_reliable(&self) -> bool {
        let source = &self.facts.source;
        let target = &self.facts.target;
        same_topics(self) != Some(false) || source.cluster_id() != target.cluster_id()
    }
}

/// Builds the replication graph over numbered clusters. The first edge is the task being checked.
fn edges<'a>(context: &'a CopyContext<'_>, match_by: MatchBy) -> Vec<Edge<'a>> {
    let facts = context.facts;
    let task = context.task;
    let shares_topic_id = same_topics(context) == Some(true);
    let use_ids = match_by == MatchBy::Ids && context.cluster_ids_are_reliable();
    let mut clusters = Clusters::default();
    let mut number = |brokers: &[String], facts: Option<&EndpointFacts>, id: Option<&String>| {
        let addresses =
            facts.into_iter().flat_map(|end| &end.cluster).flat_map(|cluster| &cluster.addresses);
        // Only this task's source and target have facts. If they share a topic ID, they are the
        // same cluster, so both get this alias.
        let alias = (facts.is_some() && shares_topic_id).then(|| "one cluster".to_owned());
        let id = if use_ids { id.cloned() } else { None };
        let names = brokers.iter().chain(addresses).map(|name| name.to_ascii_lowercase());
        clusters.number(names.chain(alias).chain(id).collect())
    };
    let from = number(&task.source.brokers, Some(&facts.source), facts.source.cluster_id());
    let to = number(&task.target.brokers, Some(&facts.target), facts.target.cluster_id());
    let mut numbered = vec![(None, from, to, task.topics.as_slice())];
    for other in context.other_tasks.iter().filter(|other| !other.rules.is_empty()) {
        let from = number(&other.source_brokers, None, other.clusters.source.as_ref());
        let to = number(&other.brokers, None, other.clusters.target.as_ref());
        numbered.push((Some(other.task.as_str()), from, to, other.rules.as_slice()));
    }
    let edges = numbered.into_iter().map(|(task, from, to, rules)| {
        // Resolve cluster numbers last, after all aliases have been merged.
        Edge { task, from: clusters.canonical(from), to: clusters.canonical(to), rules }
    });
    edges.collect()
}

/// Finds a path from a target topic back to the task, by breadth-first search.
fn find_cycle(edges: &[Edge<'_>], cluster: usize, copy: &str) -> Option<Vec<String>> {
    let mut open = VecDeque::from([SearchNode {
        cluster,
        topic: copy.to_owned(),
        path: vec![copy.to_owned()],
    }]);
    let mut visited = BTreeSet::new();
    while let Some(at) = open.pop_front() {
        if at.path.len() > MAX_HOPS {
            continue;
        }
        let is_first_visit = visited.insert((at.cluster, at.topic.clone()));
        if !is_first_visit {
            continue;
        }
        for edge in edges.iter().filter(|edge| edge.from == at.cluster) {
            let Ok(Some(topic)) = target_of(edge.rules, &at.topic) else { continue };
            let mut path = at.path.clone();
            match edge.task {
                None => {
                    path.push(topic);
                    return Some(path);
                }
                Some(task) => path.push(format!("{topic} (task {task})")),
            }
            open.push_back(SearchNode { cluster: edge.to, topic, path });
        }
    }
    None
}

/// Groups clusters that share a broker address or other identifier.
#[derive(Default)]
struct Clusters {
    names: Vec<BTreeSet<String>>,
    /// The canonical number of each cluster.
    canonical: Vec<usize>,
}

impl Clusters {
    /// Registers a cluster, merges it with those that share a name, and returns its number.
    fn number(&mut self, names: BTreeSet<String>) -> usize {
        let number = self.names.len();
        for (other, known) in self.names.iter().enumerate() {
            if !known.is_disjoint(&names) {
                let from = self.canonical(other);
                let to = number;
                for canonical in &mut self.canonical {
                    if *canonical == from {
                        *canonical = to;
                    }
                }
            }
        }
        self.names.push(names);
        self.canonical.push(number);
        number
    }

    fn canonical(&self, number: usize) -> usize {
        self.canonical.get(number).copied().unwrap_or(number)
    }
}
