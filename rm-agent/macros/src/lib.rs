//! The attribute macros of `accede-rm-agent`, which re-exports and documents them.

// The examples in their documentation are compiled by tests/macros.

mod arguments;
mod phase_one;
mod reexported;
mod saga_step;
mod subscriber;
mod tcc;
mod three_phase;

use proc_macro::TokenStream;

use reexported::through_accede;

#[cfg_attr(not(doctest), doc = include_str!("tcc.md"))]
#[proc_macro_attribute]
pub fn tcc(arguments: TokenStream, item: TokenStream) -> TokenStream {
    tcc::expand(arguments.into(), &item.into()).into()
}

#[cfg_attr(not(doctest), doc = include_str!("three_phase.md"))]
#[proc_macro_attribute]
pub fn three_phase(arguments: TokenStream, item: TokenStream) -> TokenStream {
    three_phase::expand(arguments.into(), &item.into()).into()
}

#[cfg_attr(not(doctest), doc = include_str!("saga_step.md"))]
#[proc_macro_attribute]
pub fn saga_step(arguments: TokenStream, item: TokenStream) -> TokenStream {
    saga_step::expand(arguments.into(), &item.into()).into()
}

#[cfg_attr(not(doctest), doc = include_str!("subscriber.md"))]
#[proc_macro_attribute]
pub fn subscriber(arguments: TokenStream, item: TokenStream) -> TokenStream {
    subscriber::expand(arguments.into(), &item.into()).into()
}

/// This is `accede_rm_agent::tcc` for an application that depends only on the crate `accede`.
#[proc_macro_attribute]
pub fn tcc_through_accede(arguments: TokenStream, item: TokenStream) -> TokenStream {
    through_accede(tcc::expand(arguments.into(), &item.into())).into()
}

/// This is `accede_rm_agent::three_phase` for an application that depends only on the crate `accede`.
#[proc_macro_attribute]
pub fn three_phase_through_accede(arguments: TokenStream, item: TokenStream) -> TokenStream {
    through_accede(three_phase::expand(arguments.into(), &item.into())).into()
}

/// This is `accede_rm_agent::saga_step` for an application that depends only on the crate `accede`.
#[proc_macro_attribute]
pub fn saga_step_through_accede(arguments: TokenStream, item: TokenStream) -> TokenStream {
    through_accede(saga_step::expand(arguments.into(), &item.into())).into()
}

/// This is `accede_rm_agent::subscriber` for an application that depends only on the crate `accede`.
#[proc_macro_attribute]
pub fn subscriber_through_accede(arguments: TokenStream, item: TokenStream) -> TokenStream {
    through_accede(subscriber::expand(arguments.into(), &item.into())).into()
}
