//! The temporary SQLite database in which a query runs.

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use duractor::inspect::ColumnType;
use duractor_admin::api::{Column, Table};
use rusqlite::{
    Connection, Statement,
    config::DbConfig,
    functions::FunctionFlags,
    params_from_iter,
    types::{Value as Cell, ValueRef},
};
use serde_json::Value;
use sqlparser::ast::Expr;

use super::{
    exact,
    plan::{Plan, SYNTAX},
    rewrite::{Collation, MILLIS, rewrite},
};
use crate::{
    failure::{Exit, Failure, Result},
    parse::{is_number, parse_time},
    text::{exact_time, list},
};

const BOOLEAN: &str = "BOOLEAN";
/// A type without an affinity, so that each value keeps its own.
const JSON: &str = "JSON BLOB";

/// The result of a query.
pub(crate) struct Answer {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Vec<Value>>,
    /// Whether the query has read rows of other tenants than the default one.
    pub(crate) has_tenants: bool,
}

pub(super) struct Database {
    sqlite: Connection,
    loaded: Loaded,
    /// The first text that was compared with a time and is none.
    bad_time: Arc<OnceLock<String>>,
}

/// What is known about the loaded rows.
#[derive(Default)]
struct Loaded {
    collations: BTreeMap<String, Collation>,
    has_tenants: bool,
}

impl From<rusqlite::Error> for Failure {
    fn from(error: rusqlite::Error) -> Self {
        match error {
            rusqlite::Error::SqlInputError { msg, .. } if msg.ends_with("syntax error") => {
                Exit::Usage.because(msg).hint(SYNTAX)
            }
            rusqlite::Error::SqlInputError { msg, .. } => Exit::Usage.because(msg),
            error if error.to_string() == "integer overflow" => {
                Exit::Usage.because(error).hint("sum(decimal(COLUMN)) has no limit")
            }
            error if error.sqlite_error_code() == Some(rusqlite::ErrorCode::Unknown) => {
                Exit::Usage.because(error)
            }
            error => Exit::Failed.because(format!("the temporary database has failed: {error}")),
        }
    }
}

/// Opens a database that is in memory while it is small, and then in a file without a name.
fn open() -> Result<Connection> {
    let sqlite = Connection::open("")?;
    // Otherwise a misspelled column in double quotes would be a string.
    sqlite.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
    sqlite.execute_batch("PRAGMA journal_mode = OFF; PRAGMA cache_size = -262144; BEGIN")?;
    Ok(sqlite)
}

/// Parses a time as the flags do, or as SQLite's functions write it, in UTC.
fn parse_sql_time(text: &str) -> Result<u64> {
    let time = parse_time(text).or_else(|error| {
        ["Z", ":00Z"].iter().find_map(|end| parse_time(&format!("{text}{end}")).ok()).ok_or(error)
    });
    time.map_err(|expected| Exit::Usage.because(format!("{text:?} is not a time: {expected}")))
}

/// Returns the time that an expression stands for, if it is the same for all rows.
pub(super) fn time_of(expr: &Expr) -> Result<Option<u64>> {
    if !matches!(expr, Expr::Value(_) | Expr::Function(_)) {
        return Ok(None);
    }
    let sql = format!("SELECT CAST({expr} AS TEXT)");
    let text = open()?.query_row(&sql, [], |row| row.get::<_, String>(0));
    text.ok().map(|text| parse_sql_time(&text)).transpose()
}

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn definition(Column { name, ty, .. }: &Column, exact: Option<Collation>) -> String {
    let ty = match ty {
        _ if let Some(exact) = exact => &format!("TEXT COLLATE {}", exact.name()),
        ColumnType::Integer => "INTEGER",
        ColumnType::Real => "REAL",
        ColumnType::Boolean => BOOLEAN,
        ColumnType::Time => "TEXT COLLATE time",
        ColumnType::Json => JSON,
        _ => "TEXT",
    };
    format!("{} {ty}", quote(name))
}

fn create(
    sqlite: &Connection,
    table: &Table,
    exact: impl Fn(usize) -> Option<Collation>,
) -> Result {
    let columns = table.columns.iter().enumerate().map(|(at, it)| definition(it, exact(at)));
    Ok(sqlite.execute_batch(&format!("CREATE TABLE {} ({})", quote(&table.name), list(columns)))?)
}

