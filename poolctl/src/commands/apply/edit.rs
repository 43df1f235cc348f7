//! The `poolctl edit` command: opens an object's settings in an editor, and applies the edited ones.

use super::{
    command::{ApplyArguments, apply, refuse},
    current::Current,
    input::{ComposeFile, Input},
    manifest::Manifest,
    render,
    schema::Kind,
    settings::Settings,
};
use crate::{
    failure::{Exit, Failure},
    input::spawn_reader,
    output::warning,
    reference,
    session::Session,
};
use clap::Args;
use nix::sys::signal::SigSet;
use std::{env, error::Error, io, os::unix::process::CommandExt as _, path::Path, process::Command};
use tempfile::TempPath;

/// Arguments of `poolctl edit`.
#[derive(Debug, Args)]
pub struct EditArguments {
    /// Kind of the object
    #[arg(value_enum, ignore_case = true)]
    kind: Kind,
    /// Full name of the object
    #[arg(value_parser = reference::name)]
    name: String,
}

/// Runs `poolctl edit`.
///
/// # Errors
/// Fails if the object does not exist, the editor fails, or the edits can't be applied.
pub async fn run(EditArguments { kind, name }: EditArguments, session: &mut Session) -> Result<(), Failure> {
    let current = Current::read(&session.client, &[], super::extent::Extent::Pool).await?;
    let before = current.settings(kind, &name).ok_or_else(|| {
        Failure::new(Exit::NotFound, "NOT_FOUND", "", format!("there is no {} `{name}`", kind.word()))
            .with_remedy(format!("poolctl {} list", kind.word()))
    })?;
    let file = write(kind, &name, before).map_err(|error| Failure::local("temporary file", error))?;
    let path = file.to_path_buf();
    let edited = spawn_reader(move || run_editor(&path).map(|()| Input::read(&[path], &lacks_kind))).await;
    let input = edited.map_err(io::Error::other).and_then(|input| input).map_err(|error| {
        Failure::local("editor", error)
            .with_remedy("nothing was changed; VISUAL or EDITOR selects the editor")
    })?;
    let applied = async {
        refuse(input.errors, session.output.format())?;
        let only_edits = |mut manifest: Manifest| {
            manifest.require(
                (manifest.kind, &manifest.name) == (kind, &name),
                "name",
                "`kind` and `name` can't be edited",
            )?;
            // Keep the changes that others have made meanwhile.
            manifest.settings.0.retain(|key, value| value != before.value(key));
            Ok(manifest)
        };
        let manifests = input.manifests.into_iter().map(only_edits).collect::<Result<_, Failure>>()?;
        apply(manifests, ApplyArguments::default(), None, session).await
    };
    applied.await.inspect_err(|_| {
        if let Ok(path) = file.keep() {
            warning(&format!(
                "your edits are saved; correct them and run `poolctl apply -f {}`",
                path.display()
            ));
        }
    })
}

fn lacks_kind(file: &ComposeFile, input: &mut Input) {
    input.errors.push(file.place.invalid("`kind` is missing"));
}

fn write(kind: Kind, name: &str, settings: &Settings) -> Result<TempPath, Box<dyn Error>> {
    let document = render::document(kind, name, settings)?;
    let file = tempfile::Builder::new().prefix("poolctl-").suffix(".yaml").tempfile()?;
    let head = "# Save and quit to apply your edits. A removed field stays unchanged.";
    std::fs::write(&file, format!("{head}\n{}", serde_norway::to_string(&document)?))?;
    Ok(file.into_temp_path())
}

fn run_editor(path: &Path) -> io::Result<()> {
    let editor =
        ["VISUAL", "EDITOR"].into_iter().filter_map(|name| env::var(name).ok()).find(|it| !it.is_empty());
    let editor = editor.as_deref().unwrap_or("vi");
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{editor} \"$1\""), "sh"]).arg(path);
    // SAFETY: setting the signal mask is async-signal-safe. The editor must not inherit the blocked signals.
    unsafe { command.pre_exec(|| Ok(SigSet::empty().thread_set_mask()?)) };
    let status = command.status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("`{editor}` ended with {status}"))) }
}
