//! Wraps a function's body in a call to the client library.

use proc_macro2::{Delimiter, Group, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{
    Error, ItemFn, LitStr,
    parse::{ParseStream, Parser as _},
    spanned::Spanned as _,
};

use crate::{
    arguments::{Arguments, Key, Rule},
    attribute::Attribute,
    body::{Body, clone_parameters},
};

pub(crate) fn expand(
    attribute: Attribute,
    arguments: TokenStream,
    item: &TokenStream,
) -> TokenStream {
    let function = match syn::parse2::<ItemFn>(item.clone()) {
        Ok(function) => function,
        Err(error) => {
            let text = format!(
                "`#[{}]` can only be applied to an async function or method with a body",
                attribute.name()
            );
            // Keep the item, so that the compiler still reports its own errors about it.
            let error = Error::new(error.span(), text).to_compile_error();
            return quote! { #error #item };
        }
    };
    let parser = |input: ParseStream<'_>| Arguments::parse(attribute, input);
    match Body::of(&function).and_then(|body| Ok((body, parser.parse2(arguments)?))) {
        Ok((body, arguments)) => wrap(attribute, &arguments, &function, &body),
        Err(error) => {
            let error = error.to_compile_error();
            // Keep the function, so that its callers do not cause further errors.
            quote! { #error #function }
        }
    }
}

fn wrap(
    attribute: Attribute,
    arguments: &Arguments,
    function: &ItemFn,
    body: &Body,
) -> TokenStream {
    let ItemFn {
        attrs, vis, sig, ..
    } = function;
    let returned = &body.returned;
    // With this span, errors about the return type point at that type.
    let kind = quote_spanned! {returned.span()=> __accede_kind };
    let (run, verdict) = (
        run(attribute, arguments, function, &kind),
        verdict(attribute, &arguments.rule, &kind),
    );
    let work = work(body);
    let mut code = match arguments.retries {
        0 => quote! {
            let __accede_run = #run;
            __accede_run.once(#verdict, async move { #work }).await
        },
        retries => {
            let clones = clone_parameters(attribute, function);
            quote! {
                let mut __accede_run = #run.retries(#retries);
                loop {
                    #clones
                    let __accede_attempt =
                        __accede_run.attempt(#verdict, async { #work });
                    if let ::core::option::Option::Some(__accede_result) = __accede_attempt.await {
                        break __accede_result;
                    }
                }
            }
        }
    };
    code = quote! { let #kind = ::core::marker::PhantomData::<#returned>; #code };
    if body.is_boxed {
        code = quote! { ::std::boxed::Box::pin(async move { #code }) };
    }
    quote! {
        #(#attrs)*
        #vis #sig {
            #code
        }
    }
}

/// Generates the client's `Run`. It borrows nothing, because the body may move the parameters.
fn run(
    attribute: Attribute,
    arguments: &Arguments,
    function: &ItemFn,
    kind: &TokenStream,
) -> TokenStream {
    let library = attribute.client_crate(Span::call_site());
    let name = arguments.name.clone().unwrap_or_else(|| {
        let name = &function.sig.ident;
        LitStr::new(name.to_string().trim_start_matches("r#"), name.span())
    });
    let timeout = arguments.timeout_ms.map(|ms| {
        quote! { .timeout(::core::time::Duration::from_millis(#ms)) }
    });
    let propagation = &arguments.propagation;
    let key = arguments.key.as_ref().map(
        |Key {
             key,
             request,
             database,
         }| {
            quote! {
                .key(#name, &(#key), &(#request), {
                    use #library::__macros::HasAnswers as _;
                    (#database).accede_answers()
                })
            }
        },
    );
    let settings = quote! {
        #library::Options::new(#name) #timeout,
        #library::Propagation::#propagation,
        #kind,
    };
    let Some(client) = &arguments.client else {
        let run = quote_spanned! {kind.span()=> ::accede::__macros::run };
        let call = parenthesized(kind.span(), settings);
        // The call fails if it finds no client.
        return quote! { #run #call? #key };
    };
    // With this span, errors point at the user's expression, but lints treat the borrow as
    // generated code.
    let here = Span::mixed_site().located_at(client.span());
    let client = quote_spanned! {here=> &#client };
    let run = quote_spanned! {kind.span()=> ::accede_tm_client::__macros::run };
    let call = parenthesized(kind.span(), quote! { #client, #settings });
    quote! { #run #call #key }
}

/// Generates the closure that maps the function's error to the reason for a rollback.
fn verdict(attribute: Attribute, rule: &Rule, kind: &TokenStream) -> TokenStream {
    let (rolls_back, rule) = match rule {
        Rule::All => (true, quote! { |_| true }),
        Rule::RollBackOn(rule) => (true, quote! { #rule }),
        Rule::CommitOn(rule) => (false, quote! { #rule }),
    };
    let library = attribute.client_crate(Span::call_site());
    let text = text(&library);
    quote! { #library::__macros::verdict(#kind, #text, #rule, #rolls_back) }
}

/// Wraps the arguments in parentheses that have this span, because the compiler's span for a call
/// extends to its closing parenthesis.
fn parenthesized(span: Span, content: TokenStream) -> Group {
    let mut group = Group::new(Delimiter::Parenthesis, content);
    group.set_span(span);
    group
}

/// Generates the closure that formats the function's error as a rollback reason, using the best
/// trait that its type implements.
fn text(library: &TokenStream) -> TokenStream {
    quote! {
        |__accede_error| {
            #[allow(unused_imports)]
            use #library::__macros::{Debugged as _, Displayed as _, Silent as _};
            (&&&#library::__macros::Told(__accede_error)).text()
        }
    }
}

/// Generates the content of the body's future. An unreachable `return` tells the compiler the return
/// type before it reaches the first `?`.
fn work(
    Body {
        statements,
        returned,
        ..
    }: &Body,
) -> TokenStream {
    quote! {
        #[allow(
            unreachable_code,
            clippy::diverging_sub_expression,
            clippy::empty_loop,
            clippy::let_with_type_underscore,
            clippy::needless_return
        )]
        if false {
            let __accede_returned: #returned = loop {};
            return __accede_returned;
        }
        #(#statements)*
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(arguments: TokenStream, item: &TokenStream) -> String {
        expand(Attribute::GlobalTransaction, arguments, item).to_string()
    }

    #[test]
    fn expansion_passes_the_body_and_options_to_the_client() {
        let text = expanded(
            quote! { client = self.tx, timeout = "30s", propagation = "requires_new" },
            &quote! { pub async fn go(self) -> Result<impl Send, E> { work().await } },
        );
        for part in [
            "run (& self . tx ,",
            "Options :: new (\"go\")",
            "from_millis (30000u64)",
            "Propagation :: RequiresNew",
            "Result < _ , E >",
            "async move",
        ] {
            assert!(text.contains(part), "{text} lacks {part}");
        }
    }

    #[test]
    fn attribute_that_finds_its_client_names_only_the_crate_accede() {
        let function = quote! { async fn go(id: u32) -> Result<(), E> { Ok(()) } };
        let expanded = |arguments| expand(Attribute::Transaction, arguments, &function).to_string();
        let text = expanded(quote! { retries = 2, key = id, request = id, database = POOL });
        assert!(text.contains(":: accede :: __macros :: run"), "{text}");
        assert!(!text.contains("accede_tm_client"), "{text}");
        let text = expanded(quote! { client = c });
        assert!(text.contains("unknown key `client`"), "{text}");
    }

    #[test]
    fn misused_attribute_emits_the_original_function_next_to_the_compile_error() {
        let text = expanded(
            quote! {},
            &quote! { async fn go() -> Result<(), E> { Ok(()) } },
        );
        assert!(text.contains("missing `client = "), "{text}");
        assert!(text.contains("async fn go ()"), "{text}");
        let text = expanded(quote! { client = c }, &quote! { struct S; });
        assert!(
            text.contains("only be applied to an async function"),
            "{text}"
        );
    }
}
