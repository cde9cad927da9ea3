//! The check that bytes written with one shape keep their meaning when read with another.

use std::{collections::BTreeSet, fmt, ptr};

use super::model::{Member, Shape, Type};

/// Whether a field or variant may change its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renames {
    /// A new name is a different field or variant.
    Rejected,
    /// A new name in the same position is a rename, unless another new name would fit as well.
    IfUnambiguous,
}

/// The first place at which two shapes are incompatible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Difference {
    /// The names and positions that lead there, innermost first.
    path: Vec<String>,
    problem: String,
    /// A remedy that needs no new version.
    pub(crate) hint: Option<String>,
}

impl Difference {
    pub(crate) fn new(problem: String, hint: Option<String>) -> Self {
        Self { path: Vec::new(), problem, hint }
    }

    fn within(mut self, part: impl ToString) -> Self {
        self.path.push(part.to_string());
        self
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            let path: Vec<_> = self.path.iter().rev().map(String::as_str).collect();
            write!(f, "in field `{}`, ", path.join(".").escape_debug())?;
        }
        f.write_str(&self.problem)
    }
}

impl Shape {
    /// Checks that every value written with the `old` shape is read as the same value with this one.
    pub(crate) fn reads(&self, old: &Shape, renames: Renames) -> Result<(), Difference> {
        Comparison { old, new: self, renames, assumed: BTreeSet::new() }
            .types(&old.root, &self.root)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Field,
    Variant,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Field { "field" } else { "variant" })
    }
}

#[derive(Clone)]
struct Comparison<'a> {
    old: &'a Shape,
    new: &'a Shape,
    renames: Renames,
    /// The addresses of the pairs that were compared or are being compared, which ends recursion.
    assumed: BTreeSet<(usize, usize)>,
}

/// Returns the signedness and the width of a number that is stored as a varint.
fn varint(ty: &Type) -> Option<(bool, u8)> {
    let unsigned = [Type::U16, Type::U32, Type::U64, Type::U128];
    let signed = [Type::I16, Type::I32, Type::I64, Type::I128];
    let width = |types: [Type; 4]| types.iter().position(|one| one == ty).map(|at| at as u8);
    width(unsigned).map(|width| (false, width)).or_else(|| Some((true, width(signed)?)))
}

fn is_empty(ty: &Type) -> bool {
    match ty {
        Type::Tuple(items) => items.is_empty(),
        Type::Struct(fields) => fields.is_empty(),
        ty => matches!(ty, Type::Unit | Type::Empty),
    }
}

