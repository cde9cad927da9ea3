//! `#[derive(Event)]`.

use std::collections::BTreeMap;

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::{Data, DeriveInput, Error, Ident, Result, spanned::Spanned};

use crate::{
    attrs::{Attrs, Place, reject_generics},
    fields::Fields,
    history::History,
    ignored_serde::warnings,
};

const PATHS: &[&str] = &["event"];

/// An event that is still written: an enum variant or the whole struct.
struct Live {
    constructor: TokenStream,
    fields: Fields,
    history: History,
}

pub(crate) fn derive(input: &DeriveInput) -> Result<TokenStream> {
    reject_generics(input, "an event")?;
    let (live, retired) = match &input.data {
        Data::Enum(data) => {
            let attrs = Attrs::parse(&input.attrs, PATHS, Place::EventEnum)?;
            let live = collect(data.variants.iter().map(|variant| {
                let attrs = Attrs::parse(&variant.attrs, PATHS, Place::EventVariant)?;
                let ident = &variant.ident;
                live(quote!(Self::#ident), ident, &variant.fields, attrs)
            }))?;
            (live, attrs.retired)
        }
        Data::Struct(data) => {
            let mut attrs = Attrs::parse(&input.attrs, PATHS, Place::EventStruct)?;
            let retired = std::mem::take(&mut attrs.retired);
            (vec![live(quote!(Self), &input.ident, &data.fields, attrs)?], retired)
        }
        Data::Union(data) => {
            let text = "an event must be an enum or a struct, because a union does not record \
                        which field it holds";
            return Err(Error::new(data.union_token.span(), text));
        }
    };
    let retired = collect(retired.into_iter().map(History::retired))?;
    // Retired names come first, so that a duplicate is reported on the name in use, which is the
    // one to change.
    reject_duplicates(retired.iter().chain(live.iter().map(|live| &live.history)))?;
    Ok([implement(&input.ident, &live, &retired), warnings(input)].into_iter().collect())
}

fn live(
    constructor: TokenStream,
    ident: &Ident,
    fields: &syn::Fields,
    mut attrs: Attrs,
) -> Result<Live> {
    let fields = Fields::parse(fields, PATHS, Place::EventField)?;
    let history = History::of(ident, &mut attrs, &fields.since())?;
    Ok(Live { constructor, fields, history })
}

/// Collects all values, or combines all errors into one.
fn collect<T>(results: impl Iterator<Item = Result<T>>) -> Result<Vec<T>> {
    let mut values = Vec::new();
    let mut errors = None::<Error>;
    for result in results {
        match (result, &mut errors) {
            (Ok(value), _) => values.push(value),
            (Err(error), Some(errors)) => errors.combine(error),
            (Err(error), None) => errors = Some(error),
        }
    }
    errors.map_or(Ok(values), Err)
}

fn reject_duplicates<'a>(histories: impl Iterator<Item = &'a History>) -> Result<()> {
    let mut seen = BTreeMap::new();
    for History { name, name_span, .. } in histories {
        if seen.insert(name, ()).is_some() {
            let text = format!(
                "{name:?} is already the name of another current or retired event of this type; \
                 choose a different name with `#[event(name = \"...\")]`"
            );
            return Err(Error::new(*name_span, text));
        }
    }
    Ok(())
}

fn implement(ident: &Ident, live: &[Live], retired: &[History]) -> TokenStream {
    let schemas = live.iter().map(|live| &live.history).chain(retired).map(History::schema);
    let schema = live.iter().map(|Live { constructor, history, .. }| {
        let schema = history.schema();
        quote!(#constructor { .. } => #schema)
    });
    let encode = live.iter().map(|Live { constructor, fields, history }| {
        let pattern = fields.pattern(constructor);
        let encode = fields.encode();
        let name = &history.name;
        quote! {
            #pattern => {
                let mut __encoder = ::duractor::__private::Encoder::new(#name);
                let __out = &mut __encoder;
                #encode
                __encoder.checked_finish()
            }
        }
    });
    let encode_oldest = encode_oldest(live);
    let layouts = live.iter().flat_map(|live| live.history.layouts(Some(live.fields.describe())));
    let layouts = layouts.chain(retired.iter().flat_map(|history| history.layouts(None)));
    // An empty match is exhaustive for an enum without variants, but not for a reference to it.
    let this = if live.is_empty() { quote!(*self) } else { quote!(self) };
    let decode = live.iter().map(decode_own);
    let decode_live = live.iter().flat_map(|live| decode_old(&live.history));
    let decode_retired = retired.iter().flat_map(decode_old);
    quote! {
        #[automatically_derived]
        #[allow(warnings)]
        impl ::duractor::Event for #ident {
            fn schemas() -> &'static [::duractor::Schema] {
                &[#(#schemas),*]
            }

            fn layouts() -> ::duractor::__private::Vec<::duractor::__private::Layout> {
                ::duractor::__private::Vec::from([#(#layouts),*])
            }

            fn schema(&self) -> ::duractor::Schema {
                match #this { #(#schema),* }
            }

            fn encode(&self) -> ::duractor::__private::Result<
                ::duractor::__private::Bytes,
                ::duractor::codec::CodecError,
            > {
                match #this { #(#encode),* }
            }

            #encode_oldest

            fn decode(
                __name: &::duractor::__private::str,
                __version: ::duractor::__private::u16,
                __payload: &[::duractor::__private::u8],
            ) -> ::duractor::__private::Result<
                ::duractor::__private::Vec<Self>,
                ::duractor::codec::CodecError,
            > {
                match (__name, __version) {
                    #(#decode,)*
                    #(#decode_live,)*
                    #(#decode_retired,)*
                    _ => ::duractor::__private::decode_newer(__name, __version, __payload),
                }
            }
        }
    }
}

/// Generates `encode_oldest`, if any event has an added field.
fn encode_oldest(live: &[Live]) -> Option<TokenStream> {
    let arms = live.iter().filter_map(|Live { constructor, fields, history }| {
        let (versions, encode) = fields.encode_oldest(history.first)?;
        let (pattern, name) = (fields.pattern(constructor), &history.name);
        Some(quote! {
            #pattern => {
                #versions
                let mut __encoder = ::duractor::__private::Encoder::new(#name);
                let __out = &mut __encoder;
                #encode
                (__version, __encoder.finish_for(__least)?)
            }
        })
    });
    let arms: Vec<_> = arms.collect();
    (!arms.is_empty()).then(|| quote! {
        fn encode_oldest(&self) -> ::duractor::__private::Result<
            (::duractor::__private::u16, ::duractor::__private::Bytes),
            ::duractor::codec::CodecError,
        > {
            ::duractor::__private::Ok(match self {
                #(#arms)*
                _ => (::duractor::Event::schema(self).version, ::duractor::Event::encode(self)?),
            })
        }
    })
}

/// Generates the match arm for all versions that decode directly into the event's own fields.
fn decode_own(Live { constructor, fields, history }: &Live) -> TokenStream {
    let (name, own) = (&history.name, history.own());
    let value = fields.decode(constructor);
    quote! {
        (#name, #own) => {
            let __event = { #value };
            ::duractor::__private::Ok(::duractor::__private::Vec::from([__event]))
        }
    }
}

/// Generates one match arm per old version, which decodes it and applies the upcast chain.
fn decode_old(history: &History) -> impl Iterator<Item = TokenStream> {
    history.old.iter().enumerate().map(|(at, (version, payload))| {
        let name = &history.name;
        let chain = history.chain(at);
        let steps = chain.windows(2).map(|step| {
            let (from, to) = (&step[0], &step[1]);
            let span = from.span().resolved_at(proc_macro2::Span::call_site());
            quote_spanned! {span=>
                let __events = ::duractor::__private::upcast::<#from, #to>(__events);
            }
        });
        quote! {
            (#name, #version) => {
                let __old = <#payload as ::duractor::Payload>::decode(
                    __name, __version, __payload,
                )?;
                let __events = ::duractor::__private::Vec::from([__old]);
                #(#steps)*
                ::duractor::__private::Ok(__events)
            }
        }
    })
}
