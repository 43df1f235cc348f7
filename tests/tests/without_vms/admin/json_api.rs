//! Tests of JSON over HTTP, with curl as the client.

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::Message as _;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead as _, BufReader, Lines};
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;
use tests::binaries::workspace_dir;
use tests::wait::wait_for;
use tests::{Binaries, Pool, Running, in_turn, output, pool::Timing};

/// Timeout for a request or a change of state, on two busy cores.
const SOON: Duration = Duration::from_secs(120);

/// The services that only hosts and VM processes use.
const INTERNAL: [&str; 7] = [
    "AgentService",
    "BackupAgentService",
    "CheckAgentService",
    "LeaseService",
    "Machine",
    "RaftService",
    "StartService",
];

/// A response whose body has not been read yet.
struct Answer {
    _curl: Running,
    status: u16,
    head: Vec<String>,
    body: Lines<BufReader<ChildStdout>>,
}

impl Answer {
    fn of(url: &str, arguments: &[&str]) -> Result<Self> {
        let mut command = skip::command("curl");
        command.args([
            "-sSNk",
            "-D-",
            "--noproxy",
            "*",
            "-Hexpect:",
            "--max-time",
            &SOON.as_secs().to_string(),
        ]);
        let mut curl = Running(command.arg(url).args(arguments).stdout(Stdio::piped()).spawn()?);
        let mut body = BufReader::new(curl.0.stdout.take().context("it was piped")?).lines();
        let head: Vec<_> = body.by_ref().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let status = head.first().and_then(|line| line.split(' ').nth(1));
        let status = status.with_context(|| format!("no response from {url}"))?.parse()?;
        Ok(Self { _curl: curl, status, head, body })
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    fn lines(mut self) -> Result<Vec<Value>> {
        self.body.by_ref().map(|line| Ok(serde_json::from_str(&line?)?)).collect()
    }

    fn json(self, expected: u16) -> Result<Value> {
        assert_eq!(self.header("content-type"), Some("application/json"));
        let (status, json) = (self.status, self.lines()?.pop().context("a body")?);
        ensure!(status == expected, "status {status} instead of {expected}: {json}");
        Ok(json)
    }
}

/// A client of the pool's last host.
struct Client {
    address: String,
    credentials: Vec<String>,
}

impl Client {
    fn new(pool: &Pool, credentials: Vec<String>) -> Self {
        Self { address: pool.host(pool.hosts().len() - 1).address().to_string(), credentials }
    }

    fn with_certificate(pool: &Pool) -> Result<Self> {
        let config: toml::Table = fs::read_to_string(pool.admin_config())?.parse()?;
        let path = pool.dir().join("admin.pem");
        fs::write(
            &path,
            ["cert_pem", "key_pem"].map(|key| config[key].as_str().unwrap_or_default()).join("\n"),
        )?;
        Ok(Self::new(pool, vec![format!("-E{}", path.display())]))
    }

    fn send(&self, call: &str, arguments: &[&str]) -> Result<Answer> {
        let target = format!("::{}", self.address);
        let mut all = vec!["--connect-to", &target];
        all.extend(self.credentials.iter().map(String::as_str).chain(arguments.iter().copied()));
        Answer::of(&format!("https://poold.pool/api/v1/{call}"), &all)
    }

    fn post(&self, call: &str, request: &Value) -> Result<Answer> {
        self.send(call, &["-d", &request.to_string()])
    }

    fn post_file(&self, call: &str, version: &str, content: &str) -> Result<Answer> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, content)?;
        self.send(call, &[version, "--data-binary", &format!("@{}", file.path().display())])
    }
}

/// Runs a Python script with the address of a new pool's host as its argument, and returns its output.
fn run_python_client(script: &str, limit: Duration) -> Result<String> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let mut python = skip::command("python3");
    python.args(["-c", script, &pool.host(0).address().to_string()]);
    Ok(output::run(&mut python, limit)?.ok()?.stdout)
}

/// Unlike curl, Python reads no response while it sends.
const SEND_THEN_READ: &str = r#"
import http.client, ssl, sys
large = b"x" * (32 << 20)
for body, headers in (large, {}), (iter([large]), {}), (large, {"connection": "close"}):
    host = http.client.HTTPSConnection(sys.argv[1], context=ssl._create_unverified_context())
    host.request("POST", "/api/v1/VolumeService/Import", body, headers)
    print(host.getresponse().status)
