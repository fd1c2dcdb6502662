//! A replacement for `#[test]` in programs whose tests `cargo x test` schedules one by one.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Like the standard attribute, but the test runs within `tidewire_testbed::admission::run`.
///
/// The arguments say in which runs the test takes part. `cargo x test` reads them from the source.
///
/// * `guarantee = "…"` states what the test proves, and makes CI run it. It may be repeated.
/// * `main_path` also makes plain `cargo x test` run it.
#[proc_macro_attribute]
pub fn test(_arguments: TokenStream, function: TokenStream) -> TokenStream {
    let mut signature: Vec<_> = function.into_iter().collect();
    let Some(TokenTree::Group(body)) = signature.pop() else {
        return tokens(r#"compile_error!("a test must be a function");"#);
    };
    let span = body.span();

    let mut closure = tokens("||");
    closure.extend([TokenTree::Group(body)]);
    let mut call = tokens("::tidewire_testbed::admission::run");
    call.extend([TokenTree::Group(Group::new(Delimiter::Parenthesis, closure))]);
    let mut admitted = Group::new(Delimiter::Brace, call);
    admitted.set_span(span);

    let mut test = tokens("#[::core::prelude::v1::test]");
    test.extend(signature);
    test.extend([TokenTree::Group(admitted)]);
    test
}

fn tokens(code: &str) -> TokenStream {
    code.parse().expect("the code is valid")
}
