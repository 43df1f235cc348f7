//! Pagination of list responses: a page holds up to the requested number of objects, and a token for the next page.
//!
//! A page token names the last object returned, not an offset, so concurrent creations and deletions neither repeat nor
//! hide other objects.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use poold_core::status::detailed;
use proto::v1::{
    AccessToken, Alert, AuditRecord, AuditRequest, AuditResponse, BackupPlan, Cluster, Disk, Event, Firewall,
    Group, Host, Image, JoinToken, ListAccessTokensRequest, ListAccessTokensResponse, ListAlertsRequest,
    ListAlertsResponse, ListBackupPlansRequest, ListBackupPlansResponse, ListClustersRequest,
    ListClustersResponse, ListDisksRequest, ListDisksResponse, ListEventsRequest, ListEventsResponse,
    ListFirewallsRequest, ListFirewallsResponse, ListGroupsRequest, ListGroupsResponse, ListHostsRequest,
    ListHostsResponse, ListImagesRequest, ListImagesResponse, ListJoinTokensRequest, ListJoinTokensResponse,
    ListLostFoundRequest, ListLostFoundResponse, ListMigrationsRequest, ListMigrationsResponse,
    ListNetworksRequest, ListNetworksResponse, ListSessionsRequest, ListSessionsResponse,
    ListSnapshotsRequest, ListSnapshotsResponse, ListTasksRequest, ListTasksResponse, ListTemplatesRequest,
    ListTemplatesResponse, ListUsersRequest, ListUsersResponse, ListVmSnapshotsRequest,
    ListVmSnapshotsResponse, ListVmsRequest, ListVmsResponse, ListVolumesRequest, ListVolumesResponse,
    LostFound, Migration, Network, Session, Snapshot, Task, Template, User, Vm, VmSnapshot, Volume,
};
use proto::v1::{
    Backup, BackupRepository, BackupTarget, ListBackupRepositoriesRequest, ListBackupRepositoriesResponse,
    ListBackupTargetsRequest, ListBackupTargetsResponse, ListBackupsRequest, ListBackupsResponse,
};
use proto::v1::{
    ListNotificationChannelsRequest, ListNotificationChannelsResponse, ListRegistriesRequest,
    ListRegistriesResponse, ListSilencesRequest, ListSilencesResponse, NotificationChannel, Registry,
    Silence,
};
use proto::v1::{ListSecretsRequest, ListSecretsResponse, Secret};
use proto::v1::{ListSshKeysRequest, ListSshKeysResponse, SshKey};
use proto::v1::{ListTrashRequest, ListTrashResponse, TrashedVolume};
use proto::v1::{ListUnprotectedRequest, ListUnprotectedResponse, UnprotectedObject};
use tonic::{Code, Response, Status};

/// Sort key of an object in a list: a number, then a text.
type SortKey = (u64, String);

/// A list request that supports pagination.
pub trait PageRequest {
    /// The response message, which holds one page of the list.
    type List: Paginated;
    /// Returns the page size (0 for all objects) and the page token.
    fn page(&self) -> (u32, &str);
}

/// A list response that can be paginated.
pub trait Paginated: Sized {
    /// Cuts the list down to one page: the first `size` objects that sort after the key `after`.
    fn cut(self, size: usize, after: Option<SortKey>) -> Self;
}

macro_rules! lists {
    ($($request:ty => $response:ty: $items:ident of $item:ty, $place:expr;)*) => {$(
        impl PageRequest for $request {
            type List = $response;

            fn page(&self) -> (u32, &str) {
                (self.page_size, &self.page_token)
            }
        }

        impl Paginated for $response {
            fn cut(mut self, size: usize, after: Option<SortKey>) -> Self {
                let place: fn(&$item) -> SortKey = $place;
                self.next_page_token = cut(&mut self.$items, (size, after), place);
                self
            }
        }
    )*};
}

fn id(id: u64) -> SortKey {
    (id, String::new())
}

