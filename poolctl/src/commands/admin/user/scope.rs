//! The `--selector` option, which limits the role of a user or access token.

use crate::{
    commands::admin::upgrade::require_level,
    failure::Failure,
    reference::{self, AnyError},
    session::Session,
};
use clap::Args;
use proto::Feature;
use proto::labels::{format_pairs, parse_pairs};

/// The objects that a role applies to.
#[derive(Debug, Args)]
pub struct Scope {
    /// Limit a viewer or operator to the VMs and volumes with these labels, such as team=web,env=test
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = pairs)]
    selector: Option<String>,
}

fn pairs(text: &str) -> Result<String, AnyError> {
    reference::selector(text)?;
    Ok(format_pairs(&parse_pairs(text)?))
}

impl Scope {
    /// Returns the selector, if any. Fails in a pool with older hosts, which would grant the role without the limit.
    pub async fn check(self, session: &Session) -> Result<Option<String>, Failure> {
        if self.selector.is_some() {
            require_level(session, Feature::Labels, "--selector").await?;
        }
        Ok(self.selector)
    }
}
