//! Rewrites a conjunct so that any session can evaluate it, with the same result as the statement's.
//!
//! Only known words and operators are copied. So the agent never runs a client's function, and the result
//! depends on no setting, such as the time zone.

use std::ops::Range;

use super::{
    Search, Syntax, Text,
    probe::{Condition, Piece, Relation, Sort, Term},
};
use crate::{named::keys::Parameter, token::TokenKind};

/// The functions whose results depend only on their arguments.
pub(super) const FUNCTIONS: &str =
    "lower upper abs length char_length coalesce nullif greatest least trim";

const KEYWORDS: &str = "and or not is null true false in between like ilike escape any all distinct \
    from case when then else end array cast as binary";

/// The types to which a cast keeps an integer, a UUID or a text as it is.
const PLAIN_TYPES: &str = "int integer bigint smallint int2 int4 int8 uuid text varchar";
const OTHER_TYPES: &str =
    "numeric decimal boolean bool date jsonb signed unsigned character varying";

/// Division is left out, because its result depends on the types of parameters.
const SYMBOLS: &str = "()[],=<>!+-*%";
const POSTGRES_SYMBOLS: &str = ":@&|~#?";

/// The position of a query in its statement, and of a source in that query.
pub(super) type SourceId = (usize, usize);

/// Resolves the names in a statement's conditions.
pub(super) struct Resolver<'a> {
    pub(super) search: &'a Search,
    pub(super) text: Text<'a>,
    /// The table behind each source of each query, if it is known.
    pub(super) relations: Vec<Vec<Option<&'a Relation>>>,
    pub(super) parameters: Vec<usize>,
}

/// A conjunct that any session can evaluate.
pub(super) struct Resolved {
    pub(super) condition: Condition<SourceId>,
    /// It is false unless all of its columns have values.
    pub(super) is_strict: bool,
}

impl Resolver<'_> {
    fn is_among(&self, index: usize, words: &str) -> bool {
        words.split(' ').any(|word| self.text.is(index, &[word]))
    }

    /// The source and the position of the column that the name in `span` means in a query.
    fn column(&self, mut query: usize, span: Range<usize>) -> Option<(SourceId, usize)> {
        let name = self.text.name(span.end - 1)?;
        let qualifier = match span.len() {
            1 => None,
            _ => Some(self.text.name(span.end - 3)?.to_lowercase()),
        };
        loop {
            let sources = self.search.queries[query].sources.iter().enumerate();
            let in_scope = sources.filter(|(_, it)| qualifier.is_none() || it.alias == qualifier);
            let in_scope = Vec::from_iter(in_scope.map(|(position, _)| position));
            let mut found = in_scope.iter().filter_map(|&source| {
                let column = self.relations[query][source]?.column(&name, self.text.syntax)?;
                Some(((query, source), column))
            });
            let may_be_here =
                |&source: &usize| qualifier.is_some() || self.relations[query][source].is_none();
            match (found.next(), found.next()) {
                (Some(column), None) => return Some(column),
                (None, _) if !in_scope.iter().any(may_be_here) => {}
                _ => return None,
            }
            query = self.search.queries[query].parent?;
        }
    }

    pub(super) fn resolve(&self, query: usize, span: Range<usize>) -> Option<Resolved> {
        let (text, mut pieces, mut index) = (&self.text, Vec::new(), span.start);
        let (mut first_end, mut sorts) = (span.start, Vec::new());
        while index < span.end {
            let token = &text.tokens[index];
            let spelling = &text.sql[token.span.clone()];
            let is_type =
                text.is_symbol(index - 1, ':') || self.is_among(index - 1, "as character");
            let is_copied = match token.kind {
                TokenKind::Parameter => false,
                TokenKind::Number => true,
                // Settings decide whether double quotes enclose a name, and what a backslash does.
                TokenKind::Text => !spelling.starts_with('"') && !spelling.contains('\\'),
                // In MySQL, a space after these two would turn them into a comment.
                TokenKind::Symbol('-') if text.is_symbol(index + 1, '-') => return None,
                TokenKind::Symbol(symbol) => {
                    SYMBOLS.contains(symbol)
                        || text.syntax == Syntax::Postgres && POSTGRES_SYMBOLS.contains(symbol)
                }
                _ if is_type => {
                    self.is_among(index, PLAIN_TYPES) || self.is_among(index, OTHER_TYPES)
                }
                _ if text.is_symbol(index + 1, '.') => false,
                _ => {
                    self.is_among(index, KEYWORDS)
                        || text.is_symbol(index + 1, '(') && self.is_among(index, FUNCTIONS)
                }
            };
            // The characters of an operator must stay together, and a comment may be all that parts others.
            if index > span.start && text.tokens[index - 1].span.end < token.span.start {
                pieces.push(Piece::Text(" ".to_owned()));
            }
            if is_copied {
                pieces.push(Piece::Text(spelling.to_owned()));
            } else if token.kind == TokenKind::Parameter {
                pieces.push(Piece::Parameter(text.parameter(index, &self.parameters)?));
            } else {
                let (start, end) = (index, text.name_end(index));
                if is_type || token.kind == TokenKind::Text || text.is_symbol(end + 1, '(') {
                    return None;
                }
                let (source, column) = self.column(query, start..end + 1)?;
                let is_null_test = text.is(end + 1, &["is"])
                    && text.is(end + 2 + usize::from(text.is(end + 2, &["not"])), &["null"])
                    && (start == span.start
                        || text.is_symbol(start - 1, '(')
                        || self.is_among(start - 1, "and or not"));
                sorts.push(
                    match self.relations[source.0][source.1]?.columns[column].sort {
                        Sort::Presence | Sort::Labels if is_null_test => Sort::Other,
                        sort => sort,
                    },
                );
                pieces.push(Piece::Column(source, column));
                first_end = if start == span.start {
                    end + 1
                } else {
                    first_end
                };
                index = end;
            }
            index += 1;
        }
        let rest = first_end..span.end;
        let is_on_column = first_end > span.start;
        let choices = is_on_column.then(|| self.choices(rest.clone())).flatten();
        let is_join = matches!(sorts[..], [_, _])
            && is_on_column
            && text.is_symbol(first_end, '=')
            && text.name_end(first_end + 1) + 1 == span.end;
        let has_number = span
            .clone()
            .any(|it| text.tokens[it].kind == TokenKind::Number);
        let is_comparable = |sort: &Sort| match sort {
            Sort::Integer | Sort::Uuid | Sort::Text | Sort::Other => true,
            Sort::Labels => choices.is_some() && !has_number,
            Sort::Presence | Sort::Derived => false,
        };
        sorts.iter().all(is_comparable).then(|| Resolved {
            is_strict: is_join || choices.is_some(),
            condition: Condition { pieces, choices },
        })
    }

    /// The values that a column must have one of, if the rest of its conjunct says so.
    fn choices(&self, span: Range<usize>) -> Option<Vec<Term>> {
        let (text, start) = (&self.text, span.start);
        let is_list =
            |opening| text.is_symbol(opening, '(') && text.closing(opening) + 1 == span.end;
        if text.is(start, &["in"]) && is_list(start + 1) {
            let (mut terms, mut from) = (Vec::new(), start + 2);
            let commas = (from..span.end).filter(|&it| text.is_symbol(it, ','));
            for end in commas.chain([span.end - 1]) {
                terms.push(text.term(from..end, &self.parameters)?);
                from = end + 1;
            }
            Some(terms)
        } else if !text.is_symbol(start, '=') {
            None
        } else if text.is(start + 1, &["any"]) && is_list(start + 2) {
            // Only a cast may follow the array.
            let is_cast = |it| {
                ":[]".chars().any(|symbol| text.is_symbol(it, symbol))
                    || text.is_symbol(it - 1, ':')
            };
            let is_alone = (start + 4..span.end - 1).all(is_cast);
            let array = text
                .parameter(start + 3, &self.parameters)
                .filter(|_| is_alone)?;
            Some(vec![Term::Element(array)])
        } else {
            Some(vec![text.term(start + 1..span.end, &self.parameters)?])
        }
    }
}

