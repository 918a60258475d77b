/**
 * Runs REFRESH MATERIALIZED VIEW. The view's rows are on the home shard. If its query uses sharded tables, the router
 * runs that query, and Postgres takes the rows from cursors instead (sharding/database/spools.sql).
 */
import { literal } from '../../../postgres/sql-text.ts';
import { Rejection } from '../../../sharding/rejection.ts';
import { hasSensitiveConstant } from '../../../sharding/scatter/values.ts';
import { NO_KEY } from '../access.ts';
import type { Command } from '../commands.ts';
import { ownStatement, run, selectJson } from '../own-statements.ts';
import { requireRevision } from '../revisions.ts';
import { type Host, ScatterRun } from './run.ts';
import { withExactParsing } from './text-settings.ts';

/** `view` is the quoted name. `forward` sends the client's statement to the home shard. */
export async function refresh(
  host: Host,
  command: Command,
  view: string,
  forward: () => Promise<unknown>,
): Promise<void> {
  const { home } = host.shards;
  const relation = `${literal(view)}::pg_catalog.regclass`;
  const [sql, isOwner] = await selectJson<[string, boolean]>(
    home,
    `SELECT pg_catalog.json_build_array(
       pg_catalog.pg_get_viewdef(oid), pg_catalog.pg_get_userbyid(relowner) = current_user)
     FROM pg_catalog.pg_class WHERE oid = ${relation}`,
  );
  const plan = await host.planOf(Buffer.from(sql), 'scatter');
  if (plan === undefined) return void (await forward());
  if (!isOwner)
    throw new Rejection('ST-S011', `only the owner can refresh ${view}, which uses sharded tables: SET ROLE first`);
  await requireRevision([home], 3);
  const swap = (prefix: string | null): Promise<void> =>
    run(home, {
      ...ownStatement(`SELECT strata_shards.swap_query(${relation}, ${literal(prefix)})`),
      isPrivileged: true,
    });
  const hasSensitiveView = plan.hasSensitiveView || hasSensitiveConstant(sql);
  const scatter = new ScatterRun(host, command, { ...plan, hasSensitiveView });
  // Replacing the view's query also waits for concurrent refreshes, so that older rows cannot overwrite newer ones.
  await swap(scatter.storedPrefix);
  await scatter.store(sql);
  command.access = NO_KEY;
  await withExactParsing(home, forward);
  await swap(null);
  await scatter.close();
}
