//! Rewriting a query so that its decimals, large integers and times keep their meaning.
//!
//! Such a value is text with a collation, which SQLite forgets as soon as the value is computed. Each
//! expression that yields one therefore gets the collation again, and arithmetic becomes calls of the
//! [exact](super::exact) functions.

use std::{collections::BTreeMap, ops::ControlFlow};

use sqlparser::{
    ast::{
        BinaryOperator as Op, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Query,
        Select, SelectItem, SetExpr, UnaryOperator, Value, VisitMut, VisitorMut,
    },
    dialect::SQLiteDialect,
    parser::{Parser, ParserError},
};

use super::plan::column_of;

/// The most digits that every `f64` keeps.
const FLOAT_DIGITS: usize = 15;

/// What a text stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Collation {
    Decimal,
    Time,
}

impl Collation {
    pub(super) fn name(self) -> &'static str {
        match self {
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
) -> Result<Option<String>, ParserError> {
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
            Expr::Collate { collation, .. } => [Collation::Decimal, Collation::Time]
                .into_iter()
                .find(|it| it.name() == collation.to_string()),
            expr => self.names.get(&column_of(expr)?.1).copied(),
        }
    }

    fn among<'a>(&self, exprs: impl IntoIterator<Item = &'a Expr>) -> Option<Collation> {
        exprs.into_iter().find_map(|expr| self.collation(expr))
    }

    /// Returns the text to put in place of an expression, with the collation of its value.
    fn replacement(&self, expr: &Expr) -> Option<(String, Collation)> {
        let is_exact = |expr| self.collation(expr) == Some(Collation::Decimal);
        let exact = |text| Some((text, Collation::Decimal));
        match expr {
            Expr::Value(literal) => {
                let Value::Number(text, _) = &literal.value else { return None };
                let is_rounded = text.len() > FLOAT_DIGITS && text.parse::<i64>().is_err();
                exact(format!("'{text}'")).filter(|_| is_rounded && super::exact::is_number(text))
            }
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } if is_exact(expr) => {
                exact(format!("decimal_sub(0, {expr})"))
            }
            Expr::BinaryOp { left, op, right } if is_exact(left) || is_exact(right) => {
                let function = match op {
                    Op::Plus => "add",
                    Op::Minus => "sub",
                    Op::Multiply => "mul",
                    Op::Divide => "div",
                    Op::Modulo => "rem",
                    _ => return None,
                };
                exact(format!("decimal_{function}({left}, {right})"))
            }
            Expr::Function(function) => {
                let FunctionArguments::List(list) = &function.args else { return None };
                let arguments = list.args.iter().filter_map(|argument| match argument {
                    FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
                    _ => None,
                });
                let name = function.name.to_string().to_lowercase();
                match &*name {
                    "decimal" => exact(expr.to_string()),
                    "sum" | "total" | "avg" | "abs" | "round" => {
                        let mut function = function.clone();
                        function.name = vec![Ident::new(format!("decimal_{name}"))].into();
                        exact(function.to_string()).filter(|_| arguments.take(1).any(is_exact))
                    }
                    "min" | "max" | "coalesce" | "ifnull" | "nullif" | "iif" | "if" | "lag"
                    | "lead" | "first_value" | "last_value" | "nth_value" => {
                        Some((expr.to_string(), self.among(arguments)?))
                    }
                    _ => None,
                }
            }
            Expr::Case { conditions, else_result, .. } => {
                let results = conditions.iter().map(|it| &it.result).chain(else_result.as_deref());
                Some((expr.to_string(), self.among(results)?))
            }
            Expr::Subquery(query) => {
                let SetExpr::Select(select) = &*query.body else { return None };
                let (SelectItem::UnnamedExpr(first)
                | SelectItem::ExprWithAlias { expr: first, .. }) = select.projection.first()?
                else {
                    return None;
                };
                Some((expr.to_string(), self.collation(first)?))
            }
            _ => None,
        }
    }
}

impl VisitorMut for Rewriter {
    type Break = ParserError;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<ParserError> {
        let Some((text, collation)) = self.replacement(expr) else {
            return ControlFlow::Continue(());
        };
        // The cast makes SQLite convert a number that the value is compared with.
        let text = format!("(CAST({text} AS TEXT) COLLATE {})", collation.name());
        let parser = Parser::new(&SQLiteDialect {}).with_recursion_limit(256).try_with_sql(&text);
        match parser.and_then(|mut parser| parser.parse_expr()) {
            Ok(replaced) => *expr = replaced,
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<ParserError> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item {
                let collation = self.collation(expr);
                self.names.extend(collation.map(|it| (alias.value.to_lowercase(), it)));
            }
        }
        ControlFlow::Continue(())
    }
}
