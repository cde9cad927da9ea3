//! JSON Schemas (draft 2020-12) for the JSON that [`parse`](super::parse) reads and
//! [`render`](super::render) writes.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::model::{Member, Shape, Type};

/// The named schemas of an OpenAPI document. A type that occurs in several shapes is defined once.
#[derive(Debug, Default)]
pub struct JsonSchemas {
    schemas: Map<String, Value>,
    /// The reference to each definition, by its [`identity`].
    known: BTreeMap<String, Value>,
}

impl JsonSchemas {
    /// Returns the schema of a payload, and adds the named types in it.
    pub(crate) fn payload(&mut self, shape: &Shape) -> Value {
        match &shape.root {
            Type::Tuple(items) if items.is_empty() => object(Map::new(), Vec::new()),
            root => self.schema(shape, shape.only_field().unwrap_or(root), ""),
        }
    }

    /// Adds a schema, and returns a reference to it. A name that is taken gets a number.
    pub fn add(&mut self, name: &str, schema: Value) -> Value {
        let name = self.reserve(name);
        self.define(&name, schema);
        reference(&name)
    }

    /// Returns the schemas by name, for `components.schemas`.
    #[must_use]
    pub fn into_map(self) -> Map<String, Value> {
        self.schemas
    }

    /// Reserves a name in PascalCase, so that code generators do not merge two names.
    fn reserve(&mut self, name: &str) -> String {
        let words = name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
        let base: String = words.flat_map(|it| [it[..1].to_uppercase(), it[1..].into()]).collect();
        let base = if base.is_empty() { "Type".to_owned() } else { base };
        let mut name = base.clone();
        for number in 2_u32.. {
            if !self.schemas.keys().any(|taken| taken.eq_ignore_ascii_case(&name)) {
                break;
            }
            name = format!("{base}{number}");
        }
        self.schemas.insert(name.clone(), Value::Null);
        name
    }

    fn define(&mut self, name: &str, schema: Value) {
        // Some code generators reject a named schema that is only a reference.
        let schema =
            if schema.get("$ref").is_some() { json!({ "allOf": [schema] }) } else { schema };
        self.schemas.insert(name.to_owned(), schema);
    }

    /// Returns the schema of a type. `name` is that of the type, if it has one.
    fn schema(&mut self, shape: &Shape, ty: &Type, name: &str) -> Value {
        let mut part = |ty: &Type| self.schema(shape, ty, name);
        match ty {
            Type::Option(inner) => json!({ "anyOf": [part(inner), { "type": "null" }] }),
            Type::Seq(item) => json!({ "type": "array", "items": part(item) }),
            Type::Tuple(items) => tuple(items.iter().map(part).collect()),
            Type::Map(key, value) => {
                let value = part(value);
                let object = json!({ "type": "object", "additionalProperties": value });
                if !is_compound(shape, key) {
                    return object;
                }
                let pairs = json!({ "type": "array", "items": tuple(vec![part(key), value]) });
                json!({ "oneOf": [pairs, object] })
            }
            Type::Struct(fields) => {
                let is_required = |it: &&Member| !matches!(shape.resolve(&it.ty), Type::Option(_));
                let required = fields.iter().filter(is_required).map(|field| &*field.name);
                let properties = fields.iter().map(|field| (field.name.clone(), part(&field.ty)));
                object(properties.collect(), required.collect())
            }
            Type::Enum(variants) => self.variants(shape, variants, name),
            Type::Ref(index) => self.definition(shape, *index),
            ty => primitive(ty),
        }
    }

    fn variants(&mut self, shape: &Shape, variants: &[Member], name: &str) -> Value {
        let (plain, others): (Vec<_>, Vec<_>) =
            variants.iter().partition(|it| it.ty == Type::Empty);
        let plain: Vec<_> = plain.iter().map(|variant| &variant.name).collect();
        let names = json!({ "type": "string", "enum": plain });
        let mut choices = Vec::from_iter((!plain.is_empty()).then_some(names));
        for variant in others {
            let contents = self.schema(shape, &variant.ty, name);
            let tagged = Map::from_iter([(variant.name.clone(), contents)]);
            let tagged = object(tagged, vec![variant.name.as_str()]);
            choices.push(self.add(&format!("{name} {} variant", variant.name), tagged));
        }
        match choices.len() {
            0 => json!({ "not": {} }),
            1 => choices.remove(0),
            _ => json!({ "oneOf": choices }),
        }
    }

