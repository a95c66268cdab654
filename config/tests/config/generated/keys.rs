//! The keys of each kind of file, with everything that the generated files state about them.

use std::path::Path;
use std::sync::LazyLock;

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::load::parse;
use meridian_config::origin::Origin;
use meridian_config::role::Role;
use meridian_config::violation::Violations;
use serde_json::{Value, json};

use crate::generated::source::{Definition, Doc, Member, Source, TypeName};

/// The file of each role.
pub(crate) static FILES: LazyLock<[File; 4]> = LazyLock::new(|| {
    let source = Source::read();
    [
        File::new::<Edge>(&source, "Edge", "Edge"),
        File::new::<Origin>(&source, "Origin", "Origin"),
        File::new::<Control>(&source, "Control", "Control replica"),
        File::new::<Front>(&source, "Front", "Front door"),
    ]
});

/// Fields of a shared struct that the checks reject in this place.
pub(crate) const NOT_ALLOWED: [&str; 5] = [
    "site.function.when.network",
    "site.function.when.country",
    "site.function.when.status",
    "site.function.when.kind",
    "site.function.when.response_header",
];

/// If `path` is in an access rule: a key without a default that makes its table more than `{}`.
pub(crate) fn find_guard_key(path: &str) -> Option<&'static str> {
    let keys = [
        "site.rule.basic_auth.htpasswd_file",
        "site.rule.forward_auth.url",
        "site.rule.networks.allow",
        "site.rule.signed.cookie",
    ];
    let table = path.rsplit_once('.')?.0;
    keys.into_iter().find(|key| key.rsplit_once('.').unwrap().0 == table)
}

/// `[[site]]` in the file of an edge.
pub(crate) fn find_site() -> &'static Key {
    FILES[0].find("site")
}

/// The configuration file of a role.
pub(crate) struct File {
    pub(crate) role: &'static str,
    pub(crate) title: &'static str,
    pub(crate) root: Key,
    /// Loads and checks a text. The result is serialized, with new names.
    pub(crate) load: fn(&str) -> Result<Value, Violations>,
    /// The same for a value, without the checks.
    pub(crate) deserialize: fn(Value) -> Value,
}

/// A key or a table.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    pub(crate) name: String,
    /// Dotted, without indexes.
    pub(crate) path: String,
    pub(crate) doc: Doc,
    pub(crate) kind: Kind,
    pub(crate) is_required: bool,
    /// The value that the code uses if the key is omitted, unless that is `None`.
    pub(crate) default: Option<Value>,
    pub(crate) reload: Reload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reload {
    Yes,
    No,
    UnlessHttp3,
}

#[derive(Debug, Clone)]
pub(crate) enum Kind {
    Scalar(&'static Scalar),
    /// The values of an enum, with their meanings.
    Choice(Vec<Choice>),
    List(Box<Kind>),
    /// A table whose keys the user chooses.
    Map(Box<Kind>),
    Table(Table),
}

#[derive(Debug, Clone)]
pub(crate) struct Choice {
    pub(crate) name: String,
    pub(crate) text: String,
    is_default: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Table {
    /// The module and name of its struct.
    pub(crate) id: String,
    /// The doc comment of its struct.
    pub(crate) paragraphs: Vec<String>,
    pub(crate) keys: Vec<Key>,
}

/// A type without keys of its own.
#[derive(Debug)]
pub(crate) struct Scalar {
    rust_names: &'static [&'static str],
    /// Its name for users.
    pub(crate) name: &'static str,
    /// Its type in a JSON Schema.
    pub(crate) json_type: &'static str,
    /// The range of the type itself.
    range: Option<&'static str>,
}

const fn string(rust_names: &'static [&'static str], name: &'static str) -> Scalar {
    Scalar { rust_names, name, json_type: "string", range: None }
}

const fn integer(rust_names: &'static [&'static str], range: &'static str) -> Scalar {
    Scalar { rust_names, name: "integer", json_type: "integer", range: Some(range) }
}

