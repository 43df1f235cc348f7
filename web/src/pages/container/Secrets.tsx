import { ActionButton } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { commandOf, remove, store } from "../../actions/container/secret.ts";
import { DialogButton } from "../../actions/DialogButton.tsx";
import { FaultText } from "../../actions/FaultText.tsx";
import { FormDialog } from "../../actions/FormDialog.tsx";
import { useValues } from "../../actions/useDraft.ts";
import { client } from "../../api/client.ts";
import { SEED_TEXT_BYTES_MAX } from "../../api/gen/limits.ts";
import { SecretService } from "../../api/gen/pool/v1/container_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { FileField, TextField } from "../../ui/Form.tsx";
import { bytes, list, moment } from "../../ui/format.ts";
import { Records } from "../../ui/Records.tsx";
import { Text } from "../../ui/Text.tsx";

export function useSecrets() {
  const { value, ...rest } = useQuery(signal => client(SecretService).list({}, { signal }), []);
  return { secrets: value?.secrets ?? [], ...rest };
}

export function Secrets() {
  const { secrets, fault, again } = useSecrets();
  return (
    <section>
      <h2>Secrets</h2>
      <FaultText fault={fault} />
      <Records
        label="Secrets"
        rows={secrets}
        id={secret => secret.name}
        fields={[
          { head: "Name", cell: secret => <Text>{secret.name}</Text> },
          { head: "Changed", cell: secret => moment(secret.changedMs), isShort: true },
          { head: "Containers", cell: secret => <Text>{list(secret.vms) || "none"}</Text> },
        ]}
        actions={secret => (
          <>
            <StoreSecret existing={secret.name} onStored={again} />
            <ActionButton action={andThen(remove, again)} target={secret} />
          </>
        )}
        empty="No secrets. A secret gives containers a password or key as a file in /run/secrets."
      />
      <div className="tools" style={{ marginTop: 12 }}>
        <StoreSecret onStored={again} />
      </div>
    </section>
  );
}

interface Properties {
  /** The secret to replace. */
  existing?: string;
  onStored: (name: string) => void;
}

export function StoreSecret(properties: Properties) {
  return (
    <DialogButton
      name={properties.existing ? "Replace" : "Create secret"}
      call="SecretService/Create"
      needs="operator"
    >
      {close => <SecretDialog {...properties} onClose={close} />}
    </DialogButton>
  );
}

function SecretDialog({ existing = "", onStored, onClose }: Properties & { onClose: () => void }) {
  const [{ name, text, file }, change] = useValues<{ name: string; text: string; file?: File }>({
    name: existing,
    text: "",
  });
  const secret = { name, content: file ?? new Blob([text]), replace: Boolean(existing) };
  const why =
    secret.content.size > SEED_TEXT_BYTES_MAX
      ? `A secret may have at most ${bytes(SEED_TEXT_BYTES_MAX)}`
      : "";
  return (
    <FormDialog
      title={existing ? `Replace secret ${existing}` : "Create secret"}
      verb="Save"
      isReady={Boolean(name && secret.content.size && !why)}
      command={commandOf(secret)}
      submit={meta => store(secret, meta)}
      onDone={() => {
        onStored(name);
        onClose();
      }}
      onClose={onClose}
    >
      <p>Containers get the secret in /run/secrets when they boot. The console never shows it again.</p>
      {!existing && (
        <TextField label="Secret name" value={name} onChange={name => change({ name: name.trim() })} />
      )}
      {!file && <TextField label="Content" lines value={text} onChange={text => change({ text })} />}
      <FileField label="Or a file" why={why} onChange={file => change({ file })} />
    </FormDialog>
  );
}
