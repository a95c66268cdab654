//! Reads a type from TOML, and reports all errors at once.
//!
//! Serde stops at the first error. So the error is recorded, the value skipped or replaced, and
//! reading starts again until it succeeds. Optional keys are skipped; required ones, and elements
//! of arrays, whose successors must keep their index, get a substitute of the same kind. Rules that
//! depend on such a value are not checked later.
//!
//! # Invariants
//! - Ends after a limited number of rounds for any input.
//! - A substitute never leaves this package without a violation.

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

use crate::document::Document;
use crate::fault::{Fault, nearest};
use crate::key::{Key, Step};
use crate::old_names::RENAMED;
use crate::violation::{KeyPath, Violation};

/// Limit of rounds. Each records an error or tries another substitute.
const ROUNDS: usize = 1_000;

/// The result of reading.
pub(crate) struct Decoded<T> {
    /// The value, with substitutes for invalid parts; `None` if reading failed.
    pub(crate) value: Option<T>,
    /// The errors.
    pub(crate) found: Vec<Violation>,
    /// Keys that were skipped or replaced.
    aside: BTreeSet<Key>,
}

impl<T> Decoded<T> {
    /// Adds the violations of the value's own checks, with keys as `document` spells them. Drops
    /// those that involve a substitute.
    pub(crate) fn add_checked(&mut self, document: &Document<'_>, broken: Vec<Violation>) {
        for mut violation in broken {
            violation.at = document.respell(&violation.at);
            violation.key = violation.at.to_string();
            let others = violation.with.iter().map(|key| document.respell(key));
            let mut keys = others.chain([violation.at.clone()]);
            if !keys.any(|key| self.aside.iter().any(|aside| key.touches(aside))) {
                self.found.push(violation);
            }
        }
    }
}

/// Reads a `T`; stops after `max` violations.
pub(crate) fn decode<T: DeserializeOwned>(
    file: &str,
    document: &Document<'_>,
    max: usize,
) -> Decoded<T> {
    let mut found = Vec::new();
    let mut repairs = Repairs::new();
    let mut unknown = BTreeMap::new();
    let mut value = None;
    for _ in 0..ROUNDS {
        let notes = Notes { repairs: &repairs, unknown: RefCell::default(), max };
        let root = Node { value: Source::Root(document.root()), at: Key::default(), notes: &notes };
        let outcome = T::deserialize(root);
        unknown.append(&mut notes.unknown.into_inner());
        match outcome {
            Ok(read) => {
                value = Some(read);
                break;
            }
            Err(fault) => match repair(&mut repairs, document, fault) {
                Repaired::First(key, Some(rule)) => found.push(KeyPath::at(file, &key).lacks(rule)),
                Repaired::First(key, None) => {
                    found.push(KeyPath::at(file, &key).misfit("is required".to_owned()));
                }
                Repaired::Again => {}
                Repaired::Not => break,
            },
        }
        if found.len() >= max {
            break;
        }
    }
    let unknown = unknown.into_iter().take(max.saturating_sub(found.len()));
    found.extend(unknown.map(|(key, why)| match why {
        Unwanted::Unknown(known) => KeyPath::at(file, &key).misfit(unknown_key(&key, known)),
        Unwanted::OldNameOf(new) => KeyPath::at(file, &key).repeats(new),
    }));
    Decoded { value, found, aside: repairs.into_keys().collect() }
}

/// The message for an unknown key.
fn unknown_key(key: &Key, known: &[&str]) -> String {
    let name = match key.steps().last() {
        Some(Step::Name(name)) => name.as_str(),
        Some(Step::Index(_)) | None => "",
    };
    if let Some(similar) = nearest(name, known) {
        let similar = find_new_name(similar, known).unwrap_or(similar);
        return format!("unknown key; did you mean `{similar}`?");
    }
    let current = known.iter().copied().filter(|name| find_new_name(name, known).is_none());
    format!("unknown key; expected one of {}", current.collect::<Vec<_>>().join(", "))
}

