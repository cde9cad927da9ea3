//! `#[entity]`, which turns an `impl` block into the traits that define an entity.

mod expand;
mod method;
mod reply;
mod types;

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::{
    Error, FnArg, ImplItem, ImplItemFn, ItemImpl, LitStr, Result, Type, Visibility, parse::Parser,
    spanned::Spanned,
};

use self::{
    method::Method,
    types::{Types, last_segment},
};

/// The methods of `EventSourced` that the block may define.
const HOOKS: &[&str] =
    &["apply", "apply_from", "settings", "tags", "upgrade_state", "wants_snapshot"];
const APPLY: &str = "`fn apply(state: &mut State, event: &Event)`";

pub(crate) fn expand(arguments: TokenStream, item: TokenStream) -> Result<TokenStream> {
    let mut block: ItemImpl = syn::parse2(item).map_err(|error| {
        Error::new(error.span(), "put `#[entity]` on the `impl` block that has the commands")
    })?;
    if let Some((name, _)) = &block.trait_ {
        let text = "`#[entity]` implements the traits; write `impl TheEntity { .. }`";
        return Err(Error::new_spanned(name, text));
    }
    let Some(name) = last_segment(&block.self_ty).map(|segment| segment.ident.clone()) else {
        return Err(Error::new_spanned(&block.self_ty, "an entity must be a struct"));
    };
    let kind = kind(arguments)?;
    let functions = block.items.iter().filter_map(|item| match item {
        ImplItem::Fn(function) => Some(function.clone()),
        _ => None,
    });
    let functions: Vec<_> = functions.collect();
    let is_hook = |function: &ImplItemFn| {
        HOOKS.iter().any(|hook| function.sig.ident == hook) && !method::is_handler(function)
    };
    let apply = functions.iter().find(|it| it.sig.ident == "apply" && is_hook(it));
    let missing = || Error::new(name.span(), format!("the entity needs {APPLY}; add it here"));
    let types = types_of(apply.ok_or_else(missing)?)?;

    let (mut hooks, mut methods, mut errors) = (Vec::new(), Vec::<Method>::new(), Vec::new());
    block.items.retain_mut(|item| {
        let ImplItem::Fn(function) = item else { return true };
        if is_hook(function) {
            hooks.push(ImplItemFn { vis: Visibility::Inherited, ..function.clone() });
            return false;
        }
        if method::is_handler(function) {
            match Method::take(function, &types, &functions).and_then(|it| it.unique(&methods)) {
                Ok(method) => methods.push(method),
                Err(error) => errors.push(error),
            }
        }
        true
    });
    let definitions = || methods.iter().flat_map(|method| &method.definition);
    let fields = definitions().flat_map(|it| &it.fields).map(|field| &field.ty);
    let replies = methods.iter().map(|method| &method.reply.ty);
    let used =
        Vec::from_iter(fields.chain(replies).chain([&*block.self_ty, &types.state, &types.event]));
    errors.extend(definitions().filter_map(|it| it.check_name(&used).err()));
    if !errors.is_empty() {
        return Ok(errors.into_iter().map(Error::into_compile_error).collect());
    }
    if methods.is_empty() {
        let text = "the entity has no commands; mark each command's method with `#[command]`";
        return Err(Error::new(name.span(), text));
    }

    let ItemImpl { self_ty: entity, generics, .. } = &block;
    let (parameters, _, bounds) = generics.split_for_impl();
    let Types { state, event } = &types;
    let handlers = methods.iter().map(|method| {
        let (command, handle) = (&method.command, method.handle());
        quote_spanned! {method.call.span()=>
            #[automatically_derived]
            impl #parameters ::duractor::Handle<#command> for #entity #bounds { #handle }
        }
    });
    let structs = methods.iter().map(Method::definition);
    let commands = methods.iter().map(|method| &method.command);
    let set = quote! {
        <::duractor::entities::commands![#(#commands),*] as ::duractor::entities::CommandSet<Self>>
    };
    let callers = callers(&name, &block, &methods);
    Ok(quote! {
        #[allow(clippy::ptr_arg, clippy::too_many_arguments, clippy::trivially_copy_pass_by_ref)]
        #block

        impl #parameters ::duractor::EventSourced for #entity #bounds {
            const KIND: &'static ::duractor::__private::str = #kind;
            type State = #state;
            type Event = #event;
            // A list of the commands here would require them to be as visible as the entity.
            type Commands = Self;
            #(#hooks)*
        }

        #[automatically_derived]
        impl #parameters ::duractor::entities::CommandSet<Self> for #entity #bounds {
            fn contains(command: ::core::any::TypeId) -> ::core::primitive::bool {
                #set::contains(command)
            }

            fn schemas() -> ::std::vec::Vec<::duractor::Schema> {
                #set::schemas()
            }

            fn layouts() -> ::std::vec::Vec<::duractor::__private::CommandLayout> {
                #set::layouts()
            }

            fn door(
                name: &::duractor::__private::str,
            ) -> ::core::option::Option<::std::boxed::Box<dyn ::core::any::Any>> {
                #set::door(name)
            }
        }

        #(#structs)*
        #(#handlers)*
        #callers
    })
}

