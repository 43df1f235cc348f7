import type { MessageInitShape } from "@bufbuild/protobuf";
import { useEffect, useState } from "react";
import type { NewVm } from "../../actions/vm/create.ts";
import { client } from "../../api/client.ts";
import { sentence } from "../../api/errors.ts";
import {
  type CreateVmPlan,
  type PlanBlocker,
  type PlanCreateVmRequestSchema,
  VmService,
} from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { reasonsOf } from "../../display.ts";
import { Glyph } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";

/** Debounce delay before the placement plan is requested. */
const DEBOUNCE_MS = 300;

/** Maps reason codes to the form field that they concern. */
export const FIELD_OF: Record<string, keyof NewVm> = {
  VM_EXISTS: "name",
  NAME_TAKEN: "name",
  BAD_NAME: "name",
  TEMPLATE_NOT_FOUND: "template",
  BAD_SSH_KEY: "sshKeys",
};

/** Shortens NO_HOST_FITS, whose message repeats the per-host reasons that the page already lists. */
export const brief = ({ message, detail }: PlanBlocker): string =>
  detail?.reason === "NO_HOST_FITS" ? "No host can run this VM." : message;

export function Placement({ plan }: { plan: CreateVmPlan }) {
  return (
    <>
      {plan.blockers
        .filter(each => !FIELD_OF[each.detail?.reason ?? ""])
        .map(each => (
          <p key={each.message}>
            <Glyph tone="warn" /> <Text>{sentence(brief(each))}</Text>{" "}
            <Text>{sentence(each.detail?.remedy ?? "")}</Text>
          </p>
        ))}
      <ul className="list">
        {plan.hosts.map(host => (
          <li key={host.host}>
            <Glyph tone={host.fits ? "ok" : "off"} />{" "}
            {host.host === plan.host ? <b>{host.host}</b> : host.host}{" "}
            <span className="soft">
              <Text>{reasonsOf(host)}</Text>
            </span>
          </li>
        ))}
      </ul>
    </>
  );
}

/** Requests the placement plan for a form's values, debounced. `requestOf` returns nothing for invalid values. */
export function usePlan<Draft>(
  draft: Draft,
  requestOf: (draft: Draft) => MessageInitShape<typeof PlanCreateVmRequestSchema> | undefined,
): CreateVmPlan | undefined {
  const [quiet, setQuiet] = useState(draft);
  useEffect(() => {
    const timer = setTimeout(() => setQuiet(draft), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [draft]);
  const request = requestOf(quiet);
  return useQuery<CreateVmPlan | undefined>(
    async signal => request && client(VmService).planCreate(request, { signal }),
    [request],
  ).value;
}
