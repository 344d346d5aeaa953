//! Finds the routines through which a statement may send a notification on PostgreSQL, which no undo recalls.

use std::collections::HashSet;

use super::{Name, plan::Objects};
use crate::at::access::search::{Mentions, Search};

fn names(mentions: &Mentions) -> impl Iterator<Item = Name> {
    let searched = mentions.searched.iter().cloned().map(Name::Relation);
    searched.chain(mentions.called.iter().cloned().map(Name::Routine))
}

/// The names that these lead to, including themselves. Those for which `is_end` holds are not followed.
fn reached(
    mut pending: Vec<Name>,
    objects: &Objects,
    is_end: impl Fn(&Name) -> bool,
) -> HashSet<Name> {
    let mut seen = HashSet::new();
    while let Some(name) = pending.pop() {
        if let Some(object) = objects
            .get(&name)
            .filter(|_| !seen.contains(&name) && !is_end(&name))
        {
            pending.extend(object.reads.iter().flat_map(names));
        }
        seen.insert(name);
    }
    seen
}

/// Leaves out triggers, which are checked by their tables.
pub(super) fn of(search: &Search, objects: &Objects) -> Vec<String> {
    if !objects.values().any(|object| object.notifies) {
        return Vec::new();
    }
    let tables = search.tables().cloned().map(Name::Relation);
    let own = tables.chain(names(&search.mentions)).collect();
    let notifies = |name: &Name| objects.get(name).is_some_and(|object| object.notifies);
    let notifier = |name: Name| match &name {
        Name::Routine(routine) => {
            let called = reached(vec![name.clone()], objects, |_| false);
            called.iter().any(notifies).then(|| routine.clone())
        }
        Name::Relation(_) | Name::Cascades(_) => None,
    };
    let outermost = reached(own, objects, |name| matches!(name, Name::Routine(_)));
    outermost.into_iter().filter_map(notifier).collect()
}
