//! Tests of the plans for NICs, private networks and rule sets.

use super::*;
use crate::commands::apply::{current::vm_settings, input::Input, step::Effect};
use proto::v1;
use serde_json::json;

fn pool(options: Option<v1::NicOptions>) -> Current {
    let nics = vec![v1::Nic {
        network: "back".into(),
        mac: "52:54:00:00:00:01".into(),
        ip: "10.8.0.7".into(),
        options,
        ..Default::default()
    }];
    let mut vm = v1::Vm { name: "a".into(), host: "h1".into(), nics: nics.clone(), ..Default::default() };
    vm.spec.get_or_insert_default().nics = nics;
    let mut current = Current::default();
    current.objects.insert((Kind::Vm, "a".into()), vm_settings(&vm));
    current.vms.insert("a".into(), vm);
    current
}

fn effects(text: &str, current: &Current) -> Vec<Effect> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let input = Input::read(&[file.path().to_owned()], &|_, _| {});
    assert_eq!(input.errors, []);
    make(input.manifests, current, None, super::DiskRemoval::HotUnplug).unwrap()[0]
        .fields
        .iter()
        .map(|it| it.effect)
        .collect()
}

#[test]
fn options_change_in_place_and_absent_ones_stay() {
    let current = pool(Some(v1::NicOptions { forwards: vec!["tcp/80".into()], ..Default::default() }));
    for (fields, expected) in [
        ("", None),
        ("options: {forwards: ['TCP/80:80']}", None),
        ("options: {rate: 0}", None),
        ("ip: 10.8.0.9, guest_addresses: []", None),
        ("options: {}", Some(Effect::Now)),
        ("ip: 10.8.0.7", Some(Effect::Now)),
        ("ip: 10.8.0.9", Some(Effect::Reboot)),
    ] {
        let text = format!("kind: Vm\nname: a\nnics: [{{network: back, {fields}}}]");
        assert_eq!(effects(&text, &current), expected.as_slice(), "{fields}");
    }
}

#[test]
fn other_spellings_of_a_network_and_a_rule_set_change_nothing() {
    let mut current = pool(None);
    let network = json!({"private": true, "exit": "lan", "exit_ip": "192.0.2.9/24", "ipv6": "ula"});
    for (kind, printed) in [(Kind::Network, network), (Kind::Firewall, json!({"inbound": ["tcp/22"]}))] {
        current.objects.insert((kind, "b".into()), Settings::of(kind, &printed));
    }
    assert_eq!(
        effects(
            "{kind: private, name: b, exit_ip: 192.0.2.9, ipv6: ula, ipv6_prefix: 'fd00::/64'}",
            &current
        ),
        []
    );
    assert_eq!(effects("{kind: Firewall, name: b, inbound: ['TCP/22,from=any']}", &current), []);
}
