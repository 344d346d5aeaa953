//! Wraps a function's body in a call to the client library.

use proc_macro2::{Delimiter, Group, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{
    Error, ItemFn, LitStr, ReturnType, Type,
    spanned::Spanned as _,
    visit_mut::{self, VisitMut},
};

use crate::arguments::{Arguments, Rule};

pub(crate) fn expand(arguments: TokenStream, item: &TokenStream) -> TokenStream {
    let function = match syn::parse2::<ItemFn>(item.clone()) {
        Ok(function) => function,
        Err(error) => {
            let text = "`#[global_transaction]` can only be applied to an async function or method with a body";
            // Keep the item, so that the compiler still reports its own errors about it.
            let error = Error::new(error.span(), text).to_compile_error();
            return quote! { #error #item };
        }
    };
    match check(&function).and_then(|()| syn::parse2::<Arguments>(arguments)) {
        Ok(arguments) => wrap(&arguments, &function),
        Err(error) => {
            let error = error.to_compile_error();
            // Keep the function, so that its callers do not cause further errors.
            quote! { #error #function }
        }
    }
}

fn check(function: &ItemFn) -> syn::Result<()> {
    let signature = &function.sig;
    if let Some(constness) = &signature.constness {
        return Err(Error::new(
            constness.span(),
            "the function cannot be `const`, because a transaction calls the coordinator",
        ));
    }
    if signature.asyncness.is_none() {
        return Err(Error::new(
            signature.fn_token.span(),
            "the function must be `async` (`#[async_trait]` rewrites its methods to be \
             non-async: call an annotated method from them instead)",
        ));
    }
    if matches!(signature.output, ReturnType::Default) {
        return Err(Error::new(
            signature.ident.span(),
            "the function must return a `Result`: `Ok` commits, `Err` rolls back",
        ));
    }
    Ok(())
}

fn wrap(arguments: &Arguments, function: &ItemFn) -> TokenStream {
    let ItemFn {
        attrs,
        vis,
        sig,
        block,
        ..
    } = function;
    let client = &arguments.client;
    // With this span, errors point at the user's expression, but lints treat the borrow as
    // generated code.
    let here = Span::mixed_site().located_at(client.span());
    let clone = quote_spanned! {here=>
        ::accede_tm_client::__macros::client(&#client)
    };
    let name = arguments.name.clone().unwrap_or_else(|| {
        LitStr::new(
            sig.ident.to_string().trim_start_matches("r#"),
            sig.ident.span(),
        )
    });
    let timeout = arguments.timeout_ms.map(|ms| {
        quote! { .timeout(::core::time::Duration::from_millis(#ms)) }
    });
    let propagation = &arguments.propagation;
    let returned = returned(&sig.output);
    // With this span, errors about the return type point at that type.
    let span = returned.span();
    let (run, rule) = match &arguments.rule {
        Rule::All => (quote_spanned! {span=> run }, None),
        Rule::RollBackOn(rule) => (quote_spanned! {span=> run_rolling_back_on }, Some(rule)),
        Rule::CommitOn(rule) => (quote_spanned! {span=> run_committing_on }, Some(rule)),
    };
    let run = quote_spanned! {span=> ::accede_tm_client::__macros::#run };
    let rule = rule.map(|rule| quote! { #rule, });
    let kind = quote_spanned! {span=> ::core::marker::PhantomData::<#returned> };
    let text = text();
    let work = work(&returned, &block.stmts);
    let call = parenthesized(
        span,
        quote! {
            &__accede_client,
            ::accede_tm_client::Options::new(#name) #timeout,
            ::accede_tm_client::Propagation::#propagation,
            #kind,
            #text,
            #rule
            #work
        },
    );
    quote! {
        #(#attrs)*
        #vis #sig {
            let __accede_client = #clone;
            #run #call.await
        }
    }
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
fn text() -> TokenStream {
    quote! {
        |__accede_error| {
            #[allow(unused_imports)]
            use ::accede_tm_client::__macros::{Debugged as _, Displayed as _, Silent as _};
            (&&&::accede_tm_client::__macros::Told(__accede_error)).text()
        }
    }
}

/// Wraps the function's body in a future. An unreachable `return` tells the compiler the return
/// type before it reaches the first `?`.
fn work(returned: &Type, statements: &[syn::Stmt]) -> TokenStream {
    quote! {
        async move {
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
}

fn returned(output: &ReturnType) -> Type {
    let mut returned = match output {
        ReturnType::Type(_, returned) => (**returned).clone(),
        ReturnType::Default => Type::Verbatim(quote! { () }),
    };
    ImplToInferred.visit_type_mut(&mut returned);
    returned
}

/// Replaces `impl Trait`, which is not allowed in a `let`, with `_`.
struct ImplToInferred;

impl VisitMut for ImplToInferred {
    fn visit_type_mut(&mut self, found: &mut Type) {
        if matches!(found, Type::ImplTrait(_)) {
            *found = Type::Verbatim(quote_spanned! {found.span()=> _ });
        } else {
            visit_mut::visit_type_mut(self, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(arguments: TokenStream, item: &TokenStream) -> String {
        expand(arguments, item).to_string()
    }

    #[test]
    fn expansion_passes_the_body_and_options_to_the_client() {
        let text = expanded(
            quote! { client = self.tx, timeout = "30s", propagation = "requires_new" },
            &quote! { pub async fn go(self) -> Result<impl Send, E> { work().await } },
        );
        for part in [
            "client (& self . tx)",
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
