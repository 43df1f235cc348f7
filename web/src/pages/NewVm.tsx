import { lazy, Suspense, useEffect, useRef, useState } from "react";
import { Link, useNavigate, useSearchParams } from "react-router";
import { Button } from "../actions/ActionButton.tsx";
import { imageOf } from "../actions/container/source.ts";
import { FaultText } from "../actions/FaultText.tsx";
import { useValues } from "../actions/useDraft.ts";
import {
  commandOf,
  create,
  type NewVm as Draft,
  EMPTY,
  fetchSystem,
  fieldErrorsOf,
  specOf,
} from "../actions/vm/create.ts";
import { client } from "../api/client.ts";
import { type Fault, faultOf, sentence } from "../api/errors.ts";
import { NetworkService } from "../api/gen/pool/v1/network_pb.ts";
import { type SshKey, SshKeyService } from "../api/gen/pool/v1/ssh_key_pb.ts";
import { type Template, TemplateService } from "../api/gen/pool/v1/template_pb.ts";
import { SYSTEMS } from "../api/gen/systems.ts";
import { RequestId } from "../api/request.ts";
import { useQuery } from "../api/useQuery.ts";
import { vmPath } from "../display.ts";
import { useLive, useTitle } from "../live/index.ts";
import { useUnsaved } from "../live/unsaved.ts";
import { Command } from "../ui/Command.tsx";
import { Choice, TextField } from "../ui/Form.tsx";
import { bytes, exactBytes, parseBytes } from "../ui/format.ts";
import { Loading } from "../ui/Notice.tsx";
import { Bar } from "../ui/State.tsx";
import { quoted } from "../ui/shell.ts";
import { Text } from "../ui/Text.tsx";
import { DeviceFields, defaultNics } from "./newVm/DeviceFields.tsx";
import { Install } from "./newVm/Install.tsx";
import { Options, type TextKey } from "./newVm/Options.tsx";
import { brief, FIELD_OF, Placement, usePlan } from "./newVm/Placement.tsx";
import { SshKeys } from "./newVm/SshKeys.tsx";

const NewContainer = lazy(() => import("./container/NewContainer.tsx"));

export default function NewVm() {
  const [search] = useSearchParams();
  const isContainer = search.has("container");
  const title = isContainer ? "Create container" : "Create VM";
  useTitle(title);
  const templates = useQuery(signal => client(TemplateService).list({}, { signal }), []);
  const networks = useQuery(signal => client(NetworkService).list({}, { signal }), []);
  const keys = useQuery(signal => client(SshKeyService).list({}, { signal }), []);
  // The form also works without saved keys.
  if (!templates.value || !networks.value || !(keys.value ?? keys.fault)) {
    const fault = templates.fault ?? networks.fault;
    return fault ? <FaultText fault={fault} /> : <Loading />;
  }
  const names = networks.value.networks.map(network => network.name);
  const isIso = search.has("iso");
  return (
    <>
      <div className="head">
        <div>
          <h1>{title}</h1>
        </div>
      </div>
      <nav className="tabs" aria-label="Source of the VM">
        <Link to="/vms/new" aria-current={isIso || isContainer ? undefined : "page"}>
          From a template
        </Link>
        <Link to="/vms/new?iso" aria-current={isIso ? "page" : undefined}>
          Install from an ISO
        </Link>
        <Link to="/vms/new?container" aria-current={isContainer ? "page" : undefined}>
          Container
        </Link>
      </nav>
      {isContainer ? (
        <Suspense fallback={<Loading />}>
          <NewContainer networks={networks.value.networks} template={search.get("from") ?? ""} />
        </Suspense>
      ) : isIso ? (
        <Install networks={names} />
      ) : (
        <Form
          templates={templates.value.templates.filter(each => imageOf(each)?.kind !== "application")}
          networks={names}
          keys={keys.value?.keys ?? []}
          reloadKeys={keys.again}
          wanted={search.get("from") ?? ""}
        />
      )}
    </>
  );
}

