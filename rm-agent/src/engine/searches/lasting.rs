//! Finds the routines through which a statement has an effect on PostgreSQL that no undo reverses.

use std::collections::HashSet;

use super::{Name, plan::Objects};
use crate::at::{
    access::search::{Mentions, Search},
    postgres::skim::Words,
};

/// The name of such an effect in a routine's own body. `setval` does not count, because a local ROLLBACK
/// leaves it too.
pub(super) fn effect_in(body: &str) -> Option<&'static str> {
    let body = Words::of(body)?.body;
    if body.effects.notifies {
        Some("NOTIFY")
    } else {
        body.effects.remote.map(|_| "dblink")
    }
}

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
pub(super) fn effects(search: &Search, objects: &Objects) -> Vec<(String, &'static str)> {
    if (objects.values()).all(|object| object.lasting_effect.is_none()) {
        return Vec::new();
    }
    let tables = search.tables().cloned().map(Name::Relation);
    let own = tables.chain(names(&search.mentions)).collect();
    let own_effect = |name: &Name| objects.get(name)?.lasting_effect;
    let with_effect = |name: Name| match &name {
        Name::Routine(routine) => {
            let called = reached(vec![name.clone()], objects, |_| false);
            // Of several effects, "NOTIFY" sorts first. XA relies on that.
            Some((routine.clone(), called.iter().filter_map(own_effect).min()?))
        }
        Name::Relation(_) | Name::Procedure(_) | Name::Cascades(_) => None,
    };
    let outermost = reached(own, objects, |name| matches!(name, Name::Routine(_)));
    outermost.into_iter().filter_map(with_effect).collect()
}
