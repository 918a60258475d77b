/** The target of `strata import --from`: a new project, or a database of an existing branch. */
import type { Client } from 'pg';
import { verifiedUri } from '../../api/client/verified-uri.ts';
import { refusal } from '../../api/access/branch-rules.ts';
import { isAccepted, type Risk } from '../../api/access/risks.ts';
import type { ApplyGrants } from '../../api/v2/imports.ts';
import type { Project } from '../../api/v2/projects.ts';
import { connectionUri, withClient } from '../projects/connect.ts';
import type { CliContext } from '../client/context.ts';
import { currentProject } from '../client/current-project.ts';
import {
  differentStatements,
  execute,
  type PropertyStatement,
  propertiesOf,
} from '../../pg-tools/database-properties.ts';
import { recreateForImport, textDifferences } from '../../pg-tools/database-locale.ts';
import { findBranch, quote } from '../client/entities.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { CliError } from '../../base/cli-error.ts';
import type { ImportOptions } from './import-options.ts';
import type { ImportSource } from '../../pg-tools/import-source.ts';
import type { SelectedPlatform } from '../client/platform.ts';
import type { RestoreError } from '../../pg-tools/restore-errors.ts';
import { chooseImportBuild } from './import-build.ts';

export interface Target {
  /** The project to import into, with `pg_version` set to that of the target branch. */
  readonly project: Project;
  readonly branchId: string;
  readonly isNew: boolean;
  /** True if the branch may connect to other servers. */
  readonly isLinked: boolean;
  readonly uri: string;
  /** `uri` with the verification of the platform, for the import's own sessions. */
  readonly sessionUri: string;
  readonly database: string;
  readonly role: string;
  readonly notes: readonly string[];
  readonly applyGrants: ApplyGrants;
}

export type ExistingBranch = Pick<Target, 'project' | 'branchId' | 'isLinked'>;

/** Lists a few user-created objects, to find out whether a database is empty. Members of extensions do not count. */
const CONTENT_QUERY = `
  SELECT name FROM (
    SELECT format('%I.%I', nspname, relname) AS name, 'pg_class'::regclass AS classid, c.oid FROM pg_class AS c
      JOIN pg_namespace AS n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
       AND nspname <> 'information_schema' AND nspname !~ '^pg_'
    UNION ALL SELECT format('%I.%I()', nspname, proname), 'pg_proc'::regclass, p.oid FROM pg_proc AS p
      JOIN pg_namespace AS n ON n.oid = pronamespace WHERE nspname <> 'information_schema' AND nspname !~ '^pg_'
    UNION ALL SELECT format('schema %I', nspname), 'pg_namespace'::regclass, oid FROM pg_namespace
      WHERE nspname NOT IN ('information_schema', 'public') AND nspname !~ '^pg_'
    UNION ALL SELECT 'large object ' || oid, 'pg_largeobject'::regclass, oid FROM pg_largeobject_metadata
  ) AS made
  WHERE NOT EXISTS (SELECT FROM pg_depend AS d WHERE d.classid = made.classid AND d.objid = made.oid AND deptype = 'e')
  LIMIT 4`;
const OWN_DEFAULTS_QUERY = 'SELECT FROM pg_default_acl WHERE pg_get_userbyid(defaclrole) = current_user';

/** Returns undefined if the import creates a new project. */
export async function findExisting(
  context: CliContext,
  { api }: SelectedPlatform,
  options: ImportOptions,
): Promise<ExistingBranch | undefined> {
  if (options.project === undefined && options.branch === undefined) return undefined;
  if (options.name !== undefined || options.pgVersion !== undefined) {
    throw new CliError(
      '--name and --pg-version apply only to a new project and cannot be used with --project or --branch',
      2,
    );
  }
  if (options.pgBuild !== undefined) throw new CliError('--pg-build applies only to a new project', 2);
  const { project } = await currentProject(context, api, options.project);
  const branch = await findBranch(api, project, options.branch);
  const trait = branch.refused_operations?.import;
  if (trait !== undefined) throw new CliError(refusal('import', trait, `branch ${branch.name}`).message);
  return {
    project: { ...project, pg_version: branch.pg_version },
    branchId: branch.id,
    isLinked: branch.outbound_connections === true,
  };
}

