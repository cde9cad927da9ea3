//! Environment variables: which of them set keys, and their expansion inside values.

use std::collections::BTreeMap;

use super::{
    error::Problem,
    keys::{KEYS, Key},
    suggest::nearest,
};

const PREFIX: &str = "DURACTOR_";
/// The variable that names the configuration file.
pub(super) const CONFIG: &str = "DURACTOR_CONFIG";
/// The variables of Duractor's own tools and tests, without the prefix.
const TOOLS: [&str; 6] = ["CONFIG", "AT", "TOOLS", "FIXTURE", "MODEL_SEED", "WRITE_GOLDEN"];
const TOOL_PREFIXES: [&str; 3] = ["CLI_", "TEST_", "SIM_"];

/// Returns whether a variable is meant for Duractor.
pub(super) fn is_ours(name: &str) -> bool {
    name.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX))
}

/// Returns the key that a variable sets.
pub(super) fn key_of(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.variable() == name)
}

/// Returns a warning for each variable that looks like a setting but has no effect.
pub(super) fn unknown(variables: &BTreeMap<String, String>) -> Vec<Problem> {
    let warn = |(name, value): (&String, &String)| {
        let rest = name.get(PREFIX.len()..).filter(|_| is_ours(name))?;
        let is_tool = name.starts_with(PREFIX)
            && (TOOLS.contains(&rest) || TOOL_PREFIXES.iter().any(|it| rest.starts_with(it)));
        if value.trim().is_empty() || is_tool || is_injected(name, value) || key_of(name).is_some()
        {
            return None;
        }
        let meant = match rest.to_uppercase().starts_with("CONF") {
            true => CONFIG.to_owned(),
            false => nearest(rest).map(|(key, _)| format!("{} ({})", key.variable(), key.name))?,
        };
        let what = format!("this variable does not match any key; the nearest is {meant}");
        Some(Problem::new(name, "the environment", what))
    };
    variables.iter().filter_map(warn).collect()
}

/// Returns whether Kubernetes sets this variable for a service whose name starts with `duractor`.
fn is_injected(name: &str, value: &str) -> bool {
    let words: Vec<_> = name.split('_').collect();
    let is_service = |pair: &[&str]| matches!(pair, ["SERVICE", "HOST" | "PORT"]);
    let is_port = |three: &[&str]| matches!(three, ["PORT", port, "TCP" | "UDP" | "SCTP"] if port.parse::<u16>().is_ok());
    // The value distinguishes a service named `duractor-admin` from an attempt to set a port.
    (name.ends_with("_PORT") && value.contains("://"))
        || words.windows(2).any(is_service)
        || words.windows(3).any(is_port)
}

/// Returns the host name that the operating system reports.
pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Replaces references to variables. The given variables take precedence over the process's.
#[derive(Clone, Copy)]
pub(super) struct Expander<'a>(pub(super) &'a BTreeMap<String, String>);

impl Expander<'_> {
    /// Returns a variable's value, or `None` if it is unset or empty.
    pub(super) fn get(self, name: &str) -> Option<String> {
        let value = self.0.get(name).cloned().or_else(|| std::env::var(name).ok());
        let value = value.map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
        // Shells set `HOSTNAME` without exporting it, and systemd often sets neither.
        value.or_else(|| match name {
            "HOSTNAME" => Some(host_name()),
            "HOME" => std::env::home_dir()?.into_os_string().into_string().ok(),
            _ => None,
        })
    }

    /// Expands `$NAME`, `${NAME}`, `${NAME:-default}` and `$$`.
    pub(super) fn expand(self, text: &str) -> Result<String, String> {
        let mut expanded = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            expanded += before;
            if after.starts_with('(') {
                return Err("$(..) is not expanded here; write ${NAME}".into());
            }
            let (reference, after) = match after.strip_prefix('{') {
                Some(inner) => inner.split_once('}').ok_or("${ has no closing }")?,
                None if after.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') => {
                    after.split_at(after.find(|c| !is_name_char(c)).unwrap_or(after.len()))
                }
                None => {
                    expanded.push('$');
                    rest = after.strip_prefix('$').unwrap_or(after);
                    continue;
                }
            };
            expanded += &self.resolve(reference)?;
            rest = after;
        }
        Ok(expanded + rest)
    }

    /// Expands a secret only if all of it is one `${NAME}`, since it may contain `$` by chance.
    pub(super) fn expand_secret(self, text: &str) -> Result<String, String> {
        match text.strip_prefix("${").and_then(|rest| rest.strip_suffix('}')) {
            Some(reference) => self.resolve(reference),
            None => Ok(text.to_owned()),
        }
    }

    fn resolve(self, reference: &str) -> Result<String, String> {
        let (name, default) = match reference.split_once(":-") {
            Some((name, default)) => (name, Some(default.to_owned())),
            None => (reference, None),
        };
        if name.is_empty() || !name.chars().all(is_name_char) || reference.contains('$') {
            return Err("a variable is written as ${NAME} or ${NAME:-default}".into());
        }
        self.get(name).or(default).ok_or_else(|| format!("the variable {name} is unset or empty"))
    }
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