/// The new name of `name`, if that is an alias among the `known` keys of a table.
fn find_new_name(name: &str, known: &[&str]) -> Option<&'static str> {
    RENAMED.iter().find(|key| key.old == name && known.contains(&key.new)).map(|key| key.new)
}

/// Why a key is left out before serde sees it.
enum Unwanted {
    /// The table has only these keys.
    Unknown(&'static [&'static str]),
    /// The table also has the same key under this new name.
    OldNameOf(&'static str),
}

/// How invalid or missing keys are handled.
type Repairs = BTreeMap<Key, Repair>;

#[derive(Clone, Copy)]
enum Repair {
    /// Treated as absent.
    Skip,
    /// Replaced by the substitute with this index.
    StandIn(usize),
}

enum Repaired {
    /// A new error. Without a rule, the key is missing.
    First(Key, Option<String>),
    /// A consequence of an earlier error.
    Again,
    /// It cannot be repaired.
    Not,
}

/// Decides how the next round handles `fault`.
fn repair(repairs: &mut Repairs, document: &Document<'_>, fault: Fault) -> Repaired {
    let (key, rule) = fault.into_parts();
    let key = document.respell(&key); // serde reports a missing key by its new name
    let next = match (repairs.get(&key), &rule) {
        (Some(Repair::StandIn(candidate)), _) => Repair::StandIn(candidate + 1),
        (_, None) => Repair::StandIn(0), // missing, possibly because it was skipped
        (None, Some(_)) if key.is_element() => Repair::StandIn(0),
        (None, Some(_)) => Repair::Skip,
        (Some(Repair::Skip), Some(_)) => return Repaired::Not, // skipped values are not read
    };
    if matches!(next, Repair::StandIn(candidate) if candidate >= STAND_INS.len()) {
        return Repaired::Not;
    }
    let known = repairs.keys().any(|aside| key.is_within(aside));
    repairs.insert(key.clone(), next);
    if known {
        return Repaired::Again;
    }
    Repaired::First(key, rule)
}

/// Substitutes, tried in this order until the type accepts one.
const STAND_INS: [StandIn; 9] = [
    StandIn::Text("a"),
    StandIn::Text("127.0.0.1:1"),
    StandIn::Text("1s"),
    StandIn::Text("1MiB"),
    StandIn::Text("*"),
    StandIn::Number(1),
    StandIn::Bool(false),
    StandIn::Array,
    StandIn::Table,
];

#[derive(Clone, Copy)]
enum StandIn {
    Text(&'static str),
    Number(i64),
    Bool(bool),
    Array,
    Table,
}

/// Data shared within one round.
struct Notes<'d> {
    repairs: &'d Repairs,
    /// At most `max` keys that were left out.
    unknown: RefCell<BTreeMap<Key, Unwanted>>,
    max: usize,
}

impl Notes<'_> {
    /// The repairs for keys of the table at `at`, by name.
    fn repairs_within(&self, at: &Key) -> BTreeMap<&str, Repair> {
        let repairs = self.repairs.iter();
        repairs.filter_map(|(key, repair)| Some((key.name_within(at)?, *repair))).collect()
    }

    fn stand_in(&self, key: &Key) -> Option<StandIn> {
        match self.repairs.get(key) {
            Some(Repair::StandIn(candidate)) => STAND_INS.get(*candidate).copied(),
            Some(Repair::Skip) | None => None,
        }
    }

    fn refuse(&self, key: Key, why: Unwanted) {
        let mut unknown = self.unknown.borrow_mut();
        if unknown.len() < self.max {
            unknown.insert(key, why);
        }
    }
}

/// A value that is being read into a type.
struct Node<'d, 't> {
    value: Source<'d, 't>,
    at: Key,
    notes: &'d Notes<'d>,
}

#[derive(Clone, Copy)]
enum Source<'d, 't> {
    Root(&'d DeTable<'t>),
    Written(&'d DeValue<'t>),
    StandIn(StandIn),
}

