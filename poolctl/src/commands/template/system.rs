//! Templates of operating systems in the catalogue. A host downloads the image, or the local computer does for a pool
//! without internet access.

use super::{TemplateSettings, wait_until_ready};
use crate::{
    cells::words,
    client::{call, new_meta},
    failure::{Exit, Failure},
    output::{self, Object},
    progress::Upload,
    session::Session,
};
use catalogue::{Catalogue, FetchError, Fetcher, LocalImage, System};
use clap::{Args, ValueHint};
use pool_http::{Resolver, proxy::ProxySettings};
use proto::v1::{
    FetchTemplatePart, FetchTemplateRequest, Task, TemplateRef, UpdateTemplateRequest,
    template_service_client::TemplateServiceClient,
};
use serde::Serialize;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};
use tonic::Streaming;

/// The `--catalogue` option, which extends the built-in catalogue.
#[derive(Debug, Default, Args)]
pub struct OwnCatalogue {
    /// File with additional systems or mirrors, in the format of the built-in catalogue
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    catalogue: Option<PathBuf>,
}

impl OwnCatalogue {
    fn text(&self) -> Result<String, Failure> {
        let Some(path) = &self.catalogue else { return Ok(String::new()) };
        proto::files::read_text(path).map_err(|error| {
            Failure::new(Exit::Failed, "BAD_FILE", format!("file {}", path.display()), error.to_string())
        })
    }

    /// Returns the x86-64 microarchitecture level that an operating system in the catalogue requires.
    pub fn cpu_level(&self, system: &str) -> Result<Option<proto::CpuLevel>, Failure> {
        Ok(self.open()?.cpu_level(system))
    }

    fn open(&self) -> Result<Catalogue, Failure> {
        self.with(&self.text()?)
    }

    /// Prints the warning that the image catalogue has for the named operating system, if any.
    ///
    /// # Errors
    /// Fails if the `--catalogue` file can't be read or is invalid.
    pub fn warn_of(&self, system: &str) -> Result<(), Failure> {
        warn_of(&self.open()?, system);
        Ok(())
    }

    /// Returns the built-in catalogue, extended by the entries in `text`.
    fn with(&self, text: &str) -> Result<Catalogue, Failure> {
        let mut catalogue = Catalogue::shipped();
        catalogue.add(text).map_err(|error| {
            let object = self.catalogue.as_deref().unwrap_or(Path::new("")).display();
            Failure::new(Exit::Usage, "BAD_FILE", format!("file {object}"), error.to_string())
        })?;
        Ok(catalogue)
    }
}

fn warn_of(catalogue: &Catalogue, system: &str) {
    if let Some(note) = catalogue.note(system) {
        output::warning(&format!("note on {system}: {note}"));
    }
}

/// One row in the output of `poolctl template catalogue`.
#[derive(Serialize)]
struct Line {
    name: String,
    title: String,
    user: Option<String>,
    signed: bool,
    image: String,
}

impl From<&System> for Line {
    fn from(system: &System) -> Self {
        Self {
            name: system.name.clone(),
            title: system.title.clone(),
            user: system.user.clone(),
            signed: system.signature.is_some(),
            image: system.image.to_string(),
        }
    }
}

impl Object for Line {
    const KIND: &'static str = "System";
    const COLUMNS: &'static [&'static str] = &["NAME", "SYSTEM", "USER", "SIGNED"];
    const WIDE: &'static [&'static str] = &["IMAGE"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let signed = if self.signed { "yes" } else { "no" };
        let user = words(&self.user.iter().cloned().collect::<Vec<_>>());
        vec![self.name.clone(), self.title.clone(), user, signed.to_owned(), self.image.clone()]
    }
}

/// Lists the systems in the catalogue.
///
/// # Errors
/// Fails if the `--catalogue` file can't be read or is invalid.
pub fn list(session: &mut Session, own: &OwnCatalogue) -> Result<(), Failure> {
    let lines: Vec<Line> = own.open()?.systems().map(Line::from).collect();
    session.output.list(0, &lines)
}

