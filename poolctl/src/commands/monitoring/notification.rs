//! The `poolctl notification` commands. Secrets come from files, since other users can read a command line.

use crate::{
    batch,
    cells::timestamp,
    client::{call, new_meta},
    failure::{Exit, Failure},
    input::read_value,
    output::{Object, hint, warning},
    reference,
    session::Session,
};
use clap::{ArgGroup, Args, Subcommand};
use proto::v1::{
    ListNotificationChannelsRequest, ListNotificationChannelsResponse, NotificationChannel,
    NotificationChannelRef, NotificationChannelRequest, NotificationChannelSpec,
    notification_service_client::NotificationServiceClient,
};
use std::{path::PathBuf, time::Duration};

/// Longer than a host waits for the receiver, so that no retry sends a second test message.
const TEST_LIMIT: Duration = Duration::from_secs(30);

/// `poolctl notification …`
#[derive(Debug, Subcommand)]
pub enum NotificationCommand {
    /// Create a channel: a webhook with --url-file, or mail with --smtp, --from and --to
    #[command(group = ArgGroup::new("destination").args(["url_file", "smtp"]).required(true))]
    Create {
        /// Name of the new channel
        #[arg(value_parser = reference::name)]
        name: String,
        #[command(flatten)]
        options: Box<ChannelOptions>,
    },
    /// Change settings of a channel
    Set {
        /// Name of the channel
        #[arg(value_name = "CHANNEL", value_parser = reference::name)]
        name: String,
        #[command(flatten)]
        options: Box<ChannelOptions>,
    },
    /// List the channels and their delivery problems
    List,
    /// Send a test message
    Test {
        /// Name of the channel
        #[arg(value_name = "CHANNEL", value_parser = reference::name)]
        name: String,
    },
    /// Delete channels and their unsent messages
    Delete {
        /// Names of the channels
        #[arg(required = true, value_name = "CHANNEL", value_parser = reference::name)]
        names: Vec<String>,
    },
}

#[derive(Debug, Default, PartialEq, Args)]
pub struct ChannelOptions {
    #[command(flatten)]
    webhook: Option<WebhookOptions>,
    #[command(flatten)]
    mail: Option<MailOptions>,
    /// Lowest severity to send [default: warning]
    #[arg(long, value_parser = ["warning", "critical"])]
    severity: Option<String>,
    /// File with the server's CA in PEM format, if the hosts don't trust it
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
}

