//! Reads the statements that control a transaction or the connection.

use accede_proxy_wire::{
    ErrorResponse,
    postgres::{
        codes,
        held::{Isolation, Kind, Modes},
    },
};
use accede_rm_agent::proxied::Tokens;

use crate::postgres::classify::refusal;

/// Returns the kind of a control statement, and why it cannot run under an XID. A malformed one is
/// refused there, because no server sees it.
pub(crate) fn read(tokens: Tokens<'_>) -> Option<(Kind, Option<ErrorResponse>)> {
    let rest = tokens.from(1).skip("work transaction");
    let named = |kind: fn(String) -> Kind, tokens: Tokens<'_>| {
        // SAVEPOINT is an optional keyword, and also a valid name.
        let name = tokens.from(usize::from(
            tokens.0.len() == 2 && tokens.is(0, "savepoint"),
        ));
        name.name(0).filter(|_| name.0.len() == 1).map(kind)
    };
    let is_two_phase = tokens.is(0, "prepare")
        && tokens.is(1, "transaction")
        && !tokens.is(2, "as")
        && !tokens.is_symbol(2, "(")
        || tokens.is(0, "commit rollback") && tokens.is(1, "prepared");
    let set = tokens.from(1).skip("local session");
    let kind = if is_two_phase {
        let message = "PREPARE TRANSACTION and finishing a prepared transaction are not supported while \
                       accede.xid is set; end the local transaction with a plain COMMIT or ROLLBACK";
        return Some((
            Kind::End {
                commits: true,
                chains: false,
            },
            Some(refusal(message)),
        ));
    } else if tokens.is(0, "begin") || tokens.is(0, "start") && tokens.is(1, "transaction") {
        modes(rest).map(Kind::Begin)
    } else if tokens.is(0, "set") && set.is(0, "transaction") && !set.is(1, "snapshot") {
        modes(set.from(1)).map(Kind::SetTransaction)
    } else if tokens.is(0, "rollback") && rest.is(0, "to") {
        named(Kind::RollbackTo, rest.from(1))
    } else if tokens.is(0, "commit end rollback abort") {
        let has_chain = rest.is(0, "and")
            && rest.from(1).skip("no").is(0, "chain")
            && rest.from(1).skip("no").0.len() == 1;
        (rest.0.is_empty() || has_chain).then(|| Kind::End {
            commits: tokens.is(0, "commit end"),
            chains: has_chain && !rest.is(1, "no"),
        })
    } else if tokens.is(0, "savepoint") {
        named(Kind::Savepoint, tokens.from(1))
    } else if tokens.is(0, "release") {
        named(Kind::Release, tokens.from(1))
    } else if tokens.is(0, "listen unlisten") {
        Some(Kind::Listen)
    } else if tokens.is(0, "discard") && tokens.is(1, "all") {
        Some(Kind::DiscardAll)
    } else {
        return None;
    };
    Some(kind.map_or_else(
        || (Kind::Work, Some(malformed(tokens))),
        |kind| (kind, None),
    ))
}

/// The prepared statement that a DEALLOCATE removes, or `None` for all.
pub(crate) fn deallocated(tokens: Tokens<'_>) -> Option<Box<[u8]>> {
    let last = tokens.before(tokens.0.len(), 1);
    (!last.is("all")).then(|| last.name().unwrap_or_default().into_bytes().into())
}

fn malformed(tokens: Tokens<'_>) -> ErrorResponse {
    let message = format!("syntax error in {}", tokens.at(0).text().to_uppercase());
    ErrorResponse::new(codes::SYNTAX_ERROR, &message)
}

fn modes(mut tokens: Tokens<'_>) -> Option<Modes> {
    let mut modes = Modes::default();
    while !tokens.0.is_empty() {
        let length = if tokens.is(0, "isolation") && tokens.is(1, "level") {
            let (level, length) = match tokens.from(2) {
                level if level.is(0, "serializable") => (Isolation::Serializable, 3),
                level if level.is(0, "repeatable") && level.is(1, "read") => {
                    (Isolation::RepeatableRead, 4)
                }
                level if level.is(0, "read") && level.is(1, "committed uncommitted") => {
                    (Isolation::ReadCommitted, 4)
                }
                _ => return None,
            };
            modes.isolation = Some(level);
            length
        } else if tokens.is(0, "read") && tokens.is(1, "only write") {
            modes.is_read_only = Some(tokens.is(1, "only"));
            2
        } else if tokens.is(0, "deferrable not") || tokens.is_symbol(0, ",") {
            1
        } else {
            return None;
        };
        tokens = tokens.from(length);
    }
    Some(modes)
}