impl<'d, 't> Node<'d, 't> {
    /// The entries of a table, with substitutes for those of `fields` that need one.
    fn entries(
        &self,
        table: Option<&'d DeTable<'t>>,
        fields: Option<&'static [&'static str]>,
    ) -> Entries<'d, 't> {
        let repairs = self.notes.repairs_within(&self.at);
        let mut left: Vec<(&'d str, Source<'d, 't>)> = Vec::new();
        for (name, value) in table.into_iter().flatten() {
            let name: &'d str = name.get_ref();
            let new_name = fields.and_then(|known| find_new_name(name, known));
            let repeated =
                new_name.filter(|new| table.is_some_and(|table| table.contains_key(*new)));
            match (fields, repeated) {
                _ if repairs.contains_key(name) => {}
                (Some(known), _) if !known.contains(&name) => {
                    self.notes.refuse(self.at.name(name), Unwanted::Unknown(known));
                }
                (_, Some(new)) => self.notes.refuse(self.at.name(name), Unwanted::OldNameOf(new)),
                _ => left.push((name, Source::Written(value.get_ref()))),
            }
        }
        for name in fields.unwrap_or_default() {
            if let Some(Repair::StandIn(candidate)) = repairs.get(name) {
                let value = STAND_INS.get(*candidate).copied().unwrap_or(StandIn::Table);
                left.push((name, Source::StandIn(value)));
            }
        }
        left.reverse(); // taken from the end
        Entries { left, value: None, at: self.at.clone(), notes: self.notes }
    }

    fn elements<'v, V: Visitor<'v>>(
        self,
        written: &'d [Spanned<DeValue<'t>>],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        let count = written.len();
        let mut elements = Elements { left: written.iter().enumerate(), node: self };
        let value = visitor.visit_seq(&mut elements)?;
        match elements.left.len() {
            0 => Ok(value),
            left => Err(Fault::custom(format!("must have at most {} elements", count - left))),
        }
    }

    /// Describes the value for an error. Visiting it would compile every visitor for every kind of value.
    fn reject_type(&self, expected: &dyn Expected) -> Fault {
        let kind = match self.value {
            Source::Root(_)
            | Source::Written(DeValue::Table(_))
            | Source::StandIn(StandIn::Table) => Unexpected::Map,
            Source::Written(DeValue::Array(_)) | Source::StandIn(StandIn::Array) => Unexpected::Seq,
            Source::Written(DeValue::String(_)) | Source::StandIn(StandIn::Text(_)) => {
                Unexpected::Str("")
            }
            Source::Written(DeValue::Boolean(_)) | Source::StandIn(StandIn::Bool(_)) => {
                Unexpected::Bool(false)
            }
            Source::Written(DeValue::Integer(_)) | Source::StandIn(StandIn::Number(_)) => {
                Unexpected::Signed(0)
            }
            Source::Written(DeValue::Float(_)) => Unexpected::Float(0.0),
            Source::Written(DeValue::Datetime(_)) => Unexpected::Other("a date or time"),
        };
        Fault::invalid_type(kind, expected)
    }
}

