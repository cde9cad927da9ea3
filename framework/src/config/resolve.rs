//! Validation of all values from the merged sources.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use duractor_journal::encryption::MasterKey;
use serde_json::Value;

use super::{
    encryption::KEY_ENV,
    error::{Problem, redact},
    keys::{KEYS, Key},
    kind::Kind,
    node_number,
    paths::{Candidates, Found, absolute, holds_data, is_in_home},
    provenance::{DEFAULT, Sources},
    sources::Given,
    value::{Raw, convert, unquote},
    variables::{self, Expander},
};

pub(super) const NUMBER: &str = "node.number";
pub(super) const DATA_DIR: &str = "node.data_dir";

/// The canonical value and the origin of each valid key, and all problems.
#[derive(Default)]
pub(super) struct Resolved {
    pub(super) values: BTreeMap<&'static str, Value>,
    pub(super) origins: BTreeMap<String, String>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
    pub(super) data_dir_in_home: bool,
}

impl Resolved {
    pub(super) fn of(sources: &Sources) -> Self {
        let mut resolved = Self::default();
        let merged = sources.merge(&mut resolved.problems);
        let expander = Expander(&sources.variables);
        // The number can depend on the certificate, and the data directory on the number.
        let mut keys: Vec<_> = KEYS.iter().collect();
        keys.sort_by_key(|key| [NUMBER, DATA_DIR].iter().position(|name| *name == key.name));
        for (key, given) in keys.into_iter().filter_map(|key| Some((key, merged.get(key.name)?))) {
            resolved.origins.insert(key.name.to_owned(), given.origin.clone());
            match resolved.value(key, given, expander) {
                Ok(value) => drop(resolved.values.insert(key.name, value)),
                Err(cause) => resolved.problems.push(rejection(key, given, &cause)),
            }
        }
        resolved.check_variables(sources);
        resolved.check_journal_url(sources);
        resolved
    }

    fn text(&self, key: &str) -> &str {
        self.values.get(key).and_then(Value::as_str).unwrap_or_default()
    }

    fn value(
        &mut self,
        key: &Key,
        given: &Given<'_>,
        expander: Expander<'_>,
    ) -> Result<Value, String> {
        if key.is_secret() {
            return convert(key, &given.raw.map_text(&|it| expander.expand_secret(it.trim()))?);
        }
        if is_master_key(key, given, expander) {
            return Err("give the name of the file or variable, not the key itself".into());
        }
        if key.kind() == Kind::Path {
            let path = self.path(key, given, expander)?.into_os_string().into_string();
            return convert(key, &Raw::Text(path.map_err(|_| "the full path is not UTF-8")?));
        }
        let raw = given.raw.map_text(&|text| expander.expand(unquote(text)))?;
        let value = if key.name == NUMBER { self.number(key, &raw) } else { convert(key, &raw) };
        value.map_err(|cause| match given.raw.text().contains('$') {
            true => format!("it expands to {}, and {cause}", redact(&raw.text())),
            false => cause,
        })
    }

    fn number(&mut self, key: &Key, raw: &Raw) -> Result<Value, String> {
        let certificate = Path::new(self.text("tls.cert"));
        let (number, source) = node_number::resolve(&raw.scalar(key)?, certificate)?;
        if let (Some(source), Some(origin)) = (source, self.origins.get_mut(NUMBER)) {
            *origin += &format!(", from {source}");
        }
        Ok(number.into())
    }

    fn path(
        &mut self,
        key: &Key,
        given: &Given<'_>,
        expander: Expander<'_>,
    ) -> Result<PathBuf, String> {
        let text = given.raw.scalar(key)?;
        if redact(&text) != text {
            return Err("give the name of the file, not its contents".into());
        }
        let candidates = Candidates::new(&text, given.directory, expander);
        let found = match key.name {
            DATA_DIR => {
                self.data_dir_in_home = is_in_home(&text);
                self.data_dir(candidates, given)?
            }
            _ => candidates.find(Path::exists)?,
        };
        if let Some(warning) = found.warning {
            let warning = Problem::new(key.name, &given.origin, warning);
            self.warnings.push(Problem { value: Some(text), ..warning });
        }
        Ok(found.path)
    }

    fn data_dir(&self, candidates: Candidates<'_>, given: &Given<'_>) -> Result<Found, String> {
        let node = self.values.get(NUMBER).and_then(Value::as_u64).unwrap_or_default();
        let mut found = candidates.find(|dir| holds_data(dir, self.text("cluster.name"), node))?;
        let path = &found.path;
        // Clients, and programs that choose their own directory, leave the default unused.
        let is_used = given.origin != DEFAULT
            || self.values.get("cluster.bootstrap_expect").is_some_and(|nodes| *nodes != 0);
        if !found.is_present && is_used && path.is_relative() && !path.exists() {
            found.warning = Some(format!(
                "{} does not exist, so the node starts without data. If it has run before, start \
                 it from the same working directory; an absolute path works from any",
                absolute(path)
            ));
        }
        Ok(found)
    }

    /// Warns of a URL that is given but blank. Templates also select the embedded journal in that
    /// way, so it is no error.
    fn check_journal_url(&mut self, sources: &Sources) {
        const KEY: &str = "journal.url";
        const VARIABLE: &str = "DURACTOR_JOURNAL_URL";
        let is_blank = self.values.get(KEY).and_then(Value::as_str) == Some("");
        let origin = match self.origins.get(KEY).filter(|_| is_blank) {
            Some(origin) if origin != DEFAULT => origin.clone(),
            Some(_) if sources.variables.contains_key(VARIABLE) => {
                format!("the variable {VARIABLE}")
            }
            _ => return,
        };
        let what = "this is blank, so the node uses the embedded journal; if it should use a \
                    database, its secret is missing. To make that an error, write \"${NAME}\" in \
                    the configuration file";
        self.warnings.push(Problem::new(KEY, &origin, what));
    }

    fn check_variables(&mut self, sources: &Sources) {
        for unknown in variables::unknown(&sources.variables) {
            if unknown.key == self.text(KEY_ENV) {
                // It holds the encryption keys.
            } else if unknown.key.to_uppercase().starts_with("DURACTOR_ENCRYPT") {
                // Ignoring it could leave the data unencrypted.
                let what = format!(
                    "{}; if it holds the key, set DURACTOR_ENCRYPTION_KEY_ENV={}",
                    unknown.what, unknown.key
                );
                self.problems.push(Problem { what, ..unknown });
            } else {
                self.warnings.push(unknown);
            }
        }
    }
}

/// Returns whether a master key was given where its source should be named.
fn is_master_key(key: &Key, given: &Given<'_>, expander: Expander<'_>) -> bool {
    let expanded = || expander.expand(unquote(&given.raw.text()));
    key.split().0 == "encryption" && expanded().is_ok_and(|text| MasterKey::is_key(&text))
}

fn rejection(key: &Key, given: &Given<'_>, cause: &str) -> Problem {
    let text = given.raw.text();
    let is_key_material = redact(&text) != text;
    let cause = if is_key_material { "this is the contents of a PEM file" } else { cause };
    let what = format!("expected {}; {cause}", key.range());
    let is_secret = key.is_secret() || key.split().0 == "encryption";
    let value = (!is_secret).then(|| redact(&text).to_owned());
    Problem { value, ..Problem::new(key.name, &given.origin, what) }
}
