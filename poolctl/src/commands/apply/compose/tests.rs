//! Tests of the mapping, on small projects.

use super::{
    variables::{Values, VariableError, Variables},
    *,
};
use crate::commands::apply::{
    current::Current, input::Input, plan, render, schema::Kind, settings::Settings, step::Action,
};
use serde_json::{Value, json};
use std::fs;

fn read(compose: &str, files: &[(&str, &str)]) -> Input {
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("_Sh.op");
    for (name, content) in files.iter().chain(&[("compose.yaml", compose)]) {
        fs::create_dir_all(folder.join(name).parent().unwrap()).unwrap();
        fs::write(folder.join(name), content).unwrap();
    }
    let environment = Values::from([("OUTER".to_owned(), "shell".to_owned())]);
    Input::read(&[folder.join("compose.yaml")], &|file, input| {
        expand(file, &ComposeOptions::default(), environment.clone(), input)
    })
}

fn settings<'a>(input: &'a Input, name: &str) -> &'a Settings {
    assert_eq!(input.errors, []);
    &input.manifests.iter().find(|it| it.name == name).unwrap().settings
}

fn setting(line: &str, key: &str) -> Value {
    settings(&read(&format!("services:\n a:\n  image: a\n  {line}"), &[]), "shop-a").value(key).clone()
}

const SHOP: &str = "
services:
  app:
    image: app
    networks: {back: {ipv4_address: 10.9.0.5}, front: {aliases: [www]}}
    ports: ['80:8080', '127.0.0.1:81:81', '[::1]:82:82', 83, '90-91:95-96/udp']
    volumes: ['./conf:/etc/app:ro', './uploads:/srv']
    depends_on: {db: {condition: service_healthy}}
  db: {image: db, networks: [back], secrets: [password], volumes: ['data:/data'], x-poold: {memory: 1GiB}}
  debug: {build: ., profiles: [debug]}
networks:
  front: {x-poold: {plain: true}}
  back: {internal: true, ipam: {config: [{subnet: 10.9.0.0/24}]}}
volumes: {data: {x-poold: {size: 1GiB}}}
secrets: {password: {file: password.txt}}
";

fn shop() -> Input {
    read(SHOP, &[("password.txt", "hunter2"), ("conf/a/b.ini", "x"), ("uploads/.gitkeep", "")])
}

#[test]
fn ports_are_forwarded_by_the_network_with_an_exit_and_loopback_stays_closed() {
    let nics = settings(&shop(), "shop-app").nic_settings();
    assert_eq!((&*nics[0].nic.network, &*nics[1].ip), ("shop-front", "10.9.0.5"));
    assert_eq!(nics[0].options().forwards, ["tcp/80:8080", "udp/90:95", "udp/91:96"]);
    assert_eq!(nics[0].options().aliases, ["app", "www"]);
    assert!(nics[1].options().forwards.is_empty());
}

#[test]
fn the_rendered_file_has_the_same_settings_and_no_secret() {
    let input = shop();
    assert_eq!(settings(&input, "shop-app").value("container.files")[0]["path"], "/etc/app/a/b.ini");
    assert_eq!(settings(&input, "shop-app").value("container.mounts")[0]["volume"], "shop-dir-uploads");
    let text = render::manifests(&input.manifests).unwrap();
    assert!(text.contains("shop-password:password") && !text.contains("hunter2"));
    let again = read(&text, &[]);
    for manifest in input.manifests.iter().filter(|it| it.kind != Kind::Secret) {
        assert_eq!(settings(&again, &manifest.name).0, manifest.settings.0);
    }
}

#[test]
fn dependencies_start_in_an_earlier_phase() {
    let current = Current::default();
    let steps = plan::make(shop().manifests, &current, None, Default::default()).unwrap();
    let [.., db, app] = &steps[..] else { panic!("{steps:?}") };
    assert_eq!((&*db.name, &*app.name, db.action), ("shop-db", "shop-app", Action::Start));
    assert!(db.phase < app.phase && !json!(steps).to_string().contains("hunter2"));
}

#[test]
fn a_writable_folder_is_the_same_volume_with_and_without_files_which_need_level_8() {
    let compose = "services: {a: {image: a, network_mode: none, volumes: ['./data:/data']}}";
    let (empty, filled) = (read(compose, &[]), read(compose, &[("data/site.css", "\0binary")]));
    assert_eq!(settings(&empty, "shop-a").0, settings(&filled, "shop-a").0);
    let mut current = Current::default();
    let plan = |input: &Input, current: &Current| {
        plan::make(input.manifests.clone(), current, None, Default::default())
    };
    current.pool.feature_level = 7;
    assert!(plan(&empty, &current).is_ok());
    assert_eq!(plan(&filled, &current).unwrap_err()[0].reason, "LEVEL_TOO_LOW");
    current.pool.feature_level = 8;
    assert!(json!(plan(&filled, &current).unwrap()).to_string().contains("folder_digest"));
}

