//! Deserializes a type from TOML and reports all errors, not just the first.
//!
//! Serde stops at the first error. So the error is recorded, the value is skipped or replaced, and
//! decoding restarts until it succeeds. Optional keys are skipped. Required keys get a placeholder
//! of the same type, and so do array elements, because later elements must keep their index. Rules
//! that depend on such a value are not checked afterwards.
//!
//! In a file that a person has written, a single value stands for a list of one, and a whole number
//! and its text stand for each other. The JSON of a site is read strictly: it is stored as written,
//! and earlier releases must be able to read it.
//!
//! # Invariants
//! - Ends after a bounded number of rounds for any input.
//! - A placeholder never leaves this crate without a violation.

mod unknown_key;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, Expected, IntoDeserializer,
    MapAccess, SeqAccess, Unexpected, VariantAccess, Visitor,
};
use serde::{Deserializer, forward_to_deserialize_any};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::decode::unknown_key::describe_unknown_key;
use crate::decode_error::DecodeError;
use crate::document::Document;
use crate::key::Key;
use crate::violation::{KeyPath, Violation};

/// Max decoding attempts. Each one records an error or tries another placeholder.
const MAX_ROUNDS: usize = 1_000;

/// The result of decoding.
pub(crate) struct Decoded<T> {
    /// The value, with placeholders for invalid parts; `None` if decoding failed.
    pub(crate) value: Option<T>,
    pub(crate) errors: Vec<Violation>,
    /// Keys that were skipped or replaced.
    repaired: BTreeSet<Key>,
}

impl<T> Decoded<T> {
    /// Adds the violations from the value's own checks, except those that involve a placeholder.
    pub(crate) fn add_violations(&mut self, violations: Vec<Violation>) {
        for violation in violations {
            let is_repaired = |key: &Key| self.repaired.iter().any(|other| key.overlaps(other));
            if !is_repaired(&violation.at) && !violation.related.iter().any(is_repaired) {
                self.errors.push(violation);
            }
        }
    }
}

/// Decodes a `T`; stops after `max` violations.
pub(crate) fn decode<T: DeserializeOwned>(
    file: &str,
    document: &Document<'_>,
    max: usize,
) -> Decoded<T> {
    let mut errors = Vec::new();
    let mut repairs = Repairs::new();
    let mut unknown = BTreeMap::new();
    let mut value = None;
    for _ in 0..MAX_ROUNDS {
        let is_lenient = document.is_handwritten();
        let context = Context { repairs: &repairs, unknown: RefCell::default(), max, is_lenient };
        let root =
            Node { value: Source::Root(document.root()), at: Key::default(), context: &context };
        let outcome = T::deserialize(root);
        unknown.append(&mut context.unknown.into_inner());
        match outcome {
            Ok(decoded) => {
                value = Some(decoded);
                break;
            }
            Err(error) => match plan_repair(&mut repairs, error) {
                RepairOutcome::NewError(key, Some(rule)) => {
                    errors.push(KeyPath::new(file, &key).error(rule))
                }
                RepairOutcome::NewError(key, None) => {
                    errors.push(KeyPath::new(file, &key).key_error("is required".to_owned()));
                }
                RepairOutcome::FollowUp => {}
                RepairOutcome::Failed => break,
            },
        }
        if errors.len() >= max {
            break;
        }
    }
    let unknown = unknown.into_iter().take(max.saturating_sub(errors.len()));
    for (key, known) in unknown {
        errors.push(KeyPath::new(file, &key).key_error(describe_unknown_key(&key, known)));
    }
    Decoded { value, errors, repaired: repairs.into_keys().collect() }
}

/// How each invalid or missing key is handled in the next round.
type Repairs = BTreeMap<Key, Repair>;

#[derive(Clone, Copy)]
enum Repair {
    /// Treated as absent.
    Skip,
    /// Replaced by the placeholder with this index.
    Placeholder(usize),
}

enum RepairOutcome {
    /// A new error: its key and message. `None`: the key is missing.
    NewError(Key, Option<String>),
    /// A consequence of an earlier error.
    FollowUp,
    /// The error cannot be worked around.
    Failed,
}

