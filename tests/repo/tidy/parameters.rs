//! Parameters have names: no function has a tuple pattern in its signature.
//!
//! A tuple pattern hides arguments from the lint that counts them, and leaves callers with `(a, b)`
//! without names. Exempt are implementations of traits, whose types are given, and closures, which
//! get the items of iterators.

use syn::visit::{self, Visit};
use syn::{FnArg, ImplItemFn, ItemFn, ItemImpl, Pat, Signature, TraitItemFn};

use crate::breach::Breach;
use crate::source::Source;

/// The parameters with tuple patterns.
pub(crate) fn tuples(source: &Source) -> Vec<Breach> {
    let mut functions = Functions { path: &source.path, found: Vec::new() };
    functions.visit_file(&source.syntax);
    functions.found
}

struct Functions<'s> {
    path: &'s str,
    found: Vec<Breach>,
}

impl Functions<'_> {
    fn check(&mut self, signature: &Signature) {
        let is_tuple =
            |input: &FnArg| matches!(input, FnArg::Typed(typed) if takes_apart(&typed.pat));
        if signature.inputs.iter().any(is_tuple) {
            let line = signature.ident.span().start().line;
            let law = "each argument has a name: use a struct, or separate arguments";
            self.found.push(Breach::new(
                self.path,
                line,
                format!("a tuple in {}", signature.ident),
                law,
            ));
        }
    }
}

fn takes_apart(pattern: &Pat) -> bool {
    match pattern {
        Pat::Tuple(_) => true,
        Pat::Reference(reference) => takes_apart(&reference.pat),
        _ => false,
    }
}

impl<'ast> Visit<'ast> for Functions<'_> {
    fn visit_item_fn(&mut self, function: &'ast ItemFn) {
        self.check(&function.sig);
        visit::visit_item_fn(self, function);
    }

    fn visit_item_impl(&mut self, block: &'ast ItemImpl) {
        if block.trait_.is_none() {
            visit::visit_item_impl(self, block);
            return;
        }
        // Only functions within their bodies are checked.
        for item in &block.items {
            if let syn::ImplItem::Fn(function) = item {
                visit::visit_block(self, &function.block);
            }
        }
    }

    fn visit_impl_item_fn(&mut self, function: &'ast ImplItemFn) {
        self.check(&function.sig);
        visit::visit_impl_item_fn(self, function);
    }

    fn visit_trait_item_fn(&mut self, function: &'ast TraitItemFn) {
        self.check(&function.sig);
        visit::visit_trait_item_fn(self, function);
    }
}

#[cfg(test)]
mod tests {
    use super::tuples;
    use crate::source::Source;

    #[test]
    fn rejects_tuple_patterns() {
        let rows = [
            ("fn f((a, b): (u8, u8)) {}", true),
            ("fn f(c: u8, &(a, b): &(u8, u8)) {}", true),
            ("struct S; impl S { fn f(&self, (a, b): (u8, u8)) {} }", true),
            ("trait T { fn f(&self, (a, b): (u8, u8)) {} }", true),
            ("impl T for S { fn f(&self) { fn g((a, b): (u8, u8)) {} } }", true),
            ("impl T for S { fn f(&self, (a, b): (u8, u8)) {} }", false),
            ("fn f(pair: (u8, u8)) {}", false),
            ("fn f() { let _ = |(a, b): (u8, u8)| a + b; }", false),
            ("fn f(Pair { a, b }: Pair) {}", false),
        ];
        for (text, is_refused) in rows {
            let found = tuples(&Source::new("a.rs", text));
            assert_eq!(!found.is_empty(), is_refused, "{text}");
        }
    }
}
