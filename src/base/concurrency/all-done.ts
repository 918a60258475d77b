/**
 * Concurrent work that waits for every task even after a failure, so that cleanup does not race with tasks that are
 * still running.
 */

/** Waits until all promises have settled. Then rejects with the first failure in list order, if there is one. */
export async function allDone(work: readonly Promise<unknown>[]): Promise<void> {
  const settled = await Promise.allSettled(work);
  for (const each of settled) if (each.status === 'rejected') throw each.reason;
}

/**
 * Runs `work` for each item, in order, at most `limit` at a time. After a failure, starts no further item, and rejects
 * as `allDone` does.
 */
export async function forEachLimited<T>(
  items: Iterable<T>,
  limit: number,
  work: (item: T) => Promise<void>,
): Promise<void> {
  const left = items[Symbol.iterator]();
  let hasFailed = false;
  const workOn = async (): Promise<void> => {
    for (let next = left.next(); next.done !== true && !hasFailed; next = left.next()) {
      await work(next.value).catch((error: unknown) => {
        hasFailed = true;
        throw error;
      });
    }
  };
  await allDone(Array.from({ length: limit }, workOn));
}