impl Text<'_> {
    /// The indexes of the tokens that are parameters.
    pub(super) fn parameters(&self) -> Vec<usize> {
        let is_parameter = |&index: &usize| self.tokens[index].kind == TokenKind::Parameter;
        self.indexes().filter(is_parameter).collect()
    }

    /// The number of the parameter at `index`, starting at 1.
    fn parameter(&self, index: usize, parameters: &[usize]) -> Option<usize> {
        let position = parameters.binary_search(&index).ok()?;
        let number = |index: usize| self.sql[self.tokens[index].span.clone()][1..].parse().ok();
        let is_bare = |index: usize| self.tokens[index].span.len() == 1;
        match self.syntax {
            Syntax::MySql => Some(position + 1),
            Syntax::Sqlite if is_bare(index) => Some(position + 1),
            Syntax::Postgres | Syntax::Sqlite => number(index),
        }
    }

    /// Reads a literal or a parameter, perhaps with a cast that leaves it as it is.
    pub(super) fn term(&self, span: Range<usize>, parameters: &[usize]) -> Option<Term> {
        let start = span.start;
        let is_plain = |name| self.is(start + 3, &[name]);
        let has_plain_cast = span.len() == 4
            && self.is_symbol(start + 1, ':')
            && PLAIN_TYPES.split(' ').any(is_plain);
        let token = (self.tokens.get(start)).filter(|_| span.len() == 1 || has_plain_cast)?;
        let spelling = &self.sql[token.span.clone()];
        let plain = spelling
            .strip_prefix('\'')
            .and_then(|it| it.strip_suffix('\''));
        let plain = plain.filter(|it| !it.contains(['\'', '\\']));
        let known = |value: &str| Term::Literal(Parameter::new(value.as_bytes(), false));
        match token.kind {
            TokenKind::Parameter if has_plain_cast => {
                let sort = match () {
                    () if is_plain("uuid") => Sort::Uuid,
                    () if is_plain("text") || is_plain("varchar") => Sort::Text,
                    () => Sort::Integer,
                };
                Some(Term::Cast(self.parameter(start, parameters)?, sort))
            }
            TokenKind::Parameter => Some(Term::Parameter(self.parameter(start, parameters)?)),
            TokenKind::Number => Some(known(spelling)),
            TokenKind::Text => Some(plain.map_or(Term::Unknown, known)),
            _ => None,
        }
    }
}
