import { ActionButton } from "../../actions/ActionButton.tsx";
import { andThen } from "../../actions/action.ts";
import { PromptButton } from "../../actions/PromptButton.tsx";
import type { Values } from "../../actions/useDraft.ts";
import { keysOf, type NewVm } from "../../actions/vm/create.ts";
import { remove, save } from "../../actions/vm/sshKey.ts";
import type { SshKey } from "../../api/gen/pool/v1/ssh_key_pb.ts";
import { Check, TextField } from "../../ui/Form.tsx";
import { Text } from "../../ui/Text.tsx";

interface Properties extends Values<Pick<NewVm, "sshKeys" | "savedKeys">> {
  saved: readonly SshKey[];
  /** Validation error of the pasted keys. */
  why: string | undefined;
  reload: () => void;
}

/** Selects, saves and deletes the user's SSH keys, and takes further keys as text. */
export function SshKeys({ draft, change, saved, why, reload }: Properties) {
  const [first, ...others] = keysOf(draft.sshKeys);
  const choose = (key: NewVm["savedKeys"][number], isChosen: boolean) =>
    change({
      savedKeys: [...draft.savedKeys.filter(each => each.name !== key.name), ...(isChosen ? [key] : [])],
    });
  const saving: typeof save = {
    ...save,
    name: others.length > 0 ? "Save first key" : save.name,
    run: async (key, name, meta) => {
      await save.run(key, name, meta);
      choose({ name, key }, true);
      change({ sshKeys: others.join("\n") });
      reload();
      return {};
    },
  };
  const removing = (key: SshKey) =>
    andThen(remove, () => {
      choose(key, false);
      reload();
    });
  return (
    <>
      {saved.length > 0 && (
        <fieldset>
          <legend>Saved keys</legend>
          {saved.map(key => (
            <div key={key.name} className="row" style={{ alignItems: "center" }}>
              <Check
                label={
                  <>
                    <Text>{key.name}</Text> <span className="small soft wrap">{key.fingerprint}</span>
                  </>
                }
                value={draft.savedKeys.some(each => each.name === key.name)}
                onChange={isChosen => choose(key, isChosen)}
              />
              <div style={{ flex: "none" }}>
                <ActionButton action={removing(key)} target={key} />
              </div>
            </div>
          ))}
        </fieldset>
      )}
      <TextField
        label={saved.length > 0 ? "Other SSH keys" : "SSH keys"}
        lines
        placeholder="ssh-ed25519 AAAA… ann@laptop"
        hint="Public keys, one per line, such as the content of ~/.ssh/id_ed25519.pub."
        why={why}
        value={draft.sshKeys}
        onChange={sshKeys => change({ sshKeys })}
      />
      {first && !why && (
        <div>
          <PromptButton prompt={saving} target={first} />
        </div>
      )}
    </>
  );
}
