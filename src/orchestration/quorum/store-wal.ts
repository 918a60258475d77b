/** Gets recent WAL into the object store at once, so that metadata which depends on it does not arrive first. */
import { SafekeeperClient } from '../../api/safekeeper.ts';
import { addressesOf, type SafekeeperDirectory } from '../../api/safekeeper-set.ts';
import { toStrataError } from '../../base/errors.ts';
import type { Token } from '../../base/trust/credentials.ts';

/**
 * Resolves to true when the object store has all WAL that the safekeepers had acknowledged at the time of the call. A
 * majority must confirm that. Resolves to false if it does not within `timeoutMs`, or if `signal` aborts.
 */
export async function storeWal(
  safekeepers: SafekeeperDirectory,
  token: Token,
  timeoutMs: number,
  signal?: AbortSignal,
): Promise<boolean> {
  if (signal?.aborted === true) return false;
  const clients = addressesOf(safekeepers.current).map((address) => new SafekeeperClient({ address, token }));
  const close = (): void => clients.forEach((client) => client.close());
  const timer = setTimeout(close, timeoutMs);
  signal?.addEventListener('abort', close);
  let missingCount = Math.floor(clients.length / 2) + 1;
  await Promise.all(
    clients.map(async (client) => {
      const failure = await client.storeWal().then(() => undefined, toStrataError);
      if (failure === undefined && --missingCount === 0) close();
    }),
  );
  clearTimeout(timer);
  signal?.removeEventListener('abort', close);
  close();
  return missingCount <= 0;
}
