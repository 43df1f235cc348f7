/** Inclusive bounds, such as those of a rule in `api/gen/limits.ts`. */
interface Range {
  min: number;
  max: number;
}

export const isWhole = (text: string, { min, max }: Range): boolean =>
  /^\d+$/.test(text) && Number(text) >= min && Number(text) <= max;

export const enterWhole = ({ min, max }: Range): string => `Enter a whole number from ${min} to ${max}`;
