//! The `poolctl alert` commands: list and silence the pool's alerts.

use crate::{
    batch,
    cells::{printable, timestamp},
    client::{call, new_meta},
    failure::Failure,
    output::{Format, Object},
    reference,
    session::Session,
};
use clap::{Args, Subcommand};
use proto::v1::{
    self, CreateSilenceRequest, DeleteSilenceRequest, ListAlertsRequest, ListSilencesRequest,
    alert_service_client::AlertServiceClient, silence_service_client::SilenceServiceClient,
};
use std::time::Duration;

/// Width of the messages below the table.
const COLUMNS_MAX: usize = 80;

/// `poolctl alert …`
#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// List current alerts and their remedies
    List,
    /// Suppress the notifications of matching alerts for a time
    Silence(SilenceArguments),
    /// List the active silences
    Silences,
    /// End silences early
    Unsilence {
        /// IDs of the silences
        #[arg(required = true, value_name = "ID")]
        ids: Vec<u64>,
    },
}

/// `poolctl alert silence …`
#[derive(Debug, Args)]
pub struct SilenceArguments {
    /// Name of the alert, such as host-lost [default: all alerts of the object]
    #[arg(required_unless_present_any = ["object", "all"], value_parser = matcher)]
    alert: Option<String>,
    /// Object as `alert list` shows it, such as "host h2", or only its name [default: all objects]
    #[arg(long, value_parser = matcher)]
    object: Option<String>,
    /// Silence all alerts of all objects
    #[arg(long, conflicts_with_all = ["alert", "object"])]
    all: bool,
    /// Duration of the silence, such as 2h or 7d
    #[arg(long = "for", value_parser = reference::duration_s)]
    duration: Duration,
    /// Reason for the silence
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

/// Refuses an empty value, such as a script's unset variable, which would match everything.
fn matcher(text: &str) -> Result<String, &'static str> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty()).ok_or("it is empty; give a name")
}

/// Runs a `poolctl alert` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: AlertCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        AlertCommand::List => list(session).await,
        AlertCommand::Silence(SilenceArguments { alert, object, duration, comment, .. }) => {
            let request = CreateSilenceRequest {
                meta: new_meta(),
                alert: alert.unwrap_or_default(),
                object: object.unwrap_or_default(),
                comment: comment.unwrap_or_default(),
                duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
            };
            let silence = call!(session.client, SilenceServiceClient, create, request).await?;
            if !silence.warning.is_empty() {
                crate::output::warning(&format!("warning: {}", silence.warning));
            }
            let sentence =
                format!("silence {} created; it ends at {}", silence.id, timestamp(silence.ends_ms));
            session.output.changed(&silence, &sentence)
        }
        AlertCommand::Silences => {
            let list =
                call!(session.client, SilenceServiceClient, list, ListSilencesRequest::default()).await?;
            session.output.list(list.revision, &list.silences)
        }
        AlertCommand::Unsilence { ids } => {
            let end = async |session: &mut Session, id| {
                let request = DeleteSilenceRequest { meta: new_meta(), id };
                let silence = call!(session.client, SilenceServiceClient, delete, request).await?;
                session.output.changed(&silence, &format!("silence {id} ended"))
            };
            batch::each(session, ids, end).await
        }
    }
}

async fn list(session: &mut Session) -> Result<(), Failure> {
    let mut list = call!(session.client, AlertServiceClient, list, ListAlertsRequest::default()).await?;
    // Sort raised alerts first, then critical ones, then by age.
    list.alerts.sort_by_key(|alert| (alert.state != "raised", alert.severity != "critical", alert.since_ms));
    session.output.list(list.revision, &list.alerts)?;
    if session.output.format() != Format::Table {
        return Ok(());
    }
    let mut text = String::new();
    for alerts in list.alerts.chunk_by(|one, other| one.alert == other.alert) {
        text += &format!("\n{}\n", alerts[0].alert);
        for alert in alerts {
            let silence = match alert.silenced_until_ms {
                0 => String::new(),
                ms => format!(" (silenced until {})", timestamp(ms)),
            };
            text += &wrapped(&format!("{}: {}{silence}", alert.object, alert.message));
        }
        text += &wrapped(&format!("next: {}", alerts[0].remedy));
    }
    session.output.raw(text.as_bytes())
}

/// Breaks a paragraph into indented lines.
fn wrapped(paragraph: &str) -> String {
    let (mut text, mut line) = (String::new(), " ".to_owned());
    for word in paragraph.split_whitespace().map(printable) {
        if line.len() + word.len() >= COLUMNS_MAX {
            text += &(std::mem::replace(&mut line, "   ".to_owned()) + "\n");
        }
        line += &format!(" {word}");
    }
    text + &line + "\n"
}

impl Object for v1::Alert {
    const KIND: &'static str = "Alert";
    const COLUMNS: &'static [&'static str] = &["ALERT", "SEVERITY", "OBJECT", "SINCE", "STATE"];
    const WIDE: &'static [&'static str] = &["MESSAGE", "NEXT"];

    fn name(&self) -> String {
        self.alert.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.alert.clone(),
            self.severity.clone(),
            self.object.clone(),
            timestamp(self.since_ms),
            if self.silenced_until_ms == 0 { self.state.clone() } else { "silenced".to_owned() },
            printable(&self.message),
            self.remedy.clone(),
        ]
    }
}

impl Object for v1::Silence {
    const KIND: &'static str = "Silence";
    const COLUMNS: &'static [&'static str] = &["ID", "ALERT", "OBJECT", "ENDS", "BY", "COMMENT"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn cells(&self) -> Vec<String> {
        let or_all = |text: &str| if text.is_empty() { "all" } else { text }.to_owned();
        vec![
            self.name(),
            or_all(&self.alert),
            or_all(&self.object),
            timestamp(self.ends_ms),
            self.principal.clone(),
            self.comment.clone(),
        ]
    }
}