export async function openTarget(
  platform: SelectedPlatform,
  options: ImportOptions,
  source: ImportSource,
  existing: ExistingBranch | undefined,
  environment: NodeJS.ProcessEnv,
): Promise<Target> {
  const links = source.extensions.filter((name) => /^(dblink|(?!file_).*_fdw)$/.test(name));
  if (existing?.isLinked && links.length > 0) {
    throw new CliError(
      `the source uses ${links.join(' and ')}, so its copy in this branch could change the source's other servers: ` +
        `first run "strata branches deny-outbound ${existing.branchId} --project ${existing.project.id}"`,
    );
  }
  const target = await findOrCreate(platform, options, source, existing);
  return {
    ...target,
    isLinked: existing?.isLinked ?? false,
    sessionUri: await verifiedUri(platform.api, target.uri, environment),
  };
}

async function findOrCreate(
  platform: SelectedPlatform,
  options: ImportOptions,
  source: ImportSource,
  existing: ExistingBranch | undefined,
): Promise<Omit<Target, 'sessionUri' | 'isLinked'>> {
  const { api } = platform;
  if (existing !== undefined) {
    const { project, branchId } = existing;
    return targetOf(
      platform,
      project,
      branchId,
      await connectionUri({ ...platform, project }, branchId, options),
      false,
      [],
    );
  }
  const { pgVersion, notes } = chooseVersion(platform, options, source);
  const build = options.pgBuild === undefined ? await chooseImportBuild(api, source, pgVersion) : undefined;
  notes.push(...(build?.notes ?? []));
  const database =
    options.database ?? (/^(?:postgres|template[01])$/.test(source.database ?? '') ? undefined : source.database);
  const {
    project,
    branch,
    connection_uris: uris,
  } = await api.request('POST /projects', {
    body: {
      project: {
        name: options.name,
        pg_version: pgVersion,
        pg_build: options.pgBuild ?? build?.pgBuild,
        // Mark the project as incomplete, so that a partial import is not mistaken for a finished one after a crash.
        ...(options.keep ? {} : { incomplete: true }),
        branch: { role_name: options.role, database_name: database, outbound_connections: false },
      },
    },
  });
  return targetOf(platform, project, branch.id, uris[0]?.connection_uri ?? '', true, notes);
}

function targetOf(
  { api }: SelectedPlatform,
  project: Project,
  branchId: string,
  uri: string,
  isNew: boolean,
  notes: readonly string[],
): Omit<Target, 'sessionUri' | 'isLinked'> {
  const { pathname, username } = new URL(uri);
  const database = decodeURIComponent(pathname.slice(1));
  const applyGrants: ApplyGrants = async (grants) => {
    const input = { project: project.id, branch: branchId, database, body: { grants: [...grants] } };
    const route = 'POST /projects/:project/branches/:branch/databases/:database/imported_grants';
    // Only an admin may do this. The import reports each grant that is not applied.
    return (await api.request(route, input).catch(() => undefined))?.applied ?? [];
  };
  return { project, branchId, isNew, uri, notes, database, role: decodeURIComponent(username), applyGrants };
}

/** Chooses the source's major version if it is available, else the next higher one, else the newest. */
function chooseVersion(
  platform: SelectedPlatform,
  options: ImportOptions,
  source: ImportSource,
): { pgVersion: number | undefined; notes: string[] } {
  if (options.pgVersion !== undefined) {
    const pgVersion = Number(options.pgVersion);
    if (Number.isInteger(pgVersion)) return { pgVersion, notes: [] };
    throw new CliError(`--pg-version must be a number such as 17, not ${quote(options.pgVersion)}`, 2);
  }
  const { major } = source;
  if (major === undefined) return { pgVersion: undefined, notes: [] };
  const have = platform.file?.installations.map((each) => each.pgVersion).sort((a, b) => a - b) ?? PG_VERSIONS;
  const pgVersion = have.find((version) => version >= major) ?? have.at(-1) ?? major;
  if (pgVersion >= major) return { pgVersion, notes: [] };
  return { pgVersion, notes: [`the source is Postgres ${major}, but the project uses the older version ${pgVersion}`] };
}

