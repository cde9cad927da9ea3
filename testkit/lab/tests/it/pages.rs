//! Checks that the documentation is accurate: links resolve, examples are compiled, and reference
//! lists match the code exactly.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use duractor::{EntitySettings, config::keys::KEYS};
use duractor_lab::what::What;
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the cells of each row of the first table under a heading of any level, without the
/// header row.
fn table(page: &str, heading: &str) -> Vec<Vec<String>> {
    let page = read(page);
    let is_heading = |line: &str| line.split_once("# ").is_some_and(|(_, text)| text == heading);
    let lines = page.lines().skip_while(|line| !is_heading(line));
    let lines = lines.skip_while(|line| !line.starts_with('|'));
    let rows = lines.take_while(|line| line.starts_with('|')).skip(2);
    let cells = |row: &str| row.trim_matches('|').split('|').map(|it| it.trim().into()).collect();
    rows.map(cells).collect()
}

/// Returns the code spans in a cell.
fn code(cell: &str) -> Vec<&str> {
    cell.split('`').skip(1).step_by(2).collect()
}

/// Returns all pages: those of the book and the top-level documents.
fn pages() -> Vec<PathBuf> {
    let root = root();
    let beside = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "examples/README.md", FAULTS];
    let mut pages: Vec<_> = beside.iter().map(|page| root.join(page)).collect();
    let docs = root.join("docs");
    let inside = fs::read_dir(&docs).unwrap().map(|entry| entry.unwrap().path());
    for dir in inside.filter(|path| path.is_dir()).chain([docs]) {
        let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
        pages.extend(files.filter(|file| file.extension().is_some_and(|it| it == "md")));
    }
    pages.sort();
    pages
}

/// Returns the pages listed in the book's summary.
fn chapters() -> BTreeSet<PathBuf> {
    let docs = root().join("docs");
    links(&read("docs/SUMMARY.md")).into_iter().map(|link| docs.join(link)).collect()
}

fn parse(text: &str) -> Parser<'_> {
    Parser::new_ext(text, Options::ENABLE_TABLES)
}

fn links(text: &str) -> Vec<String> {
    let link = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            Some(dest_url.into_string())
        }
        _ => None,
    };
    parse(text).filter_map(link).collect()
}

/// Returns a page's heading anchors, as mdBook and code hosting sites generate them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut heading: Option<String> = None;
    for event in parse(text) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
            Event::Text(part) | Event::Code(part) => {
                heading.iter_mut().for_each(|heading| heading.push_str(&part));
            }
            Event::End(TagEnd::Heading(_)) => {
                let heading = heading.take().unwrap_or_default();
                let named = heading.to_lowercase().replace(' ', "-");
                let kept = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
                let unique = anchors.insert(named.chars().filter(kept).collect());
                assert!(unique, "duplicate heading {heading:?}");
            }
            _ => {}
        }
    }
    anchors
}

