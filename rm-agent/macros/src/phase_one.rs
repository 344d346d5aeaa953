//! Parses the annotated method, which is phase one of an action.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{
    Error, FnArg, GenericArgument, Ident, ItemFn, PathArguments, ReceiverKind, ReturnType,
    Signature, Type, spanned::Spanned as _,
};

/// The types in the annotated method's signature.
pub(crate) struct PhaseOne {
    /// The transaction parameter's type. `None` if the method begins its own transaction, which
    /// only some [`Shape`]s allow.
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

/// The signature that an attribute requires of its method.
pub(crate) struct Shape {
    /// The attribute's name.
    pub(crate) attribute: &'static str,
    /// What error messages call the method, such as "try" or "step".
    pub(crate) role: &'static str,
    /// The error message that describes the required parameters.
    pub(crate) inputs: &'static str,
    /// Whether the method may omit the transaction parameter and begin its own transaction.
    pub(crate) may_begin: bool,
}

impl Shape {
    /// Returns the shape of a TCC or 3PC method, which is called with arguments.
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

/// Emits the method unchanged, together with the output of `action` or a compile error.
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
            // Keep the item, so that the compiler still reports its own errors about it.
            let error = Error::new(error.span(), text).to_compile_error();
            return quote! { #error #item };
        }
    };
    match read(shape, &method.sig).and_then(|found| action(&found, &method)) {
        Ok(action) => quote! { #method #action },
        Err(error) => {
            let error = error.to_compile_error();
            // Keep the method, so that its callers do not cause further errors.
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

/// Generates the closure through which the library calls a phase-two handler.
pub(crate) fn ended(handler: &Ident) -> TokenStream {
    // The span makes compile errors point at the handler's name in the attribute.
    quote_spanned! {handler.span()=>
        |service, tx, arguments| ::std::boxed::Box::pin(async move {
            ::accede_rm_agent::tcc::__macros::ended(
                Self::#handler(service, tx, arguments).await,
            )
        })
    }
}
