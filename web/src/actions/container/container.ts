import { Code, ConnectError } from "@connectrpc/connect";
import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { CONTAINER_KEEP_MS } from "../../api/gen/limits.ts";
import { ContainerService } from "../../api/gen/pool/v1/container_pb.ts";
import type { ContainerSpec } from "../../api/gen/pool/v1/container_spec_pb.ts";
import { VmService } from "../../api/gen/pool/v1/pool_pb.ts";
import { TemplateService } from "../../api/gen/pool/v1/template_pb.ts";
import type { Vm } from "../../api/model.ts";
import { after, completed } from "../../api/task.ts";
import { duration, parseBytes, words } from "../../ui/format.ts";
import { option } from "../../ui/shell.ts";
import { type Action, type ActionResult, type Meta, step } from "../action.ts";
import { metadataOf } from "../metadata/metadata.ts";
import { forwardOfPublished } from "../network/forward.ts";
import { basicFlagsOf, type NewVm, specOf as vmSpecOf } from "../vm/create.ts";
import { type Draft, draftOf, flagsOf, rebased, specOf } from "./settings.ts";
import { imageOf, obtain, pullFlagsOf, type Source, type Transfer, wordOf } from "./source.ts";

export interface NewContainer {
  /** `ports` lists the published ports, such as `8080:80 53/udp`. */
  vm: NewVm & { machine: string; ports: string };
  source: Source;
  draft: Draft;
}

/** Gets the image, creates and starts the container, and opens its log. */
export async function run(
  { vm, source, draft }: NewContainer,
  meta: Meta,
  transfer: Transfer,
): Promise<ActionResult> {
  const template = await obtain(source, step(meta, "image"), transfer);
  transfer.tell("starting", 0, 0);
  const forwards = words(vm.ports).map(forwardOfPublished);
  const nics = vm.nics.map((nic, at) =>
    at === 0 && forwards.length > 0 ? { ...nic, options: { forwards } } : nic,
  );
  const task = await client(TemplateService).createVm({
    meta,
    name: vm.name,
    template,
    spec: { ...vmSpecOf(vm), nics, ...(vm.machine && { machine: vm.machine }), container: specOf(draft) },
    diskSizeBytes: parseBytes(vm.disk),
    metadata: metadataOf(vm),
  });
  await completed(task).catch(after(`container ${vm.name} did not start`));
  // A whole system writes to its console.
  const { spec } = await client(VmService).show({ ref: vm.name });
  const tab = spec?.container?.image?.kind === "system" ? "console" : "logs";
  return { path: `/vms/${encodeURIComponent(vm.name)}/${tab}` };
}

export const runCommandOf = ({ vm, source, draft }: NewContainer): string[] => [
  ...["container", "run", vm.name || "NAME", wordOf(source) || "IMAGE", ...pullFlagsOf(source)],
  ...basicFlagsOf(vm),
  ...words(vm.ports).flatMap(port => ["-p", port]),
  ...option("--machine", vm.machine),
  ...flagsOf(draft),
];

export interface Update {
  vm: string;
  before: ContainerSpec;
  source: Source;
  draft: Draft;
}

export async function update(
  { vm, before, source, draft }: Update,
  meta: Meta,
  transfer: Transfer,
): Promise<ActionResult> {
  const ref = await obtain(source, step(meta, "image"), transfer);
  const image = ref ? imageOf(await client(TemplateService).show({ ref })) : undefined;
  // The same image keeps the root disk, and a repeated update keeps the version to return to.
  const isSame =
    !ref ||
    (image?.digest && image.digest === before.image?.digest && image.reference === before.image.reference);
  if (isSame && flagsOf(draft, draftOf(before)).length === 0)
    throw new ConnectError(`container ${vm} already has this image`, Code.AlreadyExists);
  transfer.tell("updating", 0, 0);
  // The call replaces all settings, and another user may have changed some since the form was opened.
  const current = (await client(VmService).show({ ref: vm })).spec?.container ?? before;
  const container = specOf(rebased(draft, before, current), current);
  const request = { meta, vm, template: isSame ? "" : ref, container };
  await completed(await client(ContainerService).update(request));
  return {};
}

export const updateCommandOf = ({ vm, before, source, draft }: Update): string[] => [
  ...["container", "update", vm, ...option("--image", wordOf(source)), ...pullFlagsOf(source)],
  ...flagsOf(draft, draftOf(before)),
];

/** The exit codes of a command that can't be started, as in Docker. */
const START_FAILURES = [125, 126, 127];

/** Returns whether a container is off although nobody stopped it. */
const hasFailed = ({ host, state, container }: Vm): boolean =>
  !host && (state === "failed" || (!!container?.problem && START_FAILURES.includes(container.exitCode ?? 0)));

const undoCall = (vm: Vm) => callOf(ContainerService.method.update, { vm: vm.name, undo: true });

export const undo: Action<Vm> = {
  name: "Undo update",
  call: "ContainerService/Update",
  role: "operator",
  disabledReason: vm =>
    vm.undoUntilMs ? "" : `There is no update of the last ${duration(CONTAINER_KEEP_MS)} to undo`,
  confirm: vm => ({
    title: `Undo the last update of ${vm.name}?`,
    effects: [
      "The container returns to its previous root disk and settings, and restarts if it is running or has failed.",
      "Volumes keep their current data.",
    ],
  }),
  calls: vm => [undoCall(vm)],
  run: async (vm, meta) => {
    const task = await undoCall(vm).send(meta);
    if (!hasFailed(vm)) return { task: task.id };
    await completed(task);
    const started = client(VmService).start({ meta: step(meta, "start"), vm: vm.name });
    return { task: (await started.catch(after(`the update of ${vm.name} is undone`))).id };
  },
  command: vm => ["container", "update", vm.name, "--undo"],
};
