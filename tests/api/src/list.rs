//! The public API of a package as lines, each of which is something that a program may rely on.
//!
//! `public-api` writes the items. Added here is what its lines do not tell: which items are *closed*, so that
//! a program must name all their parts. These are structs and variants that can be written as literals,
//! exhaustive enums, and traits.

use std::collections::BTreeSet;
use std::path::Path;

use public_api::{Builder, PublicItem};
use rustdoc_types::{
    Attribute, Crate, FORMAT_VERSION, Id, Impl, Item, ItemEnum, Struct, StructKind, Variant, VariantKind,
};

/// Begins the lines of a closed item: `closed PATH`, and `closed PATH needs NAME` for each part.
pub const CLOSED: &str = "closed ";
pub const NEEDS: &str = " needs ";

/// How the paths of this project's items begin.
const OURS: &str = "openraft_";

/// Traits that the compiler implements by itself, and that no program on stable Rust can name.
const UNSTABLE: [&str; 2] = ["Freeze", "UnsafeUnpin"];

/// The list for a file of rustdoc's JSON.
pub fn list(json: &Path) -> Result<BTreeSet<String>, String> {
    let failed = |error: &dyn std::error::Error| format!("{}: {error}", json.display());
    let text = std::fs::read_to_string(json).map_err(|error| failed(&error))?;
    if !text.ends_with(&format!("\"format_version\":{FORMAT_VERSION}}}")) {
        return Err(format!(
            "{} is not in format {FORMAT_VERSION} of rustdoc's JSON: use the compiler that tests/api/Cargo.toml names, or \
             the versions of its dependencies that fit this one",
            json.display()
        ));
    }
    let package: Crate = serde_json::from_str(&text).map_err(|error| failed(&error))?;
    let api =
        Builder::from_rustdoc_json(json).omit_blanket_impls(true).build().map_err(|error| failed(&error))?;
    let items: Vec<&PublicItem> = api.items().collect();
    Ok(items.iter().flat_map(|item| lines(&package, &items, item)).collect())
}

fn lines(package: &Crate, all: &[&PublicItem], public: &PublicItem) -> Vec<String> {
    // public-api has its own version of rustdoc-types, so ids are converted by their numbers.
    let item = &package.index[&Id(public.id().0)];
    let text = public.to_string().replace("#[non_exhaustive] ", "");
    let parent = public.parent_id().map(|id| &package.index[&Id(id.0)]);
    let mut lines = match (&item.inner, parent) {
        (ItemEnum::Impl(block), _) => implementation(block, &text).into_iter().collect(),
        (_, Some(Item { id, inner: ItemEnum::Impl(block), .. })) => {
            let head = all.iter().find(|other| other.id().0 == id.0).expect("a parent is listed").to_string();
            member(block, &head, item, &text).into_iter().collect()
        }
        _ => declaration(package, item, &text),
    };
    // A function may become `const`.
    let plain = lines.iter().filter_map(|line| line.strip_prefix("pub const fn "));
    lines.extend(plain.map(|rest| format!("pub fn {rest}")).collect::<Vec<_>>());
    lines
}

/// The line of an `impl`, if it promises a trait.
fn implementation(block: &Impl, text: &str) -> Option<String> {
    let name = block.trait_.as_ref()?.path.rsplit("::").next()?;
    if block.is_negative || UNSTABLE.contains(&name) {
        return None;
    }
    // For `Send` and its like, the compiler derives the conditions from private fields.
    let text = if block.is_synthetic { text.split(" where ").next()? } else { text };
    Some(without_modules(text))
}

/// The line of an item in the `impl` that begins with `head`. Of a trait's items, only the types are chosen
/// there.
fn member(block: &Impl, head: &str, item: &Item, text: &str) -> Option<String> {
    let has_conditions = block.trait_.is_some() || !block.generics.params.is_empty();
    let line = if has_conditions { format!("{text} in {head}") } else { text.to_owned() };
    let is_chosen_here = block.trait_.is_none() || matches!(item.inner, ItemEnum::AssocType { .. });
    is_chosen_here.then(|| without_modules(&line))
}