/// Decides how the next round handles `error`.
fn plan_repair(repairs: &mut Repairs, error: DecodeError) -> RepairOutcome {
    let (key, rule) = error.into_parts();
    let next = match (repairs.get(&key), &rule) {
        (Some(Repair::Placeholder(candidate)), _) => Repair::Placeholder(candidate + 1),
        (_, None) => Repair::Placeholder(0), // missing, possibly because it was skipped
        (None, Some(_)) if key.is_element() => Repair::Placeholder(0),
        (None, Some(_)) => Repair::Skip,
        (Some(Repair::Skip), Some(_)) => return RepairOutcome::Failed, // skipped values are not read
    };
    if matches!(next, Repair::Placeholder(candidate) if candidate >= PLACEHOLDERS.len()) {
        return RepairOutcome::Failed;
    }
    let is_follow_up = repairs.keys().any(|repaired| key.is_within(repaired));
    repairs.insert(key.clone(), next);
    if is_follow_up {
        return RepairOutcome::FollowUp;
    }
    RepairOutcome::NewError(key, rule)
}

/// Placeholder values, tried in this order until the type accepts one.
const PLACEHOLDERS: [Placeholder; 9] = [
    Placeholder::Text("a"),
    Placeholder::Text("127.0.0.1:1"),
    Placeholder::Text("1s"),
    Placeholder::Text("1MiB"),
    Placeholder::Text("*"),
    Placeholder::Number(1),
    Placeholder::Bool(false),
    Placeholder::Array,
    Placeholder::Table,
];

#[derive(Clone, Copy)]
enum Placeholder {
    Text(&'static str),
    Number(i64),
    Bool(bool),
    Array,
    Table,
}

/// Data shared within one round.
struct Context<'d> {
    repairs: &'d Repairs,
    /// The skipped keys, at most `max`.
    unknown: RefCell<BTreeMap<Key, &'static [&'static str]>>,
    max: usize,
    /// Whether the short forms of handwritten files are accepted.
    is_lenient: bool,
}

impl Context<'_> {
    /// The repairs for keys of the table at `at`, by name.
    fn repairs_within(&self, at: &Key) -> BTreeMap<&str, Repair> {
        let repairs = self.repairs.iter();
        repairs.filter_map(|(key, repair)| Some((key.name_within(at)?, *repair))).collect()
    }

    fn placeholder(&self, key: &Key) -> Option<Placeholder> {
        match self.repairs.get(key) {
            Some(Repair::Placeholder(candidate)) => PLACEHOLDERS.get(*candidate).copied(),
            Some(Repair::Skip) | None => None,
        }
    }

    fn skip_key(&self, key: Key, known: &'static [&'static str]) {
        let mut unknown = self.unknown.borrow_mut();
        if unknown.len() < self.max {
            unknown.insert(key, known);
        }
    }
}

/// The deserializer for one TOML value.
struct Node<'d, 't> {
    value: Source<'d, 't>,
    at: Key,
    context: &'d Context<'d>,
}

#[derive(Clone, Copy)]
enum Source<'d, 't> {
    Root(&'d DeTable<'t>),
    Value(&'d DeValue<'t>),
    Placeholder(Placeholder),
}