/// Generates the trait that gives references to the entity one method for each command.
fn callers(name: &syn::Ident, block: &ItemImpl, methods: &[Method]) -> TokenStream {
    let callers = format_ident!("{name}Commands");
    let docs = format!("The commands of [`{name}`], as methods of a reference to it.");
    let widest = methods.iter().map(|method| &method.visibility).max_by_key(|it| match it {
        Visibility::Inherited => 0,
        Visibility::Restricted(it) if !it.path.is_ident("crate") => 1,
        Visibility::Restricted(_) => 2,
        Visibility::Public(_) => 3,
    });
    let methods = methods.iter().map(Method::caller);
    let entity = &block.self_ty;
    let mut generics = block.generics.clone();
    generics.params.push(syn::parse_quote!(__R: ::duractor::entities::Recipient<Entity = #entity>));
    let (parameters, _, bounds) = generics.split_for_impl();
    quote! {
        #[doc = #docs]
        #[allow(dead_code, missing_docs, private_bounds, private_interfaces)]
        #[allow(clippy::too_many_arguments, clippy::wrong_self_convention)]
        #widest trait #callers: ::duractor::entities::Recipient { #(#methods)* }

        #[automatically_derived]
        impl #parameters #callers for __R #bounds {}
    }
}

/// Parses `kind = "..."`.
fn kind(arguments: TokenStream) -> Result<LitStr> {
    const EXAMPLE: &str = "write `#[entity(kind = \"cart\")]`";
    let mut kind = None::<LitStr>;
    let parser = syn::meta::parser(|meta| {
        if !meta.path.is_ident("kind") || kind.is_some() {
            return Err(meta.error(format!("unexpected key; {EXAMPLE}")));
        }
        kind = Some(meta.value()?.parse()?);
        Ok(())
    });
    parser.parse2(arguments)?;
    let missing = format!("the entity needs a name under which it is stored; {EXAMPLE}");
    let kind = kind.ok_or_else(|| Error::new(Span::call_site(), missing))?;
    if !(1..=64).contains(&kind.value().len()) || kind.value().contains('/') {
        return Err(Error::new(kind.span(), "a kind must have 1 to 64 bytes, without `/`"));
    }
    Ok(kind)
}

/// Reads the types of the state and the events from the signature of `apply`.
fn types_of(apply: &ImplItemFn) -> Result<Types> {
    let borrowed = |input: &FnArg, is_mutable| match input {
        FnArg::Typed(input) => match &*input.ty {
            Type::Reference(it) if it.mutability.is_some() == is_mutable => Some(*it.elem.clone()),
            _ => None,
        },
        FnArg::Receiver(_) => None,
    };
    let inputs = &apply.sig.inputs;
    if let [state, event] = &Vec::from_iter(inputs)[..]
        && let (Some(state), Some(event)) = (borrowed(state, true), borrowed(event, false))
    {
        return Ok(Types { state, event });
    }
    let cause = match apply.sig.receiver() {
        Some(_) => "`self` is shared by all entities of the kind, and the state is another type",
        None => "`apply` borrows the state and one event",
    };
    Err(Error::new(apply.sig.span(), format!("{cause}; write {APPLY}")))
}
