//! Undoes a branch by retracing its intermediate states.
//!
//! Each statement of the branch is undone by one statement, with both statements and rows in
//! reverse order. The database therefore sees only states that its constraints have already
//! allowed.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
};

use sqlx::PgConnection;

use super::{
    super::values::MAX_PARAMETERS,
    apply::Failure,
    rows::Step,
    sets::{Change, Part, Work, run},
    table::CurrentTable,
};
use crate::{at::image::RowImage, limits::UNDO_STATEMENT_PARTS};

/// The change of a row from one state back to the previous one.
struct Transition {
    step: usize,
    order: u32,
    wanted: Option<RowImage>,
    /// This is the row's last transition, which leaves it fully undone.
    is_last: bool,
}

/// The state of a row during the replay.
struct RowPosition {
    now: Option<RowImage>,
    /// The whole row as text, if it is temporarily deleted and the images lack some of its columns.
    saved_row: Option<String>,
}

/// Undoes the branch's row changes in reverse order. `ends` holds, for each statement of the
/// branch, the sequence number (`order`) of its last row change. It is empty if no row was changed
/// twice, and one statement can then undo all rows.
pub(super) async fn replay_in_reverse(
    connection: &mut PgConnection,
    tables: &mut [CurrentTable],
    steps: &[Step],
    ends: &[u32],
    forced: bool,
) -> Result<(), Failure> {
    for table in &mut *tables {
        table.read_unique(connection).await?;
    }
    for step in steps {
        tables[step.table].check_lost(step)?;
    }
    let mut transitions: Vec<Transition> =
        steps.iter().enumerate().flat_map(transitions_of).collect();
    transitions.sort_by_key(|transition| Reverse(transition.order));
    let position = |step: &Step| RowPosition {
        now: step.current.clone(),
        saved_row: None,
    };
    let mut positions: Vec<RowPosition> = steps.iter().map(position).collect();
    let mut left = transitions.as_slice();
    while !left.is_empty() {
        let (transitions, others) = left.split_at(in_one_statement(left, tables, steps, ends));
        left = others;
        apply_transitions(
            connection,
            tables,
            steps,
            transitions,
            &mut positions,
            forced,
        )
        .await?;
    }
    Ok(())
}

fn transitions_of((number, step): (usize, &Step)) -> Vec<Transition> {
    let transition = |order, wanted, is_last| Transition {
        step: number,
        order,
        wanted,
        is_last,
    };
    // Columns that other writers have changed since keep their current values.
    let with_other_writes = |image: &RowImage| match (&step.row.after, &step.current) {
        (Some(after), Some(now)) => {
            let values = image
                .values
                .iter()
                .zip(after.values.iter().zip(&now.values));
            let ours = |(value, (after, now))| if after == now { value } else { now };
            RowImage {
                values: values.map(ours).cloned().collect(),
            }
        }
        _ => image.clone(),
    };
    let target = step.target.clone();
    let is_there = step.current.is_some() == step.row.after.is_some();
    let Some(history) = step.row.history.as_ref().filter(|_| is_there) else {
        return vec![transition(step.row.order, target, true)];
    };
    let between = history.states.iter().rev();
    between
        .map(|state| {
            transition(
                state.left,
                state.image.as_ref().map(with_other_writes),
                false,
            )
        })
        .chain([transition(history.began, target, true)])
        .collect()
}

