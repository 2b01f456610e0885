//! The `#[proto::boxed]` attribute.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::{FnArg, ItemFn, Pat, ReturnType, parse_macro_input, parse_quote};

/// Compiles an `async fn` only in its own package, by turning it into a plain function that
/// returns a `proto::boxed_future::BoxedFuture`. Callers see the same signature.
#[proc_macro_attribute]
pub fn boxed(arguments: TokenStream, function: TokenStream) -> TokenStream {
    let ItemFn { attrs, vis, mut sig, block } = parse_macro_input!(function);
    if sig.asyncness.take().is_none() || !arguments.is_empty() {
        let message = "`boxed` needs an async function and no arguments";
        return syn::Error::new(sig.ident.span(), message).into_compile_error().into();
    }
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    sig.output = parse_quote!(-> impl ::core::future::Future<Output = #output>);

    // As in an `async fn`, the future owns all arguments and drops them in reverse order.
    let mut bindings = Vec::new();
    for (index, input) in sig.inputs.iter_mut().enumerate() {
        bindings.push(match input {
            FnArg::Receiver(syn::Receiver { self_token, .. }) => quote!(let _ = &#self_token;),
            FnArg::Typed(input) => {
                let name = match &*input.pat {
                    Pat::Ident(pattern) => pattern.ident.clone(),
                    _ => format_ident!("argument_{index}"),
                };
                let pattern = std::mem::replace(&mut *input.pat, parse_quote!(#name));
                quote!(let #name = #name; let #pattern = #name;)
            }
        });
    }
    let statements = block.stmts;
    quote! {
        #(#attrs)*
        #[inline(never)]
        #vis #sig {
            ::proto::boxed_future::BoxedFuture::new(async move {
                // Declares the block's type, so that later `return` values are coerced to it.
                if let ::core::option::Option::Some(output) = ::core::option::Option::None::<#output> {
                    return output;
                }
                #(#bindings)*
                #(#statements)*
            })
        }
    }
    .into()
}
