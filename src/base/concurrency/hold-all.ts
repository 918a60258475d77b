import { allDone } from './all-done.ts';

/** Acquires a resource, holds it while `use` runs, and settles with the outcome of `use`. */
export type Holder<Held, T> = (use: (held: Held) => Promise<T>) => Promise<T>;

/**
 * Acquires one resource with each of `holders`, concurrently, and runs `use` while all are held. The effect is that of
 * nesting the holders' calls. Settles when all resources have been released.
 */
export async function holdAll<const Held extends readonly unknown[], T>(
  holders: { readonly [At in keyof Held]: Holder<Held[At], T> },
  use: (held: Held) => Promise<T>,
): Promise<T> {
  const got = holders.map(() => Promise.withResolvers<unknown>());
  const used = Promise.all(got.map(({ promise }) => promise)).then((held) => use(held as unknown as Held));
  await allDone([
    used,
    ...holders.map(async (holder, at) => {
      try {
        await holder((held) => {
          got[at]!.resolve(held);
          return used;
        });
      } catch (error) {
        got[at]!.reject(error);
        throw error;
      }
    }),
  ]);
  return used;
}
