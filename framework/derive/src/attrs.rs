//! Parsing and validation of `#[event(...)]` and `#[command(...)]` attributes.

use proc_macro2::Span;
use syn::{
    Attribute, DeriveInput, Expr, GenericParam, LitInt, LitStr, Result, Token, Type,
    meta::ParseNestedMeta, parse::ParseStream,
};

/// The item that an attribute is attached to, which determines the allowed keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    EventEnum,
    EventVariant,
    EventStruct,
    CommandStruct,
    Method,
    PayloadStruct,
    Field,
    EventField,
    PayloadField,
}

impl Place {
    fn keys(self) -> &'static [&'static str] {
        match self {
            Place::EventEnum => &["retired"],
            Place::EventVariant => &["name", "version", "upcast", "oldest"],
            Place::EventStruct => &["name", "version", "upcast", "oldest", "retired"],
            Place::CommandStruct => {
                &["reply", "reply_version", "reply_upcast", "name", "version", "upcast", "oldest"]
            }
            Place::Method => {
                &["name", "version", "upcast", "oldest", "reply_version", "reply_upcast", "type"]
            }
            Place::PayloadStruct => &[],
            Place::Field => &["rename", "since", "default"],
            Place::EventField => &["rename", "since", "default", "ignorable"],
            Place::PayloadField => &["rename"],
        }
    }

    fn text(self) -> &'static str {
        match self {
            Place::EventEnum => "an event enum",
            Place::EventVariant => "a variant",
            Place::EventStruct => "an event struct",
            Place::CommandStruct => "a command",
            Place::Method => "a method",
            Place::PayloadStruct => "the payload of an old version",
            Place::Field | Place::EventField => "a field",
            Place::PayloadField => "a field of an old version",
        }
    }

    /// Returns a hint on where the key belongs or what to write instead.
    fn advice(self, key: &str) -> String {
        match (self, key) {
            (Place::EventEnum, "name" | "version" | "upcast" | "oldest") => {
                "put it on each variant: every variant has its own name and version".into()
            }
            (Place::EventVariant, "retired") => "put it on the enum".into(),
            (Place::Method, "reply") => "remove it, because the method returns the reply".into(),
            (Place::Field | Place::EventField | Place::PayloadField, "name") => {
                "to keep a field's stored name, write `rename = \"...\"`".into()
            }
            (Place::PayloadStruct, _) => {
                "put names and versions on the event or command that lists this type in `upcast`"
                    .into()
            }
            (Place::PayloadField, "since" | "default") => {
                "each old version has its own struct, with only the fields of that version".into()
            }
            (_, "ignorable") => "put it on a new field of an event".into(),
            (_, "since" | "default") => "put it on the new field".into(),
            (_, "rename") => "to keep the stored name, write `name = \"...\"`".into(),
            _ => {
                let keys: Vec<_> = self.keys().iter().map(|key| format!("`{key}`")).collect();
                format!("allowed keys: {}", keys.join(", "))
            }
        }
    }
}

/// An old version and the type that its payload is decoded as.
pub(crate) struct Old {
    pub(crate) version: LitInt,
    pub(crate) payload: Type,
}

/// A name that is still decoded but no longer written.
pub(crate) struct Retired {
    pub(crate) name: LitStr,
    pub(crate) oldest: Option<LitInt>,
    pub(crate) old: Vec<Old>,
}

/// All attributes of one item.
#[derive(Default)]
pub(crate) struct Attrs {
    pub(crate) name: Option<LitStr>,
    pub(crate) rename: Option<LitStr>,
    pub(crate) since: Option<LitInt>,
    pub(crate) default: Option<Expr>,
    pub(crate) ignorable: Option<Span>,
    pub(crate) version: Option<LitInt>,
    pub(crate) oldest: Option<LitInt>,
    pub(crate) upcast: Option<Vec<Old>>,
    pub(crate) retired: Vec<Retired>,
    pub(crate) reply: Option<Type>,
    pub(crate) reply_version: Option<LitInt>,
    pub(crate) reply_upcast: Option<Vec<Old>>,
    /// The name of the struct for a method's command.
    pub(crate) ty: Option<syn::Ident>,
}

impl Attrs {
    /// Parses the attributes whose name is in `paths`.
    pub(crate) fn parse(attrs: &[Attribute], paths: &[&str], place: Place) -> Result<Self> {
        let mut found = Self::default();
        for attr in attrs.iter().filter(|attr| paths.iter().any(|path| attr.path().is_ident(path)))
        {
            attr.parse_nested_meta(|meta| found.key(&meta, place))?;
        }
        Ok(found)
    }

    fn key(&mut self, meta: &ParseNestedMeta<'_>, place: Place) -> Result<()> {
        let key = meta.path.get_ident().map(ToString::to_string).unwrap_or_default();
        if !place.keys().contains(&key.as_str()) {
            let place_text = place.text();
            let advice = place.advice(&key);
            return Err(meta.error(format!("`{key}` is not allowed on {place_text}; {advice}")));
        }
        match key.as_str() {
            "name" => once(&mut self.name, meta, |meta| text(meta.value()?)),
            "rename" => once(&mut self.rename, meta, |meta| text(meta.value()?)),
            "since" => once(&mut self.since, meta, |meta| number(meta.value()?)),
            "default" => once(&mut self.default, meta, |meta| meta.value()?.parse()),
            "ignorable" => {
                once(&mut self.ignorable, meta, |meta| Ok(syn::spanned::Spanned::span(&meta.path)))
            }
            "version" => once(&mut self.version, meta, |meta| number(meta.value()?)),
            "oldest" => once(&mut self.oldest, meta, |meta| number(meta.value()?)),
            "reply" => once(&mut self.reply, meta, |meta| meta.value()?.parse()),
            "reply_version" => once(&mut self.reply_version, meta, |meta| number(meta.value()?)),
            "type" => once(&mut self.ty, meta, |meta| meta.value()?.parse()),
            "upcast" => once(&mut self.upcast, meta, parse_upcasts),
            "reply_upcast" => once(&mut self.reply_upcast, meta, parse_upcasts),
            _ => {
                self.retired.push(parse_retired(meta)?);
                Ok(())
            }
        }
    }
}

