//! Reads the structs and enums of `config/src` with their doc comments and serde attributes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use syn::meta::ParseNestedMeta;
use syn::{Attribute, Expr, GenericArgument, Item, Lit, LitStr, Meta, PathArguments, Token, Type};

/// A doc comment.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Doc {
    pub(crate) paragraphs: Vec<String>,
    pub(crate) range: Option<String>,
    pub(crate) default: Option<String>,
    /// A TOML value.
    pub(crate) example: Option<String>,
}

/// A type by its last name, with its arguments: `Vec<Host>`.
#[derive(Debug, Clone)]
pub(super) struct TypeName {
    pub(super) name: String,
    pub(super) arguments: Vec<Self>,
}

/// A field of a struct, or a variant of an enum.
pub(super) struct Member {
    /// As it is written in TOML.
    pub(super) name: String,
    pub(super) doc: Doc,
    /// `None` for a variant.
    pub(super) type_name: Option<TypeName>,
    /// A field may be omitted; a variant is the default.
    pub(super) has_default: bool,
}

/// A struct or an enum.
pub(super) struct Definition {
    pub(super) name: String,
    /// Its module, such as `edge/disk`.
    pub(super) module: String,
    pub(super) doc: Doc,
    pub(super) is_enum: bool,
    pub(super) members: Vec<Member>,
    /// The struct that serde reads in its place.
    pub(super) from: Option<String>,
}

pub(super) struct Source(Vec<Definition>);

impl Source {
    pub(super) fn read() -> Self {
        let mut source = Self(Vec::new());
        source.read_folder(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "");
        source
    }

    /// The type `name` that is nearest to `module`: several modules have a `Limits`.
    pub(super) fn find(&self, name: &str, module: &str) -> &Definition {
        let shared_steps = |other: &&Definition| {
            other.module.split('/').zip(module.split('/')).take_while(|(a, b)| a == b).count()
        };
        let named = self.0.iter().filter(|definition| definition.name == name);
        named.max_by_key(shared_steps).unwrap_or_else(|| panic!("add {name} to SCALARS in keys.rs"))
    }

    fn read_folder(&mut self, folder: &Path, prefix: &str) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let module = format!("{prefix}{}", path.file_stem().unwrap().display());
            if path.is_dir() {
                self.read_folder(&path, &format!("{module}/"));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let file = syn::parse_file(&fs::read_to_string(&path).unwrap()).unwrap();
                self.0.extend(file.items.iter().filter_map(|item| read_item(item, &module)));
            }
        }
    }
}

fn read_item(item: &Item, module: &str) -> Option<Definition> {
    let (name, attributes, members) = match item {
        Item::Struct(item) => {
            let has_defaults = read_serde(&item.attrs).contains_key("default");
            let fields = item.fields.iter().filter_map(|field| read_field(field, has_defaults));
            (&item.ident, &item.attrs, fields.collect())
        }
        Item::Enum(item) => {
            (&item.ident, &item.attrs, item.variants.iter().map(read_variant).collect())
        }
        _ => return None,
    };
    Some(Definition {
        name: name.to_string(),
        module: module.to_owned(),
        doc: read_doc(attributes),
        is_enum: matches!(item, Item::Enum(_)),
        members,
        from: read_serde(attributes).remove("from"),
    })
}

fn read_field(field: &syn::Field, has_defaults: bool) -> Option<Member> {
    let serde = read_serde(&field.attrs);
    Some(Member {
        name: field.ident.as_ref()?.to_string(),
        doc: read_doc(&field.attrs),
        type_name: read_type(&field.ty),
        has_default: has_defaults || serde.contains_key("default"),
    })
}

fn read_variant(variant: &syn::Variant) -> Member {
    let mut snake_case = String::new();
    for letter in variant.ident.to_string().chars() {
        snake_case.extend((letter.is_uppercase() && !snake_case.is_empty()).then_some('_'));
        snake_case.push(letter.to_ascii_lowercase());
    }
    Member {
        name: read_serde(&variant.attrs).remove("rename").unwrap_or(snake_case),
        doc: read_doc(&variant.attrs),
        type_name: None,
        has_default: variant.attrs.iter().any(|attribute| attribute.path().is_ident("default")),
    }
}

fn read_type(written: &Type) -> Option<TypeName> {
    let Type::Path(path) = written else { return None };
    let last = path.path.segments.last()?;
    let mut arguments = Vec::new();
    if let PathArguments::AngleBracketed(list) = &last.arguments {
        for argument in &list.args {
            if let GenericArgument::Type(argument) = argument {
                arguments.extend(read_type(argument));
            }
        }
    }
    Some(TypeName { name: last.ident.to_string(), arguments })
}

/// The entries of all `#[serde(...)]`. A flag has an empty value.
fn read_serde(attributes: &[Attribute]) -> BTreeMap<String, String> {
    let mut entries = BTreeMap::new();
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("serde")) {
        attribute.parse_nested_meta(|meta| read_entry(&meta, &mut entries)).unwrap();
    }
    entries
}

fn read_entry(
    meta: &ParseNestedMeta<'_>,
    entries: &mut BTreeMap<String, String>,
) -> syn::Result<()> {
    if meta.input.peek(syn::token::Paren) {
        return meta.parse_nested_meta(|inner| read_entry(&inner, entries));
    }
    let has_value = meta.input.peek(Token![=]);
    let value = if has_value { meta.value()?.parse::<LitStr>()?.value() } else { String::new() };
    entries.insert(meta.path.require_ident()?.to_string(), value);
    Ok(())
}

fn read_doc(attributes: &[Attribute]) -> Doc {
    let mut doc = Doc::default();
    let mut prose = String::new();
    for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("doc")) {
        let Meta::NameValue(pair) = &attribute.meta else { continue };
        let Expr::Lit(literal) = &pair.value else { continue };
        let Lit::Str(line) = &literal.lit else { continue };
        let line = line.value();
        match line.trim().split_once(": ") {
            Some(("Range", range)) => doc.range = Some(range.trim_end_matches('.').to_owned()),
            Some(("Default", text)) => doc.default = Some(text.trim_end_matches('.').to_owned()),
            Some(("Example", value)) => doc.example = Some(value.trim_matches('`').to_owned()),
            _ => {
                // Its text would end up in front of the line that it continues.
                let is_cut = doc.default.is_some() && line.trim().starts_with(char::is_lowercase);
                assert!(!is_cut, "`Default:` must fit on one line: {line}");
                prose += &format!("{}\n", line.trim());
            }
        }
    }
    doc.paragraphs = prose.trim().split("\n\n").map(|text| text.replace('\n', " ")).collect();
    doc
}