#[derive(Debug, PartialEq, Args)]
#[group(conflicts_with = "MailOptions")]
struct WebhookOptions {
    /// File with the webhook's URL, or `-` for standard input
    #[arg(long, value_name = "FILE")]
    url_file: Option<PathBuf>,
    /// Format of the webhook's messages [default: json]
    #[arg(long, value_parser = ["json", "slack", "teams", "ntfy"])]
    format: Option<String>,
    /// File with a bearer token for the webhook, or `-` for standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

#[derive(Debug, PartialEq, Args)]
struct MailOptions {
    /// SMTP server; the default port is 587 for starttls, 465 for tls and 25 for none
    #[arg(long, value_name = "HOST[:PORT]", value_parser = reference::name)]
    smtp: Option<String>,
    /// Encryption of the SMTP connection [default: starttls]
    #[arg(long, value_parser = ["starttls", "tls", "none"])]
    security: Option<String>,
    /// Login at the SMTP server; an empty value removes it
    #[arg(long, value_name = "LOGIN", value_parser = reference::name)]
    user: Option<String>,
    /// File with the SMTP password, or `-` for standard input
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Sender of the mail
    #[arg(long, value_name = "ADDRESS", value_parser = reference::name)]
    from: Option<String>,
    /// Recipient of the mail; may be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = reference::name)]
    to: Option<Vec<String>>,
}

impl ChannelOptions {
    /// Returns `spec` with the given options applied.
    async fn applied(self, mut spec: NotificationChannelSpec) -> Result<NotificationChannelSpec, Failure> {
        if let Some(options) = self.webhook {
            let mut webhook = spec.webhook.unwrap_or_default();
            webhook.url = read_value("--url-file", options.url_file).await?.unwrap_or_default();
            webhook.token = read_value("--token-file", options.token_file).await?.unwrap_or_default();
            webhook.format = options.format.unwrap_or(webhook.format);
            (spec.webhook, spec.mail) = (Some(webhook), None);
        }
        if let Some(options) = self.mail {
            let mut mail = spec.mail.unwrap_or_default();
            mail.server = options.smtp.unwrap_or(mail.server);
            mail.security = options.security.unwrap_or(mail.security);
            mail.user = options.user.unwrap_or(mail.user);
            mail.password = read_value("--password-file", options.password_file).await?.unwrap_or_default();
            mail.from = options.from.unwrap_or(mail.from);
            mail.to = options.to.unwrap_or(mail.to);
            (spec.webhook, spec.mail) = (None, Some(mail));
        }
        spec.severity = self.severity.unwrap_or(spec.severity);
        spec.ca_pem = read_value("--ca-file", self.ca_file).await?.unwrap_or(spec.ca_pem);
        Ok(spec)
    }
}

/// Runs a `poolctl notification` subcommand.
///
/// # Errors
/// Fails if a file can't be read, or the pool is unreachable or rejects the request.
pub async fn run(command: NotificationCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        NotificationCommand::Create { name, options } => {
            let spec = Some(options.applied(NotificationChannelSpec::default()).await?);
            let request = NotificationChannelRequest { meta: new_meta(), name, spec };
            let channel = call!(session.client, NotificationServiceClient, create, request).await?;
            session.output.changed(&channel, &format!("channel {} created", channel.name))?;
            hint(&format!("next: poolctl notification test {}", channel.name));
            Ok(())
        }
        NotificationCommand::Set { name, options } => set(name, *options, session).await,
        NotificationCommand::List => {
            let list = channels(session).await?;
            session.output.list(list.revision, &list.channels)?;
            for it in
                list.channels.iter().filter(|it| !it.problem.is_empty() && session.output.is_human_readable())
            {
                warning(&format!("warning: channel {}: {}", it.name, it.problem));
            }
            Ok(())
        }
        NotificationCommand::Test { name } => {
            let request = NotificationChannelRef { meta: None, name };
            let channel =
                call!(session.client, NotificationServiceClient, test, request, within TEST_LIMIT).await?;
            session.output.changed(&channel, &format!("test message sent to {}", channel.destination))
        }
        NotificationCommand::Delete { names } => {
            let delete = async |session: &mut Session, name| {
                let request = NotificationChannelRef { meta: new_meta(), name };
                let channel = call!(session.client, NotificationServiceClient, delete, request).await?;
                session.output.changed(&channel, &format!("channel {} deleted", channel.name))
            };
            batch::each(session, names, delete).await
        }
    }
}

async fn channels(session: &Session) -> Result<ListNotificationChannelsResponse, Failure> {
    call!(session.client, NotificationServiceClient, list, ListNotificationChannelsRequest::default()).await
}

async fn set(name: String, options: ChannelOptions, session: &mut Session) -> Result<(), Failure> {
    if options == ChannelOptions::default() {
        return Err(Failure::no_change("notification", &name));
    }
    let all = channels(session).await?.channels;
    let Some(old) = all.iter().find(|channel| channel.name == name).cloned() else {
        let (object, cause) = (format!("channel {name}"), format!("there is no channel `{name}`"));
        return Err(Failure::new(Exit::NotFound, "CHANNEL_NOT_FOUND", object, cause)
            .with_remedy("see `poolctl notification list`")
            .suggesting(&name, all.iter().map(|channel| channel.name.as_str())));
    };
    let spec = Some(options.applied(old.spec.unwrap_or_default()).await?);
    let request = NotificationChannelRequest { meta: new_meta(), name, spec };
    let channel = call!(session.client, NotificationServiceClient, set, request).await?;
    session.output.changed(&channel, &format!("channel {} changed", channel.name))
}

impl Object for NotificationChannel {
    const KIND: &'static str = "NotificationChannel";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "TYPE", "DESTINATION", "SEVERITY", "STATE", "LAST SENT"];
    const WIDE: &'static [&'static str] = &["SMTP SERVER"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        let spec = self.spec.clone().unwrap_or_default();
        vec![
            self.name.clone(),
            spec.webhook.map_or_else(|| "mail".to_owned(), |webhook| webhook.format),
            self.destination.clone(),
            spec.severity,
            if self.problem.is_empty() { "ok" } else { "failing" }.to_owned(),
            timestamp(self.sent_ms),
            spec.mail.unwrap_or_default().server,
        ]
    }
}