fn once<T>(
    slot: &mut Option<T>,
    meta: &ParseNestedMeta<'_>,
    parse: impl FnOnce(&ParseNestedMeta<'_>) -> Result<T>,
) -> Result<()> {
    if slot.is_some() {
        return Err(meta.error("duplicate key; remove one of them"));
    }
    *slot = Some(parse(meta)?);
    Ok(())
}

fn text(input: ParseStream<'_>) -> Result<LitStr> {
    let text: LitStr = input.parse()?;
    check_name(&text.value(), text.span())?;
    Ok(text)
}

/// The journal's limit on name length, in bytes.
const MAX_NAME_BYTES: usize = 255;

/// Rejects a name that the journal would reject.
pub(crate) fn check_name(name: &str, span: Span) -> Result<()> {
    match name.len() {
        0 => Err(syn::Error::new(span, "a name must not be empty")),
        1..=MAX_NAME_BYTES => Ok(()),
        bytes => Err(syn::Error::new(
            span,
            format!("name is {bytes} bytes long, but the limit is {MAX_NAME_BYTES}"),
        )),
    }
}

fn number(input: ParseStream<'_>) -> Result<LitInt> {
    let number: LitInt = input.parse()?;
    if matches!(number.base10_parse::<u16>(), Ok(1..)) && number.suffix().is_empty() {
        return Ok(number);
    }
    Err(syn::Error::new(number.span(), "a version must be a number from 1 to 65535"))
}

/// Parses `(item, item, ...)`. Errors show `example` as a hint.
fn parse_list(
    meta: &ParseNestedMeta<'_>,
    example: &str,
    mut item: impl FnMut(ParseStream<'_>) -> Result<()>,
) -> Result<()> {
    if !meta.input.peek(syn::token::Paren) {
        return Err(meta.error(format!("expected a list in parentheses: {example}")));
    }
    let content;
    syn::parenthesized!(content in meta.input);
    if content.is_empty() {
        return Err(meta.error(format!("empty list; write {example}, or remove it")));
    }
    while !content.is_empty() {
        item(&content)?;
        if !content.is_empty() {
            content.parse::<Token![,]>()?;
        }
    }
    Ok(())
}

fn parse_upcasts(meta: &ParseNestedMeta<'_>) -> Result<Vec<Old>> {
    let mut old = Vec::new();
    parse_list(meta, "`1 = PlacedV1`", |input| {
        old.push(parse_old(input)?);
        Ok(())
    })?;
    Ok(old)
}

fn parse_old(input: ParseStream<'_>) -> Result<Old> {
    if !input.peek(LitInt) {
        return Err(input.error("expected an old version and its type, as in `1 = PlacedV1`"));
    }
    let version = number(input)?;
    input.parse::<Token![=]>()?;
    Ok(Old { version, payload: input.parse()? })
}

fn parse_retired(meta: &ParseNestedMeta<'_>) -> Result<Retired> {
    const EXAMPLE: &str = "`retired(name = \"placed\", 1 = PlacedV1)`";
    let mut name = None;
    let mut oldest = None;
    let mut old = Vec::new();
    parse_list(meta, EXAMPLE, |input| {
        if input.peek(LitInt) {
            old.push(parse_old(input)?);
            return Ok(());
        }
        let key: syn::Ident = input.parse()?;
        input.parse::<Token![=]>()?;
        match key.to_string().as_str() {
            "name" if name.is_none() => name = Some(text(input)?),
            "oldest" if oldest.is_none() => oldest = Some(number(input)?),
            _ => {
                return Err(syn::Error::new(
                    key.span(),
                    format!("unexpected or duplicate key; write {EXAMPLE}"),
                ));
            }
        }
        Ok(())
    })?;
    match name {
        Some(name) if !old.is_empty() => Ok(Retired { name, oldest, old }),
        _ => Err(meta.error(format!("`retired` needs a name and its versions; write {EXAMPLE}"))),
    }
}

/// Rejects generic types. A stored name identifies one byte layout, so a type parameter would make
/// it ambiguous.
pub(crate) fn reject_generics(input: &DeriveInput, what: &str) -> Result<()> {
    let text = match input.generics.params.first() {
        None => return Ok(()),
        Some(GenericParam::Lifetime(_)) => {
            format!(
                "{what} must own its fields; use owned types, such as `String` instead of `&'a \
                 str`"
            )
        }
        Some(_) => format!(
            "{what} cannot be generic, because its stored name must identify one byte layout; \
             define a separate type for each instantiation"
        ),
    };
    Err(syn::Error::new_spanned(&input.generics, text))
}

#[cfg(test)]
mod tests {
    use syn::parse_quote;

    use super::*;

    /// A journal record cannot hold a longer name, so it must be rejected at compile time.
    #[test]
    fn name_length_is_limited_to_record_capacity() {
        let parse = |name: String| {
            Attrs::parse(&[parse_quote!(#[event(name = #name)])], &["event"], Place::EventVariant)
        };
        assert!(parse("x".repeat(255)).is_ok());
        let error = parse("x".repeat(256)).err().expect("the name should be too long").to_string();
        assert_eq!(error, "name is 256 bytes long, but the limit is 255");
    }
}