impl Database {
    pub(super) fn new() -> Result<Self> {
        let (sqlite, bad_time) = (open()?, Arc::new(OnceLock::new()));
        exact::register(&sqlite)?;
        sqlite.create_scalar_function(
            "millis",
            1,
            FunctionFlags::SQLITE_DETERMINISTIC,
            |context| {
                let time =
                    context.get::<Option<String>>(0)?.as_deref().map(parse_sql_time).transpose();
                let time =
                    time.map_err(|it| rusqlite::Error::UserFunctionError(it.message.into()))?;
                Ok(time.map(u64::cast_signed))
            },
        )?;
        let bad = bad_time.clone();
        let time = move |text: &str| {
            parse_sql_time(text).map_err(|failure| drop(bad.set(failure.message))).ok()
        };
        sqlite.create_collation("time", move |a, b| match a == b {
            true => Ordering::Equal,
            false => time(a).cmp(&time(b)),
        })?;
        Ok(Self { sqlite, loaded: Loaded::default(), bad_time })
    }

    /// Finds a query's mistakes before any row is read.
    pub(super) fn check(&self, plan: &Plan, tables: &[Table]) -> Result {
        let read = || tables.iter().filter(|table| plan.reads(&table.name));
        read().try_for_each(|table| create(&self.sqlite, table, |_| None))?;
        check_comparisons(plan, &Vec::from_iter(read().flat_map(|table| &table.columns)))?;
        let checked = self.sqlite.prepare(&plan.text).map_err(|error| {
            let mut failure = Failure::from(error);
            let columns = |it: &Table| list(it.columns.iter().map(|column| &column.name));
            if failure.message.starts_with("no such table") {
                failure.message += "; the tables are: ";
                failure.message += &list(tables.iter().map(|table| &table.name));
            } else if failure.message.starts_with("no such column") {
                failure
                    .message
                    .extend(read().map(|it| format!("; {} has: {}", it.name, columns(it))));
            }
            failure
        });
        if !checked?.readonly() {
            return Err(Exit::Usage.because("expected one SELECT statement"));
        }
        let drop =
            |it: &Table| self.sqlite.execute_batch(&format!("DROP TABLE {}", quote(&it.name)));
        Ok(read().try_for_each(drop)?)
    }

    pub(super) fn loader<'a>(&'a mut self, table: &'a Table) -> Result<Loader<'a>> {
        create(&self.sqlite, table, |_| None)?;
        let values = list(table.columns.iter().map(|_| "?"));
        let insert = format!("INSERT INTO {} VALUES ({values})", quote(&table.name));
        let (sqlite, seen) = (&self.sqlite, vec![Seen::default(); table.columns.len()]);
        Ok(Loader { sqlite, insert: sqlite.prepare(&insert)?, table, seen, all: &mut self.loaded })
    }

    pub(super) fn run(self, plan: &Plan) -> Result<Answer> {
        let Loaded { collations, has_tenants } = self.loaded;
        let mut statement = self.sqlite.prepare(&plan.text)?;
        let columns = statement.column_names().map(str::to_owned).collect();
        if let Some(text) = rewrite(&plan.query, collations)? {
            statement = self.sqlite.prepare(&text)?;
        }
        let types = statement.columns().enumerate().map(|(at, it)| match it.decl_type() {
            Some(BOOLEAN) => Some(ColumnType::Boolean),
            Some(JSON) => Some(ColumnType::Json),
            _ => plan.computed_type(at),
        });
        let types = Vec::from_iter(types);
        let row = |row: &rusqlite::Row<'_>| {
            let cells = types.iter().enumerate();
            cells.map(|(at, ty)| Ok(value(row.get_ref(at)?, *ty))).collect()
        };
        let rows = statement.query_map([], row)?.collect::<rusqlite::Result<_>>()?;
        match self.bad_time.get() {
            Some(message) => Err(Exit::Usage.because(message)),
            None => Ok(Answer { columns, rows, has_tenants }),
        }
    }
}

/// Refuses to compare a number with a string that is none, which SQLite orders after all numbers.
fn check_comparisons(plan: &Plan, columns: &[&Column]) -> Result {
    use ColumnType::{Boolean, Integer, Real};
    for Column { name, ty, .. } in columns {
        let mut alike = columns.iter().filter(|it| it.name.eq_ignore_ascii_case(name));
        let text = plan.texts(name).into_iter().find(|text| text.parse::<f64>().is_err());
        if let Some(text) =
            text.filter(|_| alike.all(|it| matches!(it.ty, Integer | Real | Boolean)))
        {
            let hint = if *ty == Boolean { "write true or false without quotes" } else { MILLIS };
            let why = format!("{name} is {}, but is compared with {text:?}", crate::text::name(ty));
            return Err(Exit::Usage.because(why).hint(hint));
        }
    }
    Ok(())
}

