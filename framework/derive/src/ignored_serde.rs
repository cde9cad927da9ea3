//! Warnings about serde attributes that have no effect on how an event is stored.
//!
//! Commands are exempt, because they often derive serde's traits to serve as request bodies too.
//!
//! A stable compiler lets a macro emit a warning only through a lint, here `unused_must_use`.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote_spanned;
use syn::{Attribute, Data, DeriveInput, Ident, Meta};

/// Generates a warning for each such attribute.
pub(crate) fn warnings(input: &DeriveInput) -> TokenStream {
    if is_allowed(&input.attrs) {
        return TokenStream::new();
    }
    let of_fields = |fields: &syn::Fields| -> TokenStream {
        fields.iter().map(|field| warn(&field.attrs, "rename")).collect()
    };
    match &input.data {
        Data::Struct(data) => of_fields(&data.fields),
        Data::Enum(data) => (data.variants.iter())
            .filter(|variant| !is_allowed(&variant.attrs))
            .flat_map(|variant| [warn(&variant.attrs, "name"), of_fields(&variant.fields)])
            .collect(),
        Data::Union(_) => TokenStream::new(),
    }
}

/// Warns about the attributes of one field or variant, whose stable name is set with `name_key`.
fn warn(attrs: &[Attribute], name_key: &str) -> TokenStream {
    if is_allowed(attrs) {
        return TokenStream::new();
    }
    let has = |wanted: &str| keys(attrs, "event").any(|key| key == wanted);
    let warning = |key: Ident| {
        let remedy = match key.to_string().as_str() {
            "rename" | "alias" if has(name_key) => return None,
            "rename" | "alias" => format!("the equivalent is `#[event({name_key} = \"...\")]`"),
            "default" if has("since") => return None,
            "default" => "the equivalent is `#[event(since = n, default = ...)]`".to_owned(),
            "skip"
            | "skip_serializing"
            | "skip_deserializing"
            | "skip_serializing_if"
            | "flatten"
            | "with"
            | "serialize_with"
            | "deserialize_with" => {
                "`#[event]` has no equivalent, because every field is stored with the encoding of \
                 its type; use a newtype or `duractor::Json<T>` for another encoding"
                    .to_owned()
            }
            _ => return None,
        };
        let note = format!(
            "`#[serde({key})]` does not affect how Duractor stores this: {remedy}. If the \
             attribute is meant for another format, add `#[allow(unused_must_use)]` to the type"
        );
        Some(quote_spanned! {key.span()=>
            const _: () = {
                #[must_use = #note]
                struct IgnoredSerdeAttribute;
                IgnoredSerdeAttribute {};
            };
        })
    };
    keys(attrs, "serde").filter_map(warning).collect()
}

fn is_allowed(attrs: &[Attribute]) -> bool {
    keys(attrs, "allow").any(|lint| lint == "unused_must_use")
}

/// Returns the first identifier of each comma-separated item in the attributes called `name`.
fn keys(attrs: &[Attribute], name: &str) -> impl Iterator<Item = Ident> {
    let lists = attrs.iter().filter_map(move |attr| match &attr.meta {
        Meta::List(list) if list.path.is_ident(name) => Some(list.tokens.clone()),
        _ => None,
    });
    lists.flat_map(|tokens| {
        let mut is_first = true;
        tokens.into_iter().filter_map(move |token| {
            let is_comma = matches!(&token, TokenTree::Punct(punct) if punct.as_char() == ',');
            match (std::mem::replace(&mut is_first, is_comma), token) {
                (true, TokenTree::Ident(key)) => Some(key),
                _ => None,
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use syn::parse_quote;

    use super::*;

    #[test]
    fn warnings_name_the_equivalent_unless_it_is_present() {
        let event: DeriveInput = parse_quote! {
            enum Event {
                #[serde(rename = "Old")]
                Moved {
                    #[serde(rename = "from", borrow)]
                    source: String,
                    #[serde(default, skip_serializing_if = "Option::is_none")]
                    note: Option<String>,
                    #[serde(rename = "to")]
                    #[event(rename = "to")]
                    destination: String,
                    #[allow(unused_must_use)]
                    #[serde(skip)]
                    silenced: u8,
                },
            }
        };
        let code = warnings(&event).to_string();
        assert_eq!(code.matches("# [must_use").count(), 4, "{code}");
        for remedy in ["#[event(name =", "#[event(rename =", "#[event(since =", "duractor::Json"] {
            assert!(code.contains(remedy), "{remedy}: {code}");
        }
    }
}
