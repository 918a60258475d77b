import { allDone } from './all-done.ts';

/** Gets something, has it until `use` has ended, and ends as that does. */
export type Holder<Held, T> = (use: (held: Held) => Promise<T>) => Promise<T>;

/** As if each were called inside the one before it, but all get theirs at the same time. Ends when all have let go. */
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
