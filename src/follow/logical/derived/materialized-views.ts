/** Gives a materialized view the source's rows. A refresh would compute them from later data. */
import { literal } from '../../../postgres/sql-text.ts';
import type { TargetSession } from '../target/session.ts';

/** Replaces a view's rows with those of `query`. See `asTable`. */
export function writeViewRows(target: TargetSession, name: string, query: string): Promise<void> {
  // Unlike a refresh, DELETE neither blocks readers nor hides the rows from their older snapshots.
  return asTable(target, name, () => target.run([`DELETE FROM ${name}`, `INSERT INTO ${name} ${query}`]));
}

/**
 * Lets `write` change a view's rows, in the open transaction. Postgres has no command for that, so the catalog calls
 * the view a table meanwhile. If this throws, the caller must roll back.
 */
export async function asTable(target: TargetSession, name: string, write: () => Promise<void>): Promise<void> {
  const change = (assignments: string): Promise<void> =>
    target.asPlatform(() => target.run([`UPDATE pg_class SET ${assignments} WHERE oid = ${literal(name)}::regclass`]));
  await change(`relkind = 'r', relhasrules = false, relispopulated = true`);
  await write();
  await change(`relkind = 'm', relhasrules = true`);
}