"#;

#[test]
fn a_client_that_sends_a_large_body_before_it_reads_gets_the_refusal() -> Result<()> {
    assert_eq!(run_python_client(SEND_THEN_READ, SOON)?, "401\n".repeat(3));
    Ok(())
}

const SEND_FOREVER: &str = r#"
import http.client, select, ssl, sys
host = http.client.HTTPSConnection(sys.argv[1], context=ssl._create_unverified_context())
host.request("POST", "/api/v1/VolumeService/Import", b"x", {"content-length": 1 << 30})
print(host.getresponse().status)
try:
    while True:
        host.sock.sendall(b"x")
        select.select([host.sock], [], [], 0.1)
except OSError:
    print("closed")
"#;

#[test]
#[ignore = "waits for 30 s: `cargo xtask test --long`"]
fn a_refused_client_that_keeps_sending_is_disconnected() -> Result<()> {
    assert_eq!(run_python_client(SEND_FOREVER, Duration::from_secs(60))?, "401\nclosed\n");
    Ok(())
}

#[test]
fn every_public_call_is_served_and_described() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let admin = Client::with_certificate(&pool)?;
    let description = Answer::of(&format!("https://{}/openapi.json", admin.address), &[])?.json(200)?;
    let comment =
        &description["components"]["schemas"]["RequestMeta"]["properties"]["request_id"]["description"];
    assert!(comment.to_string().contains("Idempotency key"), "{comment}");
    let files = prost_types::FileDescriptorSet::decode(proto::DESCRIPTORS)?.file;
    let mut calls = Vec::new();
    for service in files.iter().flat_map(|file| &file.service) {
        let mut names = service.method.iter().map(|method| format!("{}/{}", service.name(), method.name()));
        if INTERNAL.contains(&service.name()) {
            let refused = admin.post(&names.next().context("a method")?, &json!({}))?.json(404)?;
            assert_eq!(refused["reason"], "UNKNOWN_CALL");
        } else {
            calls.extend(names);
        }
    }
    // An empty request is enough to begin a CA rotation, so that call comes last.
    calls.sort_by_key(|call| call == "PoolService/RotateCa");
    let mut failures = Vec::new();
    for (call, version) in calls.iter().zip(["--http1.1", "--http2"].into_iter().cycle()) {
        let answer = admin.send(call, &[version, "-XPOST"])?;
        let content = &description["paths"][format!("/api/v1/{call}")]["post"]["responses"]["200"]["content"];
        if answer.status >= 500 || content.is_null() {
            failures.push(format!("{call}: {}", answer.status));
        } else if answer.status == 200 {
            assert!(answer.header("content-type").is_some_and(|kind| content.get(kind).is_some()), "{call}");
        } else {
            assert_ne!(answer.lines()?[0]["reason"], "MALFORMED_REQUEST", "{call}");
        }
    }
    ensure!(failures.is_empty(), "{failures:#?}");
    assert_eq!(description["paths"].as_object().context("paths")?.len(), calls.len());
    Ok(())
}

#[test]
fn curl_manages_a_pool() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(2).timing(Timing::Fast).start()?;
    let admin = Client::with_certificate(&pool)?;
    the_examples_of_the_manual_work(&pool)?;
    changes_are_idempotent_and_audited(&admin)?;
    an_export_returns_the_imported_data(&admin)?;
    bad_requests_are_explained(&admin)?;
    requests_get_exactly_what_they_name(&pool, &admin)?;
    a_token_has_its_role_until_it_is_revoked(&pool, &admin)?;
    a_cookie_works_only_for_its_own_page(&pool, &admin)?;
    plain_http_is_redirected(&admin.address)?;
    pool.host(0).kill9_host()?;
    wait_for(SOON, "a read without quorum is marked as stale", || {
        Ok(admin.send("VolumeService/Show?ref=missing", &[])?.header(proto::AGE_HEADER).is_some())
    })
}