impl<'d, 't> Node<'d, 't> {
    /// The entries of a table, with placeholders for the `fields` that need one.
    fn entries(
        &self,
        table: Option<&'d DeTable<'t>>,
        fields: Option<&'static [&'static str]>,
    ) -> Entries<'d, 't> {
        let repairs = self.context.repairs_within(&self.at);
        let mut remaining: Vec<(&'d str, Source<'d, 't>)> = Vec::new();
        for (name, value) in table.into_iter().flatten() {
            let name: &'d str = name.get_ref();
            match fields {
                _ if repairs.contains_key(name) => {}
                Some(known) if !known.contains(&name) => {
                    self.context.skip_key(self.at.name(name), known);
                }
                _ => remaining.push((name, Source::Value(value.get_ref()))),
            }
        }
        for name in fields.unwrap_or_default() {
            if let Some(Repair::Placeholder(candidate)) = repairs.get(name) {
                let value = PLACEHOLDERS.get(*candidate).copied().unwrap_or(Placeholder::Table);
                remaining.push((name, Source::Placeholder(value)));
            }
        }
        remaining.reverse(); // entries are popped from the end
        Entries { remaining, value: None, at: self.at.clone(), context: self.context }
    }

    fn visit_elements<'v, V: Visitor<'v>>(
        self,
        values: Vec<&'d DeValue<'t>>,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let count = values.len();
        let mut elements = Elements { remaining: values.into_iter().enumerate(), node: self };
        let value = visitor.visit_seq(&mut elements)?;
        match elements.remaining.len() {
            0 => Ok(value),
            remaining => Err(DecodeError::custom(format!(
                "must have at most {} elements",
                count - remaining
            ))),
        }
    }

    /// The value, if it may be a short form.
    fn lenient_value(&self) -> Option<&'d DeValue<'t>> {
        match self.value {
            Source::Value(value) if self.context.is_lenient => Some(value),
            Source::Root(_) | Source::Value(_) | Source::Placeholder(_) => None,
        }
    }

    /// The elements of an array, or a single value as the only one.
    fn list_elements(&self, expected: &dyn Expected) -> Result<Vec<&'d DeValue<'t>>, DecodeError> {
        match (self.value, self.lenient_value()) {
            (Source::Value(DeValue::Array(array)), _) => {
                Ok(array.iter().map(Spanned::get_ref).collect())
            }
            (Source::Placeholder(Placeholder::Array), _) => Ok(Vec::new()),
            (_, Some(value @ (DeValue::String(_) | DeValue::Integer(_)))) => Ok(vec![value]),
            // Includes and the defaults of a site file look into top-level arrays before decoding.
            (_, Some(DeValue::Table(_))) if self.at.steps().len() == 1 => {
                Err(DecodeError::custom(format!(
                    "must be an array, not a table; tables need double brackets: [[{}]]",
                    self.at
                )))
            }
            (_, Some(value @ DeValue::Table(table))) if !table.is_empty() => Ok(vec![value]),
            _ => Err(self.reject_type(expected)),
        }
    }

    /// Builds the type error for this value. Does not call the visitor, which would compile every
    /// visitor for every kind of value.
    fn reject_type(&self, expected: &dyn Expected) -> DecodeError {
        let kind = match self.value {
            Source::Root(_)
            | Source::Value(DeValue::Table(_))
            | Source::Placeholder(Placeholder::Table) => Unexpected::Map,
            Source::Value(DeValue::Array(_)) | Source::Placeholder(Placeholder::Array) => {
                Unexpected::Seq
            }
            Source::Value(DeValue::String(_)) | Source::Placeholder(Placeholder::Text(_)) => {
                Unexpected::Str("")
            }
            Source::Value(DeValue::Boolean(_)) | Source::Placeholder(Placeholder::Bool(_)) => {
                Unexpected::Bool(false)
            }
            Source::Value(DeValue::Integer(_)) | Source::Placeholder(Placeholder::Number(_)) => {
                Unexpected::Signed(0)
            }
            Source::Value(DeValue::Float(_)) => Unexpected::Float(0.0),
            Source::Value(DeValue::Datetime(_)) => Unexpected::Other("a date or time"),
        };
        DecodeError::invalid_type(kind, expected)
    }
}

impl<'de> Deserializer<'de> for Node<'_, '_> {
    type Error = DecodeError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.value {
            Source::Root(table) | Source::Value(DeValue::Table(table)) => {
                visitor.visit_map(self.entries(Some(table), None))
            }
            Source::Value(DeValue::Array(_)) | Source::Placeholder(Placeholder::Array) => {
                self.deserialize_seq(visitor)
            }
            Source::Value(DeValue::String(text)) => visitor.visit_str(text),
            Source::Value(DeValue::Boolean(value)) => visitor.visit_bool(*value),
            Source::Value(DeValue::Integer(digits)) => {
                match i64::from_str_radix(digits.as_str(), digits.radix()) {
                    Ok(value) => visitor.visit_i64(value),
                    Err(error) => {
                        Err(DecodeError::custom(format!("is not a whole number: {error}")))
                    }
                }
            }
            Source::Value(DeValue::Float(digits)) => match digits.as_str().parse() {
                Ok(value) => visitor.visit_f64(value),
                Err(error) => Err(DecodeError::custom(format!("is not a number: {error}"))),
            },
            Source::Value(DeValue::Datetime(_)) => Err(self.reject_type(&visitor)),
            Source::Placeholder(Placeholder::Text(text)) => visitor.visit_str(text),
            Source::Placeholder(Placeholder::Number(value)) => visitor.visit_i64(value),
            Source::Placeholder(Placeholder::Bool(value)) => visitor.visit_bool(value),
            Source::Placeholder(Placeholder::Table) => visitor.visit_map(self.entries(None, None)),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        let table = match self.value {
            Source::Root(table) | Source::Value(DeValue::Table(table)) => Some(table),
            Source::Placeholder(Placeholder::Table) => None,
            // Serde would accept an array, but users cannot know the order of the fields.
            Source::Value(_) | Source::Placeholder(_) => return Err(self.reject_type(&visitor)),
        };
        visitor.visit_map(self.entries(table, Some(fields)))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        let values = self.list_elements(&visitor)?;
        self.visit_elements(values, visitor)
    }

