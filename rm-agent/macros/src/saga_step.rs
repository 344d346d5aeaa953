//! Generates the function that turns a method into a saga step.

use proc_macro2::TokenStream;
use quote::{format_ident, quote, quote_spanned};
use syn::{Ident, ItemFn, LitStr, Type};

use crate::{
    arguments::{self, Arguments, Key},
    phase_one::{self, PhaseOne, Shape},
};

const KEYS: [Key; 1] = [Key {
    name: "compensate",
    example: "compensate = cancel",
    missing: Some("missing compensation handler"),
}];

const SHAPE: Shape = Shape {
    attribute: "saga_step",
    role: "step",
    inputs: "the method must take `&self`, the transaction (`tx: &mut FencedTransaction`) and the \
             input (`input: StepInput<…>`)",
    may_begin: false,
};

pub(crate) fn expand(arguments: TokenStream, item: &TokenStream) -> TokenStream {
    phase_one::expand(&SHAPE, item, |found, method| {
        let input = phase_one::type_argument_of(&found.arguments, "StepInput", &SHAPE)?;
        let Arguments { resource, methods } = arguments::read(arguments, &KEYS)?;
        let [Some(compensate)] = &methods else {
            unreachable!("a missing method is an error");
        };
        Ok(action(&resource, compensate, found, &input, method))
    })
}

fn action(
    resource: &LitStr,
    compensate: &Ident,
    found: &PhaseOne,
    input: &Type,
    method: &ItemFn,
) -> TokenStream {
    let (transaction, output) = (&found.transaction, &found.output);
    let (run, visibility) = (&method.sig.ident, &method.vis);
    let name = format_ident!("{}_step", run, span = run.span());
    let about = format!(
        "Returns the saga step `{}`, which runs [`{run}`](Self::{run}) and is compensated by \
         [`{compensate}`](Self::{compensate}). Pass it to the agent's builder.",
        resource.value()
    );
    let ended = |handler: &Ident| {
        // The span makes compile errors point at the handler's name in the attribute.
        quote_spanned! {handler.span()=>
            |service, tx, input| ::std::boxed::Box::pin(async move {
                ::accede_rm_agent::saga::__macros::ended(
                    Self::#handler(service, tx, input).await,
                )
            })
        }
    };
    let (run, compensate) = (ended(run), ended(compensate));
    let output = quote! {
        <#output as ::accede_rm_agent::saga::__macros::Outcome>::Output
    };
    quote! {
        #[doc = #about]
        #visibility fn #name(
            service: &::std::sync::Arc<Self>,
        ) -> ::accede_rm_agent::saga::SagaAction {
            let handlers: ::accede_rm_agent::saga::StepHandlers<
                Self, #transaction, #input, #output,
            > = ::accede_rm_agent::saga::StepHandlers {
                resource: #resource,
                run: #run,
                compensate: #compensate,
            };
            ::accede_rm_agent::saga::SagaAction::of_service(service, handlers)
        }
    }
}
