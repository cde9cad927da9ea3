//! `chart`: renders results as SVG charts.

use std::fs;

use crate::{
    cli::Chart,
    draw::{Series, Text, bars, lines, timeline},
    prelude::*,
};

/// The definition of one chart.
struct Picture {
    /// File name without the extension.
    name: &'static str,
    title: &'static str,
    bench: &'static str,
    shape: Shape,
    /// Returns the label of the line or bar group to which a result belongs.
    of: fn(&Value) -> String,
}

enum Shape {
    /// The x and y fields, each with its axis label.
    Lines((&'static str, &'static str), (&'static str, &'static str)),
    /// The field of the time, and the fields that get a panel each, all with their labels.
    Timeline((&'static str, &'static str), &'static [(&'static str, &'static str)]),
    /// A unit, and the fields in that unit with their labels.
    Bars(&'static str, &'static [(&'static str, &'static str)]),
}

const WRITERS: (&str, &str) = ("writers", "concurrent writers");
const CALLERS: (&str, &str) = ("callers", "concurrent callers");

const PICTURES: &[Picture] = &[
    Picture {
        name: "append",
        title: "Durable writes per second",
        bench: "append",
        shape: Shape::Lines(WRITERS, ("events_per_s", "events/s")),
        of: append_label,
    },
    Picture {
        name: "append-p50",
        title: "Durable writes: median latency",
        bench: "append",
        shape: Shape::Lines(WRITERS, ("p50_us", "µs")),
        of: append_label,
    },
    Picture {
        name: "commands",
        title: "Durable writes per second on three nodes",
        bench: "commands",
        shape: Shape::Lines(CALLERS, ("commands_per_s", "writes/s")),
        of: commands_label,
    },
    Picture {
        name: "steady",
        title: "A default cluster over time",
        bench: "steady",
        shape: Shape::Timeline(
            ("minute", "minutes"),
            &[
                ("commands_per_s", "commands/s"),
                ("p99_ms", "p99, ms"),
                ("rss_mb", "memory, MB"),
                ("log_mb", "log, MB"),
            ],
        ),
        of: |_| String::new(),
    },
    Picture {
        name: "failover",
        title: "Write downtime when a leader is killed or stops gracefully",
        bench: "failover",
        shape: Shape::Bars(
            "ms",
            &[
                ("p50_ms", "killed, p50"),
                ("p99_ms", "killed, p99"),
                ("worst_ms", "killed, worst"),
                ("graceful_p50_ms", "graceful, p50"),
                ("graceful_worst_ms", "graceful, worst"),
            ],
        ),
        of: |row| format!("{} shards", row["shards"]),
    },
    Picture {
        name: "idle",
        title: "CPU usage of an idle node",
        bench: "idle",
        shape: Shape::Bars("% of a core", &[("cpu_percent", "")]),
        of: |row| format!("{} nodes, {} shards", row["nodes"], row["shards"]),
    },
];

fn append_label(row: &Value) -> String {
    match (row["nodes"].as_u64(), row["target"].as_str(), row["entities"].as_u64()) {
        (Some(1), Some("entity"), Some(1)) => "1 node, one hot entity".into(),
        (Some(1), Some("entity"), _) => "1 node, entities".into(),
        (Some(1), ..) => "1 node, journal only".into(),
        _ => format!("{} nodes, {} shards", row["nodes"], row["shards"]),
    }
}

/// A result that was added for comparison has a label of its own.
fn commands_label(row: &Value) -> String {
    let text = |field: &str| row[field].as_str().unwrap_or_default();
    match text("label") {
        "" => format!(
            "{} entities, {}, features: {}",
            row["entities"],
            text("keys"),
            text("features")
        ),
        label => label.to_owned(),
    }
}

/// The results of one run, and the notes that describe its machine and command.
#[derive(Default)]
struct Results {
    notes: Vec<String>,
    rows: Vec<Value>,
}

/// Draws every chart for which there are results.
pub(crate) fn run(args: &Chart) -> Result {
    let mut runs = vec![Results::default()];
    for file in &args.files {
        let text =
            fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display()))?;
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let row: Value = serde_json::from_str(line)
                .map_err(|error| format!("{}: {error}", file.display()))?;
            match row["bench"].as_str() {
                Some("machine") => runs.push(Results { notes: notes(&row), rows: Vec::new() }),
                _ => runs.last_mut().into_iter().for_each(|run| run.rows.push(row.clone())),
            }
        }
    }
    fs::create_dir_all(&args.out)?;
    for picture in PICTURES {
        if let Some(svg) = picture.draw(&runs)? {
            let path = args.out.join(picture.name).with_extension("svg");
            fs::write(&path, svg)?;
            println!("{}", path.display());
        }
    }
    Ok(())
}

fn notes(row: &Value) -> Vec<String> {
    let text = |field: &str| row[field].as_str().unwrap_or_default().to_owned();
    let [cpu, system] = ["cpu", "system"].map(text);
    let machine = format!("{} × {cpu}, {} GiB, {system}", row["cores"], row["memory_gib"]);
    vec![machine, format!("bench {}", text("command"))]
}

impl Picture {
    /// Renders the chart, or returns `None` if there are no results for it.
    fn draw(&self, runs: &[Results]) -> Result<Option<String>> {
        let (mut notes, mut series) = (Vec::<String>::new(), Vec::new());
        for run in runs {
            let rows: Vec<_> = run.rows.iter().filter(|row| row["bench"] == self.bench).collect();
            for note in run.notes.iter().filter(|_| !rows.is_empty()) {
                if !notes.contains(note) {
                    notes.push(note.clone());
                }
            }
            rows.into_iter().for_each(|row| self.add(row, &mut series));
        }
        let text = Text { title: self.title, notes: &notes };
        match self.shape {
            _ if series.is_empty() => Ok(None),
            Shape::Lines(x, y) => lines(&text, (x.1, y.1), &series).map(Some),
            Shape::Timeline(x, _) => timeline(&text, x.1, &series).map(Some),
            Shape::Bars(unit, _) => bars(&text, unit, &series).map(Some),
        }
    }

    fn add(&self, row: &Value, series: &mut Vec<Series>) {
        let number = |field: &str| row[field].as_f64().unwrap_or_default();
        let mut extend = |name: String, point| match series.iter_mut().find(|it| it.name == name) {
            Some(one) => one.points.push(point),
            None => series.push(Series { name, points: vec![point] }),
        };
        match self.shape {
            Shape::Lines(x, _) | Shape::Timeline(x, _) if row[x.0].is_null() => {}
            Shape::Lines(x, y) => extend((self.of)(row), (number(x.0), number(y.0))),
            Shape::Timeline(x, panels) => {
                panels.iter().for_each(|y| extend(y.1.into(), (number(x.0), number(y.0))));
            }
            Shape::Bars(_, fields) => {
                for (i, (field, words)) in fields.iter().enumerate() {
                    let parts = [(self.of)(row), (*words).to_owned()];
                    let name = parts.iter().filter(|part| !part.is_empty()).cloned();
                    let name = name.collect::<Vec<_>>().join(", ");
                    series.push(Series { name, points: vec![(i as f64, number(field))] });
                }
            }
        }
    }
}
