//! Adapts generated code to an application that depends only on the crate `accede`.

use proc_macro2::{Group, TokenStream, TokenTree};
use quote::quote_spanned;

/// Replaces each `::accede_rm_agent` with `::accede::agent`, which re-exports that crate.
pub(crate) fn through_accede(code: TokenStream) -> TokenStream {
    let adapt = |token| match token {
        TokenTree::Ident(name) if name == "accede_rm_agent" => {
            quote_spanned! {name.span()=> accede::agent }
        }
        TokenTree::Group(group) => {
            let mut adapted = Group::new(group.delimiter(), through_accede(group.stream()));
            adapted.set_span(group.span());
            TokenTree::Group(adapted).into()
        }
        other => other.into(),
    };
    code.into_iter().map(adapt).collect()
}
