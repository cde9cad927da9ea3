//! Parsing and validation of a method that handles a command.

use std::mem;

use proc_macro2::{Span, TokenStream};
use syn::{
    Attribute, Error, Field, Fields, FieldsNamed, FnArg, Ident, ImplItemFn, LitStr, Meta, Pat,
    PatType, Result, Signature, Type, Visibility, ext::IdentExt, parse_quote, spanned::Spanned,
};

use super::{
    reply::Reply,
    types::{Types, arguments, is_named, mentions, text},
};
use crate::{
    attrs::{Attrs, Place},
    command,
};

/// The methods of `EntityRef`, `ClientRef` and `SimEntity`. A caller would reach them instead of a
/// command with the same name.
const TAKEN: &[&str] = &[
    "ask",
    "at",
    "clear_quarantine",
    "clone",
    "delete",
    "erase",
    "history",
    "history_with_metadata",
    "id",
    "ignores_request_ids",
    "local_history",
    "owner",
    "pending_work",
    "retry_timeout",
    "state_as_of",
    "tell",
    "watch",
    "watch_state",
];

/// The source of a method's argument.
#[derive(PartialEq)]
pub(super) enum Argument {
    Entity,
    State,
    Context,
    /// The whole command, for a `#[handle]` method.
    Command,
    Field(Ident),
    /// A field that a lookup borrows.
    Borrowed(Ident),
    /// The result of the lookup.
    LookedUp,
    Unstored,
}

/// A call of a function in the block.
pub(super) struct Call {
    pub(super) function: Ident,
    pub(super) arguments: Vec<Argument>,
}

/// The command that a `#[command]` method defines.
pub(super) struct Definition {
    pub(super) ident: Ident,
    /// The stored name.
    name: String,
    pub(super) fields: Fields,
    pub(super) docs: Vec<Attribute>,
    pub(super) derives: Vec<Attribute>,
    /// The implementation of `Command`.
    pub(super) implementation: TokenStream,
}

pub(super) struct Method {
    pub(super) visibility: Visibility,
    pub(super) command: Type,
    pub(super) definition: Option<Definition>,
    pub(super) call: Call,
    pub(super) lookup: Option<Call>,
    pub(super) reply: Reply,
}

pub(super) fn is_handler(function: &ImplItemFn) -> bool {
    function.attrs.iter().any(|it| it.path().is_ident("command") || it.path().is_ident("handle"))
}

/// Removes and returns the attributes with this name.
fn take(attrs: &mut Vec<Attribute>, name: &str) -> Vec<Attribute> {
    attrs.extract_if(.., |attr| attr.path().is_ident(name)).collect()
}