/// The lines of an item that programs name by its path.
fn declaration(package: &Crate, item: &Item, text: &str) -> Vec<String> {
    let (kind, rest) = text.split_at(text.find(OURS).expect("an item has a path"));
    let path = path_at(rest);
    let mut rest = rest[path.len()..].to_owned();
    let mut lines = Vec::new();
    match &item.inner {
        ItemEnum::Use(used) => {
            let target = used.id.and_then(|id| package.paths.get(&id));
            rest += &format!(" = {}", target.map_or(used.source.clone(), |target| target.path.join("::")));
        }
        ItemEnum::Struct(Struct { kind: StructKind::Tuple(fields), .. })
            if fields.iter().all(Option::is_none) =>
        {
            rest.truncate(rest.rfind('(').expect("a tuple has brackets"));
        }
        ItemEnum::Trait(declared) if declared.is_dyn_compatible => lines.push(format!("dyn {path}")),
        ItemEnum::Struct(Struct { kind: StructKind::Unit, .. })
        | ItemEnum::Variant(Variant { kind: VariantKind::Plain, .. }) => lines.push(format!("unit {path}")),
        _ => {}
    }
    lines.push(format!("{kind}{path}{}", without_modules(&rest)));
    if let Some(parts) = needed_parts(package, item) {
        lines.push(format!("{CLOSED}{path}"));
        let names = parts.iter().filter_map(|id| package.index[id].name.as_ref());
        lines.extend(names.map(|name| format!("{CLOSED}{path}{NEEDS}{name}")));
    }
    lines
}

/// What a program must name to write, match or implement the item, if it is closed. The fields of a tuple are
/// in its own line.
fn needed_parts(package: &Crate, item: &Item) -> Option<Vec<Id>> {
    if item.attrs.contains(&Attribute::NonExhaustive) {
        return None;
    }
    match &item.inner {
        ItemEnum::Struct(Struct { kind: StructKind::Plain { fields, has_stripped_fields }, .. })
        | ItemEnum::Variant(Variant { kind: VariantKind::Struct { fields, has_stripped_fields }, .. }) => {
            (!has_stripped_fields).then(|| fields.clone())
        }
        ItemEnum::Struct(Struct { kind: StructKind::Tuple(fields), .. })
        | ItemEnum::Variant(Variant { kind: VariantKind::Tuple(fields), .. }) => {
            fields.iter().all(Option::is_some).then(Vec::new)
        }
        ItemEnum::Struct(_) | ItemEnum::Variant(_) => Some(Vec::new()),
        ItemEnum::Enum(declared) => (!declared.has_stripped_variants).then(|| declared.variants.clone()),
        ItemEnum::Trait(declared) => {
            Some(declared.items.iter().copied().filter(|id| !has_a_default(&package.index[id])).collect())
        }
        _ => None,
    }
}

fn has_a_default(item: &Item) -> bool {
    match &item.inner {
        ItemEnum::Function(function) => function.has_body,
        ItemEnum::AssocType { type_, .. } => type_.is_some(),
        ItemEnum::AssocConst { value, .. } => value.is_some(),
        _ => false,
    }
}

/// The path with which `text` begins.
fn path_at(text: &str) -> &str {
    let end = text.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':')).unwrap_or(text.len());
    text[..end].trim_end_matches(':')
}

/// Names this project's items by package and name only. Rustdoc names the module that defines an item of
/// another package, and that one may be private.
fn without_modules(text: &str) -> String {
    let (mut done, mut rest) = (String::new(), text);
    while let Some(at) = rest.find(OURS) {
        let path = path_at(&rest[at..]);
        let parts: Vec<&str> = path.split("::").collect();
        let name =
            parts.iter().position(|part| part.starts_with(char::is_uppercase)).unwrap_or(parts.len() - 1);
        done += &rest[..at];
        done += &[&parts[..1], &parts[name.max(1)..]].concat().join("::");
        rest = &rest[at + path.len()..];
    }
    done + rest
}
