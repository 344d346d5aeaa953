//! Finds the code that runs in the transaction, and the parameters that a retry needs again.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{
    AssocType, Error, Expr, FnArg, ItemFn, PatIdent, ReturnType, Stmt, Type,
    spanned::Spanned as _,
    visit_mut::{self, VisitMut},
};

use crate::attribute::Attribute;

/// The body of an async function.
pub(crate) struct Body {
    pub(crate) statements: Vec<Stmt>,
    /// The function's `Result`.
    pub(crate) returned: Type,
    /// `#[async_trait]` has turned the function into one that returns a boxed future.
    pub(crate) is_boxed: bool,
}

impl Body {
    pub(crate) fn of(function: &ItemFn) -> syn::Result<Self> {
        let signature = &function.sig;
        if let Some(constness) = &signature.constness {
            return Err(Error::new(
                constness.span(),
                "the function cannot be `const`, because a transaction calls the coordinator",
            ));
        }
        let mut body = match (&signature.asyncness, &signature.output) {
            (None, _) => Self::of_boxed(function).ok_or_else(|| {
                Error::new(signature.fn_token.span(), "the function must be `async`")
            })?,
            (Some(_), ReturnType::Type(_, returned)) => Self {
                statements: function.block.stmts.clone(),
                returned: (**returned).clone(),
                is_boxed: false,
            },
            (Some(_), ReturnType::Default) => {
                return Err(Error::new(
                    signature.ident.span(),
                    "the function must return a `Result`: `Ok` commits, `Err` rolls back",
                ));
            }
        };
        ImplToInferred.visit_type_mut(&mut body.returned);
        Ok(body)
    }

    /// Reads `-> Pin<Box<dyn Future<Output = R>>> { Box::pin(async move { … }) }`.
    fn of_boxed(function: &ItemFn) -> Option<Self> {
        let [Stmt::Expr(Expr::Call(call), None)] = &function.block.stmts[..] else {
            return None;
        };
        let Some(Expr::Async(future)) = call.args.first() else {
            return None;
        };
        let mut output = FindOutput(None);
        output.visit_return_type_mut(&mut function.sig.output.clone());
        Some(Self {
            statements: future.block.stmts.clone(),
            returned: output.0?,
            is_boxed: true,
        })
    }
}

/// Generates statements that shadow each parameter with a clone, which one attempt may consume.
pub(crate) fn clone_parameters(attribute: Attribute, function: &ItemFn) -> TokenStream {
    let mut names = FindNames(Vec::new());
    for parameter in &function.sig.inputs {
        // An attempt reborrows a mutable reference, and `self`.
        if let FnArg::Typed(parameter) = parameter
            && !matches!(&*parameter.ty, Type::Reference(_))
        {
            names.visit_pat_mut(&mut parameter.pat.clone());
        }
    }
    let clones = names.0.iter().map(|binding| {
        let (name, mutability) = (&binding.ident, &binding.mutability);
        let library = attribute.client_crate(name.span());
        let clone = quote_spanned! {name.span()=> #library::__macros::for_retry };
        quote! {
            #[allow(unused_variables)]
            let #mutability #name = #clone(&#mutability #name);
        }
    });
    clones.collect()
}

struct FindOutput(Option<Type>);

impl VisitMut for FindOutput {
    fn visit_assoc_type_mut(&mut self, found: &mut AssocType) {
        if found.ident == "Output" {
            self.0.get_or_insert_with(|| found.ty.clone());
        }
    }
}

struct FindNames(Vec<PatIdent>);

impl VisitMut for FindNames {
    fn visit_pat_ident_mut(&mut self, found: &mut PatIdent) {
        self.0.push(found.clone());
    }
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
