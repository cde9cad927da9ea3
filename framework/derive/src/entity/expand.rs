//! The code for one command: its struct, its handler and its caller's method.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};

use super::{
    method::{Argument, Call, Definition, Method},
    types::is_named,
};

impl Method {
    /// Generates the command's struct, unless it exists already.
    pub(super) fn definition(&self) -> Option<TokenStream> {
        let Definition { ident, fields, docs, derives, implementation, .. } =
            self.definition.as_ref()?;
        let visibility = &self.visibility;
        let body = if fields.is_empty() { quote!(;) } else { quote!(#fields) };
        // `deliver_then` needs this conversion.
        let from_outcome = match Vec::from_iter(fields)[..] {
            [syn::Field { ident: name, ty, .. }] if is_named(ty, "Outcome") => Some(quote! {
                impl ::duractor::__private::From<#ty> for #ident {
                    fn from(#name: #ty) -> Self { Self { #name } }
                }
            }),
            _ => None,
        };
        Some(quote! {
            #(#docs)*
            #(#derives)*
            #[allow(missing_docs)]
            #visibility struct #ident #body
            #implementation
            #from_outcome
        })
    }

    /// Generates `Handle::handle`, which calls the method.
    pub(super) fn handle(&self) -> TokenStream {
        let (command, span) = (&self.command, self.call.span());
        let decide = self.reply.effect(self.call.expand(false));
        let body = match &self.lookup {
            None => quote!(let __entity = self; #decide),
            Some(lookup) => {
                let lookup = lookup.expand(true);
                quote! {
                    let __context = ::core::clone::Clone::clone(__context);
                    ::duractor::Effect::lookup(
                        move |__entity: ::std::sync::Arc<Self>| async move {
                            let (__entity, __context) = (&*__entity, &__context);
                            let __value = #lookup.await;
                            (__command, __value)
                        },
                        |__entity, __state, (__command, __value), __context| #decide,
                    )
                }
            }
        };
        let can_write = self.reply.has_effect;
        quote_spanned! {span=>
            fn is_final(
                _: &<#command as ::duractor::Command>::Reply,
            ) -> ::core::option::Option<bool> {
                ::core::option::Option::Some(#can_write)
            }

            fn handle(
                &self,
                __state: &Self::State,
                __command: #command,
                __context: &::duractor::Context,
            ) -> ::duractor::Effect<Self, <#command as ::duractor::Command>::Reply> {
                #body
            }
        }
    }

    /// Generates the method with which a caller sends the command.
    pub(super) fn caller(&self) -> Option<TokenStream> {
        let Definition { ident, fields, docs, .. } = self.definition.as_ref()?;
        let function = &self.call.function;
        let names: Vec<_> = fields.iter().map(|field| &field.ident).collect();
        let types = fields.iter().map(|field| &field.ty);
        let mut ask = quote!(Self::Ask<#ident>);
        let mut body =
            quote!(::duractor::entities::Recipient::ask_of(self, #ident { #(#names),* }));
        if self.reply.is_result() {
            ask = quote!(::duractor::entities::TryAsk<#ask>);
            body = quote!(::duractor::entities::TryAsk::new(#body));
        }
        Some(quote! {
            #(#docs)*
            #[track_caller]
            #[must_use = "the command is not sent until this is awaited"]
            fn #function(&self, #(#names: #types),*) -> #ask
            where
                Self::Entity: ::duractor::Handle<#ident>,
            {
                #body
            }
        })
    }
}

impl Call {
    /// Generates the call. A lookup leaves the command for the handler.
    fn expand(&self, is_lookup: bool) -> TokenStream {
        let arguments = self.arguments.iter().map(|argument| match argument {
            Argument::Entity => quote!(__entity),
            Argument::State => quote!(__state),
            Argument::Context => quote!(__context),
            Argument::Command if is_lookup => quote!(&__command),
            Argument::Command => quote!(__command),
            Argument::Field(name) if is_lookup => {
                quote!(::core::clone::Clone::clone(&__command.#name))
            }
            Argument::Field(name) => quote!(__command.#name),
            Argument::Borrowed(name) => quote!(&__command.#name),
            Argument::Unstored => quote!(__unstored),
            Argument::LookedUp => quote_spanned!(self.span()=> __value),
        });
        let function = &self.function;
        let call = quote_spanned!(self.span()=> Self::#function(#(#arguments),*));
        match self.arguments.contains(&Argument::Unstored) {
            true => quote_spanned!(self.span()=> __context.unstored(|__unstored| #call)),
            false => call,
        }
    }
}
