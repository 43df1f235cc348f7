//! The `--selector` option, which limits the role of a user or access token.

use crate::reference::{self, AnyError};
use clap::Args;
use proto::labels::{format_pairs, parse_pairs};

/// The objects that a role applies to.
#[derive(Debug, Args)]
pub struct Scope {
    /// Limit a viewer or operator to the VMs and volumes with these labels, such as team=web,env=test
    #[arg(short = 'l', long, value_name = "LABELS", value_parser = pairs)]
    pub selector: Option<String>,
}

fn pairs(text: &str) -> Result<String, AnyError> {
    reference::selector(text)?;
    Ok(format_pairs(&parse_pairs(text)?))
}
