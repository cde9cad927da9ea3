//! What a query needs from the nodes: its tables, their columns, and the conditions on their tenants,
//! keys and times.
//!
//! SQLite applies every condition again, so the nodes may return too many rows, but never too few.

use std::{collections::BTreeSet, convert::Infallible, ops::ControlFlow};

use duractor::{
    inspect::{ColumnType, TableContents},
    tenant::Tenant,
};
use duractor_admin::api::Table;
use sqlparser::{
    ast::{
        BinaryOperator as Op, Expr, InTarget, ObjectName, Query, Select, SelectItem, Statement,
        TableFactor, UnaryOperator, Value, Visit, Visitor,
    },
    dialect::SQLiteDialect,
    parser::Parser,
    tokenizer::{Token, Tokenizer},
};

use crate::failure::{Exit, Result};

/// The most requests for one table, each of which has one tenant and one key.
const MAX_PARTS: usize = 32;
/// The most characters of a query that the audit log records.
const MAX_AUDITED: usize = 2_000;

/// The hint for a syntax error.
pub(super) const SYNTAX: &str = "a name that is a keyword needs double quotes, as in \"order\"";

/// A parsed query.
pub(super) struct Plan {
    pub(super) text: String,
    pub(super) query: Box<Query>,
    tokens: Vec<Token>,
    found: Found,
}

#[derive(Default)]
struct Found {
    /// Each mention of a table, with the comparisons that all its rows must pass.
    tables: Vec<(String, Vec<Comparison>)>,
    /// The names of all tables, whether or not they are in `tables`.
    relations: Vec<String>,
    has_wildcard: bool,
    /// The columns that are compared with a string, and those strings.
    texts: BTreeSet<(String, String)>,
    /// The columns that are compared with a number.
    numbers: BTreeSet<String>,
}

/// A comparison of a column with one expression, or with several of which it equals one.
struct Comparison {
    column: String,
    op: Op,
    values: Vec<Expr>,
}

/// The rows of a table that a query can need.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    /// The tenants and keys, where `None` is any.
    pub(super) parts: Vec<(Option<Tenant>, Option<String>)>,
    pub(super) since: Option<u64>,
    pub(super) until: Option<u64>,
}

impl Plan {
    pub(super) fn new(text: &str) -> Result<Self> {
        let text = text.trim_start_matches('\u{feff}');
        let invalid = |error: &dyn std::fmt::Display| Exit::Usage.because(error);
        let statements = Parser::parse_sql(&SQLiteDialect {}, text);
        let statements = statements.map_err(|it| invalid(&it).hint(SYNTAX))?;
        let Ok([Statement::Query(query)]) = <[_; 1]>::try_from(statements) else {
            let hint =
                "`duractor sql` alone lists the tables, and `duractor send` changes entities";
            return Err(invalid(&"expected one SELECT statement").hint(hint));
        };
        let tokens =
            Tokenizer::new(&SQLiteDialect {}, text).tokenize().map_err(|it| invalid(&it))?;
        let mut found = Found::default();
        let ControlFlow::Continue(()) = query.visit(&mut found);
        Ok(Self { text: text.to_owned(), query, tokens, found })
    }

    pub(super) fn reads(&self, table: &str) -> bool {
        self.found.relations.iter().any(|name| name == table)
    }

    /// Returns whether the query may use a column with this name.
    pub(super) fn mentions(&self, column: &str) -> bool {
        let names = |word: &str| [column, "natural"].iter().any(|it| it.eq_ignore_ascii_case(word));
        let is_named = |token: &Token| matches!(token, Token::Word(word) if names(&word.value));
        self.found.has_wildcard || self.tokens.iter().any(is_named)
    }

    /// Returns the strings that the query compares a column with.
    pub(super) fn texts(&self, column: &str) -> Vec<&str> {
        let all = self.found.texts.iter().filter(|(name, _)| *name == column.to_lowercase());
        all.map(|(_, text)| &**text).collect()
    }

    pub(super) fn compares_with_number(&self, column: &str) -> bool {
        self.found.numbers.contains(&column.to_lowercase())
    }