/// How many of the first row changes in `transitions` one SQL statement can apply.
fn in_one_statement(
    transitions: &[Transition],
    tables: &[CurrentTable],
    steps: &[Step],
    ends: &[u32],
) -> usize {
    let statement = |transition: &Transition| ends.partition_point(|&end| end < transition.order);
    let mut rows = HashSet::new();
    let (mut values, mut in_order) = (0, 0);
    let fits = |transition: &&Transition| {
        let step = &steps[transition.step];
        let table = &tables[step.table];
        if let (Some(now), Some(wanted)) = (&step.current, &transition.wanted) {
            in_order += usize::from(table.changes_unique(now, wanted));
        }
        let undo = &table.undo;
        let (key, columns) = (undo.key.len(), undo.columns.len());
        // An upper bound on the statement's parameters. Row lists may be padded to twice their
        // length, so that few distinct texts arise, and the check that the table was not altered
        // may need one more parameter.
        values += 1 + match (&step.current, &transition.wanted) {
            (_, None) => 2 * key,
            (None, Some(_)) => columns + 1,
            (Some(_), Some(_)) => 2 * (key + columns),
        };
        statement(transition) == statement(&transitions[0])
            && rows.insert(transition.step)
            && values <= MAX_PARAMETERS
            && in_order <= UNDO_STATEMENT_PARTS
    };
    transitions.iter().take_while(fits).count().max(1)
}

/// Applies these row changes with one statement. `positions` holds the current state of each row in
/// `steps`.
async fn apply_transitions(
    connection: &mut PgConnection,
    tables: &[CurrentTable],
    steps: &[Step],
    transitions: &[Transition],
    positions: &mut [RowPosition],
    forced: bool,
) -> Result<(), Failure> {
    let mut parts: Vec<Part<'_>> = Vec::new();
    // For each transition, its index in `parts`; `None` if it writes nothing.
    let mut numbers = Vec::with_capacity(transitions.len());
    for transition in transitions {
        let table = &tables[steps[transition.step].table];
        let change = transition.change(steps, positions);
        let Some(mut work) = Work::of(&table.undo, &change) else {
            numbers.push(None);
            continue;
        };
        if let Work::Delete { comes_back } = &mut work {
            *comes_back = !transition.is_last && table.unrecorded().next().is_some();
        }
        // The database writes the rows of one `Part` in any order, so a change to a unique column
        // starts a new `Part`.
        let both = change.now.zip(change.wanted);
        let in_any_order = both.is_none_or(|(now, wanted)| !table.changes_unique(now, wanted));
        match parts.last_mut() {
            Some(last) if in_any_order && std::ptr::eq(last.table, table) && last.work == work => {
                last.changes.push(change);
            }
            _ => parts.push(Part {
                table,
                work,
                changes: vec![change],
            }),
        }
        numbers.push(Some(parts.len() - 1));
    }
    for part in &parts {
        if let Work::Delete { .. } = part.work {
            let rows: Vec<&RowImage> = part.changes.iter().filter_map(|c| c.now).collect();
            part.table.check_cascades(connection, &rows, &parts).await?;
        }
    }
    let mut done = run(connection, &parts).await?;
    for (transition, number) in transitions.iter().zip(numbers) {
        let table = &tables[steps[transition.step].table];
        let change = transition.change(steps, positions);
        let image = change.wanted.or(change.now);
        let restored = number.zip(image).and_then(|(number, image)| {
            let done: &mut HashMap<_, _> = done.get_mut(number)?;
            done.remove(&table.undo.key_of(image))
        });
        if transition.is_last || number.is_some() && restored.is_none() {
            table.check(change, restored.as_ref(), forced)?;
        }
        if number.is_some() {
            positions[transition.step] = match (restored, &transition.wanted) {
                (Some((image, _)), Some(_)) => RowPosition {
                    now: Some(image),
                    saved_row: None,
                },
                (restored, _) => RowPosition {
                    now: None,
                    saved_row: restored.and_then(|(_, saved_row)| saved_row),
                },
            };
        }
    }
    Ok(())
}

impl Transition {
    fn change<'a>(&'a self, steps: &'a [Step], positions: &'a [RowPosition]) -> Change<'a> {
        let position = &positions[self.step];
        Change {
            now: position.now.as_ref(),
            wanted: self.wanted.as_ref(),
            rest: steps[self.step].rest.as_deref(),
            saved_row: position.saved_row.as_deref(),
        }
    }
}