/// Converts a cell of a result, given its type if SQLite does not have it.
fn value(cell: ValueRef<'_>, ty: Option<ColumnType>) -> Value {
    match (cell, ty) {
        (ValueRef::Null, _) => Value::Null,
        (ValueRef::Integer(flag @ (0 | 1)), Some(ColumnType::Boolean)) => (flag == 1).into(),
        (ValueRef::Integer(integer), _) => integer.into(),
        (ValueRef::Real(real), _) if real.is_finite() => real.into(),
        (ValueRef::Real(real), _) => real.to_string().into(),
        (ValueRef::Text(text @ [b'{' | b'[', ..]), Some(ColumnType::Json))
            if let Ok(nested) = serde_json::from_slice(text) =>
        {
            nested
        }
        (ValueRef::Text(text) | ValueRef::Blob(text), _) => String::from_utf8_lossy(text).into(),
    }
}

/// The sorts of values that a column has had.
#[derive(Clone, Copy, Default)]
struct Seen {
    /// An integer that does not fit in 64 bits with a sign.
    wide: bool,
    /// A string that is a number, as a decimal type writes it.
    decimal: bool,
    /// Anything that is not a number.
    other: bool,
}

/// The writer of one table.
pub(super) struct Loader<'a> {
    sqlite: &'a Connection,
    insert: Statement<'a>,
    pub(super) table: &'a Table,
    seen: Vec<Seen>,
    all: &'a mut Loaded,
}

impl Loader<'_> {
    /// Adds a row, whose first value is its tenant.
    pub(super) fn add(&mut self, row: Vec<Value>) -> Result {
        self.all.has_tenants |= row.first().is_some_and(|tenant| tenant != "default");
        let cells = row.into_iter().zip(&self.table.columns).zip(&mut self.seen);
        let cells = cells.map(|((value, column), seen)| cell(value, column.ty, seen));
        Ok(self.insert.execute(params_from_iter(cells)).map(drop)?)
    }

    /// Makes the columns exact that need to be. A stored shape does not tell a decimal from other text,
    /// so the values and the query decide.
    pub(super) fn finish(self, plan: &Plan) -> Result {
        let Self { sqlite, insert, table, seen, all } = self;
        drop(insert);
        let exact = |at: usize| {
            let (Seen { wide, decimal, other }, Column { name, ty, .. }) =
                (seen[at], &table.columns[at]);
            let is_text = *ty == ColumnType::Text;
            match () {
                () if ["tenant", "key", "to_key"].contains(&&**name) => None,
                () if decimal && plan.compares_with_number(name) => Some(Collation::Decimal),
                () if other || is_text && !plan.texts(name).is_empty() => None,
                () if decimal && is_text => Some(Collation::Numeral),
                () if decimal => Some(Collation::Decimal),
                () => wide.then_some(Collation::Whole),
            }
        };
        let is_exact = |at| exact(at).is_some();
        let mut cells = Vec::new();
        for (at, Column { name, ty, .. }) in table.columns.iter().enumerate() {
            let collation = (*ty == ColumnType::Time).then_some(Collation::Time);
            let collation = exact(at).or(collation);
            all.collations.extend(collation.map(|it| (name.to_lowercase(), it)));
            let cell = quote(name);
            cells.push(if is_exact(at) { format!("CAST({cell} AS TEXT)") } else { cell });
        }
        if (0..cells.len()).any(is_exact) {
            // No table's name has a space.
            let name = quote(&table.name);
            sqlite.execute_batch(&format!("ALTER TABLE {name} RENAME TO \"as read\""))?;
            create(sqlite, table, exact)?;
            let copy = format!("INSERT INTO {name} SELECT {} FROM \"as read\"", list(cells));
            sqlite.execute_batch(&format!("{copy}; DROP TABLE \"as read\""))?;
        }
        Ok(())
    }
}

fn cell(value: Value, ty: ColumnType, seen: &mut Seen) -> Cell {
    // No affinity rounds a blob.
    let mut wide = |digits: String| {
        seen.wide = true;
        Cell::Blob(digits.into_bytes())
    };
    match (value, ty) {
        (Value::Null, _) => Cell::Null,
        (Value::Number(ms), ColumnType::Time) => exact_time(ms.as_u64().unwrap_or(0)).into(),
        (Value::Number(number), _) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => integer.into(),
            (_, Some(real)) if number.is_f64() => real.into(),
            _ => wide(number.to_string()),
        },
        (Value::String(digits), ColumnType::Integer) => wide(digits),
        (Value::String(name), ColumnType::Real) => name.parse::<f64>().ok().into(),
        (Value::String(text), _) => {
            *(if is_number(&text) { &mut seen.decimal } else { &mut seen.other }) = true;
            text.into()
        }
        (Value::Bool(flag), _) => flag.into(),
        (nested, _) => {
            seen.other = true;
            nested.to_string().into()
        }
    }
}
