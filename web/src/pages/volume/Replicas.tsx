import { VOLUME_RULES } from "../../api/gen/limits.ts";
import { optionsOf, Select } from "../../ui/Form.tsx";

const COUNTS = Array.from({ length: VOLUME_RULES.replicas_wanted.max }, (_, at) => String(at + 1));

/** Selects the number of replicas of a new volume. The empty value is the pool's default. */
export function Replicas(field: { value: string; onChange: (value: string) => void }) {
  return <Select label="Replicas" options={optionsOf(COUNTS, "Pool default")} {...field} />;
}
