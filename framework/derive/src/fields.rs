//! The stable field order, and the code that encodes and decodes fields.

use std::collections::BTreeMap;

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::{Error, Expr, Ident, Member, Result, Type, ext::IdentExt, spanned::Spanned};

use crate::{
    attrs::{Attrs, Place, check_name},
    history::value,
};

struct Field {
    member: Member,
    /// The variable that holds the field in the generated code.
    variable: Ident,
    stable: String,
    ty: Type,
    /// The version that added the field, and the span of that attribute.
    since: Option<(u16, Span)>,
    /// The field's value in earlier versions.
    default: Option<Expr>,
    /// Whether a release that does not know the field may read past it.
    is_ignorable: bool,
}

/// The fields of one version, in storage order: named fields by stable name, unnamed fields by
/// position.
pub(crate) struct Fields {
    list: Vec<Field>,
    /// The variant of `Style` that says how the fields are declared.
    style: TokenStream,
}

impl Fields {
    /// Parses and orders `fields`, reading the attributes whose name is in `paths`.
    pub(crate) fn parse(fields: &syn::Fields, paths: &[&str], place: Place) -> Result<Self> {
        let mut ordered = fields
            .members()
            .zip(fields)
            .enumerate()
            .map(|(position, (member, field))| {
                let Attrs { rename, since, default, ignorable, .. } =
                    Attrs::parse(&field.attrs, paths, place)?;
                let (stable, span) = match (&member, &rename) {
                    (Member::Unnamed(_), Some(rename)) => {
                        let text = "an unnamed field is stored by position and cannot be \
                                    renamed; remove `rename`";
                        return Err(Error::new(rename.span(), text));
                    }
                    (Member::Named(_), Some(rename)) => (rename.value(), rename.span()),
                    (Member::Named(ident), None) => (ident.unraw().to_string(), ident.span()),
                    (Member::Unnamed(index), None) => (index.index.to_string(), field.span()),
                };
                check_name(&stable, span)?;
                if let (None, Some(default)) = (&since, &default) {
                    let text = "`default` applies to versions without this field; also add \
                                `since = n`";
                    return Err(Error::new_spanned(default, text));
                }
                if let (None, Some(span)) = (&since, ignorable) {
                    let text =
                        "`ignorable` applies to releases without this field; also add `since = n`";
                    return Err(Error::new(span, text));
                }
                let is_ignorable = ignorable.is_some();
                let since = since.map(|since| (value(Some(&since)), since.span()));
                let variable = format_ident!("__field_{position}");
                let ty = field.ty.clone();
                Ok((Field { member, variable, stable, ty, since, default, is_ignorable }, span))
            })
            .collect::<Result<Vec<_>>>()?;
        reject_duplicates(&ordered)?;
        let style = match fields {
            syn::Fields::Unnamed(_) => quote!(Tuple),
            _ if ordered.is_sorted_by_key(|(field, _)| &field.stable) => quote!(Named),
            _ => {
                ordered.sort_by(|(a, _), (b, _)| a.stable.cmp(&b.stable));
                quote!(Sorted)
            }
        };
        Ok(Self { list: ordered.into_iter().map(|(field, _)| field).collect(), style })
    }