fn the_examples_of_the_manual_work(pool: &Pool) -> Result<()> {
    let page = fs::read_to_string(workspace_dir().join("docs/api.md"))?;
    let section = page.split("\n## ").find(|it| it.starts_with("JSON over HTTP")).context("the section")?;
    let script: String = section.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect();
    let script = script.replace("192.0.2.1:7443", &pool.host(0).address().to_string());
    let script = format!("poolctl() {{ \"$POOLCTL\" --config admin.toml \"$@\"; }}\n{script}");
    let folder = tempfile::tempdir()?;
    fs::copy(pool.admin_config(), folder.path().join("admin.toml"))?;
    let mut shell = Command::new("bash");
    shell.args(["-eo", "pipefail", "-c", &script]).current_dir(&folder);
    shell.env("POOLCTL", Binaries::build()?.poolctl).env("no_proxy", "*");
    let printed = output::run(&mut shell, SOON)?.ok()?.stdout;
    assert!(printed.contains("\nlogs\n"), "{printed}");
    assert_eq!(pool.json(&["volume", "show", "copy"])?["size_bytes"], 64 << 20);
    Ok(())
}

fn changes_are_idempotent_and_audited(admin: &Client) -> Result<()> {
    let mut request = json!({ "meta": { "requestId": "once" }, "name": "data", "sizeBytes": "16777216" });
    let volume = admin.post("VolumeService/Create", &request)?.json(200)?;
    assert_eq!((&volume["size_bytes"], &volume["attached_to"]), (&json!(16 << 20), &json!("")));
    let from_windows = format!("\u{feff}{request:#}\n").replace('\n', "\r\n");
    assert_eq!(
        admin.post_file("VolumeService/Create", "--http1.1", &from_windows)?.json(200)?["id"],
        volume["id"]
    );
    admin.post("PoolService/HaResume", &json!({ "meta": request["meta"] }))?.json(409)?;
    request["meta"] = Value::Null;
    admin.post("VolumeService/Create", &request)?.json(409)?;
    let audit = admin.send("EventService/Audit", &[])?.json(200)?.to_string();
    assert!(audit.contains("\"once\""), "{audit}");
    let page = admin.send("VolumeService/List?page_size=1", &[])?.json(200)?;
    assert!(
        page["volumes"].as_array().is_some_and(|it| it.len() == 1) && page["next_page_token"] != "",
        "{page}"
    );
    let token = page["next_page_token"].as_str().unwrap_or_default();
    admin.send(&format!("VolumeService/List?page_token={token}"), &[])?.json(200)?;
    let meta = json!({ "request_id": "snapshot" });
    let task = admin
        .post("SnapshotService/Create", &json!({ "meta": meta, "volume": "data", "name": "first" }))?
        .json(200)?;
    admin.post("RecoveryService/Recover", &json!({ "meta": meta }))?.json(409)?;
    let updates = admin.send(&format!("TaskService/Watch?id={}", task["id"]), &[])?.lines()?;
    assert_eq!(updates.last().context("an update")?["result"]["state"], "done");
    Ok(())
}

