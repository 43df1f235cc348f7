//! The gRPC service `GroupService`: affinity, anti-affinity, host placement and start order groups.

use crate::{rpc::pagination, views};
use pool_state::scope::HIDDEN;
use pool_state::{
    Command, Outcome, PoolState,
    command::{ChangeGroup, CreateGroup, GroupCommand, SetGroup},
    state::{GroupRule, GroupStrength},
};
use poold_core::auth::require_user;
use poold_core::context::NodeContext;
use proto::{
    HostId, VmId,
    defaults::GROUP_DELAY_S_DEFAULT,
    v1::{
        ChangeGroupRequest, CreateGroupRequest, DeleteGroupRequest, Group, GroupRef, ListGroupsRequest,
        ListGroupsResponse, SetGroupRequest, group_service_server::GroupService,
    },
};
use tonic::{Request, Response, Status};

/// gRPC service `GroupService`.
pub struct GroupApi {
    context: NodeContext,
}

impl GroupApi {
    pub fn new(context: NodeContext) -> Self {
        Self { context }
    }
}

fn vms(state: &PoolState, names: &[String]) -> Result<Vec<VmId>, Status> {
    names.iter().map(|name| Ok(views::found(state.resolve_vm(name))?.id)).collect()
}

fn hosts(state: &PoolState, names: &[String]) -> Result<Vec<HostId>, Status> {
    names.iter().map(|name| Ok(views::found(state.resolve_host(name))?.id)).collect()
}

fn rule(word: &str, delay_s: Option<u32>) -> Result<GroupRule, Status> {
    let in_order = GroupRule::InOrder { delay_s: delay_s.unwrap_or(GROUP_DELAY_S_DEFAULT) };
    let all = [
        GroupRule::Affinity,
        GroupRule::AntiAffinity,
        GroupRule::ZoneAntiAffinity,
        GroupRule::OnHosts,
        GroupRule::NotOnHosts,
        in_order,
    ];
    let rule = all.into_iter().find(|rule| rule.as_str() == word).ok_or_else(|| {
        Status::invalid_argument(format!(
            "rule `{word}` is not one of together, apart, apart-zones, on-hosts, not-on-hosts or in-order"
        ))
    })?;
    if delay_s.is_some() && rule != in_order {
        return Err(Status::invalid_argument("only the rule in-order has a delay"));
    }
    Ok(rule)
}

/// Returns the rule that a VM group has after its rule name is set to `word` and its start delay to `delay_s`. Returns
/// `None` if neither is given.
fn new_rule(
    present: GroupRule,
    word: Option<&str>,
    delay_s: Option<u32>,
) -> Result<Option<GroupRule>, Status> {
    if word.is_none() && delay_s.is_none() {
        return Ok(None);
    }
    let word = word.unwrap_or(present.as_str());
    let delay_s = match present {
        GroupRule::InOrder { delay_s: before } if word == present.as_str() => delay_s.or(Some(before)),
        _ => delay_s,
    };
    rule(word, delay_s).map(Some)
}

fn strength(word: &str) -> Result<GroupStrength, Status> {
    match word {
        "" | "must" => Ok(GroupStrength::Must),
        "should" => Ok(GroupStrength::Should),
        other => Err(Status::invalid_argument(format!("strength `{other}` is neither must nor should"))),
    }
}

