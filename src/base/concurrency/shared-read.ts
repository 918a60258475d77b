/**
 * Lets concurrent callers share the calls of `read`, of which only one runs at a time. Each caller gets the result of a
 * call that began after its own, so the result is never stale. Any number of waiting callers cost one further call.
 */
export function sharedRead<T>(read: () => Promise<T>): () => Promise<T> {
  let last: Promise<unknown> = Promise.resolve();
  let next: Promise<T> | undefined;
  const begin = (): Promise<T> => {
    next = undefined;
    return read();
  };
  return () => (next ??= last = last.then(begin, begin));
}
