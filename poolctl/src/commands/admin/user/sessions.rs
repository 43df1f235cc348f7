//! The `poolctl user session` commands: logins to the web console.

use crate::{
    batch,
    cells::timestamp,
    client::{call, new_meta},
    failure::Failure,
    output::Object,
    session::Session,
};
use clap::Subcommand;
use proto::v1::{self, EndSessionRequest, ListSessionsRequest, session_service_client::SessionServiceClient};
use serde::Serialize;

/// `poolctl user session …`
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List your sessions, or as an admin those of all users
    List,
    /// End sessions immediately
    #[command(visible_alias = "rm")]
    End {
        /// ID of each session
        #[arg(required = true, value_name = "ID")]
        ids: Vec<u64>,
    },
}

/// Runs a `poolctl user session` subcommand.
pub async fn run(command: SessionCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        SessionCommand::List => {
            let list =
                call!(session.client, SessionServiceClient, list, ListSessionsRequest::default()).await?;
            session
                .output
                .list(list.revision, &list.sessions.into_iter().map(Login::from).collect::<Vec<_>>())
        }
        SessionCommand::End { ids } => {
            let end = async |session: &mut Session, id| {
                let request = EndSessionRequest { meta: new_meta(), id };
                let login = Login::from(call!(session.client, SessionServiceClient, end, request).await?);
                session.output.changed(&login, &format!("session {id} of user {} ended", login.user))
            };
            batch::each(session, ids, end).await
        }
    }
}

/// A session of the web console.
#[derive(Serialize)]
struct Login {
    id: u64,
    user: String,
    role: String,
    created_ms: u64,
    used_ms: u64,
    ends_ms: u64,
}

impl From<v1::Session> for Login {
    fn from(v1::Session { id, user, role, created_ms, used_ms, ends_ms, .. }: v1::Session) -> Self {
        Self { id, user, role, created_ms, used_ms, ends_ms }
    }
}

impl Object for Login {
    const KIND: &'static str = "Session";
    const COLUMNS: &'static [&'static str] = &["ID", "USER", "ROLE", "CREATED", "LAST USED", "EXPIRES"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        self.id.to_string()
    }

    fn cells(&self) -> Vec<String> {
        [
            [self.name(), self.user.clone(), self.role.clone()],
            [self.created_ms, self.used_ms, self.ends_ms].map(timestamp),
        ]
        .concat()
    }
}
