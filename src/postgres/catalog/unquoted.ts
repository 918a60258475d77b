/** Reads names that users type. This is apart from sql-text.ts, so that the CLI need not load `pg` for it. */

/** Removes identifier quotes: `shop."Order"` becomes `shop.Order`. */
export function unquoted(name: string): string {
  return name.replaceAll(/"((?:[^"]|"")+)"/g, (_, inner: string) => inner.replaceAll('""', '"'));
}
