//! Implements traits that were declared with `#[async_trait]`, at a fraction of its compile time.
//!
//! `#[async_trait]` gives each method bounds such as `'life0: 'async_trait`. Under such bounds, the compiler does not
//! cache its proofs that a type is `Send`, so every method walks all the types of the node's state again. This macro
//! keeps the signatures that the trait demands, but moves the bodies to functions without bounds.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, ImplItem, ImplItemFn, ItemImpl, Lifetime, Path, ReturnType, Type, parse_macro_input, parse_quote};

/// Replaces `#[async_trait]` on an `impl` block. Each call still allocates one box.
///
/// The block and its `async` methods must not be generic, and those methods must take `&self`.
#[proc_macro_attribute]
pub fn async_impl(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut block = parse_macro_input!(item as ItemImpl);
    let Some((implemented, _)) = &block.trait_ else {
        return quote!(compile_error!("#[async_impl] belongs on the implementation of a trait");).into();
    };
    let mut inherent = Vec::new();
    for item in &mut block.items {
        if let ImplItem::Fn(method) = item
            && method.sig.asyncness.is_some()
        {
            inherent.extend(move_body(method, implemented));
        }
    }
    let implementor = &block.self_ty;
    quote!(#block impl #implementor { #(#inherent)* }).into()
}

/// Makes `method` forward its calls. Returns two inherent methods: one with its body, and one that boxes that future.
fn move_body(method: &mut ImplItemFn, implemented: &Path) -> [ImplItemFn; 2] {
    let name = method.sig.ident.clone();
    let (body_name, boxed_name) = (format_ident!("__{name}"), format_ident!("__{name}_boxed"));
    let mut body = method.clone();
    body.sig.ident = body_name.clone();
    QualifyAssociatedTypes(implemented).visit_signature_mut(&mut body.sig);
    let output = match &body.sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    let future = quote!(::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);

    let (types, _) = argument_types(&body, |_| parse_quote!('future));
    let arguments: Vec<_> = (0..types.len()).map(|index| format_ident!("argument{index}")).collect();
    let boxed = parse_quote! {
        fn #boxed_name<'future>(&'future self, #(#arguments: #types),*) -> #future {
            Box::pin(self.#body_name(#(#arguments),*))
        }
    };

    let (types, lifetimes) = argument_types(&body, |index| Lifetime::new(&format!("'life{index}"), name.span()));
    *method = parse_quote! {
        fn #name<'this: 'future, #(#lifetimes: 'future,)* 'future>(&'this self, #(#arguments: #types),*) -> #future
        where
            Self: 'future,
        {
            self.#boxed_name(#(#arguments),*)
        }
    };
    [body, boxed]
}

/// Returns the types of the arguments after `self`, and the lifetimes that `name` has chosen for their references.
fn argument_types(method: &ImplItemFn, name: impl Fn(usize) -> Lifetime) -> (Vec<Type>, Vec<Lifetime>) {
    let mut visitor = NameLifetimes { name, named: Vec::new() };
    let mut types = Vec::new();
    for argument in &method.sig.inputs {
        if let FnArg::Typed(argument) = argument {
            visitor.visit_type_mut(types.push_mut(Type::clone(&argument.ty)));
        }
    }
    (types, visitor.named)
}

struct NameLifetimes<F> {
    name: F,
    named: Vec<Lifetime>,
}

impl<F: Fn(usize) -> Lifetime> VisitMut for NameLifetimes<F> {
    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = (self.name)(self.named.len());
            self.named.push(lifetime.clone());
        }
    }
}

/// Outside the trait's block, `Self::Stream` must be written as `<Self as Trait>::Stream`.
struct QualifyAssociatedTypes<'a>(&'a Path);

impl VisitMut for QualifyAssociatedTypes<'_> {
    fn visit_type_path_mut(&mut self, path: &mut syn::TypePath) {
        let (implemented, segments) = (self.0, &path.path.segments);
        if segments.len() == 2 && segments[0].ident == "Self" {
            let associated = &segments[1];
            *path = parse_quote!(<Self as #implemented>::#associated);
        }
        visit_mut::visit_type_path_mut(self, path);
    }
}
