use super::super::crates;
use super::*;

/// Returns the cycle check's errors for a crate `a` that consists of `files`.
fn found(allowed: &str, files: &[(&str, &str)]) -> Vec<String> {
    let sources =
        files.iter().map(|(path, text)| (Path::new("a/src").join(path), (*text).to_owned())).collect();
    let mut wrong = Vec::new();
    let crates = crates::read(&sources, &mut wrong);
    check(&crates, Allowlist::new("circles.txt", allowed), &mut wrong);
    wrong
}

fn assert_fine(files: &[(&str, &str)]) {
    assert_eq!(found("", files), Vec::<String>::new());
}

fn assert_circle(files: &[(&str, &str)], ties: &[&str]) {
    let wrong = found("", files);
    assert_eq!(wrong.len(), 1, "{wrong:#?}");
    for tie in ties {
        assert!(wrong[0].contains(tie), "{tie} is not in {}", wrong[0]);
    }
}

#[test]
fn files_that_use_each_other_are_a_circle() {
    let root = ("lib.rs", "mod b; mod c; mod d;");
    let files = [
        root,
        ("b.rs", "use crate::c::C; pub struct B(C);"),
        ("c.rs", "pub struct C(super::d::D);"),
        ("d.rs", "pub enum D { One } fn f() { crate::b::B::new(); }"),
    ];
    let ties = [
        "3 files",
        "a/src/b.rs uses C of a/src/c.rs",
        "c.rs uses D of a/src/d.rs",
        "d.rs uses B of a/src/b.rs",
    ];
    assert_circle(&files, &ties);
    assert_fine(&[root, files[1], files[2], ("d.rs", "pub enum D { One }")]);
}

#[test]
fn a_parent_works_with_its_children_and_they_with_what_it_defines() {
    let parent = "mod child; pub mod other; mod stranger; pub use child::Child; pub(crate) use other::*;
        pub struct Parent; fn make() -> Child { other::make() }";
    let child = ("child.rs", "use super::{Other, Parent}; pub struct Child(Parent, Other);");
    let other = ("other.rs", "pub struct Other(super::Parent); pub fn make() {}");
    let stranger = ("stranger.rs", "pub struct Stranger;");
    assert_fine(&[("lib.rs", parent), child, other, stranger]);
    // When a module imports an item through its parent's re-export, it depends on the sibling module that defines the
    // item.
    let brother = ("other.rs", "use super::Child; pub struct Other(Child);");
    let ties = ["child.rs uses Other of a/src/other.rs", "other.rs uses Child of a/src/child.rs"];
    assert_circle(&[("lib.rs", parent), child, brother, stranger], &ties);
    // Check that a cycle is reported when a child module uses an unrelated module, which in turn uses the child's
    // parent.
    let (root, user) = ("mod stranger; mod parent;", "use crate::parent::make; pub struct Stranger;");
    let parent = "mod child; pub fn make() { child::make(); }";
    let child = "pub fn make() -> crate::stranger::Stranger {}";
    let files =
        [("lib.rs", root), ("stranger.rs", user), ("parent/mod.rs", parent), ("parent/child.rs", child)];
    assert_circle(&files, &["2 files", "a/src/stranger.rs uses make of a/src/parent/mod.rs"]);
}

#[test]
fn a_cycle_through_a_folder_is_found_although_no_single_files_form_one() {
    let files = [
        ("lib.rs", "mod folder; mod middle;"),
        ("folder/mod.rs", "pub mod high; pub mod low;"),
        ("folder/high.rs", "pub struct High(crate::middle::Middle);"),
        ("middle.rs", "pub struct Middle(crate::folder::low::Low);"),
        ("folder/low.rs", "pub struct Low;"),
    ];
    assert_circle(&files, &["a/src/folder/mod.rs uses Middle of a/src/middle.rs", "middle.rs uses Low"]);
}

#[test]
fn tests_do_not_count() {
    let root = ("lib.rs", "mod b; mod c;");
    let b = ("b.rs", "use crate::c::C; pub struct B(C);");
    for tests in [
        "#[cfg(test)] mod tests { use crate::b::B; }",
        "#[cfg(all(test, unix))] use crate::b::B;",
        "impl C { #[cfg(test)] fn f(b: crate::b::B) {} }",
    ] {
        assert_fine(&[root, b, ("c.rs", &format!("pub struct C; {tests}"))]);
    }
    for code in ["#[cfg(any(test, unix))] use crate::b::B;", "#[cfg(not(test))] use crate::b::B;"] {
        assert_circle(&[root, b, ("c.rs", &format!("pub struct C; {code}"))], &["c.rs uses B"]);
    }
}

#[test]
fn names_are_found_wherever_code_can_hold_them() {
    let root = ("lib.rs", "mod b; mod c;");
    let b = ("b.rs", "use crate::c::C; pub struct B(C); pub const MAX: u8 = 1; pub fn f() {}");
    for code in [
        "fn g() { println!(\"{}\", crate::b::MAX); }",
        "use crate::b; fn g() { vec![b::f()]; }",
        "use super::b::*; fn g(x: u8) { match x { MAX => {} _ => {} } }",
        "#[derive(Serialize)] struct D { #[serde(with = \"crate::b::f\")] x: u8 }",
        "fn g() { use super::b::f as h; }",
        "mod inner { fn g() { super::super::b::f() } }",
        "macro_rules! m { () => { $crate::b::f() } }",
        "impl From<crate::b::B> for C {}",
    ] {
        assert_circle(&[root, b, ("c.rs", &format!("pub struct C; {code}"))], &["a/src/c.rs uses"]);
    }
    for code in
        ["fn g() { x.f(); y.b.f(); }", "use std::b::f;", "use ::b::f;", "/// See [`crate::b::f`]\nfn g() {}"]
    {
        assert_fine(&[root, b, ("c.rs", &format!("pub struct C; {code}"))]);
    }
}

#[test]
fn the_list_of_allowed_files_only_gets_shorter() {
    let files = [
        ("main.rs", "mod b; mod c;"),
        ("b.rs", "pub struct B(crate::c::C);"),
        ("c/mod.rs", "pub struct C(crate::b::B);"),
    ];
    assert_eq!(found("a/src/b.rs\n\na/src/c/mod.rs\n", &files), Vec::<String>::new());
    assert!(found("a/src/b.rs\n", &files)[0].contains("2 files form an import cycle"));
    let wrong = found("a/src/b.rs\na/src/c/mod.rs\na/src/main.rs\n", &files);
    assert_eq!(wrong.len(), 1);
    assert!(wrong[0].ends_with("`a/src/main.rs` is no longer needed: remove the line"), "{wrong:?}");
}

#[test]
fn a_file_that_is_no_rust_is_named() {
    assert!(found("", &[("lib.rs", "fn {")])[0].starts_with("a/src/lib.rs: can't be read as Rust"));
}
