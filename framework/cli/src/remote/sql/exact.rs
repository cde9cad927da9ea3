//! Exact arithmetic and comparison of numbers that SQLite would round. They are stored as text.

use std::cmp::Ordering;

use bigdecimal::{BigDecimal, RoundingMode, Zero};
use rusqlite::{
    Connection, Error, Result,
    functions::{Aggregate, Context, FunctionFlags, WindowAggregate},
    types::ValueRef,
};

use crate::parse::is_number;

/// The digits after the point to which a quotient is rounded.
const QUOTIENT_SCALE: i64 = 28;

fn number(text: &str) -> Option<BigDecimal> {
    is_number(text).then(|| text.parse().ok())?
}

/// Orders numbers by their values, and any other text after them.
fn compare(a: &str, b: &str) -> Ordering {
    let key = |text| number(text).ok_or(text);
    key(a).cmp(&key(b))
}

fn argument(context: &Context<'_>, index: usize) -> Result<Option<BigDecimal>> {
    let text = match context.get_raw(index) {
        ValueRef::Null => return Ok(None),
        ValueRef::Integer(integer) => return Ok(Some(integer.into())),
        ValueRef::Real(real) if real.fract() == 0.0 => format!("{real}.0"),
        ValueRef::Real(real) => real.to_string(),
        // The operator `->` returns JSON, in which a string has quotes.
        ValueRef::Text(b"null") => return Ok(None),
        ValueRef::Text(text) | ValueRef::Blob(text) => {
            String::from_utf8_lossy(text).trim_matches('"').to_owned()
        }
    };
    let invalid = || Error::UserFunctionError(format!("{text:?} is not a number").into());
    number(&text).map(Some).ok_or_else(invalid)
}

fn divide(a: &BigDecimal, b: &BigDecimal) -> Option<BigDecimal> {
    (!b.is_zero())
        .then(|| (a / b).with_scale_round(QUOTIENT_SCALE, RoundingMode::HalfUp).normalized())
}

/// Divides as SQLite does, which drops the fraction if both numbers are integers.
fn divide_whole(a: &BigDecimal, b: &BigDecimal) -> Option<BigDecimal> {
    match a.fractional_digit_count().max(b.fractional_digit_count()) {
        ..=0 if !b.is_zero() => Some(((a - a % b) / b).with_scale(0)),
        _ => divide(a, b),
    }
}

/// Adds the collations of numbers, the function `decimal`, and the functions that
/// [`rewrite`](super::rewrite) puts in place of SQLite's arithmetic.
pub(super) fn register(sqlite: &Connection) -> Result<()> {
    type Function = fn(&[BigDecimal]) -> Option<BigDecimal>;
    let functions: [(&str, i32, Function); 10] = [
        ("decimal", 1, |it| Some(it[0].clone())),
        ("decimal_abs", 1, |it| Some(it[0].abs())),
        ("decimal_add", 2, |it| Some(&it[0] + &it[1])),
        ("decimal_sub", 2, |it| Some(&it[0] - &it[1])),
        ("decimal_mul", 2, |it| Some(&it[0] * &it[1])),
        ("decimal_div", 2, |it| divide(&it[0], &it[1])),
        ("decimal_whole_div", 2, |it| divide_whole(&it[0], &it[1])),
        ("decimal_rem", 2, |it| (!it[1].is_zero()).then(|| &it[0] % &it[1])),
        ("decimal_round", 1, |it| Some(it[0].with_scale_round(0, RoundingMode::HalfUp))),
        ("decimal_round", 2, |it| {
            let digits = it[1].to_string().parse::<u8>().ok()?;
            Some(it[0].with_scale_round(digits.into(), RoundingMode::HalfUp))
        }),
    ];
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
    for (name, arity, function) in functions {
        sqlite.create_scalar_function(name, arity, flags, move |context| {
            let arguments = (0..context.len()).map(|index| argument(context, index));
            let arguments = arguments.collect::<Result<Option<Vec<_>>>>()?;
            Ok(arguments.and_then(|it| function(&it)).map(|it| it.to_plain_string()))
        })?;
    }
    sqlite.create_window_function("decimal_sum", 1, flags, Total::Sum)?;
    sqlite.create_window_function("decimal_total", 1, flags, Total::SumOrZero)?;
    sqlite.create_window_function("decimal_avg", 1, flags, Total::Average)?;
    sqlite.create_collation("numeral", |a, b| compare(a, b).then(a.cmp(b)))?;
    sqlite.create_collation("whole", compare)?;
    sqlite.create_collation("decimal", compare)
}

/// An aggregate over a sum and a count.
enum Total {
    Sum,
    SumOrZero,
    Average,
}

type Running = (BigDecimal, u64);

impl Aggregate<Running, Option<String>> for Total {
    fn init(&self, _: &mut Context<'_>) -> Result<Running> {
        Ok(Running::default())
    }

    fn step(&self, context: &mut Context<'_>, (sum, count): &mut Running) -> Result<()> {
        if let Some(number) = argument(context, 0)? {
            (*sum, *count) = (&*sum + number, *count + 1);
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, mut all: Option<Running>) -> Result<Option<String>> {
        self.value(all.as_mut())
    }
}

impl WindowAggregate<Running, Option<String>> for Total {
    fn value(&self, running: Option<&mut Running>) -> Result<Option<String>> {
        let value = match (self, running.filter(|(_, count)| *count > 0)) {
            (Self::Average, Some((sum, count))) => divide(sum, &(*count).into()),
            (_, Some((sum, _))) => Some(sum.clone()),
            (Self::SumOrZero, None) => Some(BigDecimal::zero()),
            (_, None) => None,
        };
        Ok(value.map(|value| value.to_plain_string()))
    }

    fn inverse(&self, context: &mut Context<'_>, (sum, count): &mut Running) -> Result<()> {
        if let Some(number) = argument(context, 0)? {
            (*sum, *count) = (&*sum - number, *count - 1);
        }
        Ok(())
    }
}
