//! What differs between the two attributes that this crate implements.

use proc_macro2::{Span, TokenStream};
use quote::quote_spanned;

/// The attribute that is being expanded.
#[derive(Clone, Copy)]
pub(crate) enum Attribute {
    /// `accede_tm_client::global_transaction`, which is given its client.
    GlobalTransaction,
    /// `accede::transaction`, which finds its client.
    Transaction,
}

impl Attribute {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::GlobalTransaction => "global_transaction",
            Self::Transaction => "transaction",
        }
    }

    /// The path of the client's crate. Generated code can name only the crate that the application
    /// depends on.
    pub(crate) fn client_crate(self, span: Span) -> TokenStream {
        match self {
            Self::GlobalTransaction => quote_spanned! {span=> ::accede_tm_client },
            Self::Transaction => quote_spanned! {span=> ::accede::client },
        }
    }
}
