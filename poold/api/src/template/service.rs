//! The gRPC service `TemplateService`: manages VM templates and creates VMs from them.

use crate::template::catalogue::{self, FetchStream};
use crate::{rpc::pagination, views};
use pool_state::scope::HIDDEN;
use pool_state::{
    Command, PoolState,
    command::{TemplateCommand, Updates},
    rejection::require_setting,
    spec::{GuestSeed, SeedText, UserKeys},
    state::{self, AfterProvisioning, NewVm, TemplateVersion},
};
use poold_core::convert::metadata;
use poold_core::{
    auth::{Principal, require_user},
    context::NodeContext,
    convert::{container::Additions, guest, spec},
    status::detailed,
};
use poold_host::images::{self, firmware};
use poold_host::{
    supervisor::Supervisor,
    transfers::{VolumeTransfers, new_template},
};
use proto::{
    ByteCount,
    container::ContainerKind,
    v1::{
        self, CreateTemplateRequest, CreateVmFromTemplateRequest, DeleteTemplateRequest,
        FetchTemplateRequest, ImportVolumePart, ListTemplatesRequest, ListTemplatesResponse, RequestMeta,
        SetTemplateRequest, Task, Template, TemplateRef, UpdateTemplateRequest,
        template_service_server::TemplateService,
    },
};
use tonic::{Code, Request, Response, Status, Streaming};

/// API values for a template's automatic update schedule.
const WEEKLY: &str = "weekly";
const NEVER: &str = "never";

/// Implements `TemplateService`, which manages the templates from which VMs are created.
pub struct TemplateApi {
    context: NodeContext,
    copies: VolumeTransfers,
}

impl TemplateApi {
    pub fn new(context: NodeContext, supervisor: Supervisor) -> Self {
        Self { copies: VolumeTransfers { context: context.clone(), supervisor }, context }
    }

    async fn begin(
        &self,
        principal: &Principal,
        meta: Option<RequestMeta>,
        command: TemplateCommand,
    ) -> Result<Response<Task>, Status> {
        let (outcome, state) = self.context.change(principal, meta, command.into()).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }
}

fn view(state: &PoolState, template: &state::Template) -> Template {
    let names = |version| {
        state.vms_of(template, version).map(|vm| vm.name.clone()).filter(|name| name != HIDDEN).collect()
    };
    let version = |version: &TemplateVersion| v1::TemplateVersion {
        number: version.number,
        created_ms: version.created_ms,
        user: version.user.clone(),
        spec: Some(spec::message(state, &version.spec)),
        disk_bytes: version.disks.iter().filter_map(|disk| Some(state.snapshots.get(disk)?.size.0)).collect(),
        vms: names(Some(version.number)),
        hosts: state.hosts_of_version(version).into_iter().map(|host| state.host_name(host)).collect(),
        system: version.source.as_ref().map(|source| source.system.clone()).unwrap_or_default(),
        checksum: version.source.as_ref().map(|source| source.checksum.clone()).unwrap_or_default(),
    };
    Template {
        id: template.id.0,
        name: template.name.clone(),
        labels: template.metadata.labels.clone(),
        description: template.metadata.description.clone(),
        protected: template.metadata.protected,
        versions: template.versions.iter().rev().map(version).collect(),
        vms: names(None),
        revision: state.revision,
        update: if template.update_at_ms.is_some() { WEEKLY } else { NEVER }.to_owned(),
    }
}

fn updates(word: &str) -> Result<Updates, Status> {
    match word {
        WEEKLY => Ok(Updates::Weekly),
        NEVER => Ok(Updates::Never),
        _ => Err(Status::invalid_argument(format!("update `{word}` is neither `{WEEKLY}` nor `{NEVER}`"))),
    }
}

