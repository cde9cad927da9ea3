//! Runs three real processes with the example's configuration files, overriding only ports and
//! directories. One process is killed, and every number must still appear once.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use duractor::link::dev::free_addresses;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    sync::mpsc,
    time::timeout,
};

/// Timeout for each step, allowing for a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Capacity of the channel that carries output lines.
const LINES: usize = 1024;

/// One line of a node's output.
#[derive(Debug, Clone, Copy)]
struct Line {
    total: u64,
    by: usize,
    run_by: usize,
    kept: usize,
}

impl Line {
    /// Parses a line such as `17: counted by node 2, run by node 1, kept on 3 nodes`.
    fn parse(line: &str) -> Self {
        let numbers = line.split(|c: char| !c.is_ascii_digit()).filter(|part| !part.is_empty());
        let numbers: Vec<u64> = numbers.map(|number| number.parse().unwrap()).collect();
        let &[total, by, run_by, kept] = &numbers[..] else { panic!("{line:?}") };
        Self { total, by: by as usize, run_by: run_by as usize, kept: kept as usize }
    }
}

struct Nodes {
    dir: PathBuf,
    addresses: Vec<SocketAddr>,
    /// The processes by node number. They are killed when dropped.
    children: BTreeMap<usize, Child>,
    /// `None` at the end of a node's output.
    sender: mpsc::Sender<(usize, Option<Line>)>,
    lines: mpsc::Receiver<(usize, Option<Line>)>,
    seen: Vec<Line>,
}

impl Nodes {
    fn new(dir: &Path) -> Self {
        let addresses = free_addresses(3).unwrap();
        let (sender, lines) = mpsc::channel(LINES);
        let (children, seen) = (BTreeMap::new(), Vec::new());
        Self { dir: dir.to_owned(), addresses, children, sender, lines, seen }
    }

    fn start(&mut self, number: usize, bootstrap: bool) {
        let seeds: Vec<_> = self.addresses.iter().map(SocketAddr::to_string).collect();
        let config = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("node{number}.toml"));
        let mut child = Command::new(env!("CARGO_BIN_EXE_counter"))
            .arg("--config")
            .arg(config)
            .arg("--node-data-dir")
            .arg(self.dir.join(number.to_string()))
            .args(["--net-listen", &seeds[number - 1], "--discovery-seeds", &seeds.join(",")])
            .args(bootstrap.then_some("--bootstrap"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let sender = self.sender.clone();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let _ = sender.send((number, Some(Line::parse(&line)))).await;
            }
            let _ = sender.send((number, None)).await;
        });
        self.children.insert(number, child);
    }

    /// Reads lines until each of `nodes` has printed one that satisfies `wanted`.
    async fn until(&mut self, nodes: &[usize], wanted: impl Fn(&Line) -> bool) {
        let mut missing = nodes.to_vec();
        while !missing.is_empty() {
            let next = timeout(STEP_TIMEOUT, self.lines.recv()).await;
            let (number, line) = next.expect("timed out waiting for a line").unwrap();
            let line = line.unwrap_or_else(|| panic!("node {number} exited"));
            assert_eq!(line.by, number);
            self.seen.push(line);
            missing.retain(|node| *node != number || !wanted(&line));
        }
    }

    /// Kills a node with SIGKILL and reads the rest of its output.
    async fn kill(&mut self, number: usize) {
        self.children.remove(&number).unwrap().kill().await.unwrap();
        loop {
            match timeout(STEP_TIMEOUT, self.lines.recv())
                .await
                .expect("timed out waiting for the end of the output")
                .unwrap()
            {
                (ended, None) => return assert_eq!(ended, number),
                (_, Some(line)) => self.seen.push(line),
            }
        }
    }

    /// Returns the totals up to the last one printed by the node that is furthest behind. Any later
    /// output is higher.
    fn totals(&self) -> Vec<u64> {
        let mut last = BTreeMap::new();
        for line in &self.seen {
            // Each node's totals increase.
            assert!(last.insert(line.by, line.total) < Some(line.total), "{:?}", self.seen);
        }
        let least = *last.values().min().unwrap();
        self.seen.iter().map(|line| line.total).filter(|total| *total <= least).collect()
    }
}

/// Returns how many numbers from 1 to the highest are missing, and how many are duplicated.
fn faults(mut totals: Vec<u64>) -> (usize, usize) {
    let printed = totals.len();
    totals.sort_unstable();
    totals.dedup();
    let highest = totals.last().copied().unwrap_or(0) as usize;
    (highest - totals.len(), printed - totals.len())
}

#[tokio::test]
async fn every_number_appears_once_despite_killed_node() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = Nodes::new(dir.path());
    for number in 1..=3 {
        nodes.start(number, number == 1);
    }
    nodes.until(&[1, 2, 3], |line| line.kept == 3).await;
    assert_eq!(faults(nodes.totals()), (0, 0), "{:?}", nodes.seen);

    let killed = nodes.seen.last().unwrap().run_by;
    nodes.kill(killed).await;
    let others: Vec<_> = (1..=3).filter(|number| *number != killed).collect();
    nodes.until(&others, |line| line.run_by != killed).await;

    nodes.start(killed, false);
    nodes.until(&[killed], |_| true).await;
    let now = nodes.seen.last().unwrap().total;
    nodes.until(&[1, 2, 3], |line| line.total > now).await;
    // The killed node's in-flight command may have been counted without being printed.
    let (missing, twice) = faults(nodes.totals());
    assert!(missing <= 1 && twice == 0, "{missing} missing, {twice} duplicated: {:?}", nodes.seen);

    for number in 1..=3 {
        nodes.children.get_mut(&number).unwrap().kill().await.unwrap();
    }
}

#[test]
fn check_detects_missing_and_duplicate_numbers() {
    assert_eq!(faults(vec![3, 1, 2]), (0, 0));
    assert_eq!(faults(vec![4, 1, 2]), (1, 0));
    assert_eq!(faults(vec![3, 1, 2, 2]), (0, 1));
}

/// The entity and the cluster setup must fit in 25 lines. The output formatting that follows them
/// is not counted.
#[test]
fn example_fits_in_25_lines() {
    let source = include_str!("../src/main.rs");
    let no_code = |line: &&str| line.is_empty() || line.starts_with("//") || line.starts_with("#!");
    let (source, _) = source.split_once("// Describes the counting node").unwrap();
    let lines = source.lines().map(str::trim).filter(|line| !no_code(line));
    let lines: Vec<_> = lines.filter(|line| !line.starts_with("use ")).collect();
    assert!(lines.len() <= 25, "{} lines", lines.len());
}
