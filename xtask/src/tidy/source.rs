//! Parses a source file into its declarations, imports, used paths and strings, excluding test code.

use proc_macro2::{Literal, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ExprLit, Item, Lit, Meta, MetaNameValue, UseTree, Visibility};

/// The segments of a path: `crate::units::ByteCount` is `["crate", "units", "ByteCount"]`.
pub type PathSegments = Vec<String>;

/// The parsed contents of a file module or inline module.
#[derive(Debug, Default)]
pub struct Module {
    /// Names of the items that the module defines, excluding submodules.
    pub items: BTreeSet<String>,
    pub inline: Vec<(String, Module)>,
    pub files: Vec<ModuleDeclaration>,
    /// Maps each imported or re-exported name to its paths. A name has several if a function and a module share it.
    pub imports: BTreeMap<String, Vec<PathSegments>>,
    /// Paths of the module's glob imports (`use path::*`).
    pub globs: Vec<PathSegments>,
    /// Paths that the module's code names, as written, and its private imports. Re-exports do not count as uses.
    pub uses: BTreeSet<PathSegments>,
    /// The module's string literals and clap help texts.
    pub texts: Vec<String>,
}

/// A `mod name;` declaration of a module in another file.
#[derive(Debug)]
pub struct ModuleDeclaration {
    pub name: String,
    /// Value of the module's `#[path = "…"]` attribute, if it has one.
    pub path: Option<String>,
}

/// Parses the text of a source file.
pub fn read(text: &str) -> syn::Result<Module> {
    let file = syn::parse_file(text)?;
    let mut module = Module::default();
    if !file.attrs.iter().any(is_test_only) {
        module.take(&file.items);
    }
    Ok(module)
}

impl Module {
    fn take(&mut self, items: &[Item]) {
        for item in items.iter().filter(|item| !attributes(item).iter().any(is_test_only)) {
            match item {
                Item::Mod(declared) => {
                    let name = declared.ident.to_string();
                    if let Some((_, items)) = &declared.content {
                        let mut inline = Self::default();
                        inline.take(items);
                        self.inline.push((name, inline));
                    } else {
                        let path = declared.attrs.iter().find_map(path_of_module);
                        self.files.push(ModuleDeclaration { name, path });
                    }
                }
                other => {
                    self.items.extend(defined(other));
                    self.visit_item(other);
                }
            }
        }
    }

    fn import(&mut self, tree: &UseTree, path: &PathSegments, is_handed_on: bool) {
        let below = |name: &syn::Ident| [path.as_slice(), &[name.to_string()]].concat();
        let (taken, name) = match tree {
            UseTree::Path(part) => return self.import(&part.tree, &below(&part.ident), is_handed_on),
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.import(tree, path, is_handed_on));
            }
            UseTree::Glob(_) => {
                self.globs.push(path.clone());
                if !is_handed_on {
                    self.uses.insert(path.clone());
                }
                return;
            }
            UseTree::Name(named) => (&named.ident, &named.ident),
            UseTree::Rename(renamed) => (&renamed.ident, &renamed.rename),
        };
        // `use path::{self}` imports `path` itself.
        let path = if taken == "self" { path.clone() } else { below(taken) };
        let name = if name == "self" { path.last().cloned().unwrap_or_default() } else { name.to_string() };
        if !is_handed_on {
            self.uses.insert(path.clone());
        }
        self.imports.entry(name).or_default().push(path);
    }

    /// Scans macro arguments. Their syntax is arbitrary, so every token sequence that looks like a path counts as one.
    fn scan(&mut self, tokens: TokenStream) {
        let mut path = PathSegments::new();
        let mut colons = 0;
        let mut is_member = false;
        for token in tokens {
            match &token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => {
                    colons += 1;
                    continue;
                }
                TokenTree::Ident(name) => {
                    if colons != 2 {
                        self.record_use(std::mem::take(&mut path));
                    }
                    // An identifier after `.` is a member, and one after `>::` is an associated item; neither starts a
                    // path.
                    if !is_member && (colons != 2 || !path.is_empty()) {
                        path.push(name.to_string());
                    }
                }
                _ => self.record_use(std::mem::take(&mut path)),
            }
            if let TokenTree::Literal(literal) = &token {
                self.record_string(literal);
            }
            colons = 0;
            is_member = matches!(&token, TokenTree::Punct(punct) if punct.as_char() == '.');
            if let TokenTree::Group(group) = token {
                self.scan(group.stream());
            }
        }
        self.record_use(path);
    }

    fn record_string(&mut self, literal: &Literal) {
        if let Lit::Str(text) = Lit::new(literal.clone()) {
            self.texts.push(text.value());
        }
    }

    fn record_use(&mut self, path: PathSegments) {
        if !path.is_empty() {
            self.uses.insert(path);
        }
    }
}

