//! Formats the warning about other roles that can read or write Accede's tables.

use accede_rm_agent::schema::OtherRole;

use crate::escape;

/// Formats the warning that follows the result of `schema create` and `schema check`. It is empty
/// if no other role has access.
pub(crate) fn other_roles(found: &Result<Vec<OtherRole>, String>) -> String {
    let roles = match found {
        Ok(roles) if roles.is_empty() => return String::new(),
        Ok(roles) => roles,
        Err(reason) => {
            return format!(
                "\nCould not determine whether other roles can read or write the tables ({}); run `accede schema \
                 check` as an administrator to find out.",
                escape::line(reason)
            );
        }
    };
    let mut lines = vec![
        "\n\nWarning: other roles have privileges on Accede's tables. The tables hold images of your rows, and data\n\
         written to them is sent as messages or restored by rollbacks.\n"
            .to_owned(),
    ];
    lines.extend(roles.iter().map(describe));
    lines.push(
        "\nNothing was revoked. These statements revoke the access. Omit the roles of your own services,\n\
         and note that a role, or a grant on a whole database, also covers other tables:\n"
            .to_owned(),
    );
    let statements = roles.iter().flat_map(|role| &role.statements);
    lines.extend(statements.map(|statement| format!("  {}", escape::line(statement))));
    lines.join("\n")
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
