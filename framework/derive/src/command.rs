//! `#[derive(Command)]`.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::{Data, DeriveInput, Error, Ident, Result, Type, spanned::Spanned};

use crate::{
    attrs::{Attrs, Old, Place, reject_generics},
    fields::Fields,
    history::{History, sort, value},
};

const PATHS: &[&str] = &["command"];

pub(crate) fn derive(input: &DeriveInput) -> Result<TokenStream> {
    reject_generics(input, "a command")?;
    let data = match &input.data {
        Data::Struct(data) => data,
        Data::Enum(data) => {
            let text = "a command must be a struct; define one struct per command, so that each \
                        has its own reply type";
            return Err(Error::new(data.enum_token.span(), text));
        }
        Data::Union(data) => {
            return Err(Error::new(data.union_token.span(), "a command must be a struct"));
        }
    };
    implement(&input.ident, Attrs::parse(&input.attrs, PATHS, Place::CommandStruct)?, &data.fields)
}

/// Implements `Command` for the struct with this name, these attributes and these fields.
pub(crate) fn implement(
    ident: &Ident,
    mut attrs: Attrs,
    fields: &syn::Fields,
) -> Result<TokenStream> {
    let fields = Fields::parse(fields, PATHS, Place::Field)?;
    let history = History::of(ident, &mut attrs, &fields.since())?;
    let reply_version = reply_version(&attrs, history.newest)?;
    let Some(reply) = attrs.reply else {
        let text = format!(
            "command `{ident}` has no reply type; add `#[command(reply = Type)]`, or \
             `#[command(reply = ())]` if an acknowledgement is enough"
        );
        return Err(Error::new(ident.span(), text));
    };
    let reply_upcasts = attrs.reply_upcast.map(|old| reply_upcasts(old, &reply, reply_version));
    let reply_upcasts = reply_upcasts.transpose()?;

    let constructor = quote!(Self);
    let History { name, newest, .. } = &history;
    let pattern = fields.pattern(&constructor);
    let encode = fields.encode();
    // An earlier version would get an earlier type of reply.
    let oldest = fields.encode_oldest(history.first.max(reply_version));
    let encode_oldest = oldest.map(|(versions, encode)| {
        quote! {
                fn encode_oldest(&self) -> ::duractor::__private::Result<
                    (::duractor::__private::u16, ::duractor::__private::Bytes),
                    ::duractor::codec::CodecError,
                > {
                    let #pattern = self;
                    #versions
                    let __payload = ::duractor::__private::Encoder::command(#name, &|__out| {
                        #encode
                        ::duractor::__private::Ok(())
                    })?;
                    ::duractor::__private::Ok((__version, __payload))
                }
        }
    });
    let canonical = fields.canonical();
    let layouts = history.layouts(Some(fields.describe()));
    let decode = fields.decode(&constructor);
    let decode_old = decode_old(&history);
    let (schema, own) = (history.schema(), history.own());
    Ok(quote! {
        #[automatically_derived]
        #[allow(warnings)]
        impl ::duractor::Command for #ident {
            type Reply = #reply;
            const NAME: &'static ::duractor::__private::str = #name;
            const VERSION: ::duractor::__private::u16 = #newest;
            const REPLY_VERSION: ::duractor::__private::u16 = #reply_version;

            fn encode(&self) -> ::duractor::__private::Result<
                ::duractor::__private::Bytes,
                ::duractor::codec::CodecError,
            > {
                let #pattern = self;
                ::duractor::__private::Encoder::command(#name, &|__out| {
                    #encode
                    ::duractor::__private::Ok(())
                })
            }

            // Only the commands of workflows need this compiled.
            #[inline]
            fn canonical(
                &self,
                __out: &mut ::duractor::__private::Canonical,
            ) -> ::duractor::__private::Result<(), ::duractor::__private::Failed> {
                let #pattern = self;
                #canonical
                ::duractor::__private::Ok(())
            }

            #encode_oldest

            #reply_upcasts

            fn has_json_reply() -> ::duractor::__private::bool {
                static HAS_JSON: ::duractor::__private::LazyLock<::duractor::__private::bool> =
                    ::duractor::__private::LazyLock::new(|| {
                        ::duractor::Shape::of::<<#ident as ::duractor::Command>::Reply>().has_json()
                    });
                *HAS_JSON
            }

            fn debug_reply(__reply: &Self::Reply) -> &dyn ::duractor::__private::Debug {
                ::duractor::__private::MaybeDebug(__reply).debug()
            }

            fn layouts() -> ::duractor::__private::Vec<::duractor::__private::Layout> {
                ::duractor::__private::Vec::from([#(#layouts),*])
            }

            fn decode(
                __version: ::duractor::__private::u16,
                __payload: &[::duractor::__private::u8],
            ) -> ::duractor::__private::Result<Self, ::duractor::codec::CodecError> {
                let __name = #name;
                match __version {
                    #own => ::duractor::__private::Ok({ #decode }),
                    #(#decode_old,)*
                    _ => ::duractor::__private::Err(::duractor::__private::unknown(
                        &[#schema],
                        __name,
                        __version,
                    )),
                }
            }
        }
    })
}

/// Returns the version that introduced the current reply type, which must be an existing version of
/// the command.
fn reply_version(attrs: &Attrs, newest: u16) -> Result<u16> {
    let version = value(attrs.reply_version.as_ref());
    match &attrs.reply_version {
        Some(literal) if version > newest => {
            let text = format!(
                "the command has no version {version} yet; when the reply type changes, also set \
                 `version = {version}`"
            );
            Err(Error::new(literal.span(), text))
        }
        _ => Ok(version),
    }
}

/// Generates the function that lists the earlier reply types, each with its upcast chain.
fn reply_upcasts(old: Vec<Old>, reply: &Type, current: u16) -> Result<TokenStream> {
    let old = sort(old)?;
    if let Some((_, literal, _)) = old.iter().find(|(version, ..)| *version >= current) {
        let text = format!(
            "the current reply version is {current}, and only older replies can be upcast; raise \
             `version`, and set `reply_version` to the same number"
        );
        return Err(Error::new(literal.span(), text));
    }
    let chain: Vec<_> = old.iter().map(|(.., ty)| ty.clone()).chain([reply.clone()]).collect();
    let upcasts = old.iter().enumerate().map(|(at, (version, _, ty))| {
        let steps = convert(&chain[at..]);
        quote! {
            ::duractor::__private::ReplyUpcasts::add(__all, #version, |__value: #ty| {
                #steps
                __value
            });
        }
    });
    Ok(quote! {
        fn reply_upcasts(__all: &mut impl ::duractor::__private::ReplyUpcasts<Self::Reply>) {
            #(#upcasts)*
        }
    })
}

/// Generates statements that convert `__value` from each type of a chain to the next.
fn convert(chain: &[Type]) -> TokenStream {
    let steps = chain.windows(2).map(|step| {
        let (from, to) = (&step[0], &step[1]);
        let span = from.span().resolved_at(Span::call_site());
        quote_spanned! {span=>
            let __value = <#to as ::duractor::__private::From<#from>>::from(__value);
        }
    });
    steps.collect()
}

/// Generates one match arm per old version, which decodes it and applies the upcast chain.
fn decode_old(history: &History) -> impl Iterator<Item = TokenStream> {
    history.old.iter().enumerate().map(|(at, (version, payload))| {
        let steps = convert(&history.chain(at));
        quote! {
            #version => {
                let __value = <#payload as ::duractor::Payload>::decode(
                    __name, __version, __payload,
                )?;
                #steps
                ::duractor::__private::Ok(__value)
            }
        }
    })
}