interface Properties {
  templates: readonly Template[];
  networks: readonly string[];
  wanted: string;
  keys: readonly SshKey[];
  reloadKeys: () => void;
}

function Form({ templates, networks, wanted, keys, reloadKeys }: Properties) {
  const [draft, change] = useValues<Draft>({
    ...EMPTY,
    template: wanted || templates[0]?.name || "debian-12",
    nics: defaultNics(networks),
    savedKeys: keys,
  });
  const work = useCreation();
  const template = templates.find(each => each.name === draft.template);
  const plan = usePlan(draft, now =>
    template && Object.keys(fieldErrorsOf(now)).length === 0
      ? {
          name: now.name,
          template: now.template,
          spec: specOf(now),
          diskSizeBytes: parseBytes(now.disk) ?? 0n,
        }
      : undefined,
  );
  const fieldErrors = fieldErrorsOf(draft);
  const blockers = plan?.blockers ?? [];
  useUnsaved(Boolean(draft.name) && !work.isBusy);

  const field = (key: TextKey<Draft>) => ({
    value: draft[key],
    why: fieldErrors[key] ?? blockers.find(each => FIELD_OF[each.detail?.reason ?? ""] === key)?.message,
    onChange: (value: string) => change({ [key]: value }),
  });
  const first = template?.versions[0];
  const why = !draft.name
    ? "Enter a name first"
    : (Object.values(fieldErrors)[0] ?? (draft.isStopped ? "" : (blockers.map(brief)[0] ?? "")));
  const submit = () => {
    if (why || work.isBusy) return;
    void work.begin(draft, !template);
  };
  const hasLogin = draft.password || draft.sshKeys || draft.userData || draft.savedKeys.length > 0;
  const note = why || (hasLogin ? "" : "The VM gets no password or SSH key.");
  const missing = SYSTEMS.filter(system => !templates.some(each => each.name === system.name));

  return (
    <div className="two">
      {/* Not a form element, because the dialogs of the saved keys have their own. */}
      <div className="form">
        <Choice
          label="Operating system"
          {...field("template")}
          options={[
            ...templates.map(each => ({
              value: each.name,
              label: SYSTEMS.find(system => system.name === each.name)?.title ?? <Text>{each.name}</Text>,
              note: "available",
            })),
            ...missing.map(system => ({
              value: system.name,
              label: system.title,
              note: "will be downloaded",
            })),
          ]}
        />
        <TextField label="Name" autoFocus required {...field("name")} />
        <div className="sizes">
          <TextField
            label="vCPUs"
            inputMode="numeric"
            placeholder={String(first?.spec?.vcpus ?? 2)}
            {...field("vcpus")}
          />
          <TextField
            label="Memory"
            placeholder={exactBytes(first?.spec?.memoryBytes ?? 2n ** 31n)}
            {...field("memory")}
          />
          <TextField
            label="Disk"
            placeholder={first?.diskBytes[0] ? exactBytes(first.diskBytes[0]) : "image size"}
            {...field("disk")}
          />
        </div>
        <div className="sizes">
          <TextField
            label="User"
            autoComplete="off"
            placeholder={first?.user || "image default"}
            {...field("user")}
          />
          <TextField
            label="Password"
            type="password"
            autoComplete="new-password"
            hint="To log in, you need a password or a key."
            {...field("password")}
          />
        </div>
        <SshKeys draft={draft} change={change} saved={keys} why={field("sshKeys").why} reload={reloadKeys} />
        <DeviceFields draft={draft} change={change} networks={networks} />
        <Options draft={draft} change={change} field={field} />
        <div className="submit">
          <FaultText fault={work.fault} />
          {work.isBusy && <Progress work={work} vm={draft.name} system={draft.template} />}
          <div className="acts">
            <Button
              name={work.fault ? "Try again" : "Create"}
              call="TemplateService/CreateVm"
              needs="operator"
              kind="main"
              why={why}
              isBusy={work.isBusy}
              onClick={submit}
            />
            {note && draft.name && (
              <span className="soft">
                <Text>{note}</Text>
              </span>
            )}
          </div>
        </div>
      </div>
      <div>
        <section>
          <h2>Placement</h2>
          {plan ? (
            <Placement plan={{ ...plan, host: draft.host || plan.host }} />
          ) : (
            <p className="soft">
              {template ? "…" : "A host is selected after the image has been downloaded."}
            </p>
          )}
        </section>
        <section className="preview">
          <h2>Equivalent command</h2>
          {!template && <Command line={quoted(["poolctl", "template", "import", draft.template])} />}
          <Command line={quoted(["poolctl", ...commandOf(draft)])} />
        </section>
      </div>
    </div>
  );
}