    fn definition(&mut self, shape: &Shape, index: usize) -> Value {
        let Some(definition) = shape.types.get(index) else { return json!({}) };
        let identity = identity(shape, index);
        if let Some(known) = self.known.get(&identity) {
            return known.clone();
        }
        let name = self.reserve(&definition.name);
        self.known.insert(identity, reference(&name));
        let schema = self.schema(shape, &definition.ty, &name);
        self.define(&name, schema);
        reference(&name)
    }
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn object(properties: Map<String, Value>, required: Vec<&str>) -> Value {
    json!({
        "type": "object",
        "properties": properties,
        "required": required,
        "additionalProperties": false,
    })
}

fn tuple(items: Vec<Value>) -> Value {
    let len = items.len();
    match items.first() {
        Some(first) if items.iter().any(|item| item != first) => {
            json!({ "type": "array", "prefixItems": items, "minItems": len, "maxItems": len })
        }
        first => {
            let item = first.cloned().unwrap_or_else(|| json!({}));
            json!({ "type": "array", "items": item, "minItems": len, "maxItems": len })
        }
    }
}

fn primitive(ty: &Type) -> Value {
    let integer = |least: i64, most: u64| {
        let format = if most > i32::MAX as u64 { "int64" } else { "int32" };
        let mut schema = json!({ "type": "integer", "minimum": least, "maximum": most });
        if most <= i64::MAX as u64 {
            schema["format"] = format.into();
        }
        schema
    };
    let or_text = |number: Value, pattern: &str| {
        let text = json!({ "type": "string", "pattern": pattern });
        json!({ "oneOf": [number, text] })
    };
    match ty {
        Type::Unit | Type::Empty => json!({ "type": "null" }),
        Type::Bool => json!({ "type": "boolean" }),
        Type::U8 => integer(0, u8::MAX.into()),
        Type::U16 => integer(0, u16::MAX.into()),
        Type::U32 => integer(0, u32::MAX.into()),
        Type::U64 => integer(0, u64::MAX),
        Type::I8 => integer(i8::MIN.into(), i8::MAX as u64),
        Type::I16 => integer(i16::MIN.into(), i16::MAX as u64),
        Type::I32 => integer(i32::MIN.into(), i32::MAX as u64),
        Type::I64 => integer(i64::MIN, i64::MAX as u64),
        Type::U128 => or_text(json!({ "type": "integer", "minimum": 0 }), "^[0-9]+$"),
        Type::I128 => or_text(json!({ "type": "integer" }), "^-?[0-9]+$"),
        Type::F32 | Type::F64 => or_text(json!({ "type": "number" }), "^(NaN|-?inf)$"),
        Type::Char => json!({ "type": "string", "minLength": 1, "maxLength": 1 }),
        Type::String => json!({ "type": "string" }),
        Type::Bytes => json!({ "type": "array", "items": primitive(&Type::U8) }),
        Type::Uuid => json!({ "type": "string", "format": "uuid" }),
        _ => json!({}),
    }
}

/// Returns whether a map's key can be an array or an object, which makes the map an array of pairs.
fn is_compound(shape: &Shape, key: &Type) -> bool {
    match shape.resolve(key) {
        Type::Enum(variants) => variants.iter().any(|variant| variant.ty != Type::Empty),
        Type::Option(_) | Type::Seq(_) | Type::Map(..) | Type::Tuple(_) | Type::Struct(_) => true,
        Type::Bytes | Type::Json => true,
        _ => false,
    }
}

/// Returns a text that is equal for equal definitions, whichever shapes they are in.
fn identity(shape: &Shape, index: usize) -> String {
    let mut reached = vec![index];
    let mut definitions = Vec::new();
    while let Some(next) = reached.get(definitions.len()).and_then(|at| shape.types.get(*at)) {
        let mut definition = next.clone();
        renumber(&mut definition.ty, &mut reached);
        definitions.push(definition);
    }
    format!("{definitions:?}")
}

/// Replaces each reference with its position in `reached`, to which new ones are added.
fn renumber(ty: &mut Type, reached: &mut Vec<usize>) {
    match ty {
        Type::Ref(index) => {
            *index = reached.iter().position(|known| *known == *index).unwrap_or_else(|| {
                reached.push(*index);
                reached.len() - 1
            });
        }
        Type::Option(inner) | Type::Seq(inner) => renumber(inner, reached),
        Type::Map(key, value) => [key, value].into_iter().for_each(|it| renumber(it, reached)),
        Type::Tuple(items) => items.iter_mut().for_each(|item| renumber(item, reached)),
        Type::Struct(members) | Type::Enum(members) => {
            members.iter_mut().for_each(|member| renumber(&mut member.ty, reached));
        }
        _ => {}
    }
}