lists! {
    ListAccessTokensRequest => ListAccessTokensResponse: tokens of AccessToken, |it| id(it.id);
    ListAlertsRequest => ListAlertsResponse: alerts of Alert, |it| (it.since_ms, format!("{} {}", it.alert, it.object));
    ListRegistriesRequest => ListRegistriesResponse: registries of Registry, |it| (0, it.host.clone());
    ListNotificationChannelsRequest => ListNotificationChannelsResponse: channels of NotificationChannel, |it| (0, it.name.clone());
    ListSilencesRequest => ListSilencesResponse: silences of Silence, |it| id(it.id);
    AuditRequest => AuditResponse: records of AuditRecord, |it| (it.revision, it.object.clone());
    ListBackupRepositoriesRequest => ListBackupRepositoriesResponse: repositories of BackupRepository,
        |it| (0, format!("{} {}", it.target, it.path));
    ListBackupsRequest => ListBackupsResponse: backups of Backup, |it| (u64::MAX - it.created_ms, it.id.clone());
    ListBackupTargetsRequest => ListBackupTargetsResponse: targets of BackupTarget, |it| id(it.id);
    ListBackupPlansRequest => ListBackupPlansResponse: plans of BackupPlan, |it| id(it.id);
    ListClustersRequest => ListClustersResponse: clusters of Cluster, |it| id(it.id);
    ListDisksRequest => ListDisksResponse: disks of Disk, |it| id(it.id);
    // Zero-pad an event's ordinal, so that it sorts correctly as a string. A revision has fewer than 10,000 events.
    ListEventsRequest => ListEventsResponse: events of Event, |it| (it.revision, format!("{:04}", it.ordinal));
    ListGroupsRequest => ListGroupsResponse: groups of Group, |it| id(it.id);
    ListHostsRequest => ListHostsResponse: hosts of Host, |it| id(it.id);
    ListImagesRequest => ListImagesResponse: images of Image, |it| id(it.id);
    ListJoinTokensRequest => ListJoinTokensResponse: tokens of JoinToken, |it| id(it.id);
    ListLostFoundRequest => ListLostFoundResponse: items of LostFound, |it| (it.id, it.host.clone());
    ListMigrationsRequest => ListMigrationsResponse: migrations of Migration, |it| id(it.id);
    ListFirewallsRequest => ListFirewallsResponse: firewalls of Firewall, |it| (0, it.name.clone());
    ListNetworksRequest => ListNetworksResponse: networks of Network, |it| id(it.id);
    ListSessionsRequest => ListSessionsResponse: sessions of Session, |it| id(it.id);
    ListSnapshotsRequest => ListSnapshotsResponse: snapshots of Snapshot, |it| id(it.id);
    ListSecretsRequest => ListSecretsResponse: secrets of Secret, |it| (0, it.name.clone());
    ListSshKeysRequest => ListSshKeysResponse: keys of SshKey, |it| (0, it.name.clone());
    ListTasksRequest => ListTasksResponse: tasks of Task, |it| id(it.id);
    ListTemplatesRequest => ListTemplatesResponse: templates of Template, |it| id(it.id);
    ListTrashRequest => ListTrashResponse: volumes of TrashedVolume, |it| id(it.id);
    ListUnprotectedRequest => ListUnprotectedResponse: objects of UnprotectedObject, |it| (0, format!("{} {}", it.content, it.name));
    ListUsersRequest => ListUsersResponse: users of User, |it| (0, it.name.clone());
    ListVmSnapshotsRequest => ListVmSnapshotsResponse: snapshots of VmSnapshot, |it| id(it.id);
    ListVmsRequest => ListVmsResponse: vms of Vm, |it| id(it.id);
    ListVolumesRequest => ListVolumesResponse: volumes of Volume, |it| id(it.id);
}

/// Truncates `items` to the requested page of results. Returns the next page's token, or an empty string if there is
/// none.
fn cut<T>(
    items: &mut Vec<T>,
    (size, after): (usize, Option<SortKey>),
    place: impl Fn(&T) -> SortKey,
) -> String {
    items.sort_by_cached_key(&place);
    if let Some(after) = after {
        items.retain(|item| place(item) > after);
    }
    if size == 0 || items.len() <= size {
        return String::new();
    }
    items.truncate(size);
    items
        .last()
        .map(place)
        .map(|(number, text)| format!("{number}.{}", URL_SAFE_NO_PAD.encode(text)))
        .unwrap_or_default()
}

