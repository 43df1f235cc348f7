//! Runs the examples of the API manual page verbatim, with Python and Go clients.

use anyhow::{Context, Result, ensure};
use std::{fs, process::Command, time::Duration};
use tests::{Pool, binaries::workspace_dir, examples, in_turn, pool::Timing, wait::wait_for};

const PAGE: &str = "docs/api.md";

/// Timeout for a host to renew its certificate, which normally takes a second or two.
const LIMIT: Duration = Duration::from_secs(120);

/// The placeholder address that the manual's examples use.
const ADDRESS: &str = "192.0.2.1:7443";

/// Runs a command and returns its standard output.
fn run(command: &mut Command) -> Result<String> {
    let done = command.output().with_context(|| format!("run {command:?}"))?;
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    ensure!(done.status.success(), "{command:?}: {text}{}", String::from_utf8_lossy(&done.stderr));
    Ok(text)
}

/// Returns the manual page's only code block in this language.
fn block(language: &str) -> Result<String> {
    let page = fs::read_to_string(workspace_dir().join(PAGE))?;
    let (_, rest) = page.split_once(&format!("```{language}\n")).context("a block")?;
    Ok(rest.split_once("```").context("its end")?.0.to_owned())
}

/// A working directory in which the manual's commands run unmodified.
struct ExampleDir {
    folder: tempfile::TempDir,
}

impl ExampleDir {
    fn new(pool: &Pool) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = folder.path();
        run(Command::new("virtualenv").arg("--quiet").arg(path.join("venv")))?;
        std::os::unix::fs::symlink(workspace_dir().join("proto"), path.join("proto"))?;
        fs::copy(pool.admin_config(), path.join("admin.toml"))?;
        let config: toml::Table = fs::read_to_string(pool.admin_config())?.parse()?;
        for (key, name) in [("ca_pem", "ca.pem"), ("cert_pem", "cert.pem"), ("key_pem", "key.pem")] {
            fs::write(path.join(name), config[key].as_str().context("a text")?)?;
        }
        Ok(Self { folder })
    }

    fn run(&self, program: &str, words: &[String]) -> Result<String> {
        let own = self.folder.path().join("venv/bin").join(program);
        let program = if own.exists() { own } else { program.into() };
        run(Command::new(program).args(words).current_dir(&self.folder))
    }

    /// Runs the manual page's example commands that start with `program`.
    fn run_examples(&self, program: &str, address: &str, token: &str) -> Result<Vec<String>> {
        let examples = examples::of(&[program])?.into_iter().filter(|it| it.place.starts_with(PAGE));
        let words = |words: Vec<String>| -> Vec<String> {
            words[1..].iter().map(|word| word.replace(ADDRESS, address).replace("$TOKEN", token)).collect()
        };
        examples.map(|example| self.run(program, &words(example.words))).collect()
    }
}

#[test]
#[ignore = "installs packages from PyPI: `cargo xtask test --long`"]
fn the_examples_work_also_while_the_ca_is_replaced() -> Result<()> {
    let _turn = in_turn();
    let pool = Pool::builder().hosts(1).timing(Timing::Fast).start()?;
    let address = pool.host(0).address().to_string();
    let desk = ExampleDir::new(&pool)?;
    std::os::unix::fs::symlink(skip::program("grpcurl"), desk.folder.path().join("venv/bin/grpcurl"))?;
    desk.run_examples("pip", &address, "")?;
    for example in examples::of(&["python3"])?.iter().filter(|it| it.place.starts_with(PAGE)) {
        // The shell expands the pattern of the `.proto` files.
        desk.run("sh", &["-c".to_owned(), format!("venv/bin/{}", example.words.join(" "))])?;
    }
    // Run the example clients before and during a CA rotation. They trust only the old CA and must keep working.
    for change in [None, Some(["pool", "ca", "rotate"])] {
        if let Some(change) = change {
            pool.poolctl(&change)?.ok()?;
            wait_for(LIMIT, "the host shows a certificate of the new CA", || {
                Ok(pool.json(&["pool", "show"])?["ca_pending"].as_array().is_some_and(Vec::is_empty))
            })?;
        }
        let told = desk.run("python3", &["-c".to_owned(), block("python")?])?;
        ensure!(told.contains("data 67108864"), "{told}");
        ensure!(told.contains("VOLUME_NOT_FOUND volume missing"), "{told}");
        let token = pool.json(&["user", "token", "create", "admin", "--role", "viewer"])?;
        let token = token["token"].as_str().context("a token")?;
        let told = desk.run_examples("grpcurl", &address, token)?.concat();
        ensure!(told.contains("pool.v1.VmService") && told.contains("67108864"), "{told}");
        pool.poolctl(&["volume", "delete", "data"])?.ok()?;
    }
    Ok(())
}
