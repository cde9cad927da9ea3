//! `#[derive(Payload)]`.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Data, DeriveInput, Error, Result};

use crate::{
    attrs::{Attrs, Place, reject_generics},
    fields::Fields,
    ignored_serde::warnings,
};

const PATHS: &[&str] = &["event", "command"];

pub(crate) fn derive(input: &DeriveInput) -> Result<TokenStream> {
    reject_generics(input, "the payload of an old version")?;
    let Data::Struct(data) = &input.data else {
        let text = "the payload of an old version must be a struct with the fields of that \
                    version";
        return Err(Error::new(input.ident.span(), text));
    };
    Attrs::parse(&input.attrs, PATHS, Place::PayloadStruct)?;
    let ident = &input.ident;
    let fields = Fields::parse(&data.fields, PATHS, Place::PayloadField)?;
    let value = fields.decode(&quote!(Self));
    let describe = fields.describe();
    let warnings = warnings(input);
    Ok(quote! {
        #warnings

        #[automatically_derived]
        #[allow(warnings)]
        impl ::duractor::Payload for #ident {
            fn decode(
                __name: &::duractor::__private::str,
                __version: ::duractor::__private::u16,
                __payload: &[::duractor::__private::u8],
            ) -> ::duractor::__private::Result<Self, ::duractor::codec::CodecError> {
                ::duractor::__private::Ok({ #value })
            }

            fn fields() -> ::duractor::__private::Option<::duractor::__private::Fields> {
                #describe
            }
        }
    })
}
