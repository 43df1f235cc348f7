import type { Fault } from "../api/errors.ts";
import { Text } from "../ui/Text.tsx";

export function FaultText({ fault }: { fault: Fault | undefined }) {
  if (!fault) return null;
  return (
    <div className="fault" role="alert">
      <b>
        <Text>{fault.message}</Text>
      </b>{" "}
      {fault.remedy && <Text>{fault.remedy}</Text>}
    </div>
  );
}