#[test]
fn every_link_resolves() {
    let (docs, chapters) = (root().join("docs"), chapters());
    let mut broken = String::new();
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for link in links(&text).into_iter().filter(|link| !link.contains("://")) {
            let (path, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = match path {
                "" => page.clone(),
                path => page.parent().unwrap().join(path),
            };
            let is_page = target.extension().is_some_and(|it| it == "md");
            // mdBook rewrites `.md` to `.html` in every link, even if the target is not in the
            // book.
            let in_book = !is_page
                || !page.starts_with(&docs)
                || target.canonicalize().is_ok_and(|target| chapters.contains(&target));
            let there = target.exists()
                && in_book
                && (anchor.is_empty()
                    || !is_page
                    || anchors(&fs::read_to_string(&target).unwrap()).contains(anchor));
            if !there {
                writeln!(broken, "{}: {link}", page.display()).unwrap();
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{broken}");
}

#[test]
fn every_page_is_in_the_book() {
    let docs = root().join("docs");
    let pages = pages().into_iter().filter(|page| page.starts_with(&docs));
    let pages: BTreeSet<_> = pages.filter(|page| !page.ends_with("SUMMARY.md")).collect();
    assert_eq!(pages, chapters(), "docs/SUMMARY.md");
}

#[test]
fn every_example_is_compiled() {
    let compiled = read("testkit/lab/src/pages.rs");
    for page in pages().into_iter().filter(|page| page.starts_with(root().join("docs"))) {
        let text = fs::read_to_string(&page).unwrap();
        let name = page.strip_prefix(root().join("docs")).unwrap().display();
        for event in parse(&text) {
            let Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(info))) = event else { continue };
            if info.starts_with("rust") {
                assert!(compiled.contains(&format!("\"{name}\"")), "{name} is not in pages.rs");
                assert!(!info.contains("ignore"), "{name} has an example that is not compiled");
            }
        }
    }
}

#[test]
fn pages_match_included_example_code() {
    let shown = [
        ("docs/guides/entities.md", "docs/code/seat.rs"),
        ("docs/tutorial/getting-started.md", "docs/code/article.rs"),
        ("docs/guides/testing.md", "docs/code/deposits.rs"),
        ("docs/guides/waiting.md", "docs/code/bank.rs"),
        ("README.md", "docs/code/counter.rs"),
        ("README.md", "docs/code/counter_test.rs"),
    ];
    for (page, code) in shown {
        assert!(
            read(page).contains(&read(code)),
            "{page} does not contain the current text of {code}"
        );
    }
}

/// Counts the activity's input and function, and the two handlers.
#[test]
fn withdrawal_fits_in_25_lines() {
    let bank = read("docs/code/bank.rs");
    let items = ["struct Clear ", "fn clear(", "fn withdraw(", "fn cleared("];
    let items = items.map(|item| bank.split("\n\n").find(|it| it.contains(item)).unwrap());
    let lines = items.into_iter().flat_map(str::lines);
    let count = lines.filter(|line| !line.trim().starts_with("//")).count();
    assert!(count <= 25, "the withdrawal has {count} lines of code");
}

#[test]
fn all_entity_settings_are_listed() {
    let known = format!("{:#?}", EntitySettings::default());
    let known = known.lines().filter_map(|line| line.trim_end_matches(',').trim().split_once(": "));
    let rows = table("docs/reference/configuration.md", "Settings");
    let listed: Vec<_> = rows.iter().map(|row| (code(&row[0])[0], code(&row[1])[0])).collect();
    assert_eq!(listed, known.collect::<Vec<_>>(), "docs/reference/configuration.md");
}

#[test]
fn all_command_errors_are_listed() {
    let source = read("framework/src/entity/error.rs");
    let lines = source.lines().skip_while(|line| *line != "pub enum AskError {").skip(1);
    let lines = lines.take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
    let variants = lines.filter(|line| line.starts_with(|c: char| c.is_ascii_uppercase()));
    let name = |line: &str| line.split(|c: char| !c.is_alphanumeric()).next().unwrap().to_owned();
    let known: BTreeSet<_> = variants.map(name).collect();
    let rows = table("docs/guides/sending-commands.md", "Error reference");
    let listed = rows.iter().flat_map(|row| code(&row[0])).map(str::to_owned).collect();
    assert_eq!(known, listed, "docs/guides/sending-commands.md");
}

#[test]
fn all_configuration_keys_are_listed() {
    let mut table =
        String::from("| Key | Default | Allowed values | Description |\n|---|---|---|---|\n");
    for key in KEYS {
        let default = match key.default {
            "" => String::new(),
            default => format!("`{default}`"),
        };
        writeln!(table, "| `{}` | {default} | {} | {} |", key.name, key.range(), key.help).unwrap();
    }
    let page = read("docs/reference/configuration.md");
    assert!(page.contains(&table), "put this into docs/reference/configuration.md:\n\n{table}");
}

#[test]
fn all_metrics_are_listed() {
    let source = read("framework/src/runtime/metrics/names.rs")
        + &read("framework/admin/src/routes/metrics.rs");
    let known: BTreeSet<_> =
        source.split('"').filter(|text| text.starts_with("duractor_")).collect();
    let page = read("docs/reference/metrics.md");
    let rows = page.lines().filter(|line| line.starts_with("| `duractor_"));
    assert_eq!(known, rows.map(|row| code(row)[0]).collect(), "docs/reference/metrics.md");
}

#[test]
fn each_alert_links_to_its_runbook() {
    let (rules, page) =
        (read("examples/deploy/monitoring/alerts.yml"), read("docs/operating/runbooks.md"));
    let values = |text: &str, key: &str| -> Vec<String> {
        text.lines().filter_map(|line| Some(line.trim().strip_prefix(key)?.to_owned())).collect()
    };
    let alerts = values(&rules, "- alert: ");
    assert_eq!(alerts, values(&page, "## "));
    let anchors: Vec<_> = alerts.iter().map(|alert| alert.to_lowercase()).collect();
    assert_eq!(anchors, values(&rules, "runbook_url: docs/operating/runbooks.md#"));
}

/// Returns each pair of a bug and a scenario that detects it, by their command-line names.
fn bugs() -> BTreeSet<(String, String)> {
    let pairs = What::all().flat_map(|what| what.bugs().into_iter().map(move |bug| (bug, what)));
    pairs.map(|(bug, what)| (bug.name.to_owned(), what.name().to_owned())).collect()
}

const FAULTS: &str = "testkit/lab/src/scenarios/README.md";

fn catalogue() -> Vec<(String, String)> {
    let rows = table(FAULTS, "Catalogue");
    rows.iter().map(|row| (code(&row[0])[0].to_owned(), row[1].clone())).collect()
}

#[test]
fn catalogue_lists_exactly_the_planted_bugs() {
    let mut listed: Vec<_> = catalogue().into_iter().map(|(name, _)| name).collect();
    listed.sort_unstable();
    let known: BTreeSet<_> = bugs().into_iter().map(|(name, _)| name).collect();
    assert_eq!(listed, known.into_iter().collect::<Vec<_>>(), "{FAULTS}");
}

#[test]
fn catalogue_lists_detecting_scenarios() {
    let mut listed = BTreeSet::new();
    for (name, scenarios) in catalogue() {
        listed.extend(scenarios.split(", ").map(|scenario| (name.clone(), scenario.to_owned())));
    }
    assert_eq!(listed, bugs(), "{FAULTS}");
}

/// A fault can expose a bug only if a scenario that detects the bug injects that fault.
#[test]
fn fault_table_lists_exposed_bugs() {
    let (known, mut named) = (bugs(), BTreeSet::new());
    let scenarios = ["log", "snapshot", "flips", "journal", "everything"];
    for row in table(FAULTS, "Faults") {
        let drawn = scenarios.iter().zip(&row[2..]).filter(|(_, how)| *how == "x");
        let drawn: Vec<&str> = drawn.map(|(name, _)| *name).collect();
        for bug in code(&row[row.len() - 1]) {
            let finds = |scenario: &&str| known.contains(&(bug.to_owned(), (*scenario).to_owned()));
            assert!(drawn.iter().any(finds), "{bug} is not found by {drawn:?}: {}", row[0]);
            named.insert(bug.to_owned());
        }
    }
    for scenario in ["backup", "sites", "everything"] {
        let heading = format!("Faults in the `{scenario}` scenario");
        for row in table(FAULTS, &heading) {
            for bug in code(&row[1]) {
                assert!(known.contains(&(bug.to_owned(), scenario.to_owned())), "{bug}");
                named.insert(bug.to_owned());
            }
        }
    }
    let all: BTreeSet<_> = known.into_iter().map(|(name, _)| name).collect();
    assert_eq!(named, all, "{FAULTS}");
}
