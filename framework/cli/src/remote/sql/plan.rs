//! What a query needs from the nodes: its tables, their columns, and the conditions on their tenants,
//! keys and times.
//!
//! SQLite applies every condition again, so the nodes may return too many rows, but never too few.

use std::{collections::BTreeSet, convert::Infallible, ops::ControlFlow};

use duractor::{inspect::TableContents, tenant::Tenant};
use duractor_admin::api::Table;
use sqlparser::{
    ast::{
        BinaryOperator as Op, Expr, InTarget, ObjectName, Query, Select, SelectItem, Statement,
        TableFactor, Value, Visit, Visitor,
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
    /// The columns that are matched against text.
    texts: BTreeSet<String>,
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
        let statements = Parser::parse_sql(&SQLiteDialect {}, text).map_err(|it| invalid(&it))?;
        let Ok([Statement::Query(query)]) = <[_; 1]>::try_from(statements) else {
            let hint = "`duractor send` changes entities";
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

    /// Returns whether the query tests a column for being equal to a string.
    pub(super) fn matches_as_text(&self, column: &str) -> bool {
        self.found.texts.contains(&column.to_lowercase())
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
            Expr::BinaryOp { left, op: Op::Eq | Op::NotEq, right } => vec![&**left, right],
            Expr::In { expr, target: InTarget::List(list), .. } => {
                list.iter().chain([&**expr]).collect()
            }
            _ => Vec::new(),
        };
        let is_string = |it: &&Expr| matches!(it, Expr::Value(it) if matches!(it.value, Value::SingleQuotedString(_)));
        if operands.iter().any(is_string) {
            self.texts.extend(operands.into_iter().filter_map(column_of).map(|(_, name)| name));
        }
        ControlFlow::Continue(())
    }
}
