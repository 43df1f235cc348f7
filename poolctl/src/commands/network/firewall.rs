//! The `poolctl firewall` commands.

use crate::commands::owners::show_owned;
use crate::{
    batch,
    cells::words,
    client::{call, new_meta},
    failure::Failure,
    output::{Object, warning},
    reference,
    session::Session,
};
use clap::{Args, Subcommand};
use proto::firewall::FirewallRule;
use proto::traffic::{Direction, Service, SyntaxError};
use proto::v1::{self, firewall_service_client::FirewallServiceClient};

/// Option value that clears a setting.
const NONE: &str = "none";

#[derive(Debug, Subcommand)]
pub enum FirewallCommand {
    /// Create a rule set. A VM that has rule sets accepts only what they allow
    Create {
        /// Name of the new rule set
        #[arg(value_parser = reference::name)]
        name: String,
        #[command(flatten)]
        rules: Rules,
    },
    /// List rule sets
    List,
    /// Show rule sets
    Show(Names),
    /// Replace the inbound rules, the outbound rules or the selector; connections that are no longer allowed end
    Set {
        /// Name of the rule set
        #[arg(value_name = "RULESET", value_parser = reference::name)]
        name: String,
        #[command(flatten)]
        rules: Rules,
    },
    /// Delete rule sets that no VM has
    Delete(Names),
    /// Tell whether a client may connect to a port, and by which rule
    Explain {
        /// VM or IP address of the client
        from: String,
        /// VM or IP address of the server
        to: String,
        /// Port of the server, such as tcp/443, or a protocol such as icmp
        service: Service,
    },
}

#[derive(Debug, Args)]
pub struct Names {
    /// Name of each rule set
    #[arg(required = true, value_name = "RULESET", value_parser = reference::name)]
    names: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Rules {
    /// Allow connections to the VM, such as tcp/443 or tcp/9100,from=monitor; a peer is a subnet, a rule set or a label
    /// selector. May be repeated; `none` for no rule
    #[arg(long = "in", value_name = "SERVICE[,from=PEER]", value_parser = rule(Direction::In))]
    inbound: Option<Vec<String>>,
    /// Allow connections from the VM, such as udp/53 or any,to=10.0.0.0/8. May be repeated; with `none`, all are allowed
    #[arg(long = "out", value_name = "SERVICE[,to=PEER]", value_parser = rule(Direction::Out))]
    outbound: Option<Vec<String>>,
    /// Give the rule set to all VMs whose labels match, or `none`
    #[arg(short = 'l', long, value_parser = reference::selector)]
    selector: Option<proto::labels::Selector>,
}

fn rule(direction: Direction) -> impl Fn(&str) -> Result<String, SyntaxError> + Clone {
    move |text| {
        if text == NONE {
            Ok(NONE.to_owned())
        } else {
            FirewallRule::parse(direction, text).map(|it| it.to_string())
        }
    }
}

impl Rules {
    fn request(self, name: String) -> v1::SetFirewallRequest {
        let list = |texts: Vec<String>| v1::FirewallRules {
            rules: texts.into_iter().filter(|it| it != NONE).collect(),
        };
        let selector =
            self.selector.map(|it| Some(it.to_string()).filter(|it| it != NONE).unwrap_or_default());
        v1::SetFirewallRequest {
            meta: new_meta(),
            name,
            inbound: self.inbound.map(list),
            outbound: self.outbound.map(list),
            selector,
        }
    }
}

fn warned(set: v1::Firewall) -> v1::Firewall {
    set.warnings.iter().for_each(|text| warning(&format!("warning: {text}")));
    set
}

/// Runs a `poolctl firewall` subcommand.
///
/// # Errors
/// Fails if the pool is unreachable or rejects the request.
pub async fn run(command: FirewallCommand, session: &mut Session) -> Result<(), Failure> {
    match command {
        FirewallCommand::Create { name, rules } => {
            let v1::SetFirewallRequest { meta, name, inbound, outbound, selector } = rules.request(name);
            let [inbound, outbound] = [inbound, outbound].map(|it| it.unwrap_or_default().rules);
            let request = v1::CreateFirewallRequest {
                meta,
                name,
                inbound,
                outbound,
                selector: selector.unwrap_or_default(),
            };
            let set = warned(call!(session.client, FirewallServiceClient, create, request).await?);
            session.output.changed(
                &set,
                &format!("rule set {0} created; attach it with `poolctl vm set VM --firewall {0}`", set.name),
            )
        }
        FirewallCommand::List => {
            let list =
                call!(session.client, FirewallServiceClient, list, v1::ListFirewallsRequest::default())
                    .await?;
            session.output.list(list.revision, &list.firewalls)
        }
        FirewallCommand::Show(Names { names }) => {
            let show = async |session: &mut Session, name| {
                let set = call!(session.client, FirewallServiceClient, show, v1::FirewallRef { r#ref: name })
                    .await?;
                show_owned(session, "firewall", &warned(set)).await
            };
            batch::each(session, names, show).await
        }
        FirewallCommand::Set { name, rules: Rules { inbound: None, outbound: None, selector: None } } => {
            Err(Failure::no_change("firewall", &name))
        }
        FirewallCommand::Set { name, rules } => {
            let request = rules.request(name);
            let set = warned(call!(session.client, FirewallServiceClient, set, request).await?);
            session.output.changed(&set, &format!("rule set {} changed", set.name))
        }
        FirewallCommand::Delete(Names { names }) => {
            let delete = async |session: &mut Session, name| {
                let request = v1::DeleteFirewallRequest { meta: new_meta(), name };
                let set = call!(session.client, FirewallServiceClient, delete, request).await?;
                session.output.changed(&set, &format!("rule set {} deleted", set.name))
            };
            batch::each(session, names, delete).await
        }
        FirewallCommand::Explain { from, to, service } => {
            let request = v1::ExplainFirewallRequest { from, to, service: service.to_string() };
            let explanation = call!(session.client, FirewallServiceClient, explain, request).await?;
            session.output.show(&explanation)
        }
    }
}

impl Object for v1::Firewall {
    const KIND: &'static str = "Firewall";
    const COLUMNS: &'static [&'static str] = &["NAME", "IN", "OUT", "SELECTOR", "VMS"];
    const WIDE: &'static [&'static str] = &["OWNER"];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.name(),
            self.inbound.join(" "),
            self.outbound.join(" "),
            self.selector.clone(),
            words(&self.vms),
            self.owner.clone(),
        ]
    }
}

impl Object for v1::FirewallExplanation {
    const KIND: &'static str = "FirewallExplanation";
    const COLUMNS: &'static [&'static str] = &["RESULT"];
    const WIDE: &'static [&'static str] = &[];

    fn name(&self) -> String {
        if self.allowed { "allowed" } else { "denied" }.to_owned()
    }

    fn cells(&self) -> Vec<String> {
        vec![self.name()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        self.reasons.iter().map(|reason| ("REASON", reason.clone())).collect()
    }
}