    /// Returns the type of a column of the result, if the query computes a boolean or JSON for it.
    pub(super) fn computed_type(&self, at: usize) -> Option<ColumnType> {
        let items = self.query.body.as_select()?.projection.get(..=at)?;
        let exprs = items.iter().map(|item| match item {
            SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
        type_of(exprs.collect::<Option<Vec<_>>>()?[at])
    }

    /// Returns the query with `?` for its values and without its comments, because they may be keys
    /// or personal data.
    pub(super) fn without_values(&self) -> String {
        let words = self.tokens.iter().map(|token| match token {
            Token::Whitespace(_) => " ".to_owned(),
            Token::Number(..) | Token::SingleQuotedString(_) | Token::HexStringLiteral(_) => {
                "?".into()
            }
            token => token.to_string(),
        });
        let text = words.collect::<String>();
        Vec::from_iter(text.split_whitespace()).join(" ").chars().take(MAX_AUDITED).collect()
    }

    /// Returns the conditions on a table that the nodes can apply. `time_of` evaluates an expression.
    pub(super) fn filter(
        &self,
        table: &Table,
        only: Option<&Tenant>,
        time_of: fn(&Expr) -> Result<Option<u64>>,
    ) -> Result<Filter> {
        let mentions = self.found.relations.iter().filter(|name| **name == table.name).count();
        let found = self.found.tables.iter().find(|(name, _)| *name == table.name && mentions == 1);
        let comparisons = found.map_or(&[][..], |(_, comparisons)| comparisons);
        let of = |column: &'static str| comparisons.iter().filter(move |it| it.column == column);
        let values = |column| {
            let mut sets = of(column).filter(|it| it.op == Op::Eq);
            let set =
                sets.find_map(|it| it.values.iter().map(text_of).collect::<Option<BTreeSet<_>>>());
            set.filter(|set| set.len() <= MAX_PARTS)
        };
        let mut tenants = match (only, values("tenant")) {
            (None, Some(names)) => {
                names.iter().filter_map(|it| it.parse().ok()).map(Some).collect()
            }
            _ => vec![only.cloned()],
        };
        let keys = values("key").map_or(vec![None], |keys| keys.into_iter().map(Some).collect());
        if tenants.len() * keys.len() > MAX_PARTS {
            tenants = vec![None];
        }
        let mut filter = Filter::default();
        for tenant in tenants {
            filter.parts.extend(keys.iter().map(|key| (tenant.clone(), key.clone())));
        }
        for Comparison { op, values, .. } in of("time") {
            let ([value], TableContents::Events) = (&values[..], table.contents) else { continue };
            let Some(time) = time_of(value)? else { continue };
            if matches!(op, Op::Eq | Op::Gt | Op::GtEq) {
                filter.since = filter.since.max(Some(time));
            }
            if matches!(op, Op::Eq | Op::Lt | Op::LtEq) {
                filter.until = Some(filter.until.unwrap_or(u64::MAX).min(time + 1));
            }
        }
        Ok(filter)
    }
}

/// Returns the text that a literal equals in a column of text.
fn text_of(expr: &Expr) -> Option<String> {
    let Expr::Value(literal) = expr else { return None };
    match &literal.value {
        Value::SingleQuotedString(text) => Some(text.clone()),
        Value::Number(digits, _) => digits.parse::<i64>().ok().map(|number| number.to_string()),
        _ => None,
    }
}

pub(super) fn is_comparison(op: &Op) -> bool {
    matches!(op, Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq)
}

pub(super) fn is_number_literal(expr: &Expr) -> bool {
    match expr {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => is_number_literal(expr),
        expr => matches!(expr, Expr::Value(it) if matches!(it.value, Value::Number(..))),
    }
}

/// Returns the type of an expression, if it is one that SQLite does not have.
fn type_of(expr: &Expr) -> Option<ColumnType> {
    const JSON: [&str; 10] = [
        "json",
        "json_array",
        "json_object",
        "json_group_array",
        "json_group_object",
        "json_insert",
        "json_patch",
        "json_remove",
        "json_replace",
        "json_set",
    ];
    match expr {
        Expr::Nested(inner) => type_of(inner),
        Expr::BinaryOp { op: Op::Arrow, .. } => Some(ColumnType::Json),
        Expr::Function(it) if JSON.contains(&&*last_name(&it.name)) => Some(ColumnType::Json),
        Expr::BinaryOp { op, .. } if !is_comparison(op) && !matches!(op, Op::And | Op::Or) => None,
        Expr::Value(it) if !matches!(it.value, Value::Boolean(_)) => None,
        Expr::BinaryOp { .. }
        | Expr::Value(_)
        | Expr::UnaryOp { op: UnaryOperator::Not, .. }
        | Expr::Between { .. }
        | Expr::Exists { .. }
        | Expr::In { .. }
        | Expr::IsNull(_)
        | Expr::IsNotNull(_)
        | Expr::Like { .. } => Some(ColumnType::Boolean),
        _ => None,
    }
}

fn last_name(name: &ObjectName) -> String {
    let last = name.0.last().and_then(|part| part.as_ident());
    last.map(|ident| ident.value.to_lowercase()).unwrap_or_default()
}

/// Returns the table, if it is given, and the name of a column.
pub(super) fn column_of(expr: &Expr) -> Option<(Option<String>, String)> {
    match expr {
        Expr::Identifier(column) => Some((None, column.value.to_lowercase())),
        Expr::CompoundIdentifier(parts) => {
            let [.., table, column] = &parts[..] else { return None };
            Some((Some(table.value.to_lowercase()), column.value.to_lowercase()))
        }
        _ => None,
    }
}

/// Adds the comparisons that must all hold if a condition does. Each is false if its column is null,
/// so they also hold for either side of an outer join.
fn comparisons(condition: &Expr, out: &mut Vec<(Option<String>, Comparison)>) {
    let mut add = |column: &Expr, op: Op, values: &[Expr]| {
        let found = column_of(column);
        out.extend(
            found.map(|(of, column)| (of, Comparison { column, op, values: values.into() })),
        );
    };
    let one = std::slice::from_ref::<Expr>;
    match condition {
        Expr::Nested(inner) => comparisons(inner, out),
        Expr::BinaryOp { left, op: Op::And, right } => {
            comparisons(left, out);
            comparisons(right, out);
        }
        Expr::BinaryOp { left, op, right } => {
            let mirrored = match op {
                Op::Eq => Op::Eq,
                Op::Lt | Op::LtEq => Op::GtEq,
                Op::Gt | Op::GtEq => Op::LtEq,
                _ => return,
            };
            add(left, op.clone(), one(right));
            add(right, mirrored, one(left));
        }
        Expr::Between { expr, negated: false, low, high } => {
            add(expr, Op::GtEq, one(low));
            add(expr, Op::LtEq, one(high));
        }
        Expr::In { expr, target: InTarget::List(list), negated: false, .. } => {
            add(expr, Op::Eq, list)
        }
        _ => {}
    }
}

impl Visitor for Found {
    type Break = Infallible;

    fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<Infallible> {
        self.relations.push(last_name(name));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<Infallible> {
        let is_wildcard = |it: &SelectItem| {
            matches!(it, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..))
        };
        self.has_wildcard |= select.projection.iter().any(is_wildcard);
        let mut all = Vec::new();
        select.selection.iter().for_each(|condition| comparisons(condition, &mut all));
        let joined = select.from.iter().flat_map(|from| &from.joins).map(|join| &join.relation);
        let factors = Vec::from_iter(select.from.iter().map(|from| &from.relation).chain(joined));
        for factor in &factors {
            let TableFactor::Table { name, alias, .. } = factor else { continue };
            let name = last_name(name);
            let known_as = alias.as_ref().map_or(name.clone(), |it| it.name.value.to_lowercase());
            let is_own =
                |of: &Option<String>| of.as_ref().map_or(factors.len() == 1, |it| *it == known_as);
            let own = all.extract_if(.., |(of, _)| is_own(of));
            self.tables.push((name, own.map(|(_, comparison)| comparison).collect()));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Infallible> {
        let operands = match expr {
            Expr::BinaryOp { left, op, right } if is_comparison(op) => vec![&**left, right],
            Expr::Between { expr, low, high, .. } => vec![&**expr, low, high],
            Expr::In { expr, target: InTarget::List(list), .. } => {
                list.iter().chain([&**expr]).collect()
            }
            _ => Vec::new(),
        };
        for (_, column) in operands.iter().copied().filter_map(column_of) {
            let texts = operands.iter().filter(|it| !is_number_literal(it)).copied();
            self.texts.extend(texts.filter_map(text_of).map(|text| (column.clone(), text)));
            self.numbers.extend(operands.iter().copied().any(is_number_literal).then_some(column));
        }
        ControlFlow::Continue(())
    }
}
