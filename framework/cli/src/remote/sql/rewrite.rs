//! Rewriting a query so that its decimals, large integers and times keep their meaning.
//!
//! Such a value is text with a collation, which SQLite forgets as soon as the value is computed. Each
//! expression that yields one therefore gets the collation again, and arithmetic becomes calls of the
//! [exact](super::exact) functions.

use std::{collections::BTreeMap, ops::ControlFlow};

use sqlparser::{
    ast::{
        BinaryOperator as Op, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
        NamedWindowExpr, Query, Select, SelectItem, SetExpr, UnaryOperator, Value, VisitMut,
        VisitorMut, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType,
    },
    dialect::SQLiteDialect,
    parser::Parser,
};

use self::Collation::{Decimal, Numeral, Time, Whole};
use super::plan::{column_of, is_comparison, is_number_literal};
use crate::failure::{Exit, Failure, Result};

/// The most digits that every `f64` keeps.
const FLOAT_DIGITS: usize = 15;

/// What a text stands for. An expression has the greatest collation of its operands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Collation {
    /// An integer of any size.
    Whole,
    /// A string of digits. It is ordered as a number, but `1.1` differs from `1.10`.
    Numeral,
    Decimal,
    Time,
}

impl Collation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Whole => "whole",
            Self::Numeral => "numeral",
            Self::Decimal => "decimal",
            Self::Time => "time",
        }
    }
}

/// Returns the text of the rewritten query, or `None` if it needs no change. `columns` has the names,
/// in lowercase, of those with a collation.
pub(super) fn rewrite(
    query: &Query,
    columns: BTreeMap<String, Collation>,
) -> Result<Option<String>> {
    let mut rewriter = Rewriter { names: columns };
    loop {
        // An alias can be used before the subquery that defines it is visited.
        let (known, mut rewritten) = (rewriter.names.len(), query.clone());
        if let ControlFlow::Break(error) = rewritten.visit(&mut rewriter) {
            return Err(error);
        }
        if rewriter.names.len() == known {
            return Ok((rewritten != *query).then(|| rewritten.to_string()));
        }
    }
}

struct Rewriter {
    /// The columns and aliases that have a collation.
    names: BTreeMap<String, Collation>,
}

impl Rewriter {
    fn collation(&self, expr: &Expr) -> Option<Collation> {
        match expr {
            Expr::Nested(inner) | Expr::UnaryOp { op: UnaryOperator::Plus, expr: inner } => {
                self.collation(inner)
            }
            Expr::Collate { collation, .. } => {
                let all = [Whole, Numeral, Decimal, Time];
                all.into_iter().find(|it| it.name() == collation.to_string())
            }
            expr => self.names.get(&column_of(expr)?.1).copied(),
        }
    }