/// Builds the login and cloud-init settings of a new VM, and adds the texts that they refer to.
fn new_seed(
    state: &PoolState,
    (template, version): (&state::Template, &TemplateVersion),
    request: &CreateVmFromTemplateRequest,
    texts: &mut Vec<SeedText>,
) -> Result<GuestSeed, Status> {
    let CreateVmFromTemplateRequest {
        meta, name, user, ssh_keys, user_data, network_config, password, ..
    } = request;
    let own = [guest::user_data(user_data)?, guest::network_config(network_config)?]
        .map(|text| (!text.is_empty()).then(|| SeedText::from(text)));
    let [user_data, network_config] = own.each_ref().map(|text| text.as_ref().map(SeedText::hash));
    texts.extend(own.into_iter().flatten());
    let unique = format!("{} {name} {}", state.settings.pool_id, meta.clone().unwrap_or_default().request_id);
    let mut seed = GuestSeed {
        password_hash: guest::password_hash(password, &unique)?,
        user: if user.is_empty() { version.user.clone() } else { guest::user(user.clone())? },
        ssh_keys: guest::ssh_keys(ssh_keys)?,
        user_data,
        network_config,
        ..GuestSeed::default()
    };
    if seed.user.is_empty()
        && version.spec.container.as_ref().is_some_and(|it| it.image.kind == ContainerKind::System)
    {
        "root".clone_into(&mut seed.user);
    }
    if request.replace_ssh_keys {
        if seed.user.is_empty() {
            return Err(guest::unknown_user());
        }
        let keys = UserKeys { user: seed.user.clone(), keys: seed.ssh_keys.clone() };
        // Stamp the SSH key change with the template's ID as its revision. That ID is lower than the revision of any
        // snapshot of the new VM, and is the same on every retry.
        seed.replace_keys(&keys, template.id.0).reset = template.id.0;
    }
    Ok(seed)
}

/// Builds the Raft command that creates a VM from a template.
///
/// # Errors
/// The request contains an unknown name or an invalid value.
pub fn create_command(
    state: &PoolState,
    mut request: CreateVmFromTemplateRequest,
) -> Result<Command, Status> {
    let (template, version) = views::found(state.resolve_version(&request.template))?;
    let (object, named) = (format!("template {}", template.name), request.spec.take().unwrap_or_default());
    let (mut spec, Additions { new_mounts, mut texts }) =
        spec::with_container_changes(state, object, version.spec.clone(), named)?;
    let seed = new_seed(state, (template, version), &request, &mut texts)?;
    if spec.container.as_ref().is_some_and(|it| it.image.kind == ContainerKind::Application) {
        let is_unused = seed == GuestSeed { user: version.user.clone(), ..GuestSeed::default() };
        views::found(require_setting(is_unused, || {
            "an application has no login and no cloud-init; use --env, --file and `poolctl container exec`"
                .into()
        }))?;
    } else {
        spec.seed = Some(Box::new(seed));
    }
    let CreateVmFromTemplateRequest { name, disk_size_bytes, no_start, new_disk_bytes, host, .. } = request;
    if no_start && !host.is_empty() {
        let (cause, remedy) = ("a VM that is not started has no host", "name the host when you start the VM");
        return Err(detailed(
            Code::InvalidArgument,
            "HOST_WITHOUT_START",
            &format!("vm {name}"),
            remedy,
            cause,
        ));
    }
    let vm = Box::new(NewVm {
        name,
        spec,
        disk_size: (disk_size_bytes > 0).then_some(ByteCount(disk_size_bytes)),
        then: if no_start { AfterProvisioning::Stay } else { AfterProvisioning::Start },
        new_mounts,
        empty_disks: new_disk_bytes.into_iter().map(ByteCount).collect(),
        host: if host.is_empty() { None } else { Some(views::found(state.resolve_host(&host))?.id) },
    });
    let (template, version) = (template.id, version.number);
    Ok(TemplateCommand::CreateFromTemplate { template, version, vm, texts }.into())
}

#[tonic::async_trait]
impl TemplateService for TemplateApi {
    type FetchStream = FetchStream;
    type UpdateStream = FetchStream;

