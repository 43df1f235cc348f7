import { optionsOf, Select } from "../../ui/Form.tsx";

/** Selects the number of replicas of a new volume. The empty value is the pool's default. */
export function Replicas(field: { value: string; onChange: (value: string) => void }) {
  return (
    <Select label="Replicas" options={optionsOf(["1", "2", "3", "4", "5"], "Pool default")} {...field} />
  );
}
