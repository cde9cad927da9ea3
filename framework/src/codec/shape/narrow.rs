//! Converting a value to an earlier type, by leaving out the fields that this one lacks.

use std::{any::type_name, cell::RefCell, collections::BTreeMap, rc::Rc};

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::model::{Shape, Type};

/// The deepest level from which fields are left out.
const MAX_DEPTH: usize = 32;

/// Returns a type's shape, or rarely that of another type with the same name.
pub(crate) fn cached<T: DeserializeOwned>() -> Rc<Shape> {
    thread_local! {
        static SHAPES: RefCell<BTreeMap<&'static str, Rc<Shape>>> = RefCell::default();
    }
    SHAPES.with_borrow_mut(|all| {
        all.entry(type_name::<T>()).or_insert_with(|| Rc::new(Shape::of::<T>())).clone()
    })
}

impl Shape {
    /// Converts a reply of a newer shape to this one. The caller must check that nothing is lost.
    pub(crate) fn narrow(&self, newer: &Shape, reply: &[u8]) -> Option<Vec<u8>> {
        let mut value = newer.reply_to_json(reply).ok()?;
        self.prune(&self.root, &mut value, MAX_DEPTH);
        self.clone().into_payload().fields_from_json(&format!("[{value}]")).ok()
    }

    fn prune(&self, ty: &Type, value: &mut Value, depth: usize) {
        let Some(depth) = depth.checked_sub(1) else { return };
        let prune = |ty: &Type, value: &mut Value| self.prune(ty, value, depth);
        match (self.resolve(ty), value) {
            (Type::Option(inner), value) => prune(inner, value),
            (Type::Seq(item), Value::Array(items)) => {
                items.iter_mut().for_each(|it| prune(item, it))
            }
            (Type::Map(_, item), Value::Object(map)) => {
                map.values_mut().for_each(|it| prune(item, it))
            }
            (Type::Tuple(types), Value::Array(items)) => {
                types.iter().zip(items).for_each(|(ty, it)| prune(ty, it))
            }
            (Type::Struct(members) | Type::Enum(members), Value::Object(map)) => {
                map.retain(|name, value| {
                    let member = members.iter().find(|it| it.is_named(name));
                    member.map(|it| prune(&it.ty, value)).is_some()
                });
            }
            _ => {}
        }
    }
}