#[test]
fn writable_files_share_a_volume_and_others_are_settings() {
    let volumes = "['./acme.json:/acme.json', './app.db:/var/lib//app.db', './app.ini:/etc/app.ini:ro']";
    let files = [("acme.json", ""), ("app.db", "\0"), ("app.ini", "x")];
    let input = read(&format!("services: {{a: {{image: a, volumes: {volumes}}}}}"), &files);
    let container = settings(&input, "shop-a");
    assert_eq!(container.value("container.mounts")[0]["volume"], "shop-a-poold-files");
    assert_eq!(
        Vec::from_iter(container.items("container.files").iter().map(|file| &file["path"])),
        ["/etc/app.ini"]
    );
    let folder = &input.manifests.iter().find(|it| it.name == "shop-a").unwrap().folders[0];
    assert!(
        folder.path_of("var/lib/app.db").ends_with("app.db")
            && folder.path_of("acme.json").ends_with("acme.json")
    );
}

#[test]
fn keys_have_the_meaning_and_the_defaults_of_compose() {
    assert_eq!(setting("", "container.restart"), "no");
    assert_eq!(setting("mem_limit: 1.5GB", "memory_bytes"), 1536 << 20);
    assert_eq!(setting(r"command: a\tb $$(c d)", "container.process.command"), json!(["a\tb", "$(c d)"]));
    assert_eq!(setting("cpus: 1.2", "vcpus"), 2);
    assert_eq!(setting("stop_grace_period: 1m30s", "stop_timeout_s"), 90);
    assert_eq!(setting("entrypoint: ''", "container.process.entrypoint"), json!([]));
    assert_eq!(
        setting(r#"command: a "b 'c" '' d\ $$e"#, "container.process.command"),
        json!(["a", "b 'c", "", "d $e"])
    );
    assert_eq!(
        setting("healthcheck: {test: a b}", "container.process.health")["command"],
        json!(["/bin/sh", "-c", "a b"])
    );
}

#[test]
fn variables_have_all_operators() {
    let values = Values::from([("A".into(), "a".into()), ("E".into(), String::new())]);
    let read = |text: &str| Variables::default().interpolate(text, &values);
    assert_eq!(
        read("$A ${A}b $$A $1 ${E-x} ${E:-x} ${U:-${U-$A}} ${E+y} ${E:+y} ${E?} ä$").unwrap(),
        "a ab $A $1  x a y   ä$"
    );
    assert!(matches!(read("${E:?why}"), Err(VariableError::Required { .. })));
    for text in ["${", "${}", "${1}", "${A:}", "${Aä}", "${A/b/c}"] {
        assert_eq!(read(text), Err(VariableError::Syntax), "{text}");
    }
    assert_eq!(read(&("${U-".repeat(99) + &"}".repeat(99))), Err(VariableError::TooLarge));
}

#[test]
fn environment_files_have_quotes_and_the_lowest_precedence() {
    let compose = "services: {a: {image: a, env_file: e, environment: [D=own, OUTER, UNSET]}}";
    let file = "\u{feff}export A = $X # note\r\nB='$X\r\n#'\r\nC=\"\\$$A\\n\"\r\nD=file";
    let input = read(compose, &[(".env", "X=x\nOUTER=file"), ("e", file)]);
    let expected = json!({"A": "x", "B": "$X\n#", "C": "$x\n", "D": "own", "OUTER": "shell"});
    assert_eq!(*settings(&input, "shop-a").value("container.process.env"), expected);
    let doubling = format!("A=a\n{}", "A=$A$A\n".repeat(99));
    assert!(read(compose, &[("e", &doubling)]).errors[0].cause.contains("too large"));
}

#[test]
fn one_run_refuses_every_line() {
    let lines = [
        ("a: {build: .}", "`build`"),
        ("b: {image: a, network_mode: host}", "`network_mode`"),
        ("c: {image: a, volumes: ['./app.sock:/app.sock']}", "socket"),
        ("d: {image: a, volumes: ['v:/a', 'v:/b']}", "shared"),
        ("e: {image: a, volumes: ['./a.conf:/a.conf']}", "does not exist"),
        ("f: {image: a, ports: ['1:80', '2:80']}", "only once"),
        ("g: {image: a, ports: ['192.0.2.1:3:80']}", "host address"),
        ("h: {image: a, depends_on: [h]}", "cycle"),
        ("i: {image: a, enviroment: []}", "`enviroment`"),
        ("j: {image: a, x-poold: {memory: much}}", "not a size"),
    ];
    let input = read(&format!("volumes: {{v: }}\nservices:\n {}", lines.map(|it| it.0).join("\n ")), &[]);
    assert_eq!(input.errors.len(), lines.len(), "{:?}", input.errors);
    for ((error, (_, cause)), line) in input.errors.iter().zip(lines).zip(3..) {
        assert!(error.object.ends_with(&format!(":{line}")) && error.cause.contains(cause), "{error}");
    }
}
