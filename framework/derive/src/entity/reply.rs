//! What a handler's return type says about its reply.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote_spanned};
use syn::{Error, Result, ReturnType, Type, parse_quote, spanned::Spanned};

use super::types::{Types, arguments, is_named, text, with_first_argument};

pub(super) struct Reply {
    /// The type that the caller receives.
    pub(super) ty: Type,
    /// Whether the method returns an effect, and not only a value.
    pub(super) has_effect: bool,
    /// Whether the method returns a `Result` whose error rejects the command.
    rejects: bool,
}

impl Reply {
    pub(super) fn of(output: &ReturnType, types: &Types) -> Result<Self> {
        let returned = match output {
            ReturnType::Type(_, ty) => (**ty).clone(),
            ReturnType::Default => parse_quote!(()),
        };
        let first = arguments(&returned).first().copied();
        let wraps_effect = !is_effect(&returned) && first.is_some_and(is_effect);
        let rejects = wraps_effect || is_named(&returned, "Result");
        let success = first.filter(|_| rejects).unwrap_or(&returned);
        let has_effect = is_effect(success);
        let value = match arguments(success)[..] {
            [_, value] if has_effect => value,
            _ if has_effect => {
                let text = "name the entity and the reply: `Effect<Self, ()>` if there is no \
                            reply, and end the effect with `.no_reply()`";
                return Err(Error::new_spanned(success, text));
            }
            _ => success,
        };
        let event = text(&types.event);
        if !has_effect && [format!("Vec<{event}>"), event].contains(&text(value)) {
            let text = "a returned event would be the reply, and would not be stored; return \
                        `Effect<Self, ()>`, and write `Self::persist(event).no_reply()`";
            return Err(Error::new_spanned(value, text));
        }
        if matches!(value, Type::Reference(_) | Type::ImplTrait(_)) {
            let text = "a reply can be sent to another node; return an owned type, such as \
                        `String` or `Vec<T>`";
            return Err(Error::new_spanned(value, text));
        }
        let ty = if rejects { with_first_argument(&returned, value) } else { value.clone() };
        let written = ty.to_token_stream().to_string();
        let mut words = written.split(|it: char| !it.is_alphanumeric() && it != '_');
        if rejects && words.any(|word| ["anyhow", "eyre", "dyn"].contains(&word)) {
            let text = "the error is stored and sent to other nodes; use your own error type, \
                        with `#[derive(Serialize, Deserialize)]`";
            return Err(Error::new_spanned(&returned, text));
        }
        Ok(Self { ty, has_effect, rejects })
    }

    pub(super) fn is_result(&self) -> bool {
        self.rejects || is_named(&self.ty, "Result")
    }

    /// Generates the effect for a call of the method.
    pub(super) fn effect(&self, call: TokenStream) -> TokenStream {
        let span = self.ty.span();
        match (self.rejects, self.has_effect) {
            (false, true) => call,
            // The type may be an alias of `Result`, which only the compiler can see.
            (false, false) => quote_spanned! {span=>
                ::duractor::__private::reply_to_read(#call, |__reply| {
                    ::duractor::__private::MaybeResult(__reply).is_err()
                })
            },
            (true, true) => quote_spanned!(span=> ::duractor::Effect::from_result(#call)),
            (true, false) => quote_spanned! {span=>
                ::duractor::Effect::from_result(#call.map(::duractor::Effect::reply))
            },
        }
    }
}

fn is_effect(ty: &Type) -> bool {
    is_named(ty, "Effect") || is_named(ty, "EffectBuilder")
}
