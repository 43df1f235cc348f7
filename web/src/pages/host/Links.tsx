import type { HostLink } from "../../api/gen/pool/v1/pool_pb.ts";
import type { Host } from "../../api/model.ts";
import type { Field } from "../../ui/Records.tsx";
import { Note, Records } from "../../ui/Records.tsx";
import { State } from "../../ui/State.tsx";

function Probes({ link }: { link: HostLink | undefined }) {
  if (!link) return null;
  const failed = [...new Set([...link.tcpUnreachable, ...link.udpUnreachable])];
  return (
    <>
      {link.address}
      <Note text={link.reachable.length > 0 ? `Reaches ${link.reachable.join(", ")}` : ""} />
      {failed.length > 0 && (
        <div>
          <State tone="bad">{`Cannot reach ${failed.join(", ")}`}</State>
        </div>
      )}
    </>
  );
}

/** Shows which hosts reach each other on which link, if the pool has several. */
export function Links({ hosts }: { hosts: readonly Host[] }) {
  const names = [...new Set(hosts.flatMap(host => host.links.map(link => link.name)))];
  if (names.length < 2) return null;
  const fields: Field<Host>[] = [
    { head: "Host", cell: host => host.name },
    ...names.map(name => ({
      head: `Link ${name}`,
      cell: (host: Host) => <Probes link={host.links.find(link => link.name === name)} />,
    })),
  ];
  return (
    <section>
      <h2>Links</h2>
      <Records label="Links" rows={hosts} id={host => host.id} fields={fields} empty="No hosts." />
    </section>
  );
}