/// Downloads a system's image into a local directory.
///
/// # Errors
/// Fails if the download fails or does not match the distributor's published checksum.
pub async fn fetch(
    session: &mut Session,
    name: &str,
    folder: &Path,
    own: &OwnCatalogue,
) -> Result<(), Failure> {
    let catalogue = own.open()?;
    let system = catalogue.find(name).ok_or_else(|| unknown(name))?;
    warn_of(&catalogue, name);
    let failed =
        |error: String| Failure::new(Exit::Failed, "IMAGE_NOT_FETCHED", format!("system {name}"), error);
    let proxies = ProxySettings::default().proxies().map_err(|error| failed(error.to_string()))?;
    let resolver = Resolver::new(Vec::new(), proxies).map_err(|error| failed(error.to_string()))?;
    std::fs::create_dir_all(folder)
        .map_err(|error| failed(format!("the directory {} can't be created: {error}", folder.display())))?;
    let mut bar = None;
    let mut progress = |have, of: Option<u64>| {
        bar.get_or_insert_with(|| Upload::new(of.unwrap_or(have))).sent(have);
    };
    let fetched = Fetcher::new(Arc::new(resolver)).fetch(&system, folder, &mut progress).await;
    drop(bar);
    let fetched = fetched.map_err(|error: FetchError| failed(error.to_string()))?;
    let (path, proof) = (fetched.kept.path.display(), &fetched.kept.proof);
    let what = if fetched.was_cached { "is already the published image" } else { "fetched" };
    let line = Line { image: path.to_string(), ..Line::from(&system) };
    session.output.changed(&line, &format!("{path} {what}: {proof}"))
}

fn unknown(name: &str) -> Failure {
    let cause = "the catalogue has no system of this name";
    Failure::new(Exit::Usage, "SYSTEM_UNKNOWN", format!("system {name}"), cause)
        .with_remedy("`poolctl template catalogue` lists the systems; to import a disk image, name its file")
}

/// Opens a system's image that [`fetch`] has stored in a directory.
///
/// # Errors
/// Fails if the image is missing or incomplete.
pub fn open_downloaded(folder: &Path, name: &str) -> Result<LocalImage, Failure> {
    LocalImage::open(folder, name)
        .map_err(|error| Failure::new(Exit::Failed, "BAD_FILE", format!("system {name}"), error.to_string()))
}

/// Makes a host download a system's image, and returns the task that creates a template from it.
///
/// # Errors
/// Fails if the system is unknown, the pool rejects the request, or the download fails.
pub async fn import(
    session: &mut Session,
    (name, system): (String, String),
    replicas: u32,
    settings: TemplateSettings,
    own: &OwnCatalogue,
) -> Result<Task, Failure> {
    // Reject an operating system that isn't in the catalogue before contacting the pool.
    let catalogue = own.text()?;
    let known = own.with(&catalogue)?;
    known.find(&system).ok_or_else(|| unknown(&system))?;
    warn_of(&known, &system);
    let template = Some(settings.of(name.clone()));
    let request = FetchTemplateRequest { meta: new_meta(), system, catalogue, template, replicas };
    let parts = call!(session.client, TemplateServiceClient, fetch, request).await?;
    follow(parts, &name).await?.ok_or_else(|| lost(&name))
}

/// Makes a host download a template's newer image, if there is one.
///
/// # Errors
/// Fails if the pool rejects the request or the download fails.
pub async fn update(session: &mut Session, name: String) -> Result<(), Failure> {
    let request = UpdateTemplateRequest { meta: new_meta(), template: name.clone() };
    let parts = call!(session.client, TemplateServiceClient, update, request).await?;
    if let Some(task) = follow(parts, &name).await? {
        return wait_until_ready(session, &task, name, None).await;
    }
    let template = call!(session.client, TemplateServiceClient, show, TemplateRef { r#ref: name }).await?;
    let sentence = format!("template {} already has its distributor's latest image", template.name);
    session.output.changed(&template, &sentence)
}

fn lost(name: &str) -> Failure {
    let cause = "the connection was lost; repeat the command, and the download continues";
    Failure::new(Exit::Failed, "CONNECTION_LOST", format!("template {name}"), cause)
}

/// Shows the progress of a download. Returns the task that creates the template, or `None` if the image is unchanged.
async fn follow(mut parts: Streaming<FetchTemplatePart>, name: &str) -> Result<Option<Task>, Failure> {
    let mut bar = None;
    loop {
        let part = parts.message().await?.ok_or_else(|| lost(name))?;
        if part.task.is_some() || part.unchanged {
            return Ok(part.task);
        }
        if part.proof.is_empty() {
            bar.get_or_insert_with(|| Upload::new(part.image_bytes)).sent(part.fetched_bytes);
        } else {
            bar = None;
            output::warning(&format!("image of {name} fetched: {}", part.proof));
        }
    }
}
