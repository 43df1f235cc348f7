import { FaultText } from "../../actions/FaultText.tsx";
import { client } from "../../api/client.ts";
import type { HostInterface } from "../../api/gen/pool/v1/system_pb.ts";
import { HostSystemService } from "../../api/gen/pool/v1/system_pb.ts";
import { useQuery } from "../../api/useQuery.ts";
import { useClock } from "../../live/useClock.ts";
import { duration } from "../../ui/format.ts";
import { Loading } from "../../ui/Notice.tsx";
import type { Field } from "../../ui/Records.tsx";
import { Note, Records } from "../../ui/Records.tsx";
import { State } from "../../ui/State.tsx";
import { Text } from "../../ui/Text.tsx";
import { Facts } from "../parts/Facts.tsx";

const REFRESH_MS = 60_000;

const INTERFACES: readonly Field<HostInterface>[] = [
  {
    head: "Interface",
    cell: link => (
      <>
        <Text>{link.name}</Text>
        <Note text={link.master ? `${link.linkType}, port of ${link.master}` : link.linkType} />
      </>
    ),
  },
  {
    head: "Link",
    cell: ({ up, mbitPerS }) => (
      <State tone={up ? "ok" : "off"}>
        {up ? "up" : "down"}
        {mbitPerS > 0 && (mbitPerS < 1000 ? `, ${mbitPerS} Mbit/s` : `, ${mbitPerS / 1000} Gbit/s`)}
      </State>
    ),
  },
  { head: "Addresses", cell: link => link.addresses.map(address => <div key={address}>{address}</div>) },
  { head: "MAC", cell: link => link.mac },
  { head: "MTU", cell: link => link.mtu, isShort: true },
];

/** The hardware, operating system and network interfaces of a host that is up. */
export function HostSystemFacts({ host }: { host: string }) {
  const { value, fault } = useQuery(
    signal => client(HostSystemService).show({ ref: host }, { signal }),
    [host, useClock(REFRESH_MS)],
  );
  if (!value) return fault ? <FaultText fault={fault} /> : <Loading rows={4} />;
  return (
    <>
      <div style={{ marginBottom: 12 }}>
        <Facts
          facts={[
            ["CPU model", value.cpuModel && <Text key="cpu">{value.cpuModel}</Text>],
            ["OS", value.os && <Text key="os">{value.os}</Text>],
            ["Kernel", <Text key="kernel">{value.kernel}</Text>],
            ["Uptime", duration(value.uptimeS * 1000n)],
          ]}
        />
      </div>
      <Records
        label="Network interfaces"
        rows={value.interfaces}
        id={link => link.name}
        fields={INTERFACES}
        empty="No network interfaces."
      />
    </>
  );
}
