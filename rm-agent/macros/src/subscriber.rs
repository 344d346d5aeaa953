//! Generates the function that turns a method into a subscriber.

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::{
    Error, Ident, ItemFn, LitStr, Token, Type,
    parse::{ParseStream, Parser as _},
};

use crate::{
    arguments,
    phase_one::{self, PhaseOne, Shape},
};

const SHAPE: Shape = Shape {
    attribute: "subscriber",
    role: "subscriber",
    inputs: "the method must take `&self`, the transaction (`tx: &mut FencedTransaction`) and the \
             message (`message: Received<…>`); one that begins a global transaction takes `&self` and \
             `message: Envelope<…>`",
    may_begin: true,
};

/// The attribute's arguments.
struct Subscription {
    topic: LitStr,
    name: LitStr,
}

pub(crate) fn expand(arguments: TokenStream, item: &TokenStream) -> TokenStream {
    phase_one::expand(&SHAPE, item, |found, method| {
        let outside = match found.transaction {
            Some(_) => "Received",
            None => "Envelope",
        };
        let body = phase_one::type_argument_of(&found.arguments, outside, &SHAPE)?;
        let subscription = read.parse2(arguments)?;
        Ok(subscriber(&subscription, found, &body, method))
    })
}

fn read(input: ParseStream<'_>) -> syn::Result<Subscription> {
    let (mut topic, mut name) = (None, None);
    while !input.is_empty() {
        let key: Ident = input.parse()?;
        input
            .parse::<Token![=]>()
            .map_err(|_| Error::new(key.span(), format!("expected `{key} = …`")))?;
        let place = match key.to_string().as_str() {
            "topic" => &mut topic,
            "name" => &mut name,
            _ => {
                let text = format!("unknown key `{key}`, expected one of `topic`, `name`");
                return Err(Error::new(key.span(), text));
            }
        };
        arguments::put(place, &key, arguments::name(input)?)?;
        if !input.is_empty() {
            input.parse::<Token![,]>()?;
        }
    }
    let missing = |what: &str| Error::new(Span::call_site(), what);
    Ok(Subscription {
        topic: topic.ok_or_else(|| {
            missing("missing topic: add `topic = \"…\"`, for example `topic = \"order.placed\"`")
        })?,
        name: name.ok_or_else(|| {
            missing(
                "missing subscription name: add `name = \"…\"`, for example `name = \
                 \"stock.reserve\"`; all processes that use the name share its messages",
            )
        })?,
    })
}

fn subscriber(
    Subscription { topic, name }: &Subscription,
    found: &PhaseOne,
    body: &Type,
    method: &ItemFn,
) -> TokenStream {
    let (handler, visibility) = (&method.sig.ident, &method.vis);
    let function = format_ident!("{}_subscriber", handler, span = handler.span());
    let about = format!(
        "Returns the subscription `{}` to the topic `{}`, handled by \
         [`{handler}`](Self::{handler}). Pass it to the agent's builder.",
        name.value(),
        topic.value()
    );
    // A method without a transaction parameter begins its own transaction.
    let (tx, kind, make, types) = match &found.transaction {
        Some(transaction) => (
            Some(quote! { tx, }),
            "MessageHandlers",
            "of_service",
            quote! { #transaction, #body },
        ),
        None => (None, "EnvelopeHandlers", "of_envelopes", quote! { #body }),
    };
    let (kind, make) = (format_ident!("{kind}"), format_ident!("{make}"));
    let handle = quote_spanned! {handler.span()=>
        |service, #tx message| ::std::boxed::Box::pin(async move {
            ::accede_rm_agent::message::__macros::ended(
                Self::#handler(service, #tx message).await,
            )
        })
    };
    quote! {
        #[doc = #about]
        #visibility fn #function(
            service: &::std::sync::Arc<Self>,
        ) -> ::accede_rm_agent::message::Subscriber {
            let handlers: ::accede_rm_agent::message::#kind<Self, #types> =
                ::accede_rm_agent::message::#kind {
                    topic: #topic,
                    name: #name,
                    handle: #handle,
                };
            ::accede_rm_agent::message::Subscriber::#make(service, handlers)
        }
    }
}