static SCALARS: &[Scalar] = &[
    string(&["String", "Destination", "Format", "LimitKey", "Rate", "CodeName"], "string"),
    string(&["Language", "Protocol", "PathPattern", "MediaPattern"], "string"),
    string(&["NodeName", "SiteName", "Region"], "name"),
    string(&["Host", "HostPattern"], "host"),
    string(&["OriginNetwork", "RedirectTable", "SecretText"], "string"),
    string(&["OriginUrl", "AuthUrl"], "URL"),
    string(&["OriginRef"], "URL or name"),
    string(&["RegexPattern"], "regular expression"),
    string(&["PathBuf"], "path"),
    string(&["HumanDuration"], "duration"),
    string(&["FirstByte"], "duration or `\"adaptive\"`"),
    string(&["ByteSize"], "size"),
    string(&["Address"], "address"),
    string(&["SocketAddr"], "listen address"),
    string(&["Network"], "network"),
    integer(&["u8"], "0 to 255"),
    integer(&["u16"], "0 to 65535"),
    integer(&["u32"], "0 to 4294967295"),
    integer(&["NonZeroU8"], "1 to 255"),
    integer(&["NonZeroU16"], "1 to 65535"),
    integer(&["NonZeroU32"], "1 to 4294967295"),
    Scalar { json_type: "boolean", ..string(&["bool"], "boolean") },
    Scalar { json_type: "number", ..string(&["f64"], "number") },
    Scalar { json_type: "number", range: Some("0 to 1"), ..string(&["Ratio"], "number") },
    Scalar { json_type: "array", ..string(&["Location"], "array of two numbers") },
    Scalar { json_type: "object", ..string(&["SecurityHeaders"], "boolean or table of strings") },
];

impl File {
    fn new<R: Role>(source: &Source, name: &str, title: &'static str) -> Self {
        let definition = source.find(name, R::NAME);
        let root = Key {
            name: String::new(),
            path: String::new(),
            doc: definition.doc.clone(),
            kind: read_definition(source, definition, ""),
            is_required: true,
            default: None,
            reload: Reload::No,
        };
        let mut file = Self {
            role: R::NAME,
            title,
            root,
            load: |text| parse::<R>(text, Path::new("f")).map(|role| serialize(&role)),
            deserialize: |value| serialize(&serde_json::from_value::<R>(value).unwrap()),
        };
        let mut root = file.root.clone();
        file.complete::<R>(&mut root, &file.list_fixed_by_http3::<R>());
        file.root = root;
        file
    }

    fn list_fixed_by_http3<R: Role>(&self) -> Vec<String> {
        if !self.root.keys().iter().any(|key| key.name == "tls") {
            return Vec::new();
        }
        let file = self.build("tls.http3", Some(json!(true)));
        serde_json::from_value::<R>(file).unwrap().restart_keys()
    }

    /// Adds what the compiled code knows about the keys in `table`.
    fn complete<R: Role>(&self, table: &mut Key, fixed_by_http3: &[String]) {
        for key in table.keys_mut() {
            // `{}` is serialized without its defaults.
            let file = match find_guard_key(&key.path).filter(|other| *other != key.path) {
                Some(other) => {
                    self.build(other, Some(parse_value(&self.find(other).sample_text())))
                }
                None => self.build(&key.path, None),
            };
            let read = (self.deserialize)(file);
            key.default = match (look_up(&read, &key.path), &key.kind) {
                _ if key.path == "site.rule.name" => None, // it depends on the position
                _ if key.is_required => None,
                (Some(value), _) => Some(value.clone()).filter(|value| !value.is_null()),
                (None, _) => key.default.take(), // serde omits it
            };
            let is_within =
                |table: &&str| format!("{}.", key.path).starts_with(&format!("{table}."));
            key.reload = match R::RELOADABLE.iter().any(is_within) {
                true if fixed_by_http3.contains(&key.path) => Reload::UnlessHttp3,
                true => Reload::Yes,
                false => Reload::No,
            };
            self.complete::<R>(key, fixed_by_http3);
        }
    }

    pub(crate) fn find(&self, path: &str) -> &Key {
        let all = self.root.descendants();
        all.into_iter().find(|key| key.path == path).unwrap_or_else(|| panic!("no key {path}"))
    }