#[tonic::async_trait]
impl GroupService for GroupApi {
    async fn create(&self, request: Request<CreateGroupRequest>) -> Result<Response<Group>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let state = self.context.read().await?;
        let create = CreateGroup {
            name: request.name,
            rule: rule(&request.rule, request.delay_s)?,
            strength: strength(&request.strength)?,
            vms: vms(&state, &request.vms)?,
            hosts: hosts(&state, &request.hosts)?,
        };
        let command = Command::Group(GroupCommand::CreateGroup(create));
        let (outcome, state) = self.context.change(&principal, request.meta, command).await?;
        let Outcome::Group(group) = outcome else { return Err(views::unexpected(outcome)) };
        Ok(Response::new(views::group(&state, views::found(state.group(group))?)))
    }

    async fn list(
        &self,
        request: Request<ListGroupsRequest>,
    ) -> Result<Response<ListGroupsResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let groups = state
            .groups
            .values()
            .filter(|it| it.name != HIDDEN)
            .map(|group| views::group(&state, group))
            .collect();
        pagination::answer(
            request.get_ref(),
            ListGroupsResponse { revision: state.revision, groups, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<GroupRef>) -> Result<Response<Group>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let group = views::found(state.resolve_group(&request.get_ref().r#ref))?;
        Ok(Response::new(views::group(&state, group)))
    }

    async fn change(&self, request: Request<ChangeGroupRequest>) -> Result<Response<Group>, Status> {
        let principal = require_user(&request)?;
        let request = request.into_inner();
        let state = self.context.read().await?;
        let group = views::found(state.resolve_group(&request.group))?.id;
        let change = ChangeGroup {
            group,
            add_vms: vms(&state, &request.add_vms)?,
            remove_vms: vms(&state, &request.remove_vms)?,
            add_hosts: hosts(&state, &request.add_hosts)?,
            remove_hosts: hosts(&state, &request.remove_hosts)?,
        };
        let command = Command::Group(GroupCommand::ChangeGroup(change));
        let (_, state) = self.context.change(&principal, request.meta, command).await?;
        Ok(Response::new(views::group(&state, views::found(state.group(group))?)))
    }

    async fn set(&self, request: Request<SetGroupRequest>) -> Result<Response<Group>, Status> {
        let principal = require_user(&request)?;
        let SetGroupRequest {
            meta,
            group,
            name,
            rule: says,
            strength: force,
            vms: guests,
            hosts: places,
            delay_s,
        } = request.into_inner();
        let state = self.context.read().await?;
        let answer = |outcome| if let Outcome::Group(id) = outcome { Some(id) } else { None };
        let group = match views::to_change(&state, meta.as_ref(), state.resolve_group(&group), answer)? {
            Ok(group) => group,
            Err(id) => return Ok(Response::new(views::group(&state, views::found(state.group(id))?))),
        };
        let set = SetGroup {
            group: group.id,
            name,
            rule: new_rule(group.rule, says.as_deref(), delay_s)?,
            strength: force.as_deref().map(strength).transpose()?,
            vms: guests.map(|guests| vms(&state, &guests.names)).transpose()?,
            hosts: places.map(|places| hosts(&state, &places.names)).transpose()?,
        };
        let group = set.group;
        let command = Command::Group(GroupCommand::SetGroup(set));
        let (_, state) = self.context.change(&principal, meta, command).await?;
        Ok(Response::new(views::group(&state, views::found(state.group(group))?)))
    }

    async fn delete(&self, request: Request<DeleteGroupRequest>) -> Result<Response<Group>, Status> {
        let principal = require_user(&request)?;
        let DeleteGroupRequest { meta, group } = request.into_inner();
        let before = self.context.read().await?;
        let Some(found) = views::to_delete(&before, meta.as_ref(), before.resolve_group(&group))? else {
            return Ok(Response::new(Group { name: group, ..Group::default() }));
        };
        let view = views::group(&before, found);
        self.context
            .change(&principal, meta, Command::Group(GroupCommand::DeleteGroup { group: found.id }))
            .await?;
        Ok(Response::new(view))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_in_order_have_a_delay() {
        let in_order = |delay_s| GroupRule::InOrder { delay_s };
        assert_eq!(rule("in-order", None).unwrap(), in_order(GROUP_DELAY_S_DEFAULT));
        assert!(rule("apart", Some(5)).is_err() && rule("near", None).is_err());
        let set = |present, word, delay_s| new_rule(present, word, delay_s).unwrap();
        assert_eq!(set(in_order(7), None, None), None);
        assert_eq!(set(in_order(7), None, Some(0)), Some(in_order(0)));
        assert_eq!(set(in_order(7), Some("in-order"), None), Some(in_order(7)));
        assert_eq!(set(in_order(7), Some("apart"), None), Some(GroupRule::AntiAffinity));
        assert_eq!(
            set(GroupRule::AntiAffinity, Some("in-order"), None),
            Some(in_order(GROUP_DELAY_S_DEFAULT))
        );
        assert!(new_rule(GroupRule::AntiAffinity, None, Some(5)).is_err());
    }
}