    async fn fetch(&self, request: Request<FetchTemplateRequest>) -> Result<Response<FetchStream>, Status> {
        let principal = require_user(&request)?;
        let copies = self.copies.clone();
        Ok(Response::new(catalogue::template(copies, principal, request.into_inner()).await?))
    }

    async fn update(&self, request: Request<UpdateTemplateRequest>) -> Result<Response<FetchStream>, Status> {
        let principal = require_user(&request)?;
        let copies = self.copies.clone();
        Ok(Response::new(catalogue::newer(copies, principal, request.into_inner()).await?))
    }

    async fn set(&self, request: Request<SetTemplateRequest>) -> Result<Response<Template>, Status> {
        let principal = require_user(&request)?;
        let SetTemplateRequest { meta, template, update } = request.into_inner();
        let before = self.context.read().await?;
        let template = views::found(before.resolve_template(&template))?;
        if update.is_empty() {
            return Ok(Response::new(view(&before, template)));
        }
        let (id, updates) = (template.id, updates(&update)?);
        let command = TemplateCommand::SetTemplate { template: id, updates };
        let (_, state) = self.context.change(&principal, meta, command.into()).await?;
        Ok(Response::new(view(&state, views::found(state.template(id))?)))
    }

    async fn import(&self, request: Request<Streaming<ImportVolumePart>>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let made = self.copies.import_template(&principal, request.into_inner()).await?;
        Ok(Response::new(Task { notes: made.notes, ..views::task_begun(&made.state, made.outcome)? }))
    }

