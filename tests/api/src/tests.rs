//! Pairs of small packages, before and after a change, as rustdoc sees them.

use std::collections::BTreeSet;
use std::process::Command;

use crate::compare::breaks;
use crate::list::list;

/// The list of a package with this source. It may use `openraft_below`, whose source stands before a `|||`.
fn api(source: &str) -> BTreeSet<String> {
    let dir = tempfile::tempdir().unwrap();
    let run = |program: &str, name: &str, source: &str, options: &str| {
        let file = format!("{name}.rs");
        std::fs::write(dir.path().join(&file), source).unwrap();
        let mut command = Command::new(program);
        command.args([&file, "--edition=2024", "--crate-type=lib"]).args(options.split(' '));
        let output = command.env("RUSTC_BOOTSTRAP", "1").current_dir(dir.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    let json = "-Zunstable-options --output-format=json -o.";
    match source.split_once("|||") {
        None => run("rustdoc", "openraft_x", source, json),
        Some((below, source)) => {
            run("rustc", "openraft_below", below, "--emit=metadata");
            run("rustdoc", "openraft_x", source, &format!("{json} --extern=openraft_below -L."));
        }
    }
    list(&dir.path().join("openraft_x.json")).unwrap()
}

#[test]
fn what_breaks_a_program_is_named() {
    let (changed, opened, added) = ("removed or changed", "no longer closed", "new in a closed item");
    for (before, after, words) in [
        ("pub fn f() {}", "", changed),
        ("pub fn f() {}", "#[doc(hidden)] pub fn f() {}", changed),
        ("pub fn f(_: u32) {}", "pub fn f(_: u64) {}", changed),
        ("pub const fn f() {}", "pub fn f() {}", changed),
        ("pub mod a { pub struct S; }", "pub mod a {} pub mod b { pub struct S; }", changed),
        ("#[derive(Clone)] pub struct S;", "pub struct S;", changed),
        ("pub struct S(u8);", "pub struct S(std::rc::Rc<u8>);", changed),
        ("pub struct S;", "pub struct S {}", changed),
        ("pub struct S(pub u8);", "pub struct S(pub u8, pub u8);", changed),
        (
            "pub struct S<T>(T); impl<T> S<T> { pub fn f() {} }",
            "pub struct S<T>(T); impl<T> S<T> {} impl<T: Copy> S<T> { pub fn f() {} }",
            changed,
        ),
        ("pub trait T {}", "pub trait T: Send {}", changed),
        ("pub trait T {}", "pub trait T { fn f<A>(&self) {} }", changed),
        ("pub use std::fmt::Error;", "pub use std::io::Error;", changed),
        ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }", opened),
        ("pub struct S { pub a: u8 }", "#[non_exhaustive] pub struct S { pub a: u8 }", opened),
        ("pub enum E { A }", "#[non_exhaustive] pub enum E { A }", opened),
        ("pub enum E { A }", "pub enum E { A, #[doc(hidden)] B }", opened),
        ("pub enum E { A(u8) }", "pub enum E { #[non_exhaustive] A(u8) }", opened),
        ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }", added),
        ("pub enum E { A }", "pub enum E { A, B }", added),
        ("#[non_exhaustive] pub enum E { A {} }", "#[non_exhaustive] pub enum E { A { a: u8 } }", added),
        ("pub trait T {}", "pub trait T { fn f(&self); }", added),
        ("pub trait T {}", "pub trait T { type A; }", added),
        ("pub trait T { fn f(&self) {} }", "pub trait T { fn f(&self); }", added),
    ] {
        let found = breaks(&api(before), &api(after));
        assert!(found.iter().any(|line| line.starts_with(words)), "{before} to {after}: {found:?}");
    }
}

#[test]
fn what_breaks_no_program_passes() {
    for (before, after) in [
        ("", "pub struct S { pub a: u8 } pub trait T { fn f(); }"),
        ("#[doc(hidden)] pub fn f() {}", ""),
        ("pub fn f(a: u8) {}", "pub const fn f(b: u8) {}"),
        ("pub struct S { pub a: u8, b: u8 }", "pub struct S { pub a: u8, b: u8, pub c: u8 }"),
        ("pub struct S(u8);", "pub struct S { a: u8, b: u8 }"),
        ("pub struct S(std::rc::Rc<u8>);", "pub struct S(u8);"),
        ("#[non_exhaustive] pub struct S {}", "#[non_exhaustive] pub struct S { pub a: u8 }"),
        ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B { b: u8 } }"),
        ("pub trait T { fn f(&self); }", "pub trait T { fn f(&self) {} fn g(&self) {} }"),
        (
            "mod a { pub struct S; impl S { pub fn f(self) {} } } pub use a::S;",
            "mod b { pub struct S; impl S { pub fn f(self) {} } } pub use b::S;",
        ),
        (
            "mod a { pub struct S; } pub use a::S; ||| pub use openraft_below::S; pub fn f(_: S) {}",
            "mod b { pub struct S; } pub use b::S; ||| pub use openraft_below::S; pub fn f(_: S) {}",
        ),
    ] {
        assert_eq!(breaks(&api(before), &api(after)), [""; 0], "{before} to {after}");
    }
}

#[test]
fn a_bound_may_change_from_app_to_protocol_and_in_no_other_way() {
    let write = |bound: &str| {
        BTreeSet::from([format!(
            "pub fn openraft_node::Node<A>::write(<A as openraft_client::{bound}>::Command) in impl<A: openraft_client::{bound}> \
             openraft_node::Node<A>"
        )])
    };
    assert_eq!(breaks(&write("App"), &write("Protocol")), [""; 0]);
    for (before, after) in [("Protocol", "App"), ("App", "Other"), ("Other", "Protocol")] {
        assert_eq!(breaks(&write(before), &write(after)).len(), 1, "{before} to {after}");
    }
}
