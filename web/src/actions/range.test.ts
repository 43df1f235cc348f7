import { create } from "@bufbuild/protobuf";
import { expect, test } from "vitest";
import { POOL_RULES, VM_RULES, VOLUME_RULES } from "../api/gen/limits.ts";
import { VmSchema } from "../api/gen/pool/v1/pool_pb.ts";
import type { Vm } from "../api/model.ts";
import * as Pool from "./admin/poolSettings.ts";
import * as Settings from "./vm/settings.ts";
import * as Volume from "./volume/volumeSettings.ts";

const ofVm = (changes: Partial<Settings.Draft>) =>
  Settings.fieldErrorsOf({ ...Settings.draftOf(create(VmSchema) as Vm), ...changes });

test.each([
  ["vcpus", ofVm, VM_RULES.vcpus],
  ["priority", ofVm, VM_RULES.ha_priority],
  ["stopTimeout", ofVm, VM_RULES.stop_timeout_s],
  ["replicas", Volume.fieldErrorsOf, VOLUME_RULES.replicas_wanted],
  ["operations", Volume.fieldErrorsOf, VOLUME_RULES.iops_max],
  ["replicas", Pool.fieldErrorsOf, POOL_RULES.replicas_default],
  ["overcommit", Pool.fieldErrorsOf, POOL_RULES.cpu_overcommit],
  ["balanceThreshold", Pool.fieldErrorsOf, POOL_RULES.balance_threshold_percent],
])(
  "the field %s accepts the pool's range, and its error names the maximum",
  (field, errorsOf, { min, max }) => {
    const errorAt = (value: number) =>
      new Map(Object.entries(errorsOf({ [field]: String(value) }))).get(field);
    expect([min, max, max + 1].map(errorAt)).toEqual([
      undefined,
      undefined,
      expect.stringContaining(String(max)),
    ]);
  },
);