interface Creation {
  isBusy: boolean;
  fault: Fault | undefined;
  /** Download progress of the image. */
  fetched: { done: number; all: number } | undefined;
  begin: (draft: Draft, isFetched: boolean) => Promise<void>;
}

/** Downloads the image if needed, creates the VM, and opens the VM's page. */
function useCreation(): Creation {
  const [step, setStep] = useState<{ draft: Draft; task: bigint; next: "create" | "show" }>();
  const [isCalling, setCalling] = useState(false);
  const [fault, setFault] = useState<Fault>();
  const [fetched, setFetched] = useState<Creation["fetched"]>();
  const request = useRef(new RequestId());
  const stop = useRef(new AbortController());
  const navigate = useNavigate();
  const task = useLive(pool => pool.tasks.find(each => each.id === step?.task));
  const isThere = useLive(pool => (step?.next === "show" ? pool.vmByName.has(step.draft.name) : false));

  useEffect(() => {
    stop.current = new AbortController();
    return () => stop.current.abort();
  }, []);

  const call = async (what: () => Promise<void>) => {
    setCalling(true);
    setFault(undefined);
    try {
      await what();
    } catch (error) {
      if (stop.current.signal.aborted) return;
      const found = faultOf(error);
      request.current.after(found);
      setFault(found);
      setStep(undefined);
    } finally {
      setCalling(false);
      setFetched(undefined);
    }
  };
  const make = (draft: Draft) =>
    call(async () => {
      const made = await create(draft, request.current.meta);
      request.current = new RequestId();
      setStep({ draft, task: made.id, next: "show" });
    });
  const begin = async (draft: Draft, isFetched: boolean) => {
    if (!isFetched) return make(draft);
    await call(async () => {
      const tell = (part: { fetchedBytes: bigint; imageBytes: bigint }) =>
        setFetched({ done: Number(part.fetchedBytes), all: Number(part.imageBytes) });
      const made = await fetchSystem(draft.template, request.current.meta, tell, stop.current.signal);
      request.current = new RequestId();
      setStep({ draft, task: made.id, next: "create" });
    });
  };

  // biome-ignore lint/correctness/useExhaustiveDependencies: advances when a task ends or the VM appears
  useEffect(() => {
    if (!step) return;
    if (step.next === "show" && isThere) navigate(vmPath(step.draft.name));
    else if (task?.state === "failed" || task?.state === "cancelled") {
      const message = sentence(task.error || "the task was cancelled");
      setFault({ message, remedy: "", reason: "", object: "", isFinal: true, needsLogin: false });
      setStep(undefined);
    } else if (step.next === "create" && task?.state === "done") void make(step.draft);
  }, [step, task?.state, isThere]);

  return { isBusy: isCalling || step !== undefined, fault, fetched, begin };
}

function Progress({ work, vm, system }: { work: Creation; vm: string; system: string }) {
  const { fetched } = work;
  return (
    <div role="status">
      {fetched ? (
        <>
          <div className="row">
            <span>Downloading {system}</span>
            <span className="soft">
              {bytes(fetched.done)}
              {fetched.all > 0 && ` of ${bytes(fetched.all)}`}
            </span>
          </div>
          {fetched.all > 0 && <Bar permille={(1000 * fetched.done) / fetched.all} moves />}
        </>
      ) : (
        <>
          Creating <Text>{vm}</Text>. Its page opens automatically.
        </>
      )}
    </div>
  );
}
