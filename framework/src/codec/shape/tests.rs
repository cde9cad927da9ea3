#![expect(dead_code, reason = "only the shapes of most types are used")]

use std::collections::{BTreeMap, HashMap};

use chrono::{DateTime, NaiveDate, Utc};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    compare::Renames,
    model::{Member, Shape, Type},
};
use crate::Json;

/// A string that accepts no sample.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(try_from = "String")]
struct Sku(String);

impl TryFrom<String> for Sku {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.starts_with("SKU-").then_some(Self(text)).ok_or("not a SKU")
    }
}

/// Declares types that implement serde's traits.
macro_rules! types {
    ($($kind:tt $name:ident $body:tt)*) => {
        $(#[derive(Serialize, Deserialize)] $kind $name $body)*
    };
}

fn text<T: DeserializeOwned>() -> String {
    Shape::of::<T>().to_string()
}

#[test]
fn fields_after_validating_types_are_traced() {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Line {
        sku: Sku,
        id: Uuid,
        price: Decimal,
        stock: BTreeMap<Sku, i16>,
        pieces: u32,
    }
    assert_eq!(
        text::<Line>(),
        "Line { sku: string, id: uuid, price: any, stock: Map<string, i16>, pieces: u32 }"
    );
    type Tuple = (Uuid, DateTime<Utc>, NaiveDate, Decimal, std::num::NonZeroU8, Option<Sku>, i64);
    assert_eq!(text::<Tuple>(), "(uuid, string, string, any, u8, Option<string>, i64)");
    assert_eq!(text::<(Sku, u8)>(), "(string, ?)");
    assert!(!Shape::of::<(Sku, u8)>().is_complete());
}

#[test]
fn recursive_and_generic_types_are_traced() {
    #[derive(Deserialize)]
    enum Expr {
        Add(Box<Expr>, Box<Expr>),
        Let { body: Box<Expr>, name: String },
        Number(i64),
    }
    assert_eq!(
        text::<(Expr, bool)>(),
        "(Expr { Add(Expr, Expr), Let { body: Expr, name: string }, Number(i64) }, bool)"
    );
    #[derive(Deserialize)]
    #[serde(transparent)]
    struct Tree(Vec<(u8, Tree)>);
    assert_eq!(Shape::of::<Tree>().to_json(b"\x01\x07\x01\x08\0"), Ok(json!([[7, [[8, []]]]])));
    assert_eq!(
        text::<Result<Result<u8, ()>, Result<i8, ()>>>(),
        "Result { Ok(Result { Ok(u8), Err(()) }), Err(Result { Ok(i8), Err(()) }) }"
    );
}

#[test]
fn aliases_are_not_members_of_their_own() {
    types! {
        struct Old { qty: u8, unit: OldUnit }
        enum OldUnit { Kg, Piece }
        struct New { #[serde(alias = "qty")] amount: u8, unit: NewUnit }
        enum NewUnit { #[serde(alias = "Kg")] Kilogram, Piece }
    }
    assert_eq!(text::<New>(), "New { amount: u8, unit: NewUnit { Kg, Piece } }");
    assert_eq!(Shape::of::<New>().reads(&Shape::of::<Old>(), Renames::Rejected), Ok(()));
}

#[test]
fn renames_of_state_fields_are_free_unless_ambiguous() {
    types! {
        struct Old { from: String, to: String, cents: u64 }
        struct Clear { source: String, to: String, amount: u64 }
        struct Ambiguous { destination: String, source: String, cents: u64 }
    }
    let old = Shape::of::<Old>();
    assert_eq!(Shape::of::<Clear>().reads(&old, Renames::IfUnambiguous), Ok(()));
    assert!(Shape::of::<Clear>().reads(&old, Renames::Rejected).is_err());
    assert!(Shape::of::<Ambiguous>().reads(&old, Renames::IfUnambiguous).is_err());
}

#[test]
fn values_are_rendered_like_serde_json() {
    #[derive(Serialize, Deserialize)]
    enum Pay {
        Cash,
        Card(String),
        Split(u8, i128),
        Later { days: Option<u16> },
    }
    #[derive(Serialize, Deserialize)]
    struct Cents(u64);
    #[derive(Serialize, Deserialize)]
    struct Order {
        id: Uuid,
        at: DateTime<Utc>,
        pays: Vec<Pay>,
        totals: HashMap<u32, Cents>,
        rest: (f32, f64, char, bool, (), [i8; 2]),
        extra: Json<Value>,
        next: Option<Box<Order>>,
    }
    let order = |next| Order {
        id: Uuid::from_u128(0x0123_4567_89ab_cdef_0011_2233_4455_6677),
        at: DateTime::from_timestamp(1_700_000_000, 0).unwrap(),
        pays: vec![
            Pay::Cash,
            Pay::Card("é".into()),
            Pay::Split(200, -3),
            Pay::Later { days: None },
        ],
        totals: [(7, Cents(u64::MAX))].into(),
        rest: (0.5, -1e300, '✓', true, (), [-1, 1]),
        extra: Json(json!({ "a": [1, null] })),
        next,
    };
    let order = order(Some(Box::new(order(None))));
    let (shape, bytes) = (Shape::of::<Order>(), postcard::to_stdvec(&order).unwrap());
    assert_eq!(shape.to_json(&bytes), Ok(serde_json::to_value(&order).unwrap()));
    assert!((0..bytes.len()).all(|end| shape.to_json(&bytes[..end]).is_err()));
}

#[test]
fn rendering_handles_what_json_lacks_and_hostile_bytes() {
    fn render<T: Serialize + DeserializeOwned>(value: T) -> Value {
        Shape::of::<T>().to_json(&postcard::to_stdvec(&value).unwrap()).unwrap()
    }
    assert_eq!(render(Ok::<(), u8>(())), json!({ "Ok": null }));
    assert_eq!(render((f64::NAN, u128::MAX)), json!(["NaN", u128::MAX.to_string()]));
    assert_eq!(render(BTreeMap::from([((1_u8, 2_u8), 3_u8)])), json!([[[1, 2], 3]]));

    #[derive(Deserialize)]
    struct Nest(Option<Box<Nest>>, u8);
    assert!(Shape::of::<Vec<()>>().to_json(b"\xff\xff\xff\xff\xff\x7f").is_err());
    assert!(Shape::of::<Nest>().to_json(&vec![1; 1 << 20]).is_err());
}

/// A seeded source of types, changes and values.
struct Generator(u64);

const PRIMITIVES: [Type; 11] = [
    Type::Bool,
    Type::U8,
    Type::U16,
    Type::U64,
    Type::I8,
    Type::I32,
    Type::I64,
    Type::F32,
    Type::F64,
    Type::String,
    Type::Bytes,
];

impl Generator {
    fn next(&mut self) -> u64 {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes())
    }

    fn below(&mut self, end: usize) -> usize {
        self.next() as usize % end
    }

    fn member(&mut self, depth: u8) -> Member {
        Member::new(&format!("m{}", self.next()), self.ty(depth))
    }

    fn ty(&mut self, depth: u8) -> Type {
        let Some(depth) = depth.checked_sub(1) else {
            return PRIMITIVES[self.below(PRIMITIVES.len())].clone();
        };
        let count = 2 + self.below(2);
        match self.below(8) {
            0 => Type::Option(Box::new(self.ty(depth))),
            1 => Type::Seq(Box::new(self.ty(depth))),
            2 => Type::Map(Box::new(Type::String), Box::new(self.ty(depth))),
            3 => Type::Tuple((0..count).map(|_| self.ty(depth)).collect()),
            4 | 5 => Type::Struct((0..count).map(|_| self.member(depth)).collect()),
            6 => Type::Enum((0..count).map(|_| self.member(depth)).collect()),
            _ => self.ty(0),
        }
    }

    /// Makes one change of the sort that a refactoring does.
    fn change(&mut self, ty: &mut Type) {
        let deeper = self.below(3) > 0;
        match ty {
            Type::Option(inner) | Type::Seq(inner) | Type::Map(_, inner) if deeper => {
                self.change(inner);
            }
            Type::U16 if deeper => *ty = Type::U64,
            Type::I32 if deeper => *ty = Type::I64,
            Type::Option(inner) => *ty = Type::Seq(inner.clone()),
            Type::Tuple(items) if deeper => self.change(&mut items[0]),
            Type::Struct(members) | Type::Enum(members) => {
                let (at, other) = (self.below(members.len()), self.below(members.len()));
                match self.below(10) {
                    0 => members.swap(at, other),
                    1 => members.insert(at, self.member(0)),
                    2 => members.push(self.member(0)),
                    3 if members.len() > 2 => drop(members.remove(at)),
                    4 => members[at].name.push('x'),
                    5 => {
                        let name = members[at].name.clone();
                        members[at].name = std::mem::replace(&mut members[other].name, name);
                    }
                    _ => self.change(&mut members[at].ty),
                }
            }
            _ if deeper => *ty = self.ty(0),
            _ => *ty = Type::Option(Box::new(ty.clone())),
        }
    }

    fn value(&mut self, ty: &Type, out: &mut Vec<u8>) {
        fn put(out: &mut Vec<u8>, value: impl Serialize) {
            out.extend(postcard::to_stdvec(&value).unwrap());
        }
        let (number, len) = (self.next() >> self.below(64), self.below(3));
        match ty {
            Type::Bool => put(out, len == 0),
            Type::U8 | Type::I8 => put(out, number as u8),
            Type::U16 => put(out, number as u16),
            Type::I32 => put(out, number as i32),
            Type::U64 | Type::I64 => put(out, number),
            Type::F32 => put(out, number as f32),
            Type::F64 => put(out, number as f64),
            Type::String | Type::Bytes => put(out, number.to_string()),
            Type::Option(_) if len == 0 => put(out, false),
            Type::Option(inner) => {
                put(out, true);
                self.value(inner, out);
            }
            Type::Seq(item) => {
                put(out, len);
                (0..len).for_each(|_| self.value(item, out));
            }
            Type::Map(key, value) => {
                put(out, len);
                [key, value].repeat(len).into_iter().for_each(|ty| self.value(ty, out));
            }
            Type::Tuple(items) => items.iter().for_each(|item| self.value(item, out)),
            Type::Struct(fields) => fields.iter().for_each(|field| self.value(&field.ty, out)),
            Type::Enum(variants) => {
                let at = self.below(variants.len());
                put(out, at);
                self.value(&variants[at].ty, out);
            }
            _ => unreachable!("never generated"),
        }
    }
}

#[test]
fn accepted_changes_of_generated_types_preserve_every_value() {
    let shape = |root| Shape { root, types: Vec::new(), sorted: false };
    let (mut accepted, mut misread) = (0, 0);
    for seed in 0..3000 {
        let mut generator = Generator(seed << 32);
        let old = shape(generator.ty(3));
        let mut new = old.clone();
        (0..=generator.below(2)).for_each(|_| generator.change(&mut new.root));
        let is_accepted = new.reads(&old, Renames::Rejected).is_ok();
        accepted += usize::from(is_accepted && old != new);
        for _ in 0..8 {
            let mut bytes = Vec::new();
            generator.value(&old.root, &mut bytes);
            let (written, read) = (old.to_json(&bytes), new.to_json(&bytes));
            assert!(written.is_ok(), "seed {seed}: {old}: {written:?}");
            assert!(!is_accepted || read == written, "seed {seed}: {old} became {new}");
            misread += usize::from(read.is_ok() && read != written);
        }
    }
    // Both outcomes must be common, or the generator proves nothing.
    assert!(accepted > 100 && misread > 1000, "{accepted} accepted, {misread} misread");
}

/// The same property for every pair of a set of Rust types, which also covers tracing.
#[test]
fn accepted_changes_of_rust_types_preserve_every_value() {
    types! {
        struct Line { pieces: u32, cents: u32 }
        struct Wider { pieces: u64, cents: u32 }
        struct Swapped { cents: u32, pieces: u32 }
        struct Signed { pieces: i32, cents: u32 }
        enum Status { Open, Paid(Line) }
        enum Appended { Open, Paid(Wider), Cancelled }
        enum Inserted { Open, Cancelled(Line), Paid(Line) }
        struct List { head: Status, tail: Option<Box<List>> }
        struct OtherList { head: Inserted, tail: Option<Box<OtherList>> }
        struct WiderList { head: Appended, tail: Option<Box<WiderList>> }
    }
    type Decode = fn(&[u8]) -> Option<(Value, usize)>;
    fn case<T: Serialize + DeserializeOwned>() -> (Shape, Decode) {
        (Shape::of::<T>(), |bytes| {
            let (value, rest) = postcard::take_from_bytes::<T>(bytes).ok()?;
            Some((serde_json::to_value(value).ok()?, bytes.len() - rest.len()))
        })
    }
    macro_rules! cases {
        ($($ty:ty),*) => { [$(case::<$ty>(), case::<Vec<$ty>>(), case::<(NaiveDate, $ty)>()),*] };
    }
    let cases = cases!(
        u8, u16, u64, i16, i64, Line, Wider, Swapped, Signed, Status, Appended, Inserted, List,
        OtherList, WiderList
    );
    let (mut generator, mut compared) = (Generator(0), 0);
    for (old, written) in &cases {
        let readers = cases.iter().filter(|(new, _)| new.reads(old, Renames::Rejected).is_ok());
        let readers: Vec<_> = readers.collect();
        let before = compared;
        for attempt in 0..300 {
            let date: &[u8] = if attempt % 2 == 0 { b"\x0a2024-02-29" } else { b"" };
            let noise = (0..24).map(|_| [0, 1, 1, 2, 200][generator.below(5)]);
            let bytes: Vec<u8> = date.iter().copied().chain(noise).collect();
            let Some((value, len)) = written(&bytes) else { continue };
            assert_eq!(old.to_json(&bytes[..len]).as_ref(), Ok(&value), "{old}");
            for (new, read) in &readers {
                assert_eq!(read(&bytes), Some((value.clone(), len)), "{old} became {new}");
                compared += 1;
            }
        }
        assert!(compared > before, "no value of {old} was generated");
    }
    assert_eq!(case::<WiderList>().0.reads(&case::<List>().0, Renames::Rejected), Ok(()));
}
