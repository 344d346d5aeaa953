//! The attribute macros of `accede-tm-client` and `accede`, which re-export and document them.

// The examples in their documentation are compiled by tests/macros.

mod arguments;
mod attribute;
mod body;
mod duration;
mod global_transaction;

use proc_macro::TokenStream;

use attribute::Attribute;

#[cfg_attr(not(doctest), doc = include_str!("global_transaction.md"))]
#[proc_macro_attribute]
pub fn global_transaction(arguments: TokenStream, item: TokenStream) -> TokenStream {
    global_transaction::expand(Attribute::GlobalTransaction, arguments.into(), &item.into()).into()
}

/// The attribute needs the crate `accede`, and a running `Accede`.
#[proc_macro_attribute]
pub fn transaction(arguments: TokenStream, item: TokenStream) -> TokenStream {
    global_transaction::expand(Attribute::Transaction, arguments.into(), &item.into()).into()
}