    /// Only free text comes here. Durations and sizes use `deserialize_str`, and need their unit.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.lenient_value() {
            Some(DeValue::Integer(digits)) if digits.radix() == 10 => {
                visitor.visit_str(digits.as_str())
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        match self.lenient_value().and_then(|value| value.as_str()?.parse().ok()) {
            Some(number) => visitor.visit_i64(number),
            None => self.deserialize_any(visitor),
        }
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u16<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, DecodeError> {
        visitor.visit_some(self) // TOML has no null, so there is a value
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, DecodeError> {
        match self.value {
            Source::Value(DeValue::String(name)) => visitor.visit_enum(VariantName(name)),
            Source::Placeholder(_) => {
                visitor.visit_enum(VariantName(variants.first().unwrap_or(&"")))
            }
            Source::Root(_) | Source::Value(_) => Err(self.reject_type(&visitor)),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u128 f32 f64 char str bytes byte_buf unit unit_struct
        tuple tuple_struct map identifier ignored_any
    }
}

/// The entries of a table.
struct Entries<'d, 't> {
    remaining: Vec<(&'d str, Source<'d, 't>)>,
    value: Option<Node<'d, 't>>,
    at: Key,
    context: &'d Context<'d>,
}

impl<'de> MapAccess<'de> for Entries<'_, '_> {
    type Error = DecodeError;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, DecodeError> {
        let Some((name, value)) = self.remaining.pop() else { return Ok(None) };
        let at = self.at.name(name);
        let name: StrDeserializer<'_, DecodeError> = name.into_deserializer();
        let key = seed.deserialize(name).map_err(|error| error.with_key(&at))?;
        self.value = Some(Node { value, at, context: self.context });
        Ok(Some(key))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, DecodeError> {
        let node =
            self.value.take().ok_or_else(|| DecodeError::custom("has a value without a key"))?;
        let at = node.at.clone();
        seed.deserialize(node).map_err(|error| error.with_key(&at))
    }
}

/// The elements of an array.
struct Elements<'d, 't> {
    remaining: std::iter::Enumerate<std::vec::IntoIter<&'d DeValue<'t>>>,
    node: Node<'d, 't>,
}

impl<'de> SeqAccess<'de> for &mut Elements<'_, '_> {
    type Error = DecodeError;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, DecodeError> {
        let Some((index, value)) = self.remaining.next() else { return Ok(None) };
        let at = self.node.at.index(index);
        let value = match self.node.context.placeholder(&at) {
            Some(placeholder) => Source::Placeholder(placeholder),
            None => Source::Value(value),
        };
        let node = Node { value, at: at.clone(), context: self.node.context };
        seed.deserialize(node).map(Some).map_err(|error| error.with_key(&at))
    }
}

/// A string that names a variant.
struct VariantName<'w>(&'w str);

impl<'de> EnumAccess<'de> for VariantName<'_> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(
        self,
        seed: V,
    ) -> Result<(V::Value, Self), DecodeError> {
        let name: StrDeserializer<'_, DecodeError> = self.0.into_deserializer();
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for VariantName<'_> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, _: T) -> Result<T::Value, DecodeError> {
        Err(DecodeError::custom("must be a table"))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, DecodeError> {
        Err(DecodeError::custom("must be a table"))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, DecodeError> {
        Err(DecodeError::custom("must be a table"))
    }
}