    /// The smallest file that has the table of the key at `path`, and that key if it has a `value`.
    pub(crate) fn build(&self, path: &str, value: Option<Value>) -> Value {
        self.root.build(path, value.as_ref())
    }
}

fn serialize(role: &impl Role) -> Value {
    serde_json::to_value(role).unwrap()
}

/// The value at the dotted `path`, in the first element of each array.
pub(crate) fn look_up<'v>(file: &'v Value, path: &str) -> Option<&'v Value> {
    path.split('.').try_fold(file, |value, name| value.get(0).unwrap_or(value).get(name))
}

/// Parses a TOML value.
pub(crate) fn parse_value(text: &str) -> Value {
    let line: Value = toml::from_str(&format!("value = {text}")).unwrap();
    line["value"].clone()
}

impl Key {
    /// Its table, also if it is an array of them.
    pub(crate) fn table(&self) -> Option<&Table> {
        match self.kind.element() {
            Kind::Table(table) => Some(table),
            _ => None,
        }
    }

    pub(crate) fn keys(&self) -> &[Self] {
        self.table().map_or(&[], |table| &table.keys)
    }

    fn keys_mut(&mut self) -> &mut [Self] {
        let kind = match &mut self.kind {
            Kind::List(element) => element,
            kind => kind,
        };
        match kind {
            Kind::Table(table) => &mut table.keys,
            _ => &mut [],
        }
    }

    /// All keys below it, each table before its keys, and plain keys before tables.
    pub(crate) fn descendants(&self) -> Vec<&Self> {
        let (tables, mut all): (Vec<_>, Vec<_>) =
            self.keys().iter().partition(|key| key.table().is_some());
        for table in tables {
            all.push(table);
            all.extend(table.descendants());
        }
        all
    }

    /// The stated range, or else that of the type. For lists and maps it is that of each value.
    pub(crate) fn range(&self) -> Option<&str> {
        self.doc.range.as_deref().or(self.scalar()?.range)
    }

    pub(crate) fn scalar(&self) -> Option<&'static Scalar> {
        match self.kind.element() {
            Kind::Scalar(scalar) => Some(scalar),
            _ => None,
        }
    }

    /// The TOML values in a stated default: one, or one for each profile. Prose has none.
    pub(crate) fn list_stated_defaults(&self) -> Vec<(Option<&str>, &str)> {
        let parts: Vec<&str> = self.doc.default.iter().flat_map(|text| text.split('`')).collect();
        let is_value = |text: &str| format!("value = {text}").parse::<toml::Table>().is_ok();
        match parts[..] {
            ["", value, ""] if is_value(value) => vec![(None, value)],
            ["", cdn, " with profile ", "cdn", ", ", rfc, " with ", "rfc", ""] => {
                vec![(Some("cdn"), cdn), (Some("rfc"), rfc)]
            }
            ["", cdn, " with profile ", "cdn", ..] => vec![(Some("cdn"), cdn)],
            _ => Vec::new(),
        }
    }

    /// The default from the code, as TOML.
    pub(crate) fn default_text(&self) -> Option<String> {
        let default = self.default.as_ref().filter(|_| self.table().is_none())?;
        Some(toml::Value::try_from(default).unwrap().to_string())
    }

    /// A TOML value for it: the example, or else a default.
    pub(crate) fn sample_text(&self) -> String {
        let stated = self.list_stated_defaults().first().map(|(_, value)| (*value).to_owned());
        let sample = self.doc.example.clone().or(stated).or_else(|| self.default_text());
        sample.unwrap_or_else(|| panic!("{} needs an `Example:` line", self.path))
    }

    fn build(&self, path: &str, value: Option<&Value>) -> Value {
        let mut table = json!({});
        for key in self.keys() {
            match value {
                Some(value) if key.path == path => table[&key.name] = value.clone(),
                _ if key.is_required || path.starts_with(&format!("{}.", key.path)) => {
                    table[&key.name] = key.build(path, value);
                }
                _ => {}
            }
        }
        match (&self.kind, self.table()) {
            (_, None) => parse_value(&self.sample_text()),
            (Kind::List(_), Some(_)) => json!([table]),
            (_, Some(_)) => table,
        }
    }
}

