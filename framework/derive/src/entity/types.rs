//! Recognition of types by their syntax.

use quote::ToTokens;
use syn::{GenericArgument, Ident, PathArguments, PathSegment, Type};

/// The types of an entity's state and events.
pub(super) struct Types {
    pub(super) state: Type,
    pub(super) event: Type,
}

pub(super) fn last_segment(ty: &Type) -> Option<&PathSegment> {
    match ty {
        Type::Path(ty) => ty.path.segments.last(),
        // A `macro_rules!` macro wraps the types that it passes on.
        Type::Group(group) => last_segment(&group.elem),
        _ => None,
    }
}

pub(super) fn is_named(ty: &Type, name: &str) -> bool {
    last_segment(ty).is_some_and(|segment| segment.ident == name)
}

/// Returns a type's generic arguments that are types.
pub(super) fn arguments(ty: &Type) -> Vec<&Type> {
    let Some(PathArguments::AngleBracketed(list)) = last_segment(ty).map(|it| &it.arguments) else {
        return Vec::new();
    };
    let types = list.args.iter().filter_map(|argument| match argument {
        GenericArgument::Type(ty) => Some(ty),
        _ => None,
    });
    types.collect()
}

/// Returns whether a type or one of its arguments has this name without a path, other than as the
/// command of an `Outcome`.
pub(super) fn mentions(ty: &Type, name: &Ident) -> bool {
    match ty {
        Type::Path(it) if it.path.segments.len() == 1 && it.path.segments[0].ident == *name => true,
        Type::Tuple(it) => it.elems.iter().any(|ty| mentions(ty, name)),
        _ => !is_named(ty, "Outcome") && arguments(ty).into_iter().any(|ty| mentions(ty, name)),
    }
}

/// Returns the type with another first generic argument.
pub(super) fn with_first_argument(ty: &Type, first: &Type) -> Type {
    let mut ty = ty.clone();
    if let Type::Path(path) = &mut ty
        && let Some(segment) = path.path.segments.last_mut()
        && let PathArguments::AngleBracketed(list) = &mut segment.arguments
        && let Some(argument) = list.args.first_mut()
    {
        *argument = GenericArgument::Type(first.clone());
    }
    ty
}

/// Returns a type as it is written, without spaces.
pub(super) fn text(ty: &Type) -> String {
    ty.to_token_stream().to_string().replace(' ', "").replace(',', ", ")
}