fn an_export_returns_the_imported_data(admin: &Client) -> Result<()> {
    // As Base64, the whole stream exceeds the limit for one message.
    let mut data = vec![0; 3 << 20];
    blake3::Hasher::new().finalize_xof().fill(&mut data);
    let header = |name: &str| json!({ "header": { "name": name, "size_bytes": data.len() } });
    let mut stream = format!("{}\r\n\r\n", header("imported"));
    for (index, piece) in data.chunks(1 << 20).enumerate() {
        stream += &format!(
            "{}\n",
            json!({ "piece": { "offset": index << 20, "data": BASE64_STANDARD.encode(piece) } })
        );
    }
    admin.post_file("VolumeService/Import", "--http1.1", &(stream + r#"{"end":{}}"#))?.json(200)?;
    let parts = admin.post("VolumeService/Export", &json!({ "volume": "imported" }))?.lines()?;
    assert_eq!(parts.last(), Some(&json!({ "result": { "end": {} } })));
    let mut exported = Vec::new();
    for piece in parts.iter().filter_map(|part| part["result"]["piece"]["data"].as_str()) {
        BASE64_STANDARD.decode_vec(piece, &mut exported)?;
    }
    assert!(exported == data);

    let broken =
        format!("{}\n{}\n{}", header("broken"), json!({ "piece": { "data": "?" } }), json!({ "end": {} }));
    let error = admin.post_file("VolumeService/Import", "--http2", &broken)?.json(400)?;
    assert!(error["message"].to_string().contains("line 2, field `piece.data`"), "{error}");
    wait_for(SOON, "the failed import leaves no volume", || {
        Ok(admin.send("VolumeService/Show?ref=broken", &[])?.status == 404)
    })
}

fn bad_requests_are_explained(admin: &Client) -> Result<()> {
    let deep = "{\"meta\":".repeat(1000);
    let cases: [(&str, &[&str], u16, &str); 13] = [
        ("vms", &[], 404, "/openapi.json"),
        ("VmService/Show?ref=gone", &[], 404, "VM_NOT_FOUND"),
        ("VolumeService/Delete?volume=data", &[], 405, "use POST"),
        ("SessionService/Logout", &[], 405, "use POST"),
        ("VmService/List?colour=red", &[], 400, "colour"),
        ("VmService/Show?ref=a&ref=b", &[], 400, "repeats `ref`"),
        ("VmService/List?page_size=1", &["-XPOST"], 400, "no query"),
        ("VmService/List", &["-XGET", "-d{}"], 400, "no body"),
        ("VmService/List", &["-d{}{}"], 400, "not valid JSON"),
        ("VolumeService/Create", &["-dname=a"], 400, "not valid JSON"),
        ("VolumeService/Create", &[r#"-d{"size_bytes": -1}"#], 400, "field `size_bytes`"),
        (
            "VolumeService/Create",
            &[r#"-d{"meta": {"id": "a"}}"#],
            400,
            "RequestMeta has the fields request_id",
        ),
        ("VolumeService/Create", &["-d", &deep], 400, "MALFORMED_REQUEST"),
    ];
    for (call, arguments, status, text) in cases {
        let error = admin.send(call, arguments)?.json(status).context(call)?.to_string();
        assert!(error.contains(text), "{call}: {error}");
    }
    assert_eq!(admin.send("VmService/List", &["-XDELETE"])?.header("allow"), Some("GET, HEAD, POST"));
    for (call, bytes_max) in [("VolumeService/Create", 4 << 20), ("SessionService/Login", 16 << 10)] {
        admin.post_file(call, "--http1.1", &" ".repeat(bytes_max + 1))?.json(413)?;
    }
    Ok(())
}

fn a_token_has_its_role_until_it_is_revoked(pool: &Pool, admin: &Client) -> Result<()> {
    let anonymous = Client::new(pool, Vec::new()).send("VmService/List", &["-dnot even parsed"])?;
    assert_eq!((anonymous.status, anonymous.header("www-authenticate")), (401, Some("Bearer")));
    let request = json!({ "user": "admin", "role": "viewer", "ttl_seconds": 3600 });
    let token = admin.post("UserService/CreateToken", &request)?.json(200)?;
    let secret = token["token"].as_str().context("a token")?;
    let viewer = Client::new(pool, vec![format!("-Hauthorization: Bearer {secret}")]);
    let refused = viewer.post("VolumeService/Delete", &json!({ "volume": "data" }))?.json(403)?;
    assert_eq!(refused["reason"], "ROLE_TOO_LOW");
    let watch = viewer.send("HostService/Watch", &["--http1.1"])?;
    pool.poolctl(&["user", "token", "revoke", &format!("token-{}", token["id"])])?.ok()?;
    let lines = watch.lines()?;
    assert_eq!(lines[0]["result"]["hosts"][0]["name"], "h1");
    assert_eq!(lines[lines.len() - 1]["error"]["code"], "UNAUTHENTICATED");
    viewer.send("VmService/List", &[])?.json(401).map(drop)
}

fn a_cookie_works_only_for_its_own_page(pool: &Pool, admin: &Client) -> Result<()> {
    let login = json!({ "user": "admin", "password": "a long enough password" });
    admin.post("UserService/SetPassword", &login)?.json(200)?;
    Client::new(pool, vec!["-Horigin: https://pages.example".into()])
        .post("SessionService/Login", &login)?
        .json(415)?;
    let answer = Client::new(pool, Vec::new()).post("SessionService/Login", &login)?;
    let cookie = answer.header("set-cookie").and_then(|it| it.split(';').next()).context("a cookie")?;
    let browser = Client::new(pool, vec![format!("-Hcookie: {cookie}")]);
    for (site, status) in [("same-origin", 200), ("same-site", 403), ("", 401)] {
        browser.send("VmService/List", &["-H", &format!("sec-fetch-site:{site}")])?.json(status)?;
    }
    Ok(())
}

fn plain_http_is_redirected(address: &str) -> Result<()> {
    let url = format!("http://{address}/vms?q=web");
    let answer = Answer::of(&url, &[])?;
    assert_eq!((answer.status, answer.header("location")), (307, Some(&*url.replace("http:", "https:"))));
    assert_eq!(Answer::of(&url, &["-Hauthorization: Bearer secret"])?.status, 400);
    Ok(())
}

fn requests_get_exactly_what_they_name(pool: &Pool, admin: &Client) -> Result<()> {
    admin.send("VolumeService/Show?ref=dat", &[])?.json(404)?;
    admin.send("VolumeService/Show?ref==data", &[])?.json(200)?;
    pool.run("net create lan --bridge br-none --subnet 192.0.2.0/24 --range 192.0.2.10-192.0.2.99")?;
    pool.import_probe()?;
    pool.run("vm create one --kernel probe --vcpus 1 --memory 64MiB")?;
    pool.run("vm create two --kernel probe --vcpus 1 --memory 64MiB")?;
    let set = |id: &str, vm: &str, ip: &str| json!({ "meta": { "request_id": id }, "vm": vm, "spec": { "nics": [{ "network": "lan", "ip": ip }] } });
    for _ in 0..2 {
        let vm = admin.post("VmService/Set", &set("loop", "one", "192.0.2.50"))?.json(200)?;
        assert_eq!((&vm["spec"]["nics"][0]["ip"], vm["spec"]["nics"].get(1)), (&json!("192.0.2.50"), None));
    }
    admin.post("VmService/Set", &set("taken", "two", "192.0.2.50"))?.json(400)?;
    let other = set("loop", "two", "192.0.2.51");
    assert_eq!(admin.post("VmService/Set", &other)?.json(409)?["reason"], "REQUEST_ID_REUSED");
    pool.run(&format!("user create bea --role operator --out {}/bea.toml", pool.dir().display()))?;
    let token = pool.run("user token create bea --role operator")?;
    let header = format!("-Hauthorization: Bearer {}", token["token"].as_str().unwrap_or_default());
    assert_eq!(Client::new(pool, vec![header]).post("VmService/Set", &other)?.json(200)?["name"], "two");
    Ok(())
}

#[test]
fn a_list_of_a_million_entries_is_refused_before_it_is_decoded() -> Result<()> {
    use proto::v1::{self, dry_run_service_client::DryRunServiceClient, vm_service_client::VmServiceClient};
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).start()?;
    let daemon = pool.host(0).daemon().context("the daemon runs")?;
    let before = daemon.peak_rss_bytes()?;

    let body = format!(r#"{{"change_nics": [{}]}}"#, vec!["{}"; 1_000_000].join(","));
    let refusal =
        Client::with_certificate(&pool)?.post_file("VmService/Set", "--http1.1", &body)?.json(413)?;
    let request = v1::SetVmRequest { change_nics: vec![Default::default(); 1_000_000], ..Default::default() };
    let calls = vec![v1::DryRunCall { method: "VmService/Set".to_owned(), request: request.encode_to_vec() }];
    tokio::runtime::Runtime::new()?.block_on(async {
        let channel = test_clients::api::connect(&pool.admin_config().to_string_lossy()).await?.remove(0);
        let status =
            VmServiceClient::new(channel.clone()).set(request).await.err().context("it is refused")?;
        assert_eq!(refusal["message"], status.message());
        let dry_run = DryRunServiceClient::new(channel).run(v1::DryRunRequest { calls }).await?.into_inner();
        assert_eq!(refusal["message"], dry_run.refusals[0].message);
        anyhow::Ok(())
    })?;
    let growth = daemon.peak_rss_bytes()? - before;
    eprintln!("the daemon's peak memory grew by {} MiB", growth >> 20);
    ensure!(growth < 64 << 20, "the daemon's peak memory grew by {growth} bytes");
    Ok(())
}
