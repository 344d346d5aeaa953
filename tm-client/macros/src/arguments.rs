//! Parses the arguments of `#[global_transaction]` and `#[transaction]`.

use proc_macro2::Span;
use syn::{Error, Expr, Ident, LitInt, LitStr, Token, parse::ParseStream};

use crate::{attribute::Attribute, duration::milliseconds};

/// The keys that both attributes accept.
const KEYS: &str = "`name`, `timeout`, `propagation`, `retries`, `key`, `request`, \
    `database`, `rollback_on`, `commit_on`";

const PROPAGATIONS: [(&str, &str); 6] = [
    ("required", "Required"),
    ("requires_new", "RequiresNew"),
    ("supports", "Supports"),
    ("not_supported", "NotSupported"),
    ("mandatory", "Mandatory"),
    ("never", "Never"),
];

/// The validated arguments of the attribute.
pub(crate) struct Arguments {
    /// `None` if the attribute finds its client.
    pub(crate) client: Option<Expr>,
    pub(crate) name: Option<LitStr>,
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) propagation: Ident,
    pub(crate) rule: Rule,
    pub(crate) retries: u32,
    pub(crate) key: Option<Key>,
}

/// The expressions for an idempotency key.
pub(crate) struct Key {
    pub(crate) key: Expr,
    pub(crate) request: Expr,
    pub(crate) database: Expr,
}

/// Which of the function's errors roll the transaction back.
pub(crate) enum Rule {
    All,
    RollBackOn(Expr),
    CommitOn(Expr),
}

#[derive(Default)]
struct Found {
    takes_client: bool,
    client: Option<Expr>,
    name: Option<LitStr>,
    timeout_ms: Option<u64>,
    propagation: Option<Ident>,
    rollback_on: Option<Expr>,
    commit_on: Option<(Span, Expr)>,
    retries: Option<u32>,
    key: Option<Expr>,
    request: Option<Expr>,
    database: Option<Expr>,
}

impl Arguments {
    pub(crate) fn parse(attribute: Attribute, input: ParseStream<'_>) -> syn::Result<Self> {
        let takes_client = matches!(attribute, Attribute::GlobalTransaction);
        let mut found = Found {
            takes_client,
            ..Found::default()
        };
        while !input.is_empty() {
            let key: Ident = input.parse()?;
            input
                .parse::<Token![=]>()
                .map_err(|_| Error::new(key.span(), format!("expected `{key} = …`")))?;
            found.read(&key, input)?;
            if !input.is_empty() {
                input.parse::<Token![,]>()?;
            }
        }
        found.check()
    }
}

impl Found {
    fn read(&mut self, key: &Ident, input: ParseStream<'_>) -> syn::Result<()> {
        match key.to_string().as_str() {
            "client" if self.takes_client => put(&mut self.client, key, input.parse()?),
            "name" => put(&mut self.name, key, name(input)?),
            "timeout" => put(&mut self.timeout_ms, key, timeout(input)?),
            "propagation" => put(&mut self.propagation, key, propagation(input)?),
            "rollback_on" => put(&mut self.rollback_on, key, input.parse()?),
            "commit_on" => put(&mut self.commit_on, key, (key.span(), input.parse()?)),
            "retries" => put(
                &mut self.retries,
                key,
                input.parse::<LitInt>()?.base10_parse()?,
            ),
            "key" => put(&mut self.key, key, input.parse()?),
            "request" => put(&mut self.request, key, input.parse()?),
            "database" => put(&mut self.database, key, input.parse()?),
            _ => {
                let client = if self.takes_client { "`client`, " } else { "" };
                let text = format!("unknown key `{key}`, expected one of {client}{KEYS}");
                Err(Error::new(key.span(), text))
            }
        }
    }

    fn check(self) -> syn::Result<Arguments> {
        if self.takes_client && self.client.is_none() {
            return Err(Error::new(
                Span::call_site(),
                "missing `client = …`: add an expression that evaluates to the \
                 `TransactionClient`, for example `client = self.transactions`",
            ));
        }
        let rule = match (self.rollback_on, self.commit_on) {
            (Some(_), Some((span, _))) => {
                return Err(Error::new(
                    span,
                    "`rollback_on` and `commit_on` are mutually exclusive; use only one",
                ));
            }
            (Some(expr), None) => Rule::RollBackOn(expr),
            (None, Some((_, expr))) => Rule::CommitOn(expr),
            (None, None) => Rule::All,
        };
        let propagation = self.propagation;
        let propagation = propagation.unwrap_or_else(|| Ident::new("Required", Span::call_site()));
        let key = match (self.key, self.request, self.database) {
            (None, None, None) => None,
            (Some(key), Some(request), Some(database)) => {
                check_key(&rule, &propagation)?;
                Some(Key {
                    key,
                    request,
                    database,
                })
            }
            _ => {
                return Err(Error::new(
                    Span::call_site(),
                    "an idempotency key needs three values, for example `key = order.id, request \
                     = order, database = self.pool`: `request` tells a retry from another request, \
                     and `database` stores the result",
                ));
            }
        };
        Ok(Arguments {
            client: self.client,
            name: self.name,
            timeout_ms: self.timeout_ms,
            propagation,
            rule,
            retries: self.retries.unwrap_or_default(),
            key,
        })
    }
}

fn check_key(rule: &Rule, propagation: &Ident) -> syn::Result<()> {
    if let Rule::RollBackOn(rule) | Rule::CommitOn(rule) = rule {
        return Err(Error::new_spanned(
            rule,
            "with a `key`, every error must roll back, because only `Ok` is stored for retries",
        ));
    }
    let has_transaction = ["Required", "RequiresNew", "Mandatory"];
    if !has_transaction.iter().any(|name| propagation == name) {
        return Err(Error::new(
            propagation.span(),
            "a `key` needs a transaction, but this propagation may run without one",
        ));
    }
    Ok(())
}

fn put<T>(place: &mut Option<T>, key: &Ident, value: T) -> syn::Result<()> {
    if place.is_some() {
        return Err(Error::new(
            key.span(),
            format!("`{key}` is specified twice"),
        ));
    }
    *place = Some(value);
    Ok(())
}

fn text(input: ParseStream<'_>, example: &str) -> syn::Result<LitStr> {
    input.parse().map_err(|error| {
        Error::new(
            error.span(),
            format!("expected a string literal, such as {example}"),
        )
    })
}

fn name(input: ParseStream<'_>) -> syn::Result<LitStr> {
    let name = text(input, "\"place-order\"")?;
    let length = name.value().len();
    if length == 0 || length > 128 || name.value().chars().any(char::is_control) {
        return Err(Error::new(
            name.span(),
            "the name must be 1 to 128 bytes long and must not contain control characters",
        ));
    }
    Ok(name)
}

fn timeout(input: ParseStream<'_>) -> syn::Result<u64> {
    let timeout = text(input, "\"30s\"")?;
    milliseconds(&timeout.value()).map_err(|problem| Error::new(timeout.span(), problem))
}

fn propagation(input: ParseStream<'_>) -> syn::Result<Ident> {
    let given = text(input, "\"required\"")?;
    let found = PROPAGATIONS.iter().find(|(key, _)| *key == given.value());
    let (_, variant) = found.ok_or_else(|| {
        let keys = PROPAGATIONS.map(|(key, _)| format!("\"{key}\"")).join(", ");
        Error::new(
            given.span(),
            format!("unknown propagation, expected one of {keys}"),
        )
    })?;
    Ok(Ident::new(variant, given.span()))
}
