import { useState } from "react";
import { ActionButton, Button } from "../../actions/ActionButton.tsx";
import type { Rights } from "../../actions/admin/user.ts";
import { commandOf, create, remove, replaceKey, roleCommandOf, setRole } from "../../actions/admin/user.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { useDraft } from "../../actions/useDraft.ts";
import { client } from "../../api/client.ts";
import { PASSWORD_CHARS_MIN } from "../../api/gen/limits.ts";
import { type User, UserService } from "../../api/gen/pool/v1/pool_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useLive } from "../../live/index.ts";
import { useUser } from "../../live/session.ts";
import { Check, TextField } from "../../ui/Form.tsx";
import { moment } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import type { Field } from "../../ui/Records.tsx";
import { Note, Records } from "../../ui/Records.tsx";
import { Text } from "../../ui/Text.tsx";
import { Password } from "./Login.tsx";
import { RIGHTS, RightsFields } from "./RightsFields.tsx";

function loginOf({ oidc, hasPassword, hasTotp }: User): string {
  if (oidc) return "single sign-on";
  return hasPassword ? (hasTotp ? "password and second factor" : "password") : "certificate only";
}

const FIELDS: readonly Field<User>[] = [
  { head: "Name", cell: user => <Text>{user.name}</Text> },
  ...RIGHTS,
  {
    head: "Login",
    cell: user => (
      <>
        {loginOf(user)}
        {user.certificateEndsMs > 0n && (
          <Note text={`certificate valid until ${moment(user.certificateEndsMs)}`} />
        )}
      </>
    ),
  },
];

export function Users() {
  const me = useUser();
  const newest = useLive(pool => pool.events.find(event => event.kind === "user.changed")?.revision);
  const answer = useQuery(signal => client(UserService).list({}, { signal }), [me?.hasPassword, newest]);
  const [isOpen, setOpen] = useState(false);
  const users = answer.value?.users;
  if (!users) return answer.fault ? <FaultText fault={answer.fault} /> : <Loading rows={3} />;
  return (
    <>
      <Records
        label="Users"
        rows={users}
        id={user => user.name}
        fields={FIELDS}
        actions={user => user.name !== me?.name && <UserActions user={user} />}
        empty="No users."
      />
      <div className="acts" style={{ marginTop: 12 }}>
        <Button name="Add user" call="UserService/Create" needs="admin" onClick={() => setOpen(true)} />
      </div>
      {isOpen && <Create onClose={() => setOpen(false)} />}
    </>
  );
}

function UserActions({ user }: { user: User }) {
  return (
    <>
      {!user.oidc && (
        <>
          <Password user={user} who={user.name} />
          <DialogButton name="Change role" call="UserService/SetRole" needs="admin">
            {close => <ChangeRole user={user} onClose={close} />}
          </DialogButton>
          <ActionButton action={replaceKey} target={user} />
        </>
      )}
      <ActionButton action={remove} target={user} />
    </>
  );
}

function ChangeRole({ user, onClose }: { user: User; onClose: () => void }) {
  const [before] = useState(user);
  const [rights, setRights] = useState<Rights>(user);
  return (
    <FormDialog
      title={`Change the role of ${user.name}`}
      verb="Change role"
      isReady
      command={roleCommandOf(user, rights)}
      submit={meta => setRole(before, rights, meta)}
      onClose={onClose}
    >
      <RightsFields value={rights} onChange={setRights} />
    </FormDialog>
  );
}

function Create({ onClose }: { onClose: () => void }) {
  const [rights, setRights] = useState<Rights>({ role: "operator", selector: "" });
  const [hasKey, setKey] = useState(false);
  const { draft, field, isReady } = useDraft(
    { name: "", password: "", again: "" },
    (_, { password, again }) => ({
      ...(password &&
        [...password].length < PASSWORD_CHARS_MIN && {
          password: `At least ${PASSWORD_CHARS_MIN} characters`,
        }),
      ...(again && again !== password && { again: "The passwords do not match" }),
    }),
  );
  const user = { ...draft, ...rights, hasKey };
  const secret = {
    type: "password",
    autoComplete: "new-password",
    required: !hasKey || draft.password !== "",
  } as const;
  return (
    <FormDialog
      title="Add user"
      verb="Add"
      isReady={isReady}
      command={commandOf(user)}
      submit={meta => create(user, meta)}
      onClose={onClose}
    >
      <TextField label="Name" required autoFocus autoComplete="off" {...field("name")} />
      <RightsFields value={rights} onChange={setRights} />
      <div className="sizes">
        <TextField label="Password" {...secret} {...field("password")} />
        <TextField label="Confirm password" {...secret} {...field("again")} />
      </div>
      <Check label="Save a key file for poolctl" value={hasKey} onChange={setKey} />
      {hasKey && (
        <p>Your browser generates the key. Give the file only to the user. The password is now optional.</p>
      )}
    </FormDialog>
  );
}