/** Throws if an existing target database is not empty, unless `--into-nonempty` is set. */
export async function assertEmpty(target: Target, options: ImportOptions): Promise<void> {
  if (target.isNew || options.intoNonempty) return;
  const content = await withClient(
    target.sessionUri,
    async (client) => (await client.query<{ name: string }>(CONTENT_QUERY)).rows,
  );
  if (content.length === 0) return;
  const names = content.map(({ name }) => name).join(', ');
  throw new CliError(
    `database ${quote(target.database)} is not empty (${names}): ` +
      'choose another branch or database, or use --into-nonempty',
  );
}

export interface TargetDatabase {
  readonly encoding: string;
  /** Human-readable differences between the import's target database and its source database. */
  readonly notes: readonly string[];
  /** Properties of the source database that could not be applied. */
  readonly refused: readonly RestoreError[];
  /**
   * Completes the target database after the dump has been restored. It copies the source database's remaining
   * properties, which were held back because they could have blocked the import.
   */
  finish(): Promise<void>;
}

/**
 * Prepares the target database. A new database gets the source's properties. For an existing database, the differences
 * are only reported.
 */
export async function openDatabase(
  { api }: SelectedPlatform,
  source: ImportSource,
  target: Target,
): Promise<TargetDatabase> {
  const { database: name, isNew } = target;
  const connect = <T>(database: string, use: (client: Client) => Promise<T>): Promise<T> => {
    const uri = new URL(target.sessionUri);
    uri.pathname = encodeURIComponent(database);
    return withClient(uri.href, use);
  };
  const defaults = await connect(name, (client) => client.query(OWN_DEFAULTS_QUERY));
  const notes =
    defaults.rowCount === 0 ? [] : [`the imported objects also got the default privileges of ${target.role}`];
  const there = source.properties;
  const form = isNew ? (there ?? source.form) : undefined;
  const { made: here, substitution } =
    form === undefined
      ? { made: await connect(name, propertiesOf), substitution: undefined }
      : await recreateForImport(form, { name, connect });
  if (substitution !== undefined) {
    const message = `${substitution}; to avoid that, install the locale on the platform's machines`;
    const risk: Risk = { name: 'accept_other_locale', message };
    if (!isAccepted(api.acceptance, risk)) await api.onRisks([risk]);
  }
  if (there === undefined) {
    if (substitution !== undefined) notes.push(substitution);
    return { encoding: here.encoding, notes, refused: [], finish: async () => {} };
  }
  const different = differentStatements(there, here, name);
  notes.push(...textDifferences(there, here));
  const refused: RestoreError[] = [];
  const make = async (statements: readonly PropertyStatement[]): Promise<RestoreError[]> => {
    if (!isNew || statements.length === 0) return [];
    return connect('postgres', (client) => execute(client, statements, target.applyGrants));
  };
  if (!isNew && different.length > 0) {
    const names = [...new Set(different.map(({ kind, name: of }) => (kind === 'SETTING' ? of : kind)))].join(', ');
    notes.push(`not applied to the existing database: ${names}; set them with ALTER DATABASE or GRANT if needed`);
  }
  // Apply the database's settings before restoring the dump, because functions that run during the restore may need
  // them. Wait until after the restore to apply `default_transaction_read_only`, timeouts and the other properties,
  // because they could block the import's connections or writes. PostGIS cannot be created while pgaudit logs.
  const isEarly = ({ kind, name: of }: PropertyStatement): boolean =>
    kind === 'SETTING' && !/^(?:default_transaction_read_only|\w+_timeout|pgaudit)\b/.test(of);
  const failed = new Set((await make(different.filter(isEarly))).map((each) => each.name));
  // An extension's settings need the extension, so try again after the restore.
  const rest = different.filter((each) => !isEarly(each) || failed.has(each.name));
  return { encoding: here.encoding, notes, refused, finish: async () => void refused.push(...(await make(rest))) };
}
