import { callOf } from "../../api/call.ts";
import { client } from "../../api/client.ts";
import { type Template, TemplateService } from "../../api/gen/pool/v1/template_pb.ts";
import type { Vm } from "../../api/model.ts";
import { completed } from "../../api/task.ts";
import type { Action, Prompt } from "../action.ts";
import { calling } from "../action.ts";
import { whyProtected } from "../metadata/metadata.ts";

export const remove: Action<Template> = {
  name: "Delete",
  call: "TemplateService/Delete",
  role: "operator",
  isDestructive: true,
  disabledReason: whyProtected,
  confirm: template => ({
    title: `Delete template ${template.name}?`,
    effects: ["VMs that were created from the template keep their data."],
    typed: template.name,
  }),
  ...calling(template => callOf(TemplateService.method.delete, { template: template.name })),
  command: template => ["template", "delete", template.name],
};

/** Whether the template's image was downloaded and can therefore be updated. */
export const isFetched = (template: Template): boolean => Boolean(template.versions[0]?.system);

/** Updates a template. No task starts if the image is already up to date. */
export const update: Action<Template> = {
  name: "Check for update",
  call: "TemplateService/Update",
  role: "admin",
  disabledReason: () => "",
  run: async (template, meta) => {
    const request = { meta, template: template.name };
    for await (const { task, unchanged } of client(TemplateService).update(request)) {
      if (task) return { task: task.id };
      if (unchanged) return {};
    }
    throw new Error("The host ended the download without a result. Try again to resume it.");
  },
  command: template => ["template", "update", template.name],
};

const setUpdates = (name: string, when: string): Action<Template> => ({
  name,
  call: "TemplateService/Set",
  role: "admin",
  disabledReason: () => "",
  run: async (template, meta) => {
    await client(TemplateService).set({ meta, template: template.name, update: when });
    return {};
  },
  command: template => ["template", "set", template.name, "--update", when],
});

export const updateWeekly = setUpdates("Enable weekly updates", "weekly");
export const updateNever = setUpdates("Disable weekly updates", "never");

const creation = (vm: Vm, name: string) =>
  callOf(TemplateService.method.create, { vm: vm.name, template: { name } });

export const fromVm: Prompt<Vm> = {
  name: "Create template",
  call: "TemplateService/Create",
  role: "operator",
  disabledReason: vm => (vm.state === "stopped" && vm.disks.length > 0 ? "" : `Stop ${vm.name} first`),
  title: vm => `Create a template from ${vm.name}`,
  label: "Template name",
  effect: "New VMs get clones of this VM's disks. Remove secrets first, such as SSH host keys and passwords.",
  first: () => "",
  calls: (vm, name) => [creation(vm, name)],
  run: async (vm, name, meta) => {
    await completed(await creation(vm, name).send(meta));
    return { path: "/templates" };
  },
  command: (vm, name) => ["template", "create", name, "--from-vm", vm.name],
};
