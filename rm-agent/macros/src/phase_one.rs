//! Parses the annotated method, which is phase one of an action.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{
    Error, FnArg, GenericArgument, Ident, ItemFn, PathArguments, ReceiverKind, ReturnType,
    Signature, Type, spanned::Spanned as _,
};

/// What is read from the method's signature.
pub(crate) struct PhaseOne {
    /// `None`: the method begins one itself, which only some [`Shape`]s allow.
    pub(crate) transaction: Option<Type>,
    pub(crate) arguments: Type,
    pub(crate) output: Type,
}

impl PhaseOne {
    /// The error and the output of the `Result` that the method returns.
    pub(crate) fn error_and_output(&self) -> (TokenStream, TokenStream) {
        let result = &self.output;
        let side = |side: TokenStream| {
            quote! { <#result as ::accede_rm_agent::tcc::__macros::Outcome>::#side }
        };
        (side(quote! { Error }), side(quote! { Output }))
    }
}

/// What an attribute asks of the method that it stands on.
pub(crate) struct Shape {
    /// Its name.
    pub(crate) attribute: &'static str,
    /// What the method is.
    pub(crate) role: &'static str,
    /// What it must take.
    pub(crate) inputs: &'static str,
    /// Whether it may go without a transaction.
    pub(crate) may_begin: bool,
}

impl Shape {
    /// Of a method that is called with arguments.
    pub(crate) const fn of_call(attribute: &'static str, role: &'static str) -> Self {
        Self {
            attribute,
            role,
            inputs: "the method must take `&self`, the transaction (`tx: &mut FencedTransaction`) \
                     and the arguments by value",
            may_begin: false,
        }
    }
}

/// Keeps the method and writes `action` beside it; an error is written there as one.
pub(crate) fn expand(
    shape: &Shape,
    item: &TokenStream,
    action: impl FnOnce(&PhaseOne, &ItemFn) -> syn::Result<TokenStream>,
) -> TokenStream {
    let method = match syn::parse2::<ItemFn>(item.clone()) {
        Ok(method) => method,
        Err(error) => {
            let text = format!(
                "`#[{}]` can only be applied to an async method with a body",
                shape.attribute
            );
            // The item itself stays, so that the compiler's own words about it stay too.
            let error = Error::new(error.span(), text).to_compile_error();
            return quote! { #error #item };
        }
    };
    match read(shape, &method.sig).and_then(|found| action(&found, &method)) {
        Ok(action) => quote! { #method #action },
        Err(error) => {
            let error = error.to_compile_error();
            // Without the attribute the method still exists for its callers.
            quote! { #error #method }
        }
    }
}

fn read(shape: &Shape, signature: &Signature) -> syn::Result<PhaseOne> {
    let role = shape.role;
    let wrong = |span, text: &str| Err(Error::new(span, text));
    if signature.asyncness.is_none() {
        let text = format!("a {role} accesses a database, so the method must be async");
        return wrong(signature.fn_token.span(), &text);
    }
    if !signature.generics.params.is_empty() {
        let text = format!("an action has one name, so its {role} cannot be generic");
        return wrong(signature.generics.span(), &text);
    }
    let inputs: Vec<&FnArg> = signature.inputs.iter().collect();
    let (receiver, tx, arguments) = match inputs[..] {
        [
            FnArg::Receiver(receiver),
            FnArg::Typed(tx),
            FnArg::Typed(arguments),
        ] => (receiver, Some(tx), arguments),
        [FnArg::Receiver(receiver), FnArg::Typed(arguments)] if shape.may_begin => {
            (receiver, None, arguments)
        }
        _ => return wrong(signature.ident.span(), shape.inputs),
    };
    if !matches!(receiver.kind, ReceiverKind::Reference(_, _, None)) {
        return wrong(receiver.span(), shape.inputs);
    }
    let transaction = match tx.map(|tx| &*tx.ty) {
        None => None,
        Some(Type::Reference(reference)) if reference.mutability.is_some() => {
            Some((*reference.elem).clone())
        }
        Some(other) => return wrong(other.span(), shape.inputs),
    };
    if let Type::Reference(reference) = &*arguments.ty {
        return wrong(reference.span(), shape.inputs);
    }
    let ReturnType::Type(_, output) = &signature.output else {
        let text = "the method must return a `Result`, where `Err` means that nothing took effect";
        return wrong(signature.ident.span(), text);
    };
    Ok(PhaseOne {
        transaction,
        arguments: (*arguments.ty).clone(),
        output: (**output).clone(),
    })
}

/// The `T` of an argument like `StepInput<T>`.
pub(crate) fn type_argument_of(argument: &Type, outside: &str, shape: &Shape) -> syn::Result<Type> {
    let wrong = || Error::new(argument.span(), shape.inputs);
    let Type::Path(path) = argument else {
        return Err(wrong());
    };
    let last = path.path.segments.last().ok_or_else(wrong)?;
    let PathArguments::AngleBracketed(inside) = &last.arguments else {
        return Err(wrong());
    };
    match inside.args.first() {
        Some(GenericArgument::Type(inside)) if last.ident == outside => Ok(inside.clone()),
        _ => Err(wrong()),
    }
}

/// A handler of phase two, as the library calls it.
pub(crate) fn ended(handler: &Ident) -> TokenStream {
    // Errors show at the name in the attribute.
    quote_spanned! {handler.span()=>
        |service, tx, arguments| ::std::boxed::Box::pin(async move {
            ::accede_rm_agent::tcc::__macros::ended(
                Self::#handler(service, tx, arguments).await,
            )
        })
    }
}
