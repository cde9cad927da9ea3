//! Declares the features of the test kit that its sources mention, and that this package leaves off.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!(r#"cargo::rustc-check-cfg=cfg(feature, values("fuzzing", "tools"))"#);
}
