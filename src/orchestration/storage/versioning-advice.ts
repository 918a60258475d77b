/** The note of `strata doctor` on a bucket that grows without end, because it keeps all that Strata deletes. */
import { oldVersionsIn } from '../../object-store/open-object-store.ts';

/** Other findings report a bucket that does not respond. */
const TIMEOUT_MS = 3_000;

export async function versioningAdvice(locations: readonly (string | undefined)[]): Promise<string[]> {
  const advise = async (location: string): Promise<string[]> => {
    const found = await oldVersionsIn(location, AbortSignal.timeout(TIMEOUT_MS)).catch(() => undefined);
    if (found !== 'stay' && found !== 'unknown') return [];
    const [problem, verb] =
      found === 'stay'
        ? ['and keeps every deleted object, so it grows without end', 'add']
        : ['and Strata may not read its lifecycle rules', 'check that it has'];
    const rule = 'a lifecycle rule that expires noncurrent versions and delete markers';
    const page = 'see "Versioning" in docs/operations/object-stores.md';
    return [`the bucket of ${location.split('?')[0]} has versioning, ${problem}: ${verb} ${rule}; ${page}`];
  };
  return (await Promise.all(locations.flatMap((location) => (location === undefined ? [] : advise(location))))).flat();
}
