//! Follows the calls between a database's functions.

use std::collections::{BTreeSet, HashMap};

use accede_writes::effects::Effects;

use super::effects::Body;

/// The names in `start`, and all that they lead to, even in a cycle.
pub fn reachable<N: Clone + Ord, I: IntoIterator<Item = N>>(
    start: impl IntoIterator<Item = N>,
    uses: impl Fn(&N) -> I,
) -> BTreeSet<N> {
    let (mut seen, mut pending) = (BTreeSet::new(), Vec::from_iter(start));
    while let Some(name) = pending.pop() {
        if seen.insert(name.clone()) {
            pending.extend(uses(&name));
        }
    }
    seen
}

/// The bodies of functions by their name. Overloads and schemas are not distinguished.
#[derive(Debug, Default)]
pub struct Functions(HashMap<String, Vec<Body>>);

impl Functions {
    /// Adds a function with this text as its body.
    pub fn add(&mut self, name: &str, text: &str) {
        let overloads = self.0.entry(name.to_owned()).or_default();
        overloads.push(Body::of(text));
    }

    /// The effects of these functions, and of all that they call.
    pub fn effects<'a>(&'a self, names: impl IntoIterator<Item = &'a String>) -> Effects {
        let bodies = |name: &String| self.0.get(name).into_iter().flatten();
        let called = reachable(names, |name| bodies(name).flat_map(|body| &body.calls));
        let mut effects = Effects::default();
        for body in called.into_iter().flat_map(bodies) {
            effects.add(&body.effects);
        }
        effects
    }
}
