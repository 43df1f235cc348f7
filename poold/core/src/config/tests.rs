//! Tests of the configuration file.

use super::*;
use std::collections::BTreeSet;
use tracing::Level;

fn valid() -> HostConfig {
    HostConfig {
        pool_id: "p".to_owned(),
        host_id: 3,
        host_name: "h3".to_owned(),
        listen: "10.0.0.3:7400".parse().unwrap(),
        vm_memory_bytes: 1 << 30,
        timing: TimingName::Default,
        feature_level_max: None,
        metrics: Some("10.0.0.3:7401".parse().unwrap()),
        log_format: Some(LogFormat::Json),
        log_filter: Some("debug".to_owned()),
        prove_memory: Some(MemoryProof::Full),
        storage_address: Some("10.1.0.3:7443".parse().unwrap()),
        migration_address: Some("10.2.0.3".parse().unwrap()),
        migration_ports: Some("50000-50099".parse().unwrap()),
        replica_threads: Some(4.try_into().unwrap()),
        proxy: Some("http://ann:s3cret@proxy.example:3128".parse().unwrap()),
        no_proxy: Some("lan".to_owned()),
        evacuation_seconds: Some(60),
        witness: true,
        guest_dir: Some("/opt/poold/guest".into()),
        event_command: vec!["/usr/local/bin/pool-alert".to_owned(), "ops".to_owned()],
        qemu: Some("/usr/libexec/qemu-kvm".into()),
        swtpm: Some("none".into()),
        qemu_accelerator: Some("tcg".to_owned()),
        metrics_token_file: Some("/etc/poold/metrics.token".into()),
    }
}

#[test]
fn what_is_saved_is_loaded_and_an_older_file_has_no_metrics() {
    let dir = tempfile::tempdir().unwrap();
    valid().save(dir.path()).unwrap();
    assert_eq!(HostConfig::load(dir.path()).unwrap(), Some(valid()));
    let without = HostConfig { metrics: None, ..valid() };
    without.save(dir.path()).unwrap();
    assert_eq!(HostConfig::load(dir.path()).unwrap(), Some(without));
}

#[test]
fn another_address_changes_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    valid().save(dir.path()).unwrap();
    let path = dir.path().join("poold.toml");
    let text = format!("# rack 3\n{}", std::fs::read_to_string(&path).unwrap());
    std::fs::write(&path, text).unwrap();
    let listen = "[fd00::3]:7443".parse().unwrap();
    HostConfig::set_listen(dir.path(), listen).unwrap();
    assert_eq!(HostConfig::load(dir.path()).unwrap(), Some(HostConfig { listen, ..valid() }));
    assert!(std::fs::read_to_string(&path).unwrap().starts_with("# rack 3\n"));
    assert!(HostConfig::set_listen(dir.path(), "0.0.0.0:1".parse().unwrap()).is_err());
}

#[test]
fn what_is_logged_usually_is_what_was_meant() {
    let of = |filter: &str| filter.parse::<tracing_subscriber::filter::Targets>().unwrap();
    for (filter, own) in [(LOG_FILTER, Level::INFO), (COMMAND_LOG_FILTER, Level::WARN)] {
        let filter = of(filter);
        assert!(filter.would_enable("poold::reconcile", &own));
        assert!(!filter.would_enable("openraft::engine", &Level::ERROR));
    }
    assert!(!of(LOG_FILTER).would_enable("sled", &Level::INFO));
}

#[test]
fn each_mistake_is_named() {
    type Spoil = fn(&mut HostConfig);
    let cases: [(&str, Spoil); _] = [
        ("`swtpm`", |config| config.swtpm = Some("bin/swtpm".into())),
        ("choose one of kvm, tcg", |config| config.qemu_accelerator = Some("xen".to_owned())),
        ("guest_dir", |config| config.guest_dir = Some("guest".into())),
        ("event_command", |config| config.event_command[0] = "mail".to_owned()),
        ("pool_id", |config| config.pool_id.clear()),
        ("host_name", |config| config.host_name = "h 3".to_owned()),
        ("listen", |config| config.listen.set_port(0)),
        ("vm_memory_bytes", |config| config.vm_memory_bytes = 0),
        ("feature_level_max", |config| config.feature_level_max = Some(features::NEWEST + 1)),
        ("log_filter", |config| config.log_filter = Some("poold=shout".to_owned())),
        ("metrics", |config| config.metrics = Some(config.listen)),
        ("storage_address", |config| config.storage_address = Some("0.0.0.0:7443".parse().unwrap())),
        ("`storage_address` 10.1.0.3:0 is not an address that other hosts could reach", |config| {
            config.storage_address.as_mut().unwrap().set_port(0);
        }),
        ("evacuation_seconds", |config| config.evacuation_seconds = Some(EVACUATION_S_MAX + 1)),
    ];
    let dir = tempfile::tempdir().unwrap();
    for (word, spoil) in cases {
        let mut config = valid();
        spoil(&mut config);
        config.save(dir.path()).unwrap();
        let error = HostConfig::load(dir.path()).unwrap_err().to_string();
        assert!(error.contains(word), "{word}: {error}");
    }
}