impl<'de> Deserializer<'de> for Node<'_, '_> {
    type Error = Fault;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match self.value {
            Source::Root(table) | Source::Written(DeValue::Table(table)) => {
                visitor.visit_map(self.entries(Some(table), None))
            }
            Source::Written(DeValue::Array(array)) => self.elements(array, visitor),
            Source::Written(DeValue::String(text)) => visitor.visit_str(text),
            Source::Written(DeValue::Boolean(value)) => visitor.visit_bool(*value),
            Source::Written(DeValue::Integer(digits)) => {
                match i64::from_str_radix(digits.as_str(), digits.radix()) {
                    Ok(value) => visitor.visit_i64(value),
                    Err(error) => Err(Fault::custom(format!("is not a whole number: {error}"))),
                }
            }
            Source::Written(DeValue::Float(digits)) => match digits.as_str().parse() {
                Ok(value) => visitor.visit_f64(value),
                Err(error) => Err(Fault::custom(format!("is not a number: {error}"))),
            },
            Source::Written(DeValue::Datetime(_)) => Err(self.reject_type(&visitor)),
            Source::StandIn(StandIn::Text(text)) => visitor.visit_str(text),
            Source::StandIn(StandIn::Number(value)) => visitor.visit_i64(value),
            Source::StandIn(StandIn::Bool(value)) => visitor.visit_bool(value),
            Source::StandIn(StandIn::Array) => self.elements(&[], visitor),
            Source::StandIn(StandIn::Table) => visitor.visit_map(self.entries(None, None)),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        let table = match self.value {
            Source::Root(table) | Source::Written(DeValue::Table(table)) => Some(table),
            Source::StandIn(StandIn::Table) => None,
            // Serde would accept an array, but users cannot know the order of the fields.
            Source::Written(_) | Source::StandIn(_) => return Err(self.reject_type(&visitor)),
        };
        visitor.visit_map(self.entries(table, Some(fields)))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        let written: &[_] = match self.value {
            Source::Written(DeValue::Array(array)) => array,
            Source::StandIn(StandIn::Array) => &[],
            _ => return Err(self.reject_type(&visitor)),
        };
        self.elements(written, visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_some(self) // TOML has no null, so there is a value
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Fault> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        match self.value {
            Source::Written(DeValue::String(name)) => visitor.visit_enum(Word(name)),
            Source::StandIn(_) => visitor.visit_enum(Word(variants.first().unwrap_or(&""))),
            Source::Root(_) | Source::Written(_) => Err(self.reject_type(&visitor)),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct tuple tuple_struct map identifier ignored_any
    }
}

/// The entries of a table.
struct Entries<'d, 't> {
    left: Vec<(&'d str, Source<'d, 't>)>,
    value: Option<Node<'d, 't>>,
    at: Key,
    notes: &'d Notes<'d>,
}

impl<'de> MapAccess<'de> for Entries<'_, '_> {
    type Error = Fault;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Fault> {
        let Some((name, value)) = self.left.pop() else { return Ok(None) };
        let at = self.at.name(name);
        let name: StrDeserializer<'_, Fault> = name.into_deserializer();
        let key = seed.deserialize(name).map_err(|fault| fault.at(&at))?;
        self.value = Some(Node { value, at, notes: self.notes });
        Ok(Some(key))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Fault> {
        let node = self.value.take().ok_or_else(|| Fault::custom("has a value without a key"))?;
        let at = node.at.clone();
        seed.deserialize(node).map_err(|fault| fault.at(&at))
    }
}

/// The elements of an array.
struct Elements<'d, 't> {
    left: std::iter::Enumerate<std::slice::Iter<'d, Spanned<DeValue<'t>>>>,
    node: Node<'d, 't>,
}

impl<'de> SeqAccess<'de> for &mut Elements<'_, '_> {
    type Error = Fault;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Fault> {
        let Some((index, value)) = self.left.next() else { return Ok(None) };
        let at = self.node.at.index(index);
        let value = match self.node.notes.stand_in(&at) {
            Some(stand_in) => Source::StandIn(stand_in),
            None => Source::Written(value.get_ref()),
        };
        let node = Node { value, at: at.clone(), notes: self.node.notes };
        seed.deserialize(node).map(Some).map_err(|fault| fault.at(&at))
    }
}

/// A string that names a variant.
struct Word<'w>(&'w str);

impl<'de> EnumAccess<'de> for Word<'_> {
    type Error = Fault;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Fault> {
        let name: StrDeserializer<'_, Fault> = self.0.into_deserializer();
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> VariantAccess<'de> for Word<'_> {
    type Error = Fault;

    fn unit_variant(self) -> Result<(), Fault> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, _: T) -> Result<T::Value, Fault> {
        Err(Fault::custom("must be a table"))
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Fault> {
        Err(Fault::custom("must be a table"))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        _: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Fault> {
        Err(Fault::custom("must be a table"))
    }
}
