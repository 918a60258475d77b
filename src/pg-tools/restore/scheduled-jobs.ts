/** Adapts the pg_cron jobs that were copied from another server to the names of this one. */
import type { Client } from 'pg';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';

export const JOBS_TABLE = 'cron.job';

export interface JobOrigin {
  /** The name of the copied database in the source. If it is unknown, the only database that has jobs is assumed. */
  readonly database: string | undefined;
  /** The roles' names here, by their names in the source. */
  readonly renamedRoles?: ReadonlyMap<string, string>;
  /** Whether a job stays active if its role has to be replaced. */
  readonly runsOrphans: boolean;
}

const NAME = `coalesce(jobname::text, 'job ' || jobid) AS name`;
const IS_ELSEWHERE = `database NOT IN (SELECT datname FROM pg_database WHERE oid >= ${FIRST_NORMAL_OID})`;

/**
 * Returns a note on each kind of job that will not run as it did. No job keeps a superuser as its role, which pg_cron
 * would skip, or a missing role, which would stop its scheduler.
 */
export async function adaptJobs(client: Client, origin: JobOrigin): Promise<string[]> {
  const { database, renamedRoles = new Map<string, string>(), runsOrphans } = origin;
  await client.query(
    `UPDATE ${JOBS_TABLE} SET database = current_database() WHERE database = coalesce($1,
       (SELECT min(database) FROM ${JOBS_TABLE} HAVING count(DISTINCT database) = 1 AND bool_and(${IS_ELSEWHERE})))`,
    [database],
  );
  await client.query(
    `UPDATE ${JOBS_TABLE} SET username = here FROM unnest($1::text[], $2::text[]) AS names (there, here)
     WHERE username = there`,
    [[...renamedRoles.keys()], [...renamedRoles.values()]],
  );
  const noteOn = async (text: string, change: string): Promise<string[]> => {
    const { rows } = await client.query<{ name: string }>(`UPDATE ${JOBS_TABLE} SET ${change} RETURNING ${NAME}`);
    const names = rows.map(({ name }) => name).sort();
    return names.length === 0 ? [] : [`these pg_cron jobs ${text}: ${names.join(', ')}`];
  };
  const elsewhere = await noteOn(
    'are inactive, because they belong to other databases of the source',
    `active = false WHERE active AND ${IS_ELSEWHERE}`,
  );
  // A role cannot have two jobs of one name.
  const orphans = await noteOn(
    `now belong to the project's role${runsOrphans ? '' : ' and are inactive'}, because their own roles are missing`,
    `username = current_user, active = active AND ${runsOrphans}, jobname = CASE WHEN jobname IN (
       SELECT jobname FROM ${JOBS_TABLE} GROUP BY 1 HAVING count(*) > 1) THEN jobid || ' ' || jobname ELSE jobname END
     WHERE username NOT IN (SELECT rolname FROM pg_roles WHERE NOT rolsuper)`,
  );
  return [...elsewhere, ...orphans];
}
