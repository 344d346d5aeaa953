//! Finds out who else can use Accede's tables, for `accede schema create` and `accede schema check`.

use accede_rm_agent::schema::{self, ExcessPrivileges, OtherRole};
use serde::Serialize;

use super::{failure, sentence};
use crate::{failure::Failure, view};

/// A part of what these commands print with `--json`.
#[derive(Default, Serialize)]
pub(super) struct Access {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    revoked_privileges: Vec<ExcessPrivileges>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    excess_privileges: Vec<ExcessPrivileges>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_roles: Vec<OtherRole>,
    /// The error from looking up the other roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    other_roles_unknown: Option<String>,
}

impl Access {
    pub(super) async fn read(
        url: &str,
        revoked_privileges: Vec<ExcessPrivileges>,
    ) -> Result<Self, Failure> {
        let excess = schema::excess_privileges(url).await;
        let others = schema::other_roles(url).await;
        Ok(Self {
            revoked_privileges,
            excess_privileges: excess.map_err(|error| failure(&error))?,
            other_roles_unknown: others.as_ref().err().map(sentence),
            other_roles: others.unwrap_or_default(),
        })
    }

    pub(super) fn text(&self) -> String {
        let is_listed = |other: &&OtherRole| {
            self.excess_privileges
                .iter()
                .all(|it| it.role != other.role)
        };
        let others = Vec::from_iter(self.other_roles.iter().filter(is_listed));
        [
            view::revoked_privileges(&self.revoked_privileges),
            view::excess_privileges(&self.excess_privileges),
            view::other_roles(&others, self.other_roles_unknown.as_deref()),
        ]
        .concat()
    }

    /// Fails the check if a role gets too much.
    pub(super) fn verdict(&self) -> Result<(), Failure> {
        if self.excess_privileges.is_empty() {
            return Ok(());
        }
        let problem = "a role gets more through Accede's tables than it has on the service's";
        Err(Failure::Shown(problem.to_owned()))
    }
}