impl Kind {
    /// The kind of the values in a list or map, or else itself.
    pub(crate) fn element(&self) -> &Self {
        match self {
            Self::List(element) | Self::Map(element) => element,
            kind => kind,
        }
    }

    /// The value of `Default::default()`, for kinds that serde may omit when it writes them.
    fn empty_value(&self) -> Option<Value> {
        match self {
            Self::Scalar(scalar) => (scalar.json_type == "boolean").then_some(json!(false)),
            Self::Choice(all) => all.iter().find(|one| one.is_default).map(|one| json!(one.name)),
            Self::List(_) => Some(json!([])),
            Self::Map(_) | Self::Table(_) => None,
        }
    }
}

fn read_definition(source: &Source, definition: &Definition, path: &str) -> Kind {
    if definition.is_enum {
        let choices = definition.members.iter().map(|variant| Choice {
            name: variant.name.clone(),
            text: variant.doc.paragraphs.join(" "),
            is_default: variant.has_default,
        });
        return Kind::Choice(choices.collect());
    }
    let module = &definition.module;
    let written = definition.from.as_ref().map_or(definition, |name| source.find(name, module));
    let keys = written.members.iter().map(|as_written| {
        let field = definition.members.iter().find(|field| field.name == as_written.name).unwrap();
        Key { is_required: !as_written.has_default, ..read_key(source, field, module, path) }
    });
    Kind::Table(Table {
        id: format!("{module}/{}", definition.name),
        paragraphs: definition.doc.paragraphs.clone(),
        keys: keys.filter(|key| !NOT_ALLOWED.contains(&key.path.as_str())).collect(),
    })
}

fn read_key(source: &Source, field: &Member, module: &str, table: &str) -> Key {
    let path = format!("{table}.{}", field.name).trim_start_matches('.').to_owned();
    let type_name = field.type_name.as_ref().unwrap();
    let kind = read_kind(source, type_name, module, &path);
    let mut doc = field.doc.clone();
    if let Kind::Table(table) = kind.element()
        && let Some((_, more)) = field.doc.paragraphs[0].split_once("`].")
    {
        let more = Some(more.trim().to_owned()).filter(|more| !more.is_empty());
        doc.paragraphs.splice(..1, table.paragraphs.iter().cloned().chain(more));
    }
    Key {
        name: field.name.clone(),
        path,
        doc,
        is_required: false,
        default: kind.empty_value().filter(|_| type_name.name != "Option"),
        kind,
        reload: Reload::No,
    }
}

fn read_kind(source: &Source, type_name: &TypeName, module: &str, path: &str) -> Kind {
    let scalar = |name: &str| SCALARS.iter().find(|scalar| scalar.rust_names.contains(&name));
    let boxed = |name: &str| Box::new(Kind::Scalar(scalar(name).unwrap()));
    let inner = || read_kind(source, type_name.arguments.last().unwrap(), module, path);
    match type_name.name.as_str() {
        "Option" => inner(),
        "Vec" => Kind::List(Box::new(inner())),
        "BTreeMap" => Kind::Map(Box::new(inner())),
        "Peers" => Kind::Map(boxed("Address")),
        "NetworkSet" => Kind::List(boxed("Network")),
        "SecretFields" => Kind::List(boxed("String")),
        name => match scalar(name) {
            Some(scalar) => Kind::Scalar(scalar),
            None => read_definition(source, source.find(name, module), path),
        },
    }
}

/// A stated range.
pub(crate) enum Range<'t> {
    /// Both ends are included.
    Between(&'t str, &'t str),
    AtMost(&'t str),
    /// The lower end is excluded.
    Above(&'t str, &'t str),
    OneOf(Vec<&'t str>),
}

impl<'t> Range<'t> {
    pub(crate) fn parse(text: &'t str) -> Self {
        let words: Vec<&str> = text.split([' ', ',']).filter(|word| !word.is_empty()).collect();
        match words[..] {
            [min, "to", max] => Self::Between(min, max),
            ["at", "most", max] => Self::AtMost(max),
            ["above", min, "at", "most", max] => Self::Above(min, max),
            ["one", "of", ref values @ ..] => Self::OneOf(values.to_vec()),
            _ => panic!("cannot read the range {text:?}"),
        }
    }
}
