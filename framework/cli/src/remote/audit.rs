//! Listing and verifying audit logs, through the API or in a file.

use std::{
    io::ErrorKind::NotFound,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use duractor::cluster::ADMIN_AUDIT_FILE;
use duractor_admin::{
    api::{AuditEntry, AuditPage, PerNode},
    audit,
};
use serde::Serialize;

use super::Remote;
use crate::{
    client::{Client, Route},
    connection::Connection,
    failure::{Exit, Failure, Result, problems},
    local::keys::KeyArgs,
    output::{Output, row},
    text::{name, optional, time},
};

#[derive(Subcommand)]
pub(crate) enum AuditCommand {
    /// List who changed what, when and why
    List {
        /// Read this audit file or data directory instead of asking the nodes
        #[arg(conflicts_with_all = ["node", "from", "limit"])]
        path: Option<PathBuf>,
        /// Only this node's log
        #[arg(long)]
        node: Option<u32>,
        /// Start at this line of each log, instead of listing the newest entries
        #[arg(long, value_name = "LINE")]
        from: Option<u64>,
        /// The maximum number of entries for each node [default: 100]
        #[arg(long)]
        limit: Option<usize>,
        #[command(flatten)]
        keys: KeyArgs,
    },
    /// Check that no entry was changed, inserted or removed
    Verify {
        /// Read this audit file or data directory instead of asking the nodes
        #[arg(conflicts_with = "node")]
        path: Option<PathBuf>,
        /// Only this node's log
        #[arg(long)]
        node: Option<u32>,
        /// Also require an entry with this hash, from an earlier check or from the node's log
        #[arg(long, value_name = "HASH")]
        head: Option<String>,
        #[command(flatten)]
        keys: KeyArgs,
    },
}

/// The result of verifying one log.
#[derive(Serialize)]
struct Verdict {
    node: Option<u32>,
    entries: usize,
    /// The hash of the last entry of an intact log.
    head: Option<String>,
    problem: Option<String>,
}

impl AuditCommand {
    pub(crate) async fn run(self, connection: &Connection, out: &Output) -> Result {
        match self {
            Self::List { path: Some(path), keys, .. } => {
                out.result(&read(&path, &keys)?, |page| show(out, std::slice::from_ref(page)));
                Ok(())
            }
            Self::List { path: None, node, from, limit, .. } => {
                let route = Route::api("audit").query("node", node).query("from", from);
                let remote = Remote { client: Client::new(connection)?, out };
                remote.show_nodes(route.query("limit", limit), show).await
            }
            Self::Verify { path: None, node: None, head: Some(_), .. } => {
                Err(Exit::Usage.because("--head needs --node or a path: each node has its own log"))
            }
            Self::Verify { path: Some(path), head, keys, .. } => {
                report(out, vec![verify(vec![read(&path, &keys)?], head)])
            }
            Self::Verify { path: None, node, head, .. } => {
                report(out, verify_nodes(&Client::new(connection)?, node, head).await?)
            }
        }
    }
}

/// Reads the log of a data directory, which has none before its first change, or one file. A path
/// to the active file includes the rotated files beside it.
fn read(path: &Path, keys: &KeyArgs) -> Result<AuditPage> {
    let keyring = keys.keyring()?;
    let dir = match path.parent().filter(|_| path.ends_with(ADMIN_AUDIT_FILE)) {
        Some(parent) => Path::new(".").join(parent),
        None if path.is_dir() => path.to_owned(),
        None => {
            let bytes = std::fs::read(path).map_err(|error| Failure::file(path, error))?;
            let bytes = audit::decrypt(&bytes, keyring.as_ref());
            return Ok(audit::parse(&bytes.map_err(|error| Failure::file(path, error))?));
        }
    };
    match audit::read_directory(&dir, keyring.as_ref()) {
        Err(error) if error.kind() == NotFound && path.join("log/META").exists() => {
            Ok(audit::parse(b""))
        }
        read => read.map_err(|error| Failure::file(&dir.join(ADMIN_AUDIT_FILE), error)),
    }
}

async fn verify_nodes(
    client: &Client,
    node: Option<u32>,
    head: Option<String>,
) -> Result<Vec<Verdict>> {
    let pages = async |node: Option<u32>, from: u64| {
        let route = Route::api("audit").query("node", node).query("from", Some(from));
        client.get::<PerNode<AuditPage>>(route).await.map(|reply| reply.value)
    };
    let PerNode { nodes, mut unreachable, .. } = pages(node, 1).await?;
    let mut verdicts = Vec::new();
    'nodes: for first in nodes {
        let node = first.node;
        let mut from = 1;
        let mut log = vec![first];
        while let Some(next) = log.last().and_then(|page| page.next).filter(|next| *next > from) {
            let mut reply = pages(Some(node), next).await?;
            unreachable.append(&mut reply.unreachable);
            let Some(page) = reply.nodes.pop() else { continue 'nodes };
            log.push(page);
            from = next;
        }
        verdicts.push(verify(log, head.clone()));
    }
    verdicts.extend(unreachable.into_iter().map(|it| {
        let problem = Some(format!("not verified: {}", it.message));
        Verdict { node: Some(it.node), entries: 0, head: None, problem }
    }));
    verdicts.sort_by_key(|verdict| verdict.node);
    Ok(verdicts)
}

fn verify(pages: Vec<AuditPage>, required: Option<String>) -> Verdict {
    let entries = || pages.iter().flat_map(|page| &page.entries);
    let missing = required.filter(|it| !entries().any(|e| e.hash.eq_ignore_ascii_case(it.trim())));
    let (head, problem) = match (audit::verify(&pages), missing) {
        (Err(error), _) => (None, Some(error.to_string())),
        (Ok(_), Some(hash)) => (None, Some(format!("no entry has the hash {hash} (--head)"))),
        (Ok(last), None) => (last.map(|entry| entry.hash.clone()), None),
    };
    let node = pages.first().map(|page| page.node).filter(|node| *node != 0);
    Verdict { node, entries: entries().count(), head, problem }
}

fn report(out: &Output, verdicts: Vec<Verdict>) -> Result {
    out.result(&verdicts, |verdicts| {
        let rows = verdicts.iter().map(|it| {
            let result = it.problem.as_deref().unwrap_or("intact");
            row![optional(it.node), it.entries, result, optional(it.head.as_ref())]
        });
        out.table(["NODE", "ENTRIES", "RESULT", "LAST HASH"], rows, "No logs.");
    });
    problems(verdicts.iter().filter(|verdict| verdict.problem.is_some()).count())
}

fn show(out: &Output, pages: &[AuditPage]) {
    let mut entries: Vec<&AuditEntry> = pages.iter().flat_map(|page| &page.entries).collect();
    entries.sort_by_key(|entry| entry.at_ms);
    let rows = entries.iter().map(|it| {
        let action = format!("{} {}", it.action, it.parameters);
        let outcome = name(it.outcome);
        row![time(it.at_ms), it.node, it.seq, it.user, outcome, action, it.reason]
    });
    let header = ["TIME", "NODE", "ENTRY", "USER", "OUTCOME", "ACTION", "REASON"];
    out.table(header, rows, "No entries.");
    for AuditPage { node, invalid_lines, next, .. } in pages {
        if let Some(line) = invalid_lines.first() {
            out.note(format!("warning: line {line} of node {node}'s log is not a valid entry"));
        }
        next.iter().for_each(|next| out.note(format!("Next page: --node {node} --from {next}")));
    }
}
