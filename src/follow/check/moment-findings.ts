/** Predicts which data of a logical copy can be from another moment than its tables. */
import type { FollowExclusions, FollowFinding, SourceConnection } from '../../api/follow/follower.ts';
import { LARGE_OBJECT_DEVIATIONS } from '../../api/follow/source-state.ts';
import { type ObjectsVersion, WATCH_METHOD } from '../logical/copy/large-object-watch.ts';
import { listed } from '../logical/source/catalog.ts';
import { withScope } from '../logical/source/scope.ts';
import { readCatalogs } from '../source/connect.ts';

type Facts = Pick<ObjectsVersion, 'method'> & { readonly readable: string[]; readonly unreadable: string[] };

const IS_READABLE = `(has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE'))`;

export async function momentFindings(source: SourceConnection, exclusions: FollowExclusions): Promise<FollowFinding[]> {
  const sql = `${withScope(exclusions)} SELECT (SELECT ${WATCH_METHOD} FROM pg_largeobject_metadata) AS method,
    ARRAY(SELECT name FROM followed WHERE relkind = 'm' AND ${IS_READABLE} ORDER BY 1) AS readable,
    ARRAY(SELECT name FROM followed WHERE relkind = 'm' AND NOT ${IS_READABLE} ORDER BY 1) AS unreadable`;
  const { rows } = await readCatalogs(source, (client) => client.query<Facts>(sql));
  return [...findingsOf(rows[0]!)];
}

function* findingsOf({ method, readable, unreadable }: Facts): Generator<FollowFinding> {
  if (readable.length > 0) {
    const message =
      'the branch waits for the copy of a refreshed materialized view; if refreshes keep one locked, the branch ' +
      `has it from another moment, and a child then needs --accept-mixed-moments: ${listed(readable)}`;
    yield { kind: 'warning', message, fix: 'leave pauses between the refreshes of a view, or use CONCURRENTLY' };
  }
  if (unreadable.length > 0) {
    const message =
      'the role cannot read these materialized views, so Strata refreshes them, and their rows can differ';
    yield { kind: 'warning', message: `${message}: ${listed(unreadable)}`, fix: 'grant the role SELECT on them' };
  }
  if (method === 'unwatched') {
    const fix =
      'for up to 64 MB, let the role read pg_largeobject, as pg_read_all_data does from Postgres 14 on; ' +
      'otherwise use the physical method. A cutover is exact';
    const message = `${LARGE_OBJECT_DEVIATIONS.unwatched}; each is read under one snapshot, however large it is`;
    yield { kind: 'warning', message, fix };
  }
}
