//! The attributes that run a test in the simulator, or assign it to the second tier.
//!
//! Two targets compile `tests/it`. The target `it` has all tests, and `quick` omits the second tier.

use proc_macro::TokenStream;
use quote::quote;
use syn::{ItemFn, parse_macro_input};

fn is_quick_target() -> bool {
    std::env::var("CARGO_CRATE_NAME").is_ok_and(|name| name == "quick")
}

/// Replaces `#[test]` or `#[tokio::test]` on a test that is slow, or needs another program or root.
/// It takes the arguments of `#[tokio::test]`.
#[proc_macro_attribute]
pub fn second_tier(arguments: TokenStream, function: TokenStream) -> TokenStream {
    if is_quick_target() {
        return TokenStream::new();
    }
    let is_async = function.clone().into_iter().any(|token| token.to_string() == "async");
    let attribute =
        if is_async { format!("#[::tokio::test({arguments})]") } else { "#[test]".to_owned() };
    let mut test: TokenStream = attribute.parse().expect("valid tokens");
    test.extend(function);
    test
}

/// Replaces `#[tokio::test]`, and runs the test in virtual time. See `tests::sim::scenario`. With
/// the argument `second_tier`, it also has the effect of that attribute.
#[proc_macro_attribute]
pub fn simulated(arguments: TokenStream, function: TokenStream) -> TokenStream {
    let ItemFn { attrs, mut sig, block, .. } = parse_macro_input!(function);
    match (sig.asyncness.take(), arguments.to_string().as_str()) {
        (Some(_), "second_tier") if is_quick_target() => quote!(),
        (Some(_), "second_tier" | "") => quote! {
            #[test]
            #(#attrs)*
            #sig {
                ::tests::sim::scenario::run(|| ::std::boxed::Box::pin(async #block))
            }
        },
        _ => quote! {
            compile_error!("`simulated` needs an async function, and takes only `second_tier`");
        },
    }
    .into()
}