    /// Generates an expression that describes the fields, from which their shape is traced.
    pub(crate) fn describe(&self) -> TokenStream {
        let fields = self.list.iter().map(|Field { stable, ty, since, .. }| {
            let since = since.map_or(1, |(since, _)| since);
            quote_spanned!(at(ty)=> ::duractor::__private::Field::of::<#ty>(#stable, #since))
        });
        let style = &self.style;
        quote! {
            ::duractor::__private::Some(::duractor::__private::Fields(
                ::duractor::__private::Style::#style,
                ::duractor::__private::Vec::from([#(#fields),*]),
            ))
        }
    }

    /// Returns the versions that added a field, with the spans of those attributes.
    pub(crate) fn since(&self) -> Vec<(u16, Span)> {
        self.list.iter().filter_map(|field| field.since).collect()
    }

    /// Generates a pattern that binds each field to its variable.
    pub(crate) fn pattern(&self, constructor: &TokenStream) -> TokenStream {
        self.construct(constructor)
    }

    /// Generates statements that write the variables bound by [`pattern`](Self::pattern) to
    /// `__out`, a mutable reference to an `Encoder`.
    pub(crate) fn encode(&self) -> TokenStream {
        self.list.iter().map(Field::encode).collect()
    }

    /// Generates statements that find `__version`, the oldest version from `first` on that holds the
    /// variables' values, and `__least`, the oldest that holds those which are not ignorable. Also
    /// generates statements that write them in `__version`. Returns `None` if no field was added after
    /// `first`.
    pub(crate) fn encode_oldest(&self, first: u16) -> Option<(TokenStream, TokenStream)> {
        let added = |field: &Field| field.since.map(|it| it.0).filter(|since| *since > first);
        let checks = self.list.iter().filter_map(|field| {
            let (since, variable, ty) = (added(field)?, &field.variable, &field.ty);
            let default = field.default();
            let least = (!field.is_ignorable).then(|| quote!(__least = __least.max(#since);));
            Some(quote_spanned! {at(ty)=>
                    if !::duractor::__private::is_same::<#ty>(
                        #variable, &{ #default },
                        |__value| ::duractor::__private::MaybeDebug(__value).debug(),
                    ) {
                        __version = __version.max(#since);
                        #least
                    }
            })
        });
        let checks: Vec<_> = checks.collect();
        let encode = self.list.iter().map(|field| match (added(field), field.encode()) {
            (None, encode) => encode,
            (Some(since), encode) => quote! {
                    if __version >= #since {
                        let __start = __out.position();
                        #encode
                        if #since > __least {
                            __out.mark_ignorable(#since, __start);
                        }
                    }
            },
        });
        let versions = quote!(let (mut __version, mut __least) = (#first, #first); #(#checks)*);
        (!checks.is_empty()).then(|| (versions, encode.collect()))
    }

    /// Like [`encode`](Self::encode), for a `Canonical`.
    pub(crate) fn canonical(&self) -> TokenStream {
        let fields = self.list.iter().map(|Field { variable, ty, .. }| {
            quote_spanned!(at(ty)=> ::duractor::__private::Canonical::value::<#ty>(__out, #variable)?;)
        });
        quote!(#(#fields)*)
    }

    /// Generates statements that evaluate to the value decoded from `__name`, `__version` and
    /// `__payload`.
    pub(crate) fn decode(&self, constructor: &TokenStream) -> TokenStream {
        let mutable = (!self.list.is_empty()).then(|| quote!(mut));
        let fields = self.list.iter().map(|field| {
            let (variable, ty, value) = (&field.variable, &field.ty, field.decode());
            quote_spanned! {at(ty)=>
                let #variable: #ty = #value;
            }
        });
        let value = self.construct(constructor);
        quote! {
            let #mutable __in =
                ::duractor::__private::Decoder::new(__name, __version, __payload);
            #(#fields)*
            __in.finish()?;
            #value
        }
    }

    /// Generates `Type { by: __field_0, 1: __field_1 }`. Brace syntax works for variants and
    /// structs of every shape.
    fn construct(&self, constructor: &TokenStream) -> TokenStream {
        let fields =
            self.list.iter().map(|Field { member, variable, .. }| quote!(#member: #variable));
        quote!(#constructor { #(#fields),* })
    }
}

impl Field {
    fn encode(&self) -> TokenStream {
        let Self { variable, stable, ty, .. } = self;
        quote_spanned! {at(ty)=>
            ::duractor::__private::Encoder::compared_field::<#ty>(
                __out, #stable, #variable,
                |__value| ::duractor::__private::MaybeDebug(__value).debug(),
            )?;
        }
    }

    /// Generates an expression for the field's value in earlier versions.
    fn default(&self) -> TokenStream {
        match &self.default {
            Some(default) => quote!(#default),
            None => quote_spanned! {at(&self.ty)=> ::core::default::Default::default() },
        }
    }

    /// Generates an expression that reads the field, or uses its default if `__version` predates
    /// it.
    fn decode(&self) -> TokenStream {
        let Self { stable, ty, since, .. } = self;
        let read = quote_spanned! {at(ty)=>
            ::duractor::__private::Decoder::field::<#ty>(&mut __in, #stable)?
        };
        let Some((since, _)) = since else { return read };
        let default = self.default();
        quote_spanned! {at(ty)=>
            if __version < #since { #default } else { #read }
        }
    }
}

/// Returns the span of `ty`, so that the compiler points at the type if it cannot be stored.
fn at(ty: &Type) -> Span {
    ty.span().resolved_at(Span::call_site())
}

fn reject_duplicates(fields: &[(Field, Span)]) -> Result<()> {
    let mut seen = BTreeMap::new();
    for (field, span) in fields {
        if seen.insert(&field.stable, ()).is_some() {
            let text = format!("another field is already stored as {:?}", field.stable);
            return Err(Error::new(*span, text));
        }
    }
    Ok(())
}
