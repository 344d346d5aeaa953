//! Guards against stack overflows on long expressions, which parse into deep trees.

use std::{io, panic, thread};

use super::{
    statement::Unsupported,
    token::{Token, TokenKind},
};
use crate::limits;

/// Up to this depth of a syntax tree, the stack of any task is large enough.
const SAFE_DEPTH: usize = 500;

/// A stack size that is ample for [`limits::MAX_EXPRESSION`]. Only the used part occupies memory.
const STACK: usize = 256 * 1024 * 1024;

/// Returns an upper bound on the depth of a statement's syntax tree. Each operator and each bracket
/// may add a level, while comma-separated items are siblings.
fn depth(tokens: &[Token]) -> usize {
    // For each open bracket, the number of tokens that precede it on its level.
    let mut levels = vec![0];
    let (mut sum, mut deepest) = (0_usize, 0);
    for token in tokens {
        while levels.len() > token.depth + 1 {
            sum -= levels.pop().unwrap_or_default();
        }
        while levels.len() < token.depth + 1 {
            levels.push(0);
        }
        let Some(level) = levels.last_mut() else {
            continue;
        };
        if token.is_symbol(',') || token.is_symbol(';') {
            sum -= std::mem::take(level);
        } else if token.kind != TokenKind::Parameter {
            *level += 1;
            sum += 1;
            deepest = deepest.max(sum);
        }
    }
    deepest
}

/// Runs `read` with as much stack as the statement's syntax tree needs.
pub(crate) fn read<T: Send>(
    tokens: &[Token],
    read: impl FnOnce() -> Result<T, Unsupported> + Send,
) -> Result<T, Unsupported> {
    let depth = depth(tokens);
    if depth <= SAFE_DEPTH {
        return read();
    }
    if depth > limits::MAX_EXPRESSION {
        return Err(Unsupported::new(
            format!("it has an expression of {depth} parts"),
            format!(
                "keep it below {}: pass a list as one array, or use IN (…) instead of OR",
                limits::MAX_EXPRESSION
            ),
        ));
    }
    on_large_stack(read).unwrap_or_else(|error| {
        Err(Unsupported::new(
            format!("there is not enough memory to parse a long expression ({error})"),
            "retry, or shorten the expression",
        ))
    })
}

/// Like `read`, for a statement that the database has already accepted, so no depth limit applies.
/// Returns `None` if the closure does, or if the stack cannot be allocated.
pub(crate) fn read_again<T: Send>(sql: &str, read: impl FnOnce() -> Option<T> + Send) -> Option<T> {
    // A text this short cannot exceed the safe depth, because each level of the tree needs at least
    // two characters: an operator and an operand.
    if sql.len() <= 2 * SAFE_DEPTH {
        return read();
    }
    on_large_stack(read).ok()?
}

fn on_large_stack<T: Send>(read: impl FnOnce() -> T + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let reader = thread::Builder::new().stack_size(STACK);
        let reader = reader.spawn_scoped(scope, read)?;
        let read = reader.join();
        Ok(read.unwrap_or_else(|why| panic::resume_unwind(why)))
    })
}

#[cfg(test)]
mod tests {
    use crate::limits;

    #[test]
    fn long_expressions_do_not_exhaust_the_stack() {
        let sum = |terms: usize| format!("SELECT 1{}", "+1".repeat(terms));
        let most = limits::MAX_EXPRESSION / 2 - 10;
        for terms in [10, 1000, most] {
            crate::postgres::analysis::analyse(&sum(terms)).expect("read");
            crate::mysql::analysis::analyse(&sum(terms)).expect("read");
        }
        for sql in [
            sum(most + 20),
            format!("SELECT 1 WHERE true{}", " OR a = 1".repeat(most)),
            format!("SELECT 1{}", " UNION SELECT 1".repeat(most)),
            format!("SELECT {}1", "- ".repeat(2 * most + 20)),
        ] {
            let refused = crate::postgres::analysis::analyse(&sql).expect_err("too long");
            assert!(refused.part.contains("an expression of"), "{refused:?}");
        }
        // Deeply nested parentheses are refused instead of overflowing the stack.
        let nested = format!("SELECT {}1{}", "(".repeat(5000), ")".repeat(5000));
        crate::postgres::analysis::analyse(&nested).expect_err("too deep for the parser");
    }

    #[test]
    fn statement_with_the_maximum_number_of_parameters_is_accepted() {
        let rows: Vec<String> = (0..13_107)
            .map(|row| {
                let numbers: Vec<String> = (1..=5).map(|n| format!("${}", row * 5 + n)).collect();
                format!("({})", numbers.join(", "))
            })
            .collect();
        let sql = format!("INSERT INTO t (a, b, c, d, e) VALUES {}", rows.join(", "));
        crate::postgres::analysis::analyse(&sql).expect("read");
        let sql = sql
            .replace(|c: char| c.is_ascii_digit(), "")
            .replace('$', "?");
        crate::mysql::analysis::analyse(&sql).expect("read");
    }
}
