//! The attribute macros of `accede-tm-client`, which re-exports and documents them.

// The examples in their documentation are compiled by tests/macros.

mod arguments;
mod body;
mod duration;
mod global_transaction;

use proc_macro::TokenStream;

#[cfg_attr(not(doctest), doc = include_str!("global_transaction.md"))]
#[proc_macro_attribute]
pub fn global_transaction(arguments: TokenStream, item: TokenStream) -> TokenStream {
    global_transaction::expand(arguments.into(), &item.into()).into()
}