impl Comparison<'_> {
    fn types(&mut self, old: &Type, new: &Type) -> Result<(), Difference> {
        let was = self.old.resolve(old);
        let is = self.new.resolve(new);
        if !self.assumed.insert((ptr::from_ref(was).addr(), ptr::from_ref(is).addr())) {
            return Ok(());
        }
        match (was, is) {
            (Type::Unknown, _) | (_, Type::Unknown) => Ok(()),
            // Postcard cannot have stored such a value, and JSON is the same with the wrapper.
            (Type::Any, Type::Json) => Ok(()),
            (Type::Map(key, _), Type::Json) if **key == Type::Any => Ok(()),
            (Type::Option(old), Type::Option(new)) | (Type::Seq(old), Type::Seq(new)) => {
                self.types(old, new)
            }
            (Type::Map(old_key, old), Type::Map(new_key, new)) => {
                self.types(old_key, new_key).map_err(|at| at.within("key"))?;
                self.types(old, new)
            }
            (Type::Tuple(old), Type::Tuple(new)) if old.len() == new.len() => {
                let mut pairs = old.iter().zip(new).enumerate();
                pairs
                    .try_for_each(|(at, (old, new))| self.types(old, new).map_err(|d| d.within(at)))
            }
            (Type::Struct(old), Type::Struct(new)) => {
                self.members(Part::Field, (old, new), ptr::eq(is, &self.new.root))
            }
            (Type::Enum(old), Type::Enum(new)) => self.members(Part::Variant, (old, new), false),
            (Type::Tuple(old), Type::Struct(new)) if old.len() == new.len() => {
                if self.new.sorted && ptr::eq(is, &self.new.root) && new.len() > 1 {
                    let problem = "the fields got names that do not sort in the order of their \
                                   positions";
                    let hint = "choose stable names that do, with `rename`";
                    return Err(Difference::new(problem.to_owned(), Some(hint.to_owned())));
                }
                old.iter().zip(new).try_for_each(|(old, new)| {
                    self.types(old, &new.ty).map_err(|at| at.within(&new.name))
                })
            }
            (Type::Tuple(one), _) if one.len() == 1 => self.types(&one[0], new),
            (_, Type::Tuple(one)) if one.len() == 1 => self.types(old, &one[0]),
            (Type::Struct(one), _) if one.len() == 1 => self.types(&one[0].ty, new),
            (_, Type::Struct(one)) if one.len() == 1 => self.types(old, &one[0].ty),
            _ if self.is_same_value(was, is) => Ok(()),
            _ => {
                let problem = format!("{} became {}", self.old.text(old), self.new.text(new));
                Err(Difference::new(problem, None))
            }
        }
    }

    /// Returns whether two types without comparable parts have the same encoding.
    fn is_same_value(&self, was: &Type, is: &Type) -> bool {
        match (was, is) {
            (Type::Char, Type::String) | (Type::Uuid, Type::Bytes) => true,
            (Type::Bytes, Type::Seq(item)) => *self.new.resolve(item) == Type::U8,
            (Type::Seq(item), Type::Bytes) => *self.old.resolve(item) == Type::U8,
            _ => match (varint(was), varint(is)) {
                (Some((was_signed, narrow)), Some((signed, wide))) => {
                    was_signed == signed && narrow <= wide
                }
                _ => was == is || (is_empty(was) && is_empty(is)),
            },
        }
    }

    /// Compares fields or variants. `is_own` means that they are an event's or command's own.
    fn members(
        &mut self,
        what: Part,
        (old, new): (&[Member], &[Member]),
        is_own: bool,
    ) -> Result<(), Difference> {
        let is_added = |is: &&Member| !old.iter().any(|was| was.shares_name(is));
        if what == Part::Field && new.len() > old.len() {
            let added = new.iter().find(is_added).unwrap_or(&new[old.len()]);
            let hint = is_own.then(|| "mark it with `since`, and raise `version`".to_owned());
            return Err(Difference::new(format!("field `{}` was added", added.name), hint));
        }
        for (at, was) in old.iter().enumerate() {
            let name = was.name.escape_debug();
            let is = match (new.get(at), new.iter().find(|is| is.shares_name(was))) {
                (Some(is), _) if is.shares_name(was) => is,
                (Some(is), Some(_)) if new.len() >= old.len() => {
                    let problem = format!("{what} `{name}` would be read as `{}`", is.name);
                    let hint = match is_own {
                        true => "keep the stable name of a renamed field with `rename`".to_owned(),
                        false if what == Part::Field => {
                            "restore the order of the fields".to_owned()
                        }
                        false => "restore the order, and add variants only at the end".to_owned(),
                    };
                    return Err(Difference::new(problem, Some(hint)));
                }
                (Some(is), None) if new.len() >= old.len() => {
                    let mut rivals =
                        new.iter().filter(is_added).filter(|rival| !ptr::eq(*rival, is));
                    let fits = |rival: &Member| self.clone().types(&was.ty, &rival.ty).is_ok();
                    if self.renames == Renames::Rejected || !is_added(&is) || rivals.any(fits) {
                        let problem = format!("{what} `{name}` would be read as `{}`", is.name);
                        let attribute = match is_own {
                            true => format!("`rename = \"{name}\"` in `#[event]` or `#[command]`"),
                            false => format!("`#[serde(alias = \"{name}\")]`"),
                        };
                        let hint =
                            format!("if `{name}` was renamed, mark its new name with {attribute}");
                        return Err(Difference::new(problem, Some(hint)));
                    }
                    is
                }
                _ => {
                    let is_gone = |was: &&Member| !new.iter().any(|is| is.shares_name(was));
                    let name = old.iter().find(is_gone).unwrap_or(was).name.escape_debug();
                    return Err(Difference::new(format!("{what} `{name}` was removed"), None));
                }
            };
            self.types(&was.ty, &is.ty).map_err(|at| at.within(&is.name))?;
        }
        Ok(())
    }
}