#[test]
fn an_unknown_key_is_named_with_the_one_that_was_meant() {
    let dir = tempfile::tempdir().unwrap();
    let told = |line: &str| {
        valid().save(dir.path()).unwrap();
        let path = dir.path().join("poold.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, format!("{line}\n{text}")).unwrap();
        HostConfig::load(dir.path()).unwrap_err().to_string()
    };
    let error = told("metric = \"10.0.0.3:1\"");
    assert!(
        error.contains("`metric`, did you mean `metrics`?") && error.contains("config example"),
        "{error}"
    );
    let error = told("colour = 1");
    assert!(error.contains("no key `colour`;"), "{error}");
}

#[test]
fn values_are_read_as_people_write_them() {
    let dir = tempfile::tempdir().unwrap();
    let read = |from: &str, to: &str| {
        valid().save(dir.path()).unwrap();
        let path = dir.path().join("poold.toml");
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains(from), "{text}");
        std::fs::write(&path, text.replace(from, to)).unwrap();
        HostConfig::load(dir.path()).map(Option::unwrap).map_err(|error| error.to_string())
    };
    let memory = |value: &str| read("vm_memory_bytes = 1073741824", &format!("vm_memory_bytes = {value}"));
    assert_eq!(memory("\"2GiB\"").unwrap().vm_memory_bytes, 2 << 30);
    assert!(memory("2GiB").unwrap_err().contains("vm_memory_bytes = \"2GiB\""));
    assert_eq!(read("10.0.0.3:7400", " 10.0.0.3 ").unwrap().listen, "10.0.0.3:7443".parse().unwrap());
    let error = read("\"10.0.0.3:7401\"", "9443").unwrap_err();
    assert!(error.contains("192.0.2.1:9443") && error.contains("metrics"), "{error}");
    let path = dir.path().join("poold.toml");
    valid().save(dir.path()).unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&path, utf16).unwrap();
    assert_eq!(HostConfig::load(dir.path()).unwrap(), Some(valid()), "as Windows saves it");
    let error = HostConfig::load(&path).unwrap_err().to_string();
    assert!(error.ends_with(&format!("--data {}", dir.path().display())), "{error}");
    let error = read("vm_memory_bytes", "vm_memory").unwrap_err();
    assert!(error.contains("did you mean `vm_memory_bytes`?"), "{error}");
}

#[test]
fn what_hosts_served_with_is_a_mistake_and_no_reason_to_stop() {
    let config = HostConfig { log_filter: Some("warning".to_owned()), vm_memory_bytes: 1 << 62, ..valid() };
    let dir = tempfile::tempdir().unwrap();
    config.save(dir.path()).unwrap();
    let mistakes = HostConfig::load(dir.path()).unwrap().unwrap().mistakes().join("\n");
    assert!(
        mistakes.contains("`vm_memory_bytes`") && mistakes.contains("did you mean `warn`?"),
        "{mistakes}"
    );
    assert_eq!(valid().mistakes(), Vec::<String>::new());
}

#[test]
fn every_key_is_in_the_example_and_every_key_of_the_example_is_read() {
    let all = HostConfig { feature_level_max: Some(features::NEWEST), ..valid() };
    let table = toml::Table::try_from(&all).unwrap();
    let names: Vec<&str> = reference::KEYS.iter().map(|key| key.name).collect();
    assert_eq!(table.keys().map(String::as_str).collect::<BTreeSet<_>>(), names.iter().copied().collect());
    let example = reference::example();
    for uncommented in [
        example.clone(),
        example.replace("\n#log", "\nlog").replace("\n#prove", "\nprove").replace("\n#event", "\nevent"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("poold.toml"), uncommented).unwrap();
        assert!(HostConfig::load(dir.path()).unwrap().is_some());
    }
    assert_eq!(
        example,
        include_str!("../../../dist/poold.toml.example"),
        "the shipped file: `poold config example`"
    );
}

#[test]
fn every_timing_and_limit_is_told() {
    let text = reference::effective(&valid()).unwrap();
    let timings = toml::Table::try_from(pool_state::Timing::default()).unwrap();
    let told: BTreeSet<&str> = pool_state::Timing::default().list().map(|(name, ..)| name).into();
    assert_eq!(timings.keys().map(String::as_str).collect::<BTreeSet<_>>(), told);
    for (name, value, _) in pool_state::Timing::default().list() {
        assert_eq!(timings[name].as_integer(), i64::try_from(value).ok(), "{name}");
        assert!(text.contains(&format!("{name} = {value}\n")), "{name}");
    }
    for limit in pool_state::limits::ALL {
        assert!(
            text.contains(&format!("{} = {}\n", limit.name.to_lowercase(), limit.value)),
            "{}",
            limit.name
        );
    }
}
