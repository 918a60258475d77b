/** The methods that a mask worker process serves. It copies roles and databases, and src/masks/ does the rest. */
import type {
  CopyNeeded,
  InspectedSource,
  MaskInspection,
  MaskJob,
  MaskOutcome,
  MaskWatcher,
} from '../../api/masker/masker.ts';
import type { SeedRequest } from '../../api/masks/seeds.ts';
import { ADMIN_DATABASE, NO_PASSWORD, OWNER_GROUP, readCatalog } from '../../compute/admin/admin.ts';
import { openAdminSession, withAdminSession } from '../../compute/admin/admin-sessions.ts';
import { checkSource } from '../../masks/check/check-source.ts';
import { type Cluster, fillCluster, refreshCluster } from '../../masks/mask-cluster.ts';
import { takeSeeds } from '../../masks/reference/take-seeds.ts';
import { maySetCredential } from '../../masks/schema/credentials.ts';
import { userPrivileges } from '../../merge/core/user-privileges.ts';
import { received } from '../merging/sent-comparison.ts';
import { copyCluster, copyExtensionOwners, databasesOf, type Server } from '../schema-copy.ts';
import type { SentRefresh } from './sent-refresh.ts';

export type MaskService = typeof maskService;

const rights = userPrivileges(OWNER_GROUP, NO_PASSWORD);

/**
 * Selects what a copy takes from the shared catalogs, with one column for each kind. Passwords and LOGIN are left out,
 * because the masked branch has its own.
 */
const SHARED_STATE = `SELECT
  (SELECT jsonb_agg(to_jsonb(r) - '{rolpassword,rolcanlogin,rolvaliduntil}'::text[] ORDER BY oid) FROM pg_authid AS r
    WHERE rolpassword IS DISTINCT FROM $1)::text AS "a role",
  (SELECT jsonb_agg(DISTINCT to_jsonb(m) - 'oid') FROM pg_auth_members AS m JOIN pg_authid AS r ON r.oid = member
    WHERE rolpassword IS DISTINCT FROM $1)::text AS "a role membership",
  (SELECT string_agg(s::text, '' ORDER BY setdatabase, setrole) FROM pg_db_role_setting AS s) AS "a setting",
  (SELECT string_agg(ROW(datname, datdba, datconnlimit, datistemplate, datacl)::text, '' ORDER BY oid)
    FROM pg_database) AS "a database",
  (SELECT string_agg(ROW(parname, paracl)::text, '' ORDER BY parname) FROM pg_parameter_acl) AS "a privilege"`;

export const maskService = {
  async inspect(source: Server, request: MaskInspection): Promise<InspectedSource> {
    const cluster = await clusterOf(source);
    if (request.isDraft !== true) return checkSource(cluster, rights, request);
    const { suggestRules } = await import('../../masks/suggest/suggest.ts');
    return {
      problems: [],
      tables: [],
      reviewedTables: [],
      suggestions: await suggestRules(cluster, rights, request.rules),
    };
  },

  takeSeeds: async (server: Server, request: SeedRequest) => takeSeeds(await clusterOf(server), rights, request),

  async fill(from: Server, to: Server, job: MaskJob, watcher: MaskWatcher): Promise<MaskOutcome> {
    const { databases } = job.rules;
    const { isResumed = false } = job;
    const keeping = databases.filter(({ comments }) => comments === 'keep').map(({ name }) => name);
    const withComments = (database?: string): boolean =>
      database === undefined ? keeping.length > 0 && keeping.length === databases.length : keeping.includes(database);
    const omitted = new Set<string>();
    const withSetting = (config: string): boolean => {
      const isSecret = maySetCredential(config);
      if (isSecret) omitted.add(config.split('=', 1)[0]!);
      return !isSecret;
    };
    const createDatabases = (fill: (database: string) => Promise<void>): Promise<void> =>
      copyCluster(from, to, { withTemplate: false, withComments, withSetting, isResumed }, fill);
    const parts = { source: await clusterOf(from), target: opener(to), rights, createDatabases };
    const result = await fillCluster(parts, job, watcher);
    const notes = [
      ...result.notes,
      ...[...omitted].map((name) => `setting ${name} is omitted, because it may be a secret`),
    ];
    return { ...result, notes, catalog: await withAdminSession(to.adminAddress, ADMIN_DATABASE, readCatalog) };
  },

  async refresh(
    [before, after, to]: readonly [base: Server, source: Server, target: Server],
    job: SentRefresh,
    watcher: MaskWatcher,
  ): Promise<MaskOutcome | CopyNeeded> {
    const [base, source] = await Promise.all([clusterOf(before), clusterOf(after)]);
    const changed = Object.keys(source.shared).find((kind) => source.shared[kind] !== base.shared[kind]);
    const parts = { base, source, target: opener(to), rights, clusterChange: changed && `${changed} has changed` };
    const result = await refreshCluster(parts, { ...job, comparison: received(job.comparison) }, watcher);
    if ('needsCopy' in result) return result;
    for (const database of result.hasSchemaChanged ? source.oids.keys() : []) {
      await copyExtensionOwners(after, to, database);
    }
    return { ...result, catalog: await withAdminSession(to.adminAddress, ADMIN_DATABASE, readCatalog) };
  },
};

function opener({ adminAddress }: Server): Cluster['open'] {
  return (database) => openAdminSession(adminAddress, database, { isUnhurried: true });
}

function clusterOf(server: Server): Promise<Cluster & { readonly shared: Readonly<Record<string, string | null>> }> {
  return withAdminSession(server.adminAddress, ADMIN_DATABASE, async (client) => ({
    open: opener(server),
    oids: new Map((await databasesOf(client, false)).map(({ name, oid }) => [name, oid])),
    shared: (await client.query<Record<string, string | null>>(SHARED_STATE, [NO_PASSWORD])).rows[0]!,
  }));
}
