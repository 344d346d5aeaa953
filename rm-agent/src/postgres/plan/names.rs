//! Plans statements that run with a search path or role other than the session's.

use std::sync::Arc;

use super::Planner;
use crate::{
    at::{
        postgres::settings::{LOCK_TIMEOUT, NAMES},
        statement::{Analysis, Uses},
    },
    error::Error,
    limits,
};

/// Whether a statement sets one of the session parameters that the agent tracks, such as the search
/// path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sets {
    /// The statement may change which tables names resolve to, or which rows are visible.
    pub(in crate::postgres) names: bool,
    pub(in crate::postgres) lock_timeout: bool,
}

impl Sets {
    /// Finds the tracked parameters that a statement sets. Fails if the statement also writes or
    /// locks rows, because the setting could invalidate its own plan.
    pub(super) fn read(analysis: &Analysis, uses: &Uses) -> Result<Self, Error> {
        let sets = |name: &&String| NAMES.contains(&name.as_str()) || **name == LOCK_TIMEOUT;
        let Some(name) = uses.sets.iter().find(sets) else {
            return Ok(Self::default());
        };
        if !matches!(analysis, Analysis::Read(_)) {
            return Err(Error::Statement {
                part: format!("it sets {name} while it runs"),
                advice: format!("set {name} in a separate statement"),
            });
        }
        Ok(Self {
            names: uses.sets.iter().any(|name| NAMES.contains(&name.as_str())),
            lock_timeout: uses.sets.iter().any(|name| name == LOCK_TIMEOUT),
        })
    }
}

impl Planner {
    /// The planner for statements that run under the search path and role in `names`.
    pub(in crate::postgres) fn under(&self, names: String) -> Arc<Self> {
        if let Some(planner) = self.others.lock().get(&names) {
            return Arc::clone(planner);
        }
        let planner = Arc::new(Self::sharing(Arc::clone(&self.shared), false));
        let mut others = self.others.lock();
        if others.len() >= limits::MAX_REMEMBERED_NAMES {
            others.clear();
        }
        others.insert(names, Arc::clone(&planner));
        drop(others);
        planner
    }
}