fn parse_token(token: &str) -> Option<SortKey> {
    let (number, text) = token.split_once('.')?;
    Some((number.parse().ok()?, String::from_utf8(URL_SAFE_NO_PAD.decode(text).ok()?).ok()?))
}

/// Selects the objects that the requested page can hold, and one more to show that another page follows. `objects` are
/// in the order of their ids. Building messages for all objects instead would make paging through a list quadratic.
pub fn candidates<T>(
    request: &impl PageRequest,
    objects: impl Iterator<Item = T>,
    id: impl Fn(&T) -> u64,
) -> impl Iterator<Item = T> {
    let (size, token) = request.page();
    let after = parse_token(token).map(|(number, _)| number);
    let count = if size == 0 { usize::MAX } else { size as usize + 1 };
    objects.skip_while(move |object| Some(id(object)) <= after).take(count)
}

/// Returns the page of `list` that the request asks for.
///
/// # Errors
/// The page token is malformed.
pub fn answer<R: PageRequest>(request: &R, list: R::List) -> Result<Response<R::List>, Status> {
    let (size, token) = request.page();
    if size == 0 && token.is_empty() {
        return Ok(Response::new(list));
    }
    let after = parse_token(token);
    if after.is_none() && !token.is_empty() {
        let remedy = "pass the next_page_token of the last response, or an empty token for the first page";
        let message = "`page_token` is not a valid page token";
        return Err(detailed(Code::InvalidArgument, "BAD_PAGE_TOKEN", "page_token", remedy, message));
    }
    Ok(Response::new(list.cut(size as usize, after)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(ids: &[u64], page_size: u32, page_token: &str) -> (Vec<u64>, String) {
        let request = ListVmsRequest { page_size, page_token: page_token.to_owned(), ..Default::default() };
        let vms =
            candidates(&request, ids.iter(), |id| **id).map(|id| Vm { id: *id, ..Vm::default() }).collect();
        let list = ListVmsResponse { vms, ..ListVmsResponse::default() };
        let page = answer(&request, list).unwrap().into_inner();
        (page.vms.iter().map(|vm| vm.id).collect(), page.next_page_token)
    }

    #[test]
    fn pages_have_every_object_once_whatever_changes_between_them() {
        assert_eq!(page(&[3, 5, 8], 0, ""), (vec![3, 5, 8], String::new()));
        let (first, next) = page(&[3, 5, 8, 9], 2, "");
        assert_eq!(first, [3, 5]);
        // Before the second page is requested, delete the first page's last object and create a new one.
        let (second, next) = page(&[3, 8, 9, 12], 2, &next);
        assert_eq!(second, [8, 9]);
        assert_eq!(page(&[3, 8, 9, 12], 2, &next), (vec![12], String::new()));
    }

    #[test]
    fn events_of_one_revision_may_be_on_two_pages() {
        let events = |token: &str| {
            let event = |ordinal| Event { revision: 7, ordinal, ..Event::default() };
            let list = ListEventsResponse { events: (0..12).map(event).collect(), ..Default::default() };
            let request =
                ListEventsRequest { page_size: 10, page_token: token.to_owned(), ..Default::default() };
            answer(&request, list).unwrap().into_inner()
        };
        let first = events("");
        assert_eq!(first.events.last().map(|event| event.ordinal), Some(9));
        let ordinals: Vec<u32> =
            events(&first.next_page_token).events.iter().map(|event| event.ordinal).collect();
        assert_eq!(ordinals, [10, 11]);
    }

    #[test]
    fn a_token_that_no_list_has_given_is_refused() {
        let request = ListVmsRequest { page_token: "next".to_owned(), ..Default::default() };
        let refused = answer(&request, ListVmsResponse::default()).unwrap_err();
        assert_eq!(refused.code(), Code::InvalidArgument);
    }
}