impl Method {
    /// Parses a method, and removes the attributes that only this macro knows. `block` has all
    /// functions of the `impl` block.
    pub(super) fn take(
        function: &mut ImplItemFn,
        types: &Types,
        block: &[ImplItemFn],
    ) -> Result<Self> {
        check_signature(function)?;
        let is_existing = !take(&mut function.attrs, "handle").is_empty();
        let (mut arguments, mut owned, mut lookup) = (Vec::new(), Vec::new(), None);
        for input in &mut function.sig.inputs {
            let FnArg::Typed(input) = input else {
                arguments.push(Argument::Entity);
                continue;
            };
            arguments.push(if let Some(attr) = take(&mut input.attrs, "lookup").pop() {
                if lookup.replace(attr.parse_args::<Ident>()?).is_some() {
                    let text = "a command can have one lookup; let that one return a tuple";
                    return Err(Error::new_spanned(attr, text));
                }
                Argument::LookedUp
            } else if let Some(attr) = take(&mut input.attrs, "unstored").pop() {
                if !matches!(&*input.ty, Type::Reference(it) if it.mutability.is_some()) {
                    return Err(Error::new_spanned(
                        &input.ty,
                        "borrow an unstored value as `&mut T`",
                    ));
                }
                if arguments.contains(&Argument::Unstored) {
                    let text = "a command can have one unstored value; put both in one struct";
                    return Err(Error::new_spanned(attr, text));
                }
                Argument::Unstored
            } else if let Some(argument) = borrowed(&input.ty, types)? {
                if argument == Argument::State && arguments.contains(&argument) {
                    let text = "another parameter already borrows the state; remove the `&` from \
                                the one that the caller provides";
                    return Err(Error::new_spanned(&input.ty, text));
                }
                argument
            } else if !is_existing && is_call_result(&input.ty) {
                let text = "this is a command already; write `#[handle]` instead of `#[command]`";
                return Err(Error::new_spanned(&input.ty, text));
            } else {
                owned.push(PatType { attrs: mem::take(&mut input.attrs), ..input.clone() });
                if is_existing { Argument::Command } else { Argument::Field(name_of(input)?) }
            });
        }
        let reply = Reply::of(&function.sig.output, types)?;
        let (command, definition) = match &owned[..] {
            [command] if is_existing => (*command.ty.clone(), None),
            _ if is_existing => {
                let text = "a `#[handle]` method takes one command by value, such as \
                            `Finished<Charge>`; to define a new command, write `#[command]`";
                return Err(Error::new(function.sig.span(), text));
            }
            _ => {
                let definition = Definition::take(function, owned, &reply)?;
                let ident = &definition.ident;
                (parse_quote!(#ident), Some(definition))
            }
        };
        let lookup = lookup.map(|name| Call::lookup(name, &arguments, &command, block));
        let lookup = lookup.transpose()?;
        if lookup.is_some() {
            // The lookup may be the only user of a field.
            function.sig.inputs.iter_mut().for_each(|input| {
                if let FnArg::Typed(input) = input {
                    input.attrs.push(parse_quote!(#[allow(unused_variables)]));
                }
            });
        }
        let call = Call { function: function.sig.ident.clone(), arguments };
        let visibility = function.vis.clone();
        Ok(Self { visibility, command, definition, call, lookup, reply })
    }

    /// Rejects the method if one of the `earlier` ones has the same stored name.
    pub(super) fn unique(self, earlier: &[Self]) -> Result<Self> {
        let Some(Definition { name, .. }) = &self.definition else { return Ok(self) };
        if earlier.iter().flat_map(|it| &it.definition).any(|other| other.name == *name) {
            let text = format!("another command is stored as {name:?}; choose another `name`");
            return Err(Error::new(self.call.function.span(), text));
        }
        Ok(self)
    }
}

impl Definition {
    /// Rejects a struct that would hide a trait, or a type among those that the block has `used`.
    pub(super) fn check_name(&self, used: &[&Type]) -> Result<()> {
        let ident = &self.ident;
        let hidden = if ident == "Send" || ident == "Sync" {
            "hide the trait"
        } else if self.derives.is_empty() && used.iter().any(|ty| mentions(ty, ident)) {
            "clash with the type"
        } else {
            return Ok(());
        };
        let text = format!(
            "this command's struct would {hidden} `{ident}`; give it another name with \
             `#[command(type = {ident}Command)]`, which keeps the method and the stored name"
        );
        Err(Error::new(ident.span(), text))
    }

    fn take(function: &mut ImplItemFn, inputs: Vec<PatType>, reply: &Reply) -> Result<Self> {
        let method = &function.sig.ident;
        let default = pascal_case(method);
        if TAKEN.iter().any(|taken| method == taken) {
            let text = format!(
                "every entity reference already has a method `{method}`; rename this one, and \
                 write `#[command(name = {default:?})]` if it must keep that stored name"
            );
            return Err(Error::new(method.span(), text));
        }
        let mut attrs = take(&mut function.attrs, "command");
        attrs.retain(|attr| !matches!(attr.meta, Meta::Path(_)));
        let mut attrs = Attrs::parse(&attrs, &["command"], Place::Method)?;
        let ident = attrs.ty.take().unwrap_or_else(|| Ident::new(&default, method.span()));
        let name = attrs.name.get_or_insert_with(|| LitStr::new(&default, method.span())).value();
        attrs.reply = Some(reply.ty.clone());

        let field = |input: PatType| {
            Ok(Field {
                ident: Some(name_of(&input)?),
                attrs: input.attrs,
                vis: function.vis.clone(),
                modifiers: Default::default(),
                default: None,
                colon_token: Some(input.colon_token),
                ty: *input.ty,
            })
        };
        let named = inputs.into_iter().map(field).collect::<Result<_>>()?;
        let mut fields = Fields::Named(FieldsNamed { brace_token: Default::default(), named });
        let implementation = command::implement(&ident, attrs, &fields)?;
        fields.iter_mut().for_each(|field| drop(take(&mut field.attrs, "command")));
        let derives = take(&mut function.attrs, "derive");
        let docs = take(&mut function.attrs.clone(), "doc");
        Ok(Self { ident, name, fields, docs, derives, implementation })
    }
}

impl Call {
    /// Returns a span at the function's name, for generated code.
    pub(super) fn span(&self) -> Span {
        self.function.span().resolved_at(Span::call_site())
    }

    /// Finds the lookup with this name, whose parameters name the `handler`'s.
    fn lookup(
        name: Ident,
        handler: &[Argument],
        command: &Type,
        block: &[ImplItemFn],
    ) -> Result<Self> {
        let mut all = block.iter().map(|function| &function.sig);
        let Some(signature) = all.find(|it| it.ident == name && it.asyncness.is_some()) else {
            let text = format!("there is no such lookup; add `async fn {name}` to this block");
            return Err(Error::new(name.span(), text));
        };
        let argument = |input: &FnArg| {
            let FnArg::Typed(input) = input else { return Ok(Argument::Entity) };
            let field = name_of(input)?;
            let is_field =
                handler.iter().any(|it| matches!(it, Argument::Field(it) if *it == field));
            match &*input.ty {
                Type::Reference(_) if is_field => Ok(Argument::Borrowed(field)),
                Type::Reference(it) if is_named(&it.elem, "Context") => Ok(Argument::Context),
                Type::Reference(it) if text(&it.elem) == text(command) => Ok(Argument::Command),
                _ if is_field => Ok(Argument::Field(field)),
                _ => {
                    let text = "a lookup can take `&self`, `&Context` and the command's arguments, \
                                but not the state; name this parameter as in the command";
                    Err(Error::new_spanned(input, text))
                }
            }
        };
        let arguments = signature.inputs.iter().map(argument).collect::<Result<_>>()?;
        Ok(Self { function: name, arguments })
    }
}

fn check_signature(function: &ImplItemFn) -> Result<()> {
    let signature @ Signature { asyncness, generics, .. } = &function.sig;
    if let Some(keyword) = asyncness {
        let text = "a handler cannot be `async`. To call an outside system and reply with the \
                    result, return `Effect::wait_for(input)`. To read a value first, such as a \
                    price, add a parameter `#[lookup(an_async_fn)] value: T`";
        return Err(Error::new(keyword.span(), text));
    }
    if !generics.params.is_empty() {
        let text = "a command cannot be generic, because it is stored; use concrete, owned types";
        return Err(Error::new_spanned(generics, text));
    }
    if let Some(receiver) = signature.receiver()
        && !matches!(receiver.kind, syn::ReceiverKind::Reference(_, _, None))
    {
        let text = "all entities of the kind share `self`, so write `&self` or leave it out; to \
                    change an entity, return `Self::persist(event)` and change the state in `apply`";
        return Err(Error::new_spanned(receiver, text));
    }
    if let Some(attr) = function.attrs.iter().find(|attr| attr.path().is_ident("cfg")) {
        let text = "every build must have the same commands; move `cfg` into the method's body";
        return Err(Error::new_spanned(attr, text));
    }
    Ok(())
}

/// Classifies a parameter that Duractor provides. Returns `None` for a part of the command.
fn borrowed(ty: &Type, types: &Types) -> Result<Option<Argument>> {
    let state = text(&types.state);
    let owned = format!(
        "a command can be sent to another node, so use an owned type, such as `String` or \
         `Vec<T>`; a handler can borrow only the state, as `&{state}`, and `&Context`"
    );
    let problem = match ty {
        Type::Reference(it) if it.mutability.is_some() && text(&it.elem) == state => format!(
            "a handler cannot change the state; take `&{state}`, return `Self::persist(event)`, \
             and change the state in `apply`"
        ),
        Type::Reference(it) if it.mutability.is_some() => {
            "a handler can change only a value that is never stored; mark it with `#[unstored]`"
                .to_owned()
        }
        Type::Reference(it) if text(&it.elem) == state => return Ok(Some(Argument::State)),
        Type::Reference(it) if is_named(&it.elem, "Context") => return Ok(Some(Argument::Context)),
        Type::Reference(_) | Type::ImplTrait(_) => owned,
        _ => return Ok(None),
    };
    Err(Error::new_spanned(ty, problem))
}

fn is_call_result(ty: &Type) -> bool {
    matches!(
        (
            is_named(ty, "Finished"),
            is_named(ty, "Resumed") || is_named(ty, "Answered"),
            arguments(ty).len()
        ),
        (true, _, 1) | (_, true, 2)
    )
}

fn name_of(input: &PatType) -> Result<Ident> {
    let Pat::Ident(pattern) = &*input.pat else {
        let text = "this parameter is a field of the command; give it a name";
        return Err(Error::new_spanned(&input.pat, text));
    };
    Ok(pattern.ident.clone())
}

/// Returns a command's default name. It is stored, so this conversion must never change.
fn pascal_case(method: &Ident) -> String {
    let name = method.unraw().to_string();
    let words = name.split('_').map(str::chars);
    words.flat_map(|mut it| it.next().into_iter().flat_map(char::to_uppercase).chain(it)).collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs, path::Path};

    use super::*;

    #[test]
    fn stored_names_are_stable() {
        let methods: [Ident; 3] =
            [parse_quote!(add_item), parse_quote!(r#move), parse_quote!(v_2fa)];
        assert_eq!(methods.each_ref().map(pascal_case), ["AddItem", "Move", "V2fa"]);
    }

    /// Adds the public methods that every entity's reference has in the sources under `path`.
    fn collect_methods(path: &Path, methods: &mut BTreeSet<String>) {
        if path.is_dir() {
            for entry in fs::read_dir(path).expect("a readable directory") {
                collect_methods(&entry.expect("a readable entry").path(), methods);
            }
        } else if path.extension().is_some_and(|it| it == "rs") {
            let source = fs::read_to_string(path).expect("a readable source file");
            // rustfmt starts and ends each block in the first column.
            for block in source.split("\nimpl<").skip(1) {
                let lines = block.lines().take_while(|line| !line.starts_with('}'));
                let header = block.lines().next().unwrap_or_default();
                let references = ["> EntityRef<E>", "> ClientRef<E>", "> SimEntity<E>"];
                if references.iter().any(|it| header.contains(it)) {
                    let public = lines.filter(|line| line.starts_with("    pub "));
                    let names =
                        public.filter_map(|it| it.split_once("fn ")?.1.split(['(', '<']).next());
                    methods.extend(names.map(Into::into));
                }
            }
        }
    }

    /// `TAKEN` lists every method of a reference, because each would take over a command's calls.
    #[test]
    fn every_method_of_a_reference_is_taken() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut methods = BTreeSet::from(["clone".to_owned()]);
        for sources in ["framework/src", "testkit/src"] {
            collect_methods(&root.join(sources), &mut methods);
        }
        assert_eq!(Vec::from_iter(methods), TAKEN);
    }
}
