//! A stored name and all its versions, checked for gaps and duplicates.

use proc_macro2::{Span, TokenStream};
use quote::quote;
use syn::{Error, LitInt, Result, Type, parse_quote_spanned, spanned::Spanned};

use crate::attrs::{Attrs, Old, Retired, check_name};

/// A name, its newest version, and the types of its earlier versions, oldest first.
pub(crate) struct History {
    pub(crate) name: String,
    pub(crate) name_span: Span,
    pub(crate) newest: u16,
    /// The oldest version that decodes directly into the item's own fields. Unused for retired
    /// names.
    pub(crate) first: u16,
    pub(crate) old: Vec<(u16, Type)>,
}

impl History {
    /// Builds the history of a variant or struct, which is itself the newest version. `since` lists
    /// the versions that added a field, with their spans.
    pub(crate) fn of(ident: &syn::Ident, attrs: &mut Attrs, since: &[(u16, Span)]) -> Result<Self> {
        let (name, name_span) = match &attrs.name {
            Some(name) => (name.value(), name.span()),
            None => (syn::ext::IdentExt::unraw(ident).to_string(), ident.span()),
        };
        check_name(&name, name_span)?;
        let newest = value(attrs.version.as_ref());
        let span = attrs.version.as_ref().map_or(name_span, LitInt::span);
        let old = sort(attrs.upcast.take().unwrap_or_default())?;
        if let Some((_, literal, _)) = old.iter().find(|(version, ..)| *version >= newest) {
            let text = format!(
                "the current version is {newest}, and only older versions can be upcast; to add \
                 a version, write `version = {}`",
                u32::from(newest) + 1
            );
            return Err(Error::new(literal.span(), text));
        }
        let first = first(attrs, newest, since, &old)?;
        let old = complete(&name, span, old, attrs.oldest.as_ref(), first.into(), "upcast")?;
        Ok(Self { name, name_span, newest, first, old })
    }

    /// Builds the history of a retired name, all of whose versions are old.
    pub(crate) fn retired(retired: Retired) -> Result<Self> {
        let Retired { name: literal, oldest, old } = retired;
        let (name, name_span) = (literal.value(), literal.span());
        let old = sort(old)?;
        let newest = old.last().map_or(1, |(version, ..)| *version);
        let old =
            complete(&name, name_span, old, oldest.as_ref(), u32::from(newest) + 1, "retired")?;
        Ok(Self { name, name_span, newest, first: newest, old })
    }

