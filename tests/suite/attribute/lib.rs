//! The attribute with which a test declares what it needs besides the build.

use proc_macro::{Ident, TokenStream, TokenTree};

/// Declares a test's needs, such as `#[needs(rucio, root)]`, above its `#[test]`. `tests/suite/need` defines them.
///
/// The test's name gets the suffix `__needs_rucio_root`, because the name is all that a test runner can select by.
#[proc_macro_attribute]
pub fn needs(needs: TokenStream, test: TokenStream) -> TokenStream {
    let needs = needs.to_string();
    let needs: Vec<&str> = needs.split(',').map(str::trim).collect();
    for need in &needs {
        let is_word = !need.is_empty() && need.chars().all(|c| c.is_ascii_alphanumeric());
        assert!(is_word, "a need is one word of letters and digits, but {need:?} is not");
    }
    let mut tokens: Vec<TokenTree> = test.into_iter().collect();
    let keyword = tokens.iter().position(|token| matches!(token, TokenTree::Ident(word) if word.to_string() == "fn"));
    let name = &mut tokens[keyword.expect("only a function can have needs") + 1];
    *name = Ident::new(&format!("{name}__needs_{}", needs.join("_")), name.span()).into();
    let allow: TokenStream = "#[allow(non_snake_case)]".parse().expect("this is an attribute");
    allow.into_iter().chain(tokens).collect()
}
