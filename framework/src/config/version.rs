//! Parsing and ordering of application versions such as `1.4.0` or `2.0.0-rc.1`.

use std::{fmt, str::FromStr};

use semver::BuildMetadata;

/// A semantic version: `MAJOR.MINOR.PATCH`, optionally followed by `-PRERELEASE` and `+BUILD`.
/// Build metadata does not affect the order, and a prerelease sorts before its release.
///
/// # Examples
///
/// ```
/// use duractor::config::Version;
///
/// let version = |text: &str| text.parse::<Version>();
/// assert!(version("1.10.0")? > version("1.9.3")?);
/// assert!(version("2.0.0-rc.2")? < version("2.0.0")?);
/// assert!(version("2.0").is_err());
/// # Ok::<(), String>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(semver::Version);

impl FromStr for Version {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // semver refuses leading zeros, as in 2026.01.5, and compares build metadata.
        let number = |part: &str| part.parse::<u64>().map_or(part.to_owned(), |it| it.to_string());
        let numbers = |parts: &str| Vec::from_iter(parts.split('.').map(number)).join(".");
        let (version, build) = text.split_at(text.find('+').unwrap_or(text.len()));
        let plain = Vec::from_iter(version.splitn(2, '-').map(numbers)).join("-") + build;
        match plain.parse() {
            Ok(version) => Ok(Self(semver::Version { build: BuildMetadata::EMPTY, ..version })),
            Err(_) => Err(format!("{text:?} is not a version such as 1.4.0 or 2.0.0-rc.1")),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_follow_semver_order() {
        let rows = [
            "0.9.0",
            "1.0.0-alpha",
            "1.0.0-alpha.1",
            "1.0.0-alpha.beta",
            "1.0.0-beta.2",
            "1.0.0-beta.11",
            "1.0.0-rc.1",
            "1.0.0",
            "1.0.1",
            "1.2.0",
            "1.10.0",
            "2.0.0",
        ];
        let versions: Vec<Version> = rows.iter().map(|row| row.parse().expect(row)).collect();
        for pair in versions.windows(2) {
            assert!(pair[0] < pair[1], "{} is before {}", pair[0], pair[1]);
        }
        for (row, version) in rows.iter().zip(&versions) {
            assert_eq!(version.to_string(), *row);
        }
        let one = |text: &str| text.parse::<Version>();
        assert_eq!(one("1.0.0+a.1"), one("1.0.0+b"), "build metadata is ignored");
        assert_eq!(one("2026.01.05-rc.01+007").unwrap().to_string(), "2026.1.5-rc.1");
        for bad in [
            "",
            "1",
            "1.2",
            "1.2.3.4",
            "a.b.c",
            "1.2.3-",
            "1.2.3-a..b",
            "1.2.3+",
            "+1.2.3",
            "1.2.-3",
        ] {
            assert!(one(bad).is_err(), "{bad}");
        }
    }
}