    async fn create(&self, request: Request<CreateTemplateRequest>) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let CreateTemplateRequest { meta, vm, template } = request.into_inner();
        let before = self.context.read().await?;
        let vm = match views::to_work_on(&before, meta.as_ref(), before.resolve_vm(&vm))? {
            Ok(vm) => vm,
            Err(task) => return Ok(Response::new(task)),
        };
        // Base the template on the VM's spec, without the disks, which are copied separately, and the cloud-init seed,
        // which holds the VM's identity.
        let mut present = pool_state::spec::VmSpec { disks: Vec::new(), seed: None, ..vm.spec.clone() };
        present.commit_container();
        let user = vm.spec.seed.as_ref().map(|seed| seed.user.clone()).unwrap_or_default();
        let mut template = new_template(&before, present, template.unwrap_or_default())?;
        if template.user.is_empty() {
            template.user = user;
        }
        // Validate the template before the costly boot check of the disk.
        views::found(before.check_new_template(&template))?;
        if !poold_core::dry_run::is_running() {
            self.copies.check_vm_boots(&principal, vm, &template).await?;
        }
        let command = TemplateCommand::TemplateFromVm { vm: vm.id, template: Box::new(template) };
        self.begin(&principal, meta, command).await
    }

    async fn list(
        &self,
        request: Request<ListTemplatesRequest>,
    ) -> Result<Response<ListTemplatesResponse>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let selector = metadata::selector(&request.get_ref().selector)?;
        let templates = state
            .templates
            .values()
            .filter(|it| it.name != HIDDEN && selector.matches(&it.metadata.labels))
            .map(|template| view(&state, template))
            .collect();
        pagination::answer(
            request.get_ref(),
            ListTemplatesResponse { revision: state.revision, templates, ..Default::default() },
        )
    }

    async fn show(&self, request: Request<TemplateRef>) -> Result<Response<Template>, Status> {
        require_user(&request)?;
        let state = self.context.fresh().await;
        let text = &request.get_ref().r#ref;
        if !text.contains('@') {
            return Ok(Response::new(view(&state, views::found(state.resolve_template(text))?)));
        }
        // For a reference of the form `NAME@VERSION`, show only that version of the template. `delete` accepts the same
        // syntax.
        let (template, version) = views::found(state.resolve_version(text))?;
        let mut shown = view(&state, template);
        shown.versions.retain(|other| other.number == version.number);
        shown.vms = shown.versions.iter().flat_map(|version| version.vms.clone()).collect();
        Ok(Response::new(shown))
    }

    async fn delete(&self, request: Request<DeleteTemplateRequest>) -> Result<Response<Template>, Status> {
        let principal = require_user(&request)?;
        let DeleteTemplateRequest { meta, template: text } = request.into_inner();
        let before = self.context.read().await?;
        let found = before.resolve_version(&text);
        let Some((template, version)) = views::to_delete(&before, meta.as_ref(), found)? else {
            return Ok(Response::new(Template { name: text, ..Template::default() }));
        };
        let version = text.contains('@').then_some(version.number);
        // Build the response before deleting, since it describes the deleted template versions.
        let mut gone = view(&before, template);
        gone.versions.retain(|other| version.is_none_or(|version| other.number == version));
        let command = TemplateCommand::DeleteTemplate { template: template.id, version };
        self.context.change(&principal, meta, command.into()).await?;
        Ok(Response::new(gone))
    }

    async fn create_vm(
        &self,
        request: Request<CreateVmFromTemplateRequest>,
    ) -> Result<Response<Task>, Status> {
        let principal = require_user(&request)?;
        let mut request = request.into_inner();
        let meta = request.meta.clone();
        let before = self.context.read().await?;
        // Answer a retried request from its recorded outcome, because the template may have been deleted or updated
        // after the first attempt.
        if let Some(outcome) = views::answered(&before, meta.as_ref()) {
            return Ok(Response::new(views::task_begun(&before, outcome)?));
        }
        let metadata = metadata::requested(request.metadata.take());
        let command = create_command(&before, request)?;
        if let Command::Template(TemplateCommand::CreateFromTemplate { vm, .. }) = &command {
            images::guest::ensure(&self.context, &vm.spec).await?;
            firmware::ensure(&self.context, &principal, &vm.spec).await?;
        }
        let (outcome, state) = self.context.change(&principal, meta, command.with_metadata(metadata)).await?;
        Ok(Response::new(views::task_begun(&state, outcome)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use poold_core::status::reason;
    use proto::TemplateId;

    type Change = fn(&mut CreateVmFromTemplateRequest);

    #[test]
    fn what_the_guest_would_ignore_is_refused_for_every_client() {
        let version = TemplateVersion {
            number: 1,
            created_ms: 0,
            user: "debian".to_owned(),
            spec: pool_state::spec::VmSpec::default(),
            disks: Vec::new(),
            copies: Vec::new(),
            copy_not_before_ms: 0,
            source: None,
        };
        let golden = state::Template {
            id: TemplateId(7),
            name: "golden".to_owned(),
            versions: vec![version],
            update_at_ms: None,
            expires_ms: None,
            metadata: state::Metadata::default(),
        };
        let mut state = PoolState::default();
        state.templates.insert(golden.id, golden);
        let request = || CreateVmFromTemplateRequest {
            name: "web".to_owned(),
            template: "golden".to_owned(),
            ..Default::default()
        };
        assert!(create_command(&state, request()).is_ok());
        let changes: [(&str, Change); 5] = [
            ("BAD_GUEST_USER", |request| request.user = "Ann".to_owned()),
            ("BAD_SSH_KEY", |request| request.ssh_keys = vec!["ann".to_owned()]),
            ("BAD_USER_DATA", |request| request.user_data = b"packages: []".to_vec()),
            ("BAD_NETWORK_CONFIG", |request| request.network_config = b"eth0".to_vec()),
            ("BAD_HOST_NAME", |request| {
                let hostname = Some("web_1".to_owned());
                request.spec = Some(v1::VmSpec { hostname, ..v1::VmSpec::default() });
            }),
        ];
        for (code, change) in changes {
            let mut request = request();
            change(&mut request);
            assert_eq!(reason(&create_command(&state, request).unwrap_err()), code);
        }
    }
}