    fn among<'a>(&self, exprs: impl IntoIterator<Item = &'a Expr>) -> Option<Collation> {
        exprs.into_iter().filter_map(|expr| self.collation(expr)).max()
    }

    /// Returns the collation of a number that is computed from these, if it must be exact.
    fn computed<'a>(&self, from: impl IntoIterator<Item = &'a Expr>) -> Result<Option<Collation>> {
        match self.among(from) {
            Some(Time) => Err(Exit::Usage.because("a time is not a number").hint(MILLIS)),
            Some(Numeral) => Ok(Some(Decimal)),
            other => Ok(other),
        }
    }

    /// Returns the text to put in place of an expression, with the collation of its value.
    fn replacement(&self, expr: &Expr) -> Result<Option<(String, Collation)>> {
        let (text, collation) = match expr {
            Expr::Value(literal) if let Value::Number(text, _) = &literal.value => {
                let is_rounded = text.len() > FLOAT_DIGITS && text.parse::<i64>().is_err();
                let collation = if text.contains('.') { Decimal } else { Whole };
                let is_exact = is_rounded && crate::parse::is_number(text);
                (format!("'{text}'"), is_exact.then_some(collation))
            }
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                (format!("decimal_sub(0, {expr})"), self.computed([&**expr])?)
            }
            Expr::BinaryOp { left, op, right } => {
                let operands = [&**left, right];
                let function = match op {
                    Op::Plus => "add",
                    Op::Minus => "sub",
                    Op::Multiply => "mul",
                    Op::Divide if self.among(operands) == Some(Whole) => "whole_div",
                    Op::Divide => "div",
                    Op::Modulo => "rem",
                    _ => return Ok(None),
                };
                (format!("decimal_{function}({left}, {right})"), self.computed(operands)?)
            }
            Expr::Function(function) => {
                let mut function = function.clone();
                let FunctionArguments::List(list) = &mut function.args else { return Ok(None) };
                let arguments = list.args.iter_mut().filter_map(|argument| match argument {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
                    _ => None,
                });
                let mut arguments = Vec::from_iter(arguments);
                let given = || arguments.iter().map(|it| &**it);
                let name = function.name.to_string().to_lowercase();
                let collation = match &*name {
                    "decimal" => Some(Decimal),
                    "sum" | "total" | "avg" | "abs" | "round" => {
                        function.name = vec![Ident::new(format!("decimal_{name}"))].into();
                        let collation = self.computed(given().take(1))?;
                        collation
                            .map(|it| if ["sum", "abs"].contains(&&*name) { it } else { Decimal })
                    }
                    "min" | "max" | "nullif" => {
                        let collation = self.among(given());
                        if let Some(collation) = collation {
                            arguments.iter_mut().try_for_each(|it| convert(it, collation))?;
                        }
                        collation
                    }
                    "coalesce" | "ifnull" | "iif" | "if" | "lag" | "lead" | "first_value"
                    | "last_value" | "nth_value" => self.among(given()),
                    _ => None,
                };
                (function.to_string(), collation)
            }
            Expr::Case { conditions, else_result, .. } => {
                let results = conditions.iter().map(|it| &it.result).chain(else_result.as_deref());
                (expr.to_string(), self.among(results))
            }
            Expr::Subquery(query) => {
                let mut body = query.body.clone();
                let first = results(&mut body).into_iter().filter(|(at, _)| *at == 0);
                (expr.to_string(), self.among(first.map(|(_, it)| &*it)))
            }
            _ => return Ok(None),
        };
        Ok(collation.map(|collation| (text, collation)))
    }

    fn expr(&self, expr: &mut Expr) -> Result {
        // A decimal within JSON is a string, which SQLite orders after all numbers.
        let extracted = match expr {
            Expr::BinaryOp { left, op, right } if is_comparison(op) => {
                match is_number_literal(left) {
                    true => Some(right),
                    false => is_number_literal(right).then_some(left),
                }
            }
            Expr::Between { expr, low, .. } => is_number_literal(low).then_some(expr),
            Expr::Function(function) if let Some(WindowType::WindowSpec(it)) = &function.over => {
                self.check_window(it)?;
                None
            }
            _ => None,
        };
        if let Some(extracted) = extracted.filter(|it| is_extracted(it)) {
            convert(extracted, Decimal)?;
        }
        if let Some((text, collation)) = self.replacement(expr)? {
            *expr = collated(&text, collation)?;
        }
        Ok(())
    }

    /// Refuses a frame for which SQLite would compute with text.
    fn check_window(&self, window: &WindowSpec) -> Result {
        use WindowFrameBound::{Following, Preceding};
        let frame = window.window_frame.iter().filter(|it| it.units == WindowFrameUnits::Range);
        let mut bounds = frame.flat_map(|it| it.end_bound.iter().chain([&it.start_bound]));
        if bounds.any(|it| matches!(it, Preceding(Some(_)) | Following(Some(_))))
            && self.among(window.order_by.iter().map(|it| &it.expr)).is_some()
        {
            let hint = "order by millis(TIME), or by CAST(NUMBER AS REAL)";
            return Err(Exit::Usage.because("RANGE needs plain numbers").hint(hint));
        }
        Ok(())
    }

    fn name_results(&mut self, select: &Select) {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item {
                let collation = self.collation(expr);
                self.names.extend(collation.map(|it| (alias.value.to_lowercase(), it)));
            }
        }
    }

    /// Gives each column of a compound query the same collation in all its parts.
    fn unify(&self, body: &mut SetExpr) -> Result {
        let mut all = results(body);
        let mut columns = BTreeMap::<usize, Option<Collation>>::new();
        for (at, expr) in &all {
            let column = columns.entry(*at).or_default();
            *column = self.collation(expr).max(*column);
        }
        for (at, expr) in &mut all {
            if let Some(collation) = columns[at].filter(|it| self.collation(expr) != Some(*it)) {
                convert(expr, collation)?;
            }
        }
        Ok(())
    }
}

/// The hint for a query that mixes times and numbers.
pub(super) const MILLIS: &str = "millis(TIME) is a time as milliseconds since 1970";

fn collated(text: &str, collation: Collation) -> Result<Expr> {
    // The cast makes SQLite convert a number that the value is compared with.
    let text = format!("(CAST({text} AS TEXT) COLLATE {})", collation.name());
    let parser = Parser::new(&SQLiteDialect {}).with_recursion_limit(256).try_with_sql(&text);
    parser.and_then(|mut parser| parser.parse_expr()).map_err(|it| Exit::Usage.because(it))
}

fn convert(expr: &mut Expr, collation: Collation) -> Result {
    *expr = collated(&expr.to_string(), collation)?;
    Ok(())
}

/// Returns whether an expression takes a value out of JSON.
fn is_extracted(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) => is_extracted(inner),
        Expr::Function(function) => function.name.to_string().eq_ignore_ascii_case("json_extract"),
        expr => matches!(expr, Expr::BinaryOp { op: Op::LongArrow, .. }),
    }
}

/// Returns the results of all parts of a query, up to any `*`, each with the index of its column.
fn results(body: &mut SetExpr) -> Vec<(usize, &mut Expr)> {
    match body {
        SetExpr::SetOperation { left, right, .. } => {
            results(left).into_iter().chain(results(right)).collect()
        }
        SetExpr::Select(select) => {
            let exprs = select.projection.iter_mut().map_while(|item| match item {
                SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => {
                    Some(expr)
                }
                _ => None,
            });
            exprs.enumerate().collect()
        }
        _ => Vec::new(),
    }
}

fn flow(result: Result) -> ControlFlow<Failure> {
    result.err().map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

impl VisitorMut for Rewriter {
    type Break = Failure;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Failure> {
        flow(self.expr(expr))
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Failure> {
        self.name_results(select);
        flow(select.named_window.iter().try_for_each(|window| match &window.1 {
            NamedWindowExpr::WindowSpec(window) => self.check_window(window),
            NamedWindowExpr::NamedWindow(_) => Ok(()),
        }))
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Failure> {
        flow(self.unify(&mut query.body))?;
        let mut first = &*query.body;
        while let SetExpr::SetOperation { left, .. } = first {
            first = left;
        }
        first.as_select().into_iter().for_each(|select| self.name_results(select));
        ControlFlow::Continue(())
    }
}
