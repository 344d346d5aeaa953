//! Finds function calls, nested writes and `INTO` inside a statement.

use std::{collections::BTreeSet, ops::ControlFlow};

use sqlparser::ast::{
    AccessExpr, Expr, ObjectName, Query, Select, SetExpr, Statement, TableFactor, Visit, Visitor,
};

use super::{analysis::table_name, settings};
use crate::names::identifier;
use crate::statement::{TableName, Unsupported, Uses};

/// Built-in functions that write, send or change the session in ways that an undo cannot reverse.
const WRITING_BUILT_INS: &[&str] = &[
    "setval",
    "pg_notify",
    "pg_logical_emit_message",
    "query_to_xml",
    "query_to_xmlschema",
    "query_to_xml_and_xmlschema",
    "cursor_to_xml",
    "cursor_to_xmlschema",
    "ts_stat",
    "ts_rewrite",
    "loread",
    "lowrite",
];

/// Whether a function of this name has effects that no row image shows.
pub fn is_irreversible(function: &str) -> bool {
    WRITING_BUILT_INS.contains(&function) || function.starts_with("lo_")
}

/// Returns the refusal for an irreversible function.
pub fn irreversible(function: &str) -> Unsupported {
    let advice = match function {
        "pg_notify" => {
            "send a message with `publish`, which waits for the global decision, or notify after \
             the global transaction"
        }
        name if name.contains("advisory_") => {
            "use pg_advisory_xact_lock, whose lock ends with the local transaction"
        }
        _ => "call it outside the global transaction, or use XA mode",
    };
    let part = format!("the function {function} has effects that cannot be undone");
    Unsupported::new(part, advice)
}

/// The function that sets a parameter. Whether a branch may call it depends on its arguments.
pub(super) const SET_CONFIG: &str = "set_config";

fn is_set_config(name: &ObjectName) -> bool {
    let last = name.0.last().and_then(|part| part.as_ident());
    last.is_some_and(|last| identifier(last) == SET_CONFIG)
}

/// Walks a statement and returns the tables, functions and settings that it uses.
pub fn inspect(statement: &Statement) -> Result<Uses, Unsupported> {
    let mut finder = Finder {
        write_query_allowed: matches!(statement, Statement::Query(_)),
        ..Finder::default()
    };
    match statement.visit(&mut finder) {
        ControlFlow::Break(unsupported) => Err(unsupported),
        ControlFlow::Continue(()) => Ok(Uses {
            functions: finder.functions.into_iter().collect(),
            attributes: finder.attributes.into_iter().collect(),
            tables: finder.tables.into_iter().collect(),
            sets: finder.sets.into_iter().collect(),
        }),
    }
}

#[derive(Default)]
struct Finder {
    functions: BTreeSet<String>,
    attributes: BTreeSet<String>,
    tables: BTreeSet<TableName>,
    sets: BTreeSet<String>,
    /// Whether the next query that is visited may be a write. Only the outermost one may, because
    /// `WITH … UPDATE` parses as a query whose body is the write.
    write_query_allowed: bool,
}

impl Finder {
    fn function(&mut self, name: &ObjectName) -> ControlFlow<Unsupported> {
        let Some(last) = name.0.last().and_then(|part| part.as_ident()) else {
            return ControlFlow::Break(Unsupported::new(
                format!("the function name {name} is not supported"),
                "call the function by its plain name",
            ));
        };
        let function = identifier(last);
        if function == SET_CONFIG {
            return ControlFlow::Break(settings::unclear());
        }
        if is_irreversible(&function) {
            return ControlFlow::Break(irreversible(&function));
        }
        self.functions.insert(function);
        ControlFlow::Continue(())
    }
}

impl Visitor for Finder {
    type Break = Unsupported;

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<Unsupported> {
        let writes = matches!(
            *query.body,
            SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_)
        );
        let allowed = std::mem::take(&mut self.write_query_allowed);
        if writes && !allowed {
            return ControlFlow::Break(Unsupported::new(
                "it writes inside a WITH clause or subquery",
                "run the write as a separate statement, or use XA mode",
            ));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<Unsupported> {
        match table_name(name) {
            Ok(name) => {
                self.tables.insert(name);
                ControlFlow::Continue(())
            }
            Err(unsupported) => ControlFlow::Break(unsupported),
        }
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<Unsupported> {
        if select.into.is_some() {
            return ControlFlow::Break(Unsupported::new(
                "SELECT … INTO creates a table",
                "create the table outside the global transaction and use INSERT … SELECT",
            ));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Unsupported> {
        match expr {
            Expr::Function(function) if is_set_config(&function.name) => {
                match settings::set_config(function) {
                    Ok(name) => {
                        self.sets.insert(name);
                        ControlFlow::Continue(())
                    }
                    Err(unsupported) => ControlFlow::Break(unsupported),
                }
            }
            Expr::Function(function) => self.function(&function.name),
            Expr::CompoundIdentifier(parts) => {
                self.attributes.extend(parts.last().map(identifier));
                ControlFlow::Continue(())
            }
            Expr::CompoundFieldAccess { access_chain, .. } => {
                for access in access_chain {
                    if let AccessExpr::Dot(Expr::Identifier(name)) = access {
                        self.attributes.insert(identifier(name));
                    }
                }
                ControlFlow::Continue(())
            }
            _ => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Unsupported> {
        match factor {
            TableFactor::Table {
                name,
                args: Some(_),
                ..
            }
            | TableFactor::Function { name, .. } => self.function(name),
            _ => ControlFlow::Continue(()),
        }
    }
}
