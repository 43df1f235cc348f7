import type { Rights } from "../../actions/admin/user.ts";
import { ROLES } from "../../live/session.ts";
import { Select, TextField } from "../../ui/Form.tsx";
import type { Field } from "../../ui/Records.tsx";
import { Text } from "../../ui/Text.tsx";

const ROLE_HINTS: Readonly<Record<string, string>> = {
  viewer: "Read-only access.",
  operator: "Manages VMs and volumes.",
  admin: "Also manages hosts and users.",
};

interface Properties {
  value: Rights;
  onChange: (value: Rights) => void;
  roles?: readonly string[];
}

/** The fields for a role and its selector. */
export function RightsFields({ value: { role, selector }, onChange, roles = ROLES }: Properties) {
  return (
    <div className="sizes">
      <Select
        label="Role"
        hint={ROLE_HINTS[role]}
        options={roles.map(value => ({ value, label: value }))}
        value={role}
        onChange={role => onChange({ role, selector })}
      />
      {role !== "admin" && (
        <TextField
          label="Limit to labels"
          hint="Such as team=web,env=test."
          placeholder="No limit"
          value={selector}
          onChange={selector => onChange({ role, selector })}
        />
      )}
    </div>
  );
}

/** The table columns for a role and its selector. */
export const RIGHTS: readonly Field<Rights>[] = [
  { head: "Role", cell: ({ role }) => role, isShort: true },
  { head: "Scope", cell: ({ selector }) => <Text>{selector || "whole pool"}</Text> },
];
