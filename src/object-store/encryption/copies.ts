/** A sealed object that every branch needs for its recovery is stored twice, as NAME and NAME-copy. */
import { isObjectError, type ObjectStore } from '../object-store.ts';

const SUFFIX = '-copy';

export function bothNames(name: string): string[] {
  return [name, name + SUFFIX];
}

export function originalName(name: string): string {
  return name.endsWith(SUFFIX) ? name.slice(0, -SUFFIX.length) : name;
}

/** Reads the copy if the object is missing or `damaged`. If the copy is too, throws the error of the original. */
export async function readEitherCopy<T>(store: ObjectStore, name: string, decode: (bytes: Buffer) => T): Promise<T> {
  let firstError: unknown;
  for (const each of bothNames(name)) {
    try {
      return decode(await store.get(each));
    } catch (error) {
      if (!isObjectError(error, 'not-found') && !isObjectError(error, 'damaged')) throw error;
      firstError ??= error;
    }
  }
  throw firstError;
}
