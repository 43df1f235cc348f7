//! Tests of the syntax of files.

use super::*;
use crate::commands::apply::schema::Kind;
use proto::v1;
use serde_json::{Value, json};

fn read(bytes: impl Into<Vec<u8>>) -> Input {
    let mut input = Input::default();
    input.add_file(Path::new("f"), bytes.into(), &|_, _| {});
    input
}

#[test]
fn scalars_stay_text_in_every_encoding() {
    let text = "kind: Vm\nname: 007\nlabels: {no: no, v: 1.10}\ncmdline: 02:00\nfreeze: no\ndescription: |\n  ä\n  b\n";
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.into(), windows.into(), utf16] {
        let vm = &read(bytes).manifests[0];
        let expected = json!({"labels": {"no": "no", "v": "1.10"}, "cmdline": "02:00", "freeze": false, "description": "ä\nb\n"});
        assert_eq!((&*vm.name, json!(vm.settings.0), vm.lines["freeze"]), ("007", expected, 5));
    }
}

#[test]
fn json_has_its_own_escapes() {
    let input = read(r#"{"kind": "Vm", "name": "a", "description": "\ud83d\ude00\\ud83d\u00e4\u00e4"}"#);
    assert_eq!(input.manifests[0].settings.text("description"), "\u{1f600}\\ud83dää");
    assert_eq!(read(r#"{"kind": "Vm", "name": null}"#).errors.len(), 1);
}

#[test]
fn own_keys_and_earlier_merges_win() {
    let input = read(
        "x-a: &a {vcpus: 1, ha: none}\nx-b: &b {ha: restart, kind: Vm}\nvcpus: 2\n<<: [*a, *b]\nname: a",
    );
    assert_eq!(json!(input.manifests[0].settings.0), json!({"vcpus": 2, "ha": "none"}));
}

#[test]
fn errors_name_their_line() {
    let bomb: String = (1..30).map(|n| format!(", &a{n} [*a{0}, *a{0}, *a{0}]", n - 1)).collect();
    let chain: String = (1..99).map(|n| format!(", &a{n} [*a{}]", n - 1)).collect();
    for (line, cause) in [
        ("vcpu: 2", "unknown field `vcpu`"),
        ("spec: {pc: {tmp: on}}", "unknown field `pc.tmp`"),
        ("nics: [{net: lan}]", "unknown field `net`"),
        ("name: b", "already given in line 2"),
        ("spec: {memory: 1G, memory_bytes: 2G}", "also given"),
        ("disks: [a, a]", "listed twice"),
        ("memory: 2Gb", "not a size"),
        ("stop_timeout: 4294967296", "too long"),
        ("apiVersion: v2", "must be pool/v1"),
        ("cmdline: !quiet", "YAML tag"),
        ("cmdline: \u{1b}", "invalid YAML"),
        ("container: {mounts: [{volume: /srv, path: /srv}]}", "host folder"),
        ("container: {mounts: [{volume: data}]}", "`path` is missing"),
        ("container: {files: [{path: /a, mode: 644}]}", "such as 0600"),
        ("container: {process: {command: sleep 5}}", "list of words"),
        ("\tvcpus: 1", "invalid YAML"),
        ("x-a: &a [*a]", "no anchor"),
        (&format!("x-a: [&a0 x{bomb}]"), "too large"),
        (&format!("x-a: [&a0 x{chain}]"), "nesting"),
        (&format!("x-a: {}", "[".repeat(100_000)), "nesting"),
    ] {
        let error = &read(format!("kind: Vm\nname: a\n{line}\n")).errors[0];
        assert!(error.object == "f:3" && error.cause.contains(cause), "{cause}: {error}");
    }
    assert_eq!(read("{\"kind\": \"Vm\",\n\"name\": \"a\"}\n{\n\"kind\": \"Cat\"}").errors[0].object, "f:4");
    assert_eq!(read(*b"kind: Vm\nname: \xe4").errors[0].object, "f:2");
}

#[test]
fn the_schema_has_every_printed_field() {
    fn check(kind: Kind, prefix: &str, printed: &Value) {
        for key in printed.as_object().unwrap().keys().map(|key| format!("{prefix}{key}")) {
            let is_known = kind.is_status(&key) || kind.settings().iter().any(|it| it.0 == key);
            assert!(
                is_known || ["kind", "name", "spec", "pc", "container.process"].contains(&&*key),
                "{kind:?}: {key}"
            );
        }
    }
    check(Kind::Vm, "", &json!(v1::Vm::default()));
    check(Kind::Vm, "", &json!(v1::VmSpec::default()));
    check(Kind::Vm, "pc.", &json!(v1::PcSpec::default()));
    check(Kind::Vm, "seed.", &json!(v1::VmSeed::default()));
    check(Kind::Vm, "container.", &json!(v1::ContainerSpec::default()));
    check(Kind::Vm, "container.process.", &json!(v1::ContainerProcess::default()));
    check(Kind::Volume, "", &json!(v1::Volume::default()));
    check(Kind::Network, "", &json!(v1::Network::default()));
    check(Kind::Firewall, "", &json!(v1::Firewall::default()));
    check(Kind::Group, "", &json!(v1::Group::default()));
    check(Kind::BackupPlan, "", &json!(v1::BackupPlan::default()));
    check(Kind::BackupPlan, "", &json!(v1::BackupPlanSpec::default()));
}
