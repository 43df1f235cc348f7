//! The gRPC service `FirewallService`.

use super::names;
use crate::rpc::pagination;
use crate::views::{found, to_delete};
use pool_state::command::{FirewallCommand, RuleSetChange};
use pool_state::explain::firewall::{Endpoint, explain};
use pool_state::{PoolState, state::RuleSet};
use pool_state::{
    consequences::rules_without_peer,
    scope::{HIDDEN, covers},
};
use poold_core::scope;
use poold_core::{auth::require_user, context::NodeContext, convert::metadata::selector, status::detailed};
use proto::firewall::FirewallRule;
use proto::labels::format_pairs;
use proto::traffic::{Direction, Service, SyntaxError, TCP, UDP, format_all};
use proto::v1::{self, firewall_service_server::FirewallService};
use tonic::{Code, Request, Response, Status};

pub struct FirewallApi(pub NodeContext);

fn view(state: &PoolState, set: &RuleSet) -> v1::Firewall {
    let rules = |direction| format_all(set.rules.iter().filter(|rule| rule.direction == direction));
    let vms = || state.vms.values().filter(|vm| set.applies_to(vm));
    v1::Firewall {
        name: set.name.clone(),
        inbound: rules(Direction::In),
        outbound: rules(Direction::Out),
        selector: set.selector.to_string(),
        vms: names(vms()),
        hidden_vms: vms().filter(|vm| vm.name == HIDDEN).count() as u32,
        foreign: !covers(&scope::current(), &set.owner),
        owner: format_pairs(&set.owner),
        warnings: rules_without_peer(state, set),
        revision: state.revision,
    }
}

fn answer(state: &PoolState, name: &str) -> Result<Response<v1::Firewall>, Status> {
    Ok(Response::new(view(state, found(state.resolve_rule_set(name))?)))
}

fn invalid(error: SyntaxError) -> Status {
    detailed(
        Code::InvalidArgument,
        "BAD_RULE_SET",
        "the rule",
        "see `poolctl firewall create --help`",
        &error.to_string(),
    )
}

fn rules(direction: Direction, texts: &[String]) -> Result<Vec<FirewallRule>, Status> {
    texts.iter().map(|text| FirewallRule::parse(direction, text).map_err(invalid)).collect()
}

#[tonic::async_trait]
impl FirewallService for FirewallApi {
    async fn create(
        &self,
        request: Request<v1::CreateFirewallRequest>,
    ) -> Result<Response<v1::Firewall>, Status> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let change = RuleSetChange {
            name: request.name.clone(),
            inbound: Some(rules(Direction::In, &request.inbound)?),
            outbound: Some(rules(Direction::Out, &request.outbound)?),
            selector: Some(selector(&request.selector)?),
        };
        let (_, state) =
            self.0.change(&principal, request.meta, FirewallCommand::CreateRuleSet(change).into()).await?;
        answer(&state, &request.name)
    }

    async fn list(
        &self,
        request: Request<v1::ListFirewallsRequest>,
    ) -> Result<Response<v1::ListFirewallsResponse>, Status> {
        require_user(&request)?;
        let state = self.0.fresh().await;
        let firewalls = state.rule_sets.values().map(|set| view(&state, set)).collect();
        pagination::answer(
            request.get_ref(),
            v1::ListFirewallsResponse { revision: state.revision, firewalls, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<v1::FirewallRef>) -> Result<Response<v1::Firewall>, Status> {
        require_user(&request)?;
        answer(&*self.0.fresh().await, &request.get_ref().r#ref)
    }

    async fn set(&self, request: Request<v1::SetFirewallRequest>) -> Result<Response<v1::Firewall>, Status> {
        let (principal, request) = (require_user(&request)?, request.into_inner());
        let change = RuleSetChange {
            name: found(self.0.read().await?.resolve_rule_set(&request.name))?.name.clone(),
            inbound: request.inbound.map(|it| rules(Direction::In, &it.rules)).transpose()?,
            outbound: request.outbound.map(|it| rules(Direction::Out, &it.rules)).transpose()?,
            selector: request.selector.as_deref().map(selector).transpose()?,
        };
        let (_, state) =
            self.0.change(&principal, request.meta, FirewallCommand::SetRuleSet(change).into()).await?;
        answer(&state, &request.name)
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteFirewallRequest>,
    ) -> Result<Response<v1::Firewall>, Status> {
        let (principal, v1::DeleteFirewallRequest { meta, name }) =
            (require_user(&request)?, request.into_inner());
        let before = self.0.read().await?;
        let Some(set) = to_delete(&before, meta.as_ref(), before.resolve_rule_set(&name))? else {
            return Ok(Response::new(v1::Firewall { name, ..Default::default() }));
        };
        let name = set.name.clone();
        self.0.change(&principal, meta, FirewallCommand::DeleteRuleSet { name }.into()).await?;
        Ok(Response::new(view(&before, set)))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainFirewallRequest>,
    ) -> Result<Response<v1::FirewallExplanation>, Status> {
        require_user(&request)?;
        let (state, request) = (self.0.fresh().await, request.into_inner());
        let endpoints = |text: &str| match text.parse() {
            Ok(ip) => Ok(Endpoint::of_address(&state, ip)),
            Err(_) => found(state.resolve_vm(text)).map(Endpoint::of_vm),
        };
        let (protocol, port) = match request.service.parse().map_err(invalid)? {
            Service { protocol: Some(protocol), ports: Some(ports) } if ports.first == ports.last => {
                (protocol, ports.first)
            }
            Service { protocol: Some(protocol), .. } if ![TCP, UDP].contains(&protocol) => (protocol, 0),
            _ => {
                return Err(invalid(SyntaxError::new(
                    &request.service,
                    "one port such as tcp/443, or a protocol without ports",
                )));
            }
        };
        let (allowed, reasons) =
            explain(&state, &endpoints(&request.from)?, &endpoints(&request.to)?, protocol, port);
        Ok(Response::new(v1::FirewallExplanation { allowed, reasons }))
    }
}