impl<'a> Visit<'a> for Module {
    fn visit_item(&mut self, item: &'a Item) {
        if !attributes(item).iter().any(is_test_only) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item(&mut self, item: &'a syn::ImplItem) {
        let attributes = match item {
            syn::ImplItem::Fn(item) => &item.attrs,
            syn::ImplItem::Const(item) => &item.attrs,
            _ => &Vec::new(),
        };
        if !attributes.iter().any(is_test_only) {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_field(&mut self, field: &'a syn::Field) {
        if !field.attrs.iter().any(is_test_only) {
            visit::visit_field(self, field);
        }
    }

    fn visit_item_use(&mut self, item: &'a syn::ItemUse) {
        // A path with a leading `::` names another crate.
        if item.leading_colon.is_none() {
            self.import(&item.tree, &PathSegments::new(), !matches!(item.vis, Visibility::Inherited));
        }
    }

    fn visit_path(&mut self, path: &'a syn::Path) {
        if path.leading_colon.is_none() {
            self.record_use(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        }
        visit::visit_path(self, path);
    }

    fn visit_pat_ident(&mut self, pattern: &'a syn::PatIdent) {
        // In a pattern, a capitalised name refers to a constant; any other name binds a new variable.
        let name = pattern.ident.to_string();
        if name.starts_with(|first: char| first.is_uppercase()) {
            self.record_use(vec![name]);
        }
        visit::visit_pat_ident(self, pattern);
    }

    fn visit_macro(&mut self, call: &'a syn::Macro) {
        self.visit_path(&call.path);
        self.scan(call.tokens.clone());
    }

    fn visit_lit_str(&mut self, text: &'a syn::LitStr) {
        self.texts.push(text.value());
    }

    fn visit_item_struct(&mut self, item: &'a syn::ItemStruct) {
        if derives_clap(&item.attrs) {
            self.texts.extend(
                item.attrs.iter().chain(item.fields.iter().flat_map(|field| &field.attrs)).filter_map(help),
            );
        }
        visit::visit_item_struct(self, item);
    }

    fn visit_item_enum(&mut self, item: &'a syn::ItemEnum) {
        if derives_clap(&item.attrs) {
            let fields =
                item.variants.iter().flat_map(|variant| &variant.fields).flat_map(|field| &field.attrs);
            let variants = item.variants.iter().flat_map(|variant| &variant.attrs);
            self.texts.extend(item.attrs.iter().chain(variants).chain(fields).filter_map(help));
        }
        visit::visit_item_enum(self, item);
    }

    fn visit_attribute(&mut self, attribute: &'a Attribute) {
        // The reason in `#[expect]` is written for programmers, so it is not a user-facing text.
        if attribute.path().is_ident("expect") {
            return;
        }
        if let Meta::List(list) = &attribute.meta {
            // Strings in `#[serde]` are stored names or paths of functions, not user-facing texts.
            if list.path.is_ident("serde") {
                for token in list.tokens.clone() {
                    let text = syn::parse2::<syn::LitStr>(token.into());
                    if let Ok(path) = text.and_then(|text| text.parse::<syn::Path>()) {
                        self.visit_path(&path);
                    }
                }
            } else {
                self.scan(list.tokens.clone());
            }
        }
    }
}

/// Returns whether the attribute restricts its item to test builds.
fn is_test_only(attribute: &Attribute) -> bool {
    attribute.path().is_ident("cfg") && attribute.parse_args().is_ok_and(|condition| needs_test(&condition))
}

fn needs_test(condition: &Meta) -> bool {
    let parts = || {
        let Meta::List(list) = condition else { return Vec::new() };
        let parse = syn::punctuated::Punctuated::<Meta, syn::Token![,]>::parse_terminated;
        list.parse_args_with(parse).map(|parts| parts.into_iter().collect()).unwrap_or_default()
    };
    let path = condition.path();
    path.is_ident("test")
        || path.is_ident("all") && parts().iter().any(needs_test)
        || path.is_ident("any") && !parts().is_empty() && parts().iter().all(needs_test)
}

fn path_of_module(attribute: &Attribute) -> Option<String> {
    value(attribute, "path")
}

/// Returns the text of a doc comment attribute.
fn help(attribute: &Attribute) -> Option<String> {
    value(attribute, "doc")
}

/// Returns the text of a `#[name = "text"]` attribute.
fn value(attribute: &Attribute, name: &str) -> Option<String> {
    match &attribute.meta {
        Meta::NameValue(MetaNameValue {
            path,
            value: Expr::Lit(ExprLit { lit: Lit::Str(text), .. }),
            ..
        }) if path.is_ident(name) => Some(text.value()),
        _ => None,
    }
}

/// Returns whether the type derives a clap trait, which makes its doc comments help texts.
fn derives_clap(attributes: &[Attribute]) -> bool {
    let derives = attributes.iter().filter(|attribute| attribute.path().is_ident("derive"));
    let mut words =
        derives.filter_map(|derive| derive.meta.require_list().ok()).flat_map(|list| list.tokens.clone());
    words.any(|word| {
        matches!(word, TokenTree::Ident(name) if ["Parser", "Args", "Subcommand", "ValueEnum"].iter().any(|it| name == it))
    })
}

fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Union(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

fn defined(item: &Item) -> Option<String> {
    let name = match item {
        Item::Const(item) => &item.ident,
        Item::Enum(item) => &item.ident,
        Item::Fn(item) => &item.sig.ident,
        Item::Macro(item) => item.ident.as_ref()?,
        Item::Static(item) => &item.ident,
        Item::Struct(item) => &item.ident,
        Item::Trait(item) => &item.ident,
        Item::Type(item) => &item.ident,
        Item::Union(item) => &item.ident,
        _ => return None,
    };
    Some(name.to_string())
}
