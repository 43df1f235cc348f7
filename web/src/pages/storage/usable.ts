/** Returns the amount of data that fits into the hosts' space if each replica needs a different host. */
export function usableBytes(hostBytes: readonly number[], replicas: number): number {
  const total = hostBytes.reduce((sum, each) => sum + each, 0);
  const [largest = 0, ...others] = hostBytes.toSorted((one, other) => other - one);
  // A host with more than its share holds one replica of everything, and the others limit the result.
  return largest > total / replicas ? usableBytes(others, replicas - 1) : total / replicas;
}
