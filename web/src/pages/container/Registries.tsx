import { useState } from "react";
import { ActionButton } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { add, commandOf, EMPTY, remove, share, shareCommandOf } from "../../actions/container/registry.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { useValues } from "../../actions/useDraft.ts";
import { client } from "../../api/client.ts";
import { type Registry, RegistryService } from "../../api/gen/pool/v1/container_image_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { Check, TextField } from "../../ui/Form.tsx";
import { Records } from "../../ui/Records.tsx";
import { Lines, Text } from "../../ui/Text.tsx";

const SHARING = {
  label: "Shared with limited roles",
  lines: true,
  hint: "One role's selector per line, such as team=shop, or “all”. Other limited roles pull without the login.",
};

interface DialogProperties {
  onChange: () => void;
  onClose: () => void;
}

export function Registries() {
  const { value, fault, again } = useQuery(signal => client(RegistryService).list({}, { signal }), []);
  return (
    <section>
      <h2>Registries</h2>
      <FaultText fault={fault} />
      <Records
        label="Registries"
        rows={value?.registries ?? []}
        id={each => each.host}
        fields={[
          { head: "Host", cell: each => <Text>{each.host}</Text> },
          { head: "User", cell: each => <Text>{each.user || "none"}</Text> },
          {
            head: "Connection",
            cell: each => (each.plainHttp ? "HTTP" : each.hasCa ? "HTTPS, own CA" : "HTTPS"),
          },
          { head: "Shared with", cell: each => <Lines lines={each.sharedWith} empty="none" /> },
        ]}
        actions={each => (
          <>
            <DialogButton name="Share" call="RegistryService/Share" needs="admin">
              {close => <ShareDialog registry={each} onChange={again} onClose={close} />}
            </DialogButton>
            <ActionButton action={andThen(remove, again)} target={each} />
          </>
        )}
        empty="No registries. Add one that needs a login, a private CA or plain HTTP."
      />
      <div className="tools" style={{ marginTop: 12 }}>
        <DialogButton name="Add registry" call="RegistryService/Add" needs="admin">
          {close => <AddDialog onChange={again} onClose={close} />}
        </DialogButton>
      </div>
    </section>
  );
}

function AddDialog({ onChange, onClose }: DialogProperties) {
  const [draft, change] = useValues(EMPTY);
  const field = (key: Exclude<keyof typeof EMPTY, "plainHttp">) => ({
    value: draft[key],
    onChange: (value: string) => change({ [key]: key === "host" ? value.trim() : value }),
  });
  return (
    <FormDialog
      title="Add registry"
      verb="Add"
      isReady={Boolean(draft.host)}
      command={commandOf(draft)}
      submit={meta => add(draft, meta).finally(onChange)}
      onClose={onClose}
    >
      <TextField
        label="Host"
        placeholder="registry.example.org:5000"
        hint="Adding a host again replaces its settings, but keeps its sharing if you enter none."
        {...field("host")}
      />
      <div className="sizes">
        <TextField label="User" autoComplete="off" {...field("user")} />
        <TextField
          label="Password or token"
          type="password"
          autoComplete="new-password"
          {...field("password")}
        />
      </div>
      <TextField {...SHARING} {...field("sharedWith")} />
      <Check
        label="Connect without TLS"
        value={draft.plainHttp}
        onChange={plainHttp => change({ plainHttp, caPem: "" })}
      />
      {!draft.plainHttp && (
        <TextField label="CA certificate" lines hint="Optional, in PEM format." {...field("caPem")} />
      )}
    </FormDialog>
  );
}

function ShareDialog({
  registry: { host, sharedWith },
  onChange,
  onClose,
}: DialogProperties & { registry: Registry }) {
  const before = sharedWith.filter(each => each !== "none").join("\n");
  const [text, setText] = useState(before);
  return (
    <FormDialog
      title={`Share the login for ${host}`}
      verb="Save"
      isReady={text !== before}
      command={shareCommandOf(host, text)}
      submit={meta => share(host, text, meta).finally(onChange)}
      onClose={onClose}
    >
      <TextField {...SHARING} placeholder="none" value={text} onChange={setText} />
    </FormDialog>
  );
}