    /// Generates a pattern for the versions that decode directly into the item's own fields.
    pub(crate) fn own(&self) -> TokenStream {
        let Self { first, newest, .. } = self;
        quote!(#first..=#newest)
    }

    /// Generates one `Layout` for each old version, and one for the item's own fields if it has any.
    pub(crate) fn layouts(&self, own: Option<TokenStream>) -> impl Iterator<Item = TokenStream> {
        let old = self.old.iter().map(|(version, payload)| {
            (quote!(#version..=#version), quote!(<#payload as ::duractor::Payload>::fields()))
        });
        let name = &self.name;
        old.chain(own.map(|fields| (self.own(), fields))).map(move |(versions, fields)| {
            quote! {
                ::duractor::__private::Layout { name: #name, versions: #versions, fields: #fields }
            }
        })
    }

    /// Generates the schema as a constant expression.
    pub(crate) fn schema(&self) -> TokenStream {
        let Self { name, newest, .. } = self;
        quote!(::duractor::Schema { name: #name, version: #newest })
    }

    /// Returns the upcast chain from the old version at index `at` to `Self`.
    ///
    /// `Self` gets the span of the last old type, so that compiler errors point there.
    pub(crate) fn chain(&self, at: usize) -> Vec<Type> {
        let mut chain: Vec<_> = self.old[at..].iter().map(|(_, ty)| ty.clone()).collect();
        if let Some(last) = chain.last() {
            chain.push(parse_quote_spanned!(last.span()=> Self));
        }
        chain
    }
}

/// Returns the version in `literal`. Defaults to 1.
pub(crate) fn value(literal: Option<&LitInt>) -> u16 {
    literal.and_then(|literal| literal.base10_parse().ok()).unwrap_or(1)
}

/// Returns the oldest version that decodes directly into the item's own fields.
///
/// Every later version only added fields or changed the command's reply. A version that has its own
/// payload type is decoded as that type.
fn first(
    attrs: &Attrs,
    newest: u16,
    since: &[(u16, Span)],
    old: &[(u16, LitInt, Type)],
) -> Result<u16> {
    if let Some((version, span)) = since.iter().find(|(since, _)| *since > newest) {
        let text = format!(
            "the current version is {newest}; to add a version, write `version = {version}`"
        );
        return Err(Error::new(*span, text));
    }
    let lowest = since.iter().map(|(since, _)| *since).min().unwrap_or(newest);
    let oldest = value(attrs.oldest.as_ref());
    let reply = value(attrs.reply_version.as_ref());
    let replies = attrs.reply_upcast.iter().flatten().map(|old| value(Some(&old.version)));
    let replies: Vec<_> = replies.collect();
    let has_more = |version: u16| {
        since.iter().any(|(since, _)| *since == version)
            || (version == reply && (version > lowest || !replies.is_empty()))
            || replies.contains(&version)
    };
    let has_type = |version: u16| old.iter().any(|(old, ..)| *old == version);
    let mut first = newest;
    while first > oldest && has_more(first) && !has_type(first - 1) {
        first -= 1;
    }
    Ok(first)
}

/// Sorts old versions, oldest first, and rejects duplicates.
pub(crate) fn sort(old: Vec<Old>) -> Result<Vec<(u16, LitInt, Type)>> {
    let mut sorted: Vec<_> = old
        .into_iter()
        .map(|Old { version, payload }| (value(Some(&version)), version, payload))
        .collect();
    sorted.sort_by_key(|(version, ..)| *version);
    match sorted.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => Err(Error::new(pair[1].1.span(), "this version is listed twice")),
        None => Ok(sorted),
    }
}

/// Checks that `old` contains exactly the versions in `oldest..end`. `key` is the attribute that
/// lists them.
fn complete(
    name: &str,
    span: Span,
    old: Vec<(u16, LitInt, Type)>,
    oldest: Option<&LitInt>,
    end: u32,
    key: &str,
) -> Result<Vec<(u16, Type)>> {
    let first = value(oldest);
    if let Some(oldest) = oldest.filter(|_| u32::from(first) > end) {
        return Err(Error::new(oldest.span(), format!("{name:?} has no version {first}")));
    }
    if let Some((_, literal, _)) = old.iter().find(|(version, ..)| *version < first) {
        let text = format!(
            "this version is listed, but `oldest = {first}` declares that it is no longer \
             stored; remove one of the two"
        );
        return Err(Error::new(literal.span(), text));
    }
    let listed = |version: &u32| old.iter().any(|(number, ..)| u32::from(*number) == *version);
    let missing: Vec<_> = (first.into()..end).filter(|version| !listed(version)).take(4).collect();
    if missing.is_empty() {
        return Ok(old.into_iter().map(|(version, _, payload)| (version, payload)).collect());
    }
    let versions: Vec<_> = missing.iter().map(|version| format!("`{version} = ...`")).collect();
    let since = match key {
        "upcast" if !listed(&(end - 1)) => {
            format!("write `since = {end}` on the fields that are new in version {end}; or ")
        }
        _ => String::new(),
    };
    let text = format!(
        "{name:?} may be stored in an older version that cannot be decoded: {since}add {} to \
         `{key}(...)`, each with a `#[derive(Payload)]` struct of its fields; or set `oldest = n` \
         to the oldest version that is still stored anywhere",
        versions.join(", ")
    );
    Err(Error::new(span, text))
}
