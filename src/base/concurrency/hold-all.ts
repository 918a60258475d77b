import { allDone } from './all-done.ts';

/** Acquires a resource, holds it while `use` runs, and settles with the outcome of `use`. */
export type Holder<Held, T> = (use: (held: Held) => Promise<T>) => Promise<T>;

/**
 * Runs `use` while holding several resources. Each function in `holders` acquires one of them. This is like nesting
 * calls of those functions, except that the resources are acquired concurrently. Settles when all resources have been
 * released. If `use` fails, a holder can explain that, by throwing an error that has the failure as its `cause`.
 */
export async function holdAll<const Held extends readonly unknown[], T>(
  holders: { readonly [At in keyof Held]: Holder<Held[At], T> },
  use: (held: Held) => Promise<T>,
): Promise<T> {
  const got = holders.map(() => Promise.withResolvers<unknown>());
  const used = Promise.all(got.map(({ promise }) => promise)).then((held) => use(held as unknown as Held));
  let explained: Error | undefined;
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
        const failure = await used.then(
          () => undefined,
          (thrown: unknown) => thrown,
        );
        if (failure !== undefined && error instanceof Error && error.cause === failure) explained ??= error;
        throw error;
      }
    }),
  ]).catch((error: unknown) => Promise.reject(explained ?? error));
  return used;
}
