//! Generates the web console's TypeScript for the API messages, the limits and the catalogue's operating systems.

mod limits;

use anyhow::{Context, Result, ensure};
use catalogue::Catalogue;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use prost_types::compiler::{CodeGeneratorRequest, CodeGeneratorResponse};
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Proto files of internal APIs, for which no TypeScript is generated.
const INTERNAL: [&str; 2] = ["pool/v1/internal.proto", "pool/v1/machine.proto"];

fn main() -> Result<()> {
    let web = &Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let folder = PathBuf::from(std::env::args_os().nth(1).context("usage: web-generator OUTPUT-DIRECTORY")?);
    for (name, content) in messages(web)? {
        write(&folder.join(name), &content)?;
    }
    write(&folder.join("limits.ts"), &limits::typescript())?;
    write(&folder.join("systems.ts"), &systems()?)
}

/// Generates TypeScript for the API. The generator is a protoc plugin, which is fed the descriptors that the `proto`
/// crate has already compiled.
fn messages(web: &Path) -> Result<Vec<(String, String)>> {
    let descriptors = FileDescriptorSet::decode(proto::DESCRIPTORS)?;
    let names = descriptors.file.iter().map(|file| file.name().to_owned());
    let request = CodeGeneratorRequest {
        file_to_generate: names.filter(|name| !INTERNAL.contains(&name.as_str())).collect(),
        parameter: Some("target=ts,import_extension=ts".to_owned()),
        proto_file: descriptors.file,
        compiler_version: None,
    };
    let mut plugin = Command::new(web.join("node_modules/.bin/protoc-gen-es"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("start protoc-gen-es")?;
    // Write the request and drop the pipe, because the plugin responds only once its input is closed.
    plugin.stdin.take().context("protoc-gen-es has no stdin")?.write_all(&request.encode_to_vec())?;
    let output = plugin.wait_with_output()?;
    ensure!(output.status.success(), "protoc-gen-es failed ({})", output.status);
    let answer = CodeGeneratorResponse::decode(output.stdout.as_slice())?;
    ensure!(answer.error().is_empty(), "protoc-gen-es: {}", answer.error());
    Ok(answer.file.into_iter().map(|file| (file.name().to_owned(), file.content().to_owned())).collect())
}

/// Generates the TypeScript list of operating systems that a host can download by name.
fn systems() -> Result<String> {
    let mut text = "/** Systems that the pool can fetch by name. Generated from its catalogue. */\n\
                    export const SYSTEMS: readonly { name: string; title: string }[] = [\n"
        .to_owned();
    for system in Catalogue::shipped().systems() {
        let [name, title] = [&system.name, &system.title].map(serde_json::to_string);
        writeln!(text, "  {{ name: {}, title: {} }},", name?, title?)?;
    }
    text.push_str("];\n");
    Ok(text)
}

fn write(path: &Path, content: &str) -> Result<()> {
    let folder = path.parent().context("the generated file has no parent directory")?;
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    fs::write(path, content).with_context(|| format!("write {}", path.display()))
}
