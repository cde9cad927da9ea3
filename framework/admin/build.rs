//! Finds the commit that this crate is built from, for `build_info`.

#![allow(clippy::disallowed_methods, reason = "a build script is never simulated")]

use std::{env, fs, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=DURACTOR_COMMIT");
    let given = env::var("DURACTOR_COMMIT").ok().filter(|it| !it.is_empty());
    let mut text = env!("CARGO_PKG_VERSION").to_owned();
    if let Some(hash) = given.or_else(packaged).or_else(checked_out) {
        let Some(short) = hash.get(..8).filter(|_| hash.chars().all(|it| it.is_ascii_hexdigit()))
        else {
            println!("cargo::error=DURACTOR_COMMIT must have at least 8 hex digits, not {hash:?}");
            return;
        };
        println!("cargo::rustc-env=DURACTOR_BUILD_COMMIT={short}");
        text = format!("{text} ({short})");
    }
    println!("cargo::rustc-env=DURACTOR_BUILD_VERSION={text}");
}

/// Returns the commit that `cargo package` recorded.
fn packaged() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(info.split('"').skip_while(|it| *it != "sha1").nth(2)?.to_owned())
}

/// Returns the commit that is checked out. A debug build does not ask, because every commit would
/// then rebuild this crate and those that depend on it.
fn checked_out() -> Option<String> {
    // A vendored copy is in the application's repository, whose commits are not Duractor's.
    if env::var("PROFILE").ok()? != "release" || git("--show-prefix")? != "framework/admin/" {
        return None;
    }
    // Git appends to this file whenever HEAD moves. Cargo would always rerun for a missing file.
    let moves = Path::new(&git("--git-dir")?).join("logs/HEAD");
    if moves.exists() {
        println!("cargo::rerun-if-changed={}", moves.display());
    }
    git("HEAD")
}

fn git(argument: &str) -> Option<String> {
    let output = Command::new("git").args(["rev-parse", argument]).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
