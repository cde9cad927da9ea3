//! Duractor's macros, which define entities and give events and commands stable names and versions.
//!
//! Use them through the `duractor` crate, where the traits of the same names document the
//! attributes. The generated code refers to `::duractor`.
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | `attrs` | parsing of `#[event(...)]` and `#[command(...)]` |
//! | `history` | a name and all its versions, checked for gaps |
//! | `fields` | the stable field order, and the code that encodes and decodes fields |
//! | `event`, `command`, `payload` | one derive macro each |
//! | `entity` | the attribute that defines an entity and its commands |

mod attrs;
mod command;
mod entity;
mod event;
mod fields;
mod history;
mod ignored_serde;
mod payload;

use proc_macro::TokenStream;
use syn::{DeriveInput, parse_macro_input};

/// Defines an entity with one `impl` block, in which each command is a method.
#[proc_macro_attribute]
pub fn entity(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let expanded = entity::expand(arguments.into(), item.into());
    expanded.unwrap_or_else(syn::Error::into_compile_error).into()
}

/// Derives `duractor::Event` for an enum (one event per variant) or a struct (a single event).
#[proc_macro_derive(Event, attributes(event))]
pub fn derive_event(input: TokenStream) -> TokenStream {
    expand(parse_macro_input!(input), event::derive)
}

/// Derives `duractor::Command` for a struct. The reply type must be specified.
#[proc_macro_derive(Command, attributes(command))]
pub fn derive_command(input: TokenStream) -> TokenStream {
    expand(parse_macro_input!(input), command::derive)
}

/// Derives `duractor::Payload` for a struct that holds the fields of an old version of an event or
/// command.
#[proc_macro_derive(Payload, attributes(event, command))]
pub fn derive_payload(input: TokenStream) -> TokenStream {
    expand(parse_macro_input!(input), payload::derive)
}

fn expand(
    input: DeriveInput,
    derive: fn(&DeriveInput) -> syn::Result<proc_macro2::TokenStream>,
) -> TokenStream {
    derive(&input).unwrap_or_else(syn::Error::into_compile_error).into()
}
