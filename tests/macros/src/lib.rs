//! The `#[tests::simulated]` attribute.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Replaces `#[tokio::test]`, and runs the test in virtual time. See `tests::sim::scenario`.
#[proc_macro_attribute]
pub fn simulated(arguments: TokenStream, function: TokenStream) -> TokenStream {
    let code = |text: &str| text.parse::<TokenStream>().expect("valid tokens");
    let group = |delimiter, tokens| TokenTree::Group(Group::new(delimiter, tokens));
    let mut signature: Vec<TokenTree> = function.into_iter().collect();
    let body = signature.pop();
    let keyword = signature.iter().position(|token| token.to_string() == "async");
    let (Some(keyword), true) = (keyword, arguments.is_empty()) else {
        return code("compile_error!(\"`simulated` needs an async function and no arguments\");");
    };
    let future = [signature.remove(keyword)].into_iter().chain(body).collect();
    let mut closure = code("|| ::std::boxed::Box::pin");
    closure.extend([group(Delimiter::Parenthesis, future)]);
    let mut call = code("::tests::sim::scenario::run");
    call.extend([group(Delimiter::Parenthesis, closure)]);
    let mut test = code("#[test]");
    test.extend(signature);
    test.extend([group(Delimiter::Brace, call)]);
    test
}
