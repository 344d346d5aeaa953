//! Formats what `accede schema` says about other roles that can read or write Accede's tables.

use accede_rm_agent::schema::{ExcessPrivileges, OtherRole};

use crate::escape;

fn indented<'a>(statements: impl Iterator<Item = &'a String>) -> String {
    statements
        .map(|statement| format!("\n  {}", escape::line(statement)))
        .collect()
}

fn names(roles: &[ExcessPrivileges]) -> String {
    let names = Vec::from_iter(roles.iter().map(|it| escape::line(&it.role)));
    names.join(", ")
}

/// Says how an agent's role gets its privileges back.
fn for_agents(roles: &[ExcessPrivileges]) -> String {
    let grants = indented(roles.iter().filter_map(|it| it.grant_for_agent.as_ref()));
    if grants.is_empty() {
        return grants;
    }
    format!(
        "\n\nA proxy, a relay or a Rust service cannot work without them. If one logs in with such a role, grant\n\
         them afterward by name, which `accede schema create` respects:\n{grants}"
    )
}

pub(crate) fn revoked_privileges(roles: &[ExcessPrivileges]) -> String {
    if roles.is_empty() {
        return String::new();
    }
    format!(
        "\n\nRevoked the privileges through which these roles got more from Accede's tables than from yours: {}.{}",
        names(roles),
        for_agents(roles)
    )
}

pub(crate) fn excess_privileges(roles: &[ExcessPrivileges]) -> String {
    if roles.is_empty() {
        return String::new();
    }
    let remedy = if roles.iter().all(|it| it.is_revocable) {
        "Run `accede schema create` as their owner, or these statements:"
    } else {
        "Give BYPASSRLS to a role that is meant to read every row. Otherwise run these statements:"
    };
    format!(
        "\n\nThese roles get more from Accede's tables than from yours, such as rows that a policy hides: {}.\n\
         {remedy}\n{}{}",
        names(roles),
        indented(roles.iter().flat_map(|it| &it.statements)),
        for_agents(roles)
    )
}

/// Formats the warning that follows the result of `schema create` and `schema check`. It is empty
/// if no other role has access. `failure` says why they are unknown.
pub(crate) fn other_roles(roles: &[&OtherRole], failure: Option<&str>) -> String {
    if let Some(reason) = failure {
        return format!(
            "\nCould not determine whether other roles can read or write the tables ({}); run `accede schema \
             check` as an administrator to find out.",
            escape::line(reason)
        );
    }
    if roles.is_empty() {
        return String::new();
    }
    let mut lines = vec![
        "\n\nWarning: other roles have privileges on Accede's tables. The tables hold images of your rows, and data\n\
         written to them is sent as messages or restored by rollbacks.\n"
            .to_owned(),
    ];
    lines.extend(roles.iter().copied().map(describe));
    lines.push(
        "\nThese statements revoke the access. Omit the roles of your own services,\n\
         and note that a role, or a grant on a whole database, also covers other tables:\n"
            .to_owned(),
    );
    lines.join("\n") + &indented(roles.iter().flat_map(|role| &role.statements))
}

fn describe(role: &OtherRole) -> String {
    let access = match (role.reads, role.writes) {
        (true, true) => "read and write",
        (true, false) => "read",
        (false, _) => "write",
    };
    let members = if role.members.is_empty() {
        String::new()
    } else {
        format!(", and so can its members: {}", role.members.join(", "))
    };
    escape::line(&format!("  {} can {access}{members}", role.role)).into_owned()
}
