use std::collections::{BTreeMap, HashMap};

use super::*;

#[derive(serde::Serialize)]
struct Sample {
    total: i64,
    lines: Vec<(u8, Option<f64>)>,
    by_name: BTreeMap<String, Kind>,
}

#[derive(serde::Serialize)]
enum Kind {
    Plain,
    Deep { depth: u8 },
}

fn sample() -> Sample {
    let by_name = [("a".into(), Kind::Plain), ("b".into(), Kind::Deep { depth: 3 })].into();
    Sample { total: -1, lines: vec![(1, None), (2, Some(0.5))], by_name }
}

fn differ(change: impl FnOnce(&mut Sample)) -> Option<String> {
    let mut other = sample();
    change(&mut other);
    let tree = |sample| Tree::of(sample).expect("the value serializes");
    difference(["live", "replayed"], &tree(&sample()), &tree(&other))
}

#[test]
fn first_difference_is_reported_with_its_path() {
    assert_eq!(differ(|_| {}), None);
    assert_eq!(
        Tree::of(&sample()).expect("the value serializes").to_string(),
        "{total: -1, lines: [[1, None], [2, Some(0.5)]], by_name: {\"a\": Plain, \"b\": \
         Deep({depth: 3})}}"
    );
    let message = |text: &str| Some(text.to_owned());
    assert_eq!(differ(|s| s.total = 4), message("`.total`: live -1, replayed 4"));
    assert_eq!(
        differ(|s| s.lines[1].1 = Some(-0.0)),
        message("`.lines[1][1]`: live 0.5, replayed -0.0")
    );
    assert_eq!(
        differ(|s| s.by_name.extend([("b".into(), Kind::Deep { depth: 4 })])),
        message("`.by_name[\"b\"].depth`: live 3, replayed 4")
    );
    assert_eq!(
        differ(|s| s.lines.truncate(1)),
        message("`.lines`: live [[1, None], [2, Some(0.5)]], replayed [[1, None]]")
    );
    let swapped = differ(|s| s.lines.swap(0, 1)).expect("the order differs");
    assert!(swapped.contains("Is it a `HashSet`"), "{swapped}");
}

#[test]
fn long_values_show_only_the_difference() {
    let tree = |last: u32| {
        Tree::of(&(0..100).chain([last]).collect::<Vec<_>>()).expect("the value serializes")
    };
    assert_eq!(changed(&tree(1), &tree(2)), "`[100]`: before 1, now 2");
    let (one, other) = (Tree::Leaf("1".to_owned()), Tree::Leaf("2".to_owned()));
    assert_eq!(changed(&one, &other), "2");
    let long = text(&(0..100).collect::<Vec<_>>());
    assert!(long.starts_with("[0, 1, 2, ") && long.ends_with("..."), "{long}");
}

#[test]
fn map_order_is_ignored() {
    let numbers = || (0..100).map(|n| (n, n)).collect::<HashMap<u32, u32>>();
    assert_eq!(Tree::of(&numbers()), Tree::of(&numbers()));
}
