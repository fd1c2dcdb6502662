//! Breadth-first state space search that finds the shortest path to an invariant violation.

use std::collections::HashMap;
use std::collections::hash_map::{DefaultHasher, Entry};
use std::fmt::Debug;
use std::hash::{Hash, Hasher};

/// A state machine to explore exhaustively.
pub(crate) trait System {
    type State: Clone + Hash;
    type Action: Copy + Debug;

    fn initial(&self) -> Self::State;
    fn actions(&self, state: &Self::State, into: &mut Vec<Self::Action>);
    /// Returns the state after `action`, or `None` if the action is not enabled.
    fn next(&self, state: &Self::State, action: Self::Action) -> Option<Self::State>;
    /// Describes the invariant that `state` violates, if any.
    fn violation(&self, state: &Self::State) -> Option<String>;
    /// Returns the names of the reachability goals that `state` satisfies.
    fn goals(&self, state: &Self::State) -> Vec<&'static str>;
}

/// The result of a search.
#[derive(Debug)]
pub(crate) struct Exploration<A> {
    /// Distinct states.
    pub(crate) states: usize,
    /// Steps from the first state to the farthest one.
    pub(crate) depth: usize,
    /// The first violation, with the actions that lead to it.
    pub(crate) violation: Option<(String, Vec<A>)>,
    /// The goals that were reached.
    pub(crate) goals: Vec<&'static str>,
}

/// Explores every state of `system` until the first violation. States are deduplicated by a 64-bit
/// hash.
pub(crate) fn explore<S: System>(system: &S) -> Exploration<S::Action> {
    let initial = system.initial();
    let mut visited: HashMap<u64, Option<(u64, S::Action)>> = HashMap::new();
    let id = state_hash(&initial);
    visited.insert(id, None);
    let mut level = vec![(id, initial)];
    let (mut depth, mut goals, mut actions) = (0, Vec::new(), Vec::new());
    while !level.is_empty() {
        let mut next_level = Vec::new();
        for (from, state) in &level {
            actions.clear();
            system.actions(state, &mut actions);
            for &action in &actions {
                let Some(next) = system.next(state, action) else { continue };
                let id = state_hash(&next);
                let Entry::Vacant(vacant) = visited.entry(id) else { continue };
                vacant.insert(Some((*from, action)));
                if let Some(description) = system.violation(&next) {
                    let violation = Some((description, path(&visited, id)));
                    return Exploration { states: visited.len(), depth, violation, goals };
                }
                for goal in system.goals(&next) {
                    if !goals.contains(&goal) {
                        goals.push(goal);
                    }
                }
                next_level.push((id, next));
            }
        }
        level = next_level;
        depth += 1;
    }
    Exploration { states: visited.len(), depth, violation: None, goals }
}

fn state_hash(state: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    state.hash(&mut hasher);
    hasher.finish()
}

fn path<A: Copy>(visited: &HashMap<u64, Option<(u64, A)>>, mut id: u64) -> Vec<A> {
    let mut path = Vec::new();
    while let Some(Some((from, action))) = visited.get(&id) {
        path.push(*action);
        id = *from;
    }
    path.reverse();
    path
}
