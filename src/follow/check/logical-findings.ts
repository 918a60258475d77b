/** Decides from a source's facts whether the logical method is possible. Pure functions. */
import type { FollowExclusions, FollowFinding } from '../../api/follow/follower.ts';
import { type Extension, installCommandOf, type PackageBuild } from '../../api/settings/extensions.ts';
import { formatBytes, formatCount, quoteForShell } from '../../base/format.ts';
import { INSTALL_THE_PLUGIN, PLUGIN } from '../logical/slot.ts';
import {
  awaitedStandbysProblem,
  NAME_THE_STANDBYS,
  START_THE_STANDBYS,
  synchronousStandbyProblem,
} from '../source/synchronous-standbys.ts';
import { ownersOf } from './dedicated-role.ts';
import { adviceFor, DOCUMENTS_THE_PLUGIN, isKnownService, PROVIDER_NAMES } from './providers.ts';
import type { Dependent, SourceFacts, SourceTable, WholeRelation } from './source-facts.ts';

/** What the Postgres of the new branch offers. */
export interface TargetFacts {
  readonly pgVersion: number;
  readonly extensions: readonly Extension[];
  readonly builds: readonly PackageBuild[];
}

const NAMES_SHOWN = 10;
/** Reading more than this can take longer than a few seconds. */
const LARGE_BYTES = 30 * 1000 ** 2;
/** The sessions without which no schema can be read, and the most that the default number of jobs uses. */
const [CONNECTIONS_MIN, CONNECTIONS_MAX] = [7, 10];
const NO_PRIVILEGE = '42501';
const TOO_MANY_CONNECTIONS = '53300';

export function logicalFindings(
  facts: SourceFacts,
  exclusions: FollowExclusions,
  target: TargetFacts,
): FollowFinding[] {
  return [
    ...serverFindings(facts),
    ...pluginFindings(facts),
    ...tableFindings(facts, followedTables(facts, exclusions)),
    ...sequenceFindings(facts, exclusions),
    ...extensionFindings(facts, exclusions, target),
  ];
}

export function followedTables({ tables }: SourceFacts, exclusions: FollowExclusions): SourceTable[] {
  const isNamed = ({ schema, name }: SourceTable): boolean =>
    exclusions.tables.some((each) => each.schema === schema && each.name === name);
  const excluded = new Set(tables.filter(isNamed).map(({ label }) => label));
  return tables.filter(
    ({ schema, lineage }) => !exclusions.schemas.includes(schema) && !lineage.some((label) => excluded.has(label)),
  );
}

/**
 * Warns of objects that are left out because they depend on an excluded object. The list is never shortened, because
 * the user did not ask to exclude them.
 */
export function* dependentFindings(dependents: readonly Dependent[]): Generator<FollowFinding> {
  const tables = dependents.filter(({ type }) => type === 'table').map(({ identity }) => identity);
  const others = dependents.filter(({ type }) => type !== 'table').map(({ type, identity }) => `${type} ${identity}`);
  if (tables.length > 0) {
    yield {
      kind: 'warning',
      message: `these tables depend on excluded objects, and are left out with all their rows: ${tables.join(', ')}`,
      fix: 'to copy one, change the default, check, type or parent that uses an excluded object, or exclude less',
    };
  }
  if (others.length > 0) {
    yield {
      kind: 'warning',
      message: `these objects depend on excluded objects, and are left out: ${others.join(', ')}`,
      fix: 'after a cutover, create replacements for those that you need',
    };
  }
}

export function* longSnapshotFindings(relations: readonly WholeRelation[]): Generator<FollowFinding> {
  const kinds = [
    ['table', 'tables without a key change', 'add a primary key or REPLICA IDENTITY USING INDEX, or exclude the table'],
    ['view', 'materialized views are refreshed concurrently', 'refresh them without CONCURRENTLY'],
    [
      'namesake',
      'tables, whose names also occur in other schemas, get repeated GRANTs on their schema',
      'pause such GRANTs',
    ],
    ['granted', 'tables are rewritten, and get repeated GRANTs on their columns', 'pause such GRANTs'],
  ] as const;
  for (const [kind, what, fix] of kinds) {
    const large = relations.filter((each) => each.kind === kind && each.bytes > LARGE_BYTES);
    const names = large.map(({ name, bytes }) => `${name} (${formatBytes(bytes)})`).join(', ');
    const message =
      `if these large ${what} during a copy, Strata reads each under one long snapshot, ` +
      `which delays CREATE INDEX CONCURRENTLY and VACUUM in the source: ${names}`;
    if (large.length > 0) yield { kind: 'warning', message, fix };
  }
}

function* serverFindings(facts: SourceFacts): Generator<FollowFinding> {
  const advice = adviceFor(facts);
  const { replicationError: error, slotCount, slotsMax } = facts;
  if (facts.isStandby) {
    yield obstacle('the server is a standby, which the logical method cannot follow', 'connect to its primary');
  }
  if (!facts.canDecode) yield obstacle(`wal_level is ${facts.walLevel}, not logical`, advice.enableLogical);
  if (error?.code === NO_PRIVILEGE) {
    yield obstacle(`role ${facts.role} may not replicate`, advice.grantReplication(facts.role));
  } else if (error?.code === TOO_MANY_CONNECTIONS) {
    yield obstacle(error.message, advice.set('max_wal_senders', facts.sendersMax + 2));
  } else if (error !== undefined && facts.isProxied) {
    yield obstacle(`the address is that of a connection pooler (${error.message})`, advice.connectDirectly);
  } else if (error !== undefined) {
    yield { kind: 'obstacle', message: `could not open a replication connection: ${error.message}` };
  } else if (facts.isProxied && facts.provider !== 'neon') {
    const message = 'the address is that of a proxy or connection pooler, and following fails if it pools transactions';
    yield { kind: 'warning', message, fix: advice.connectDirectly };
  }
  if (facts.freeConnections < CONNECTIONS_MAX) {
    yield {
      kind: (facts.connectionLimit ?? Infinity) < CONNECTIONS_MIN ? 'obstacle' : 'warning',
      message: `Strata uses up to ${CONNECTIONS_MAX} connections, and only ${facts.freeConnections} are free`,
      fix: `raise the CONNECTION LIMIT of role ${facts.role} and of the database, or max_connections`,
    };
  }
  if (slotCount >= slotsMax) {
    const fix = `drop an unused slot, or ${advice.set('max_replication_slots', slotsMax + 2)}`;
    yield obstacle(`no replication slot is free: the server allows ${slotsMax}`, fix);
  }
  const problem = synchronousStandbyProblem(facts.synchronousStandbys, facts.applicationName);
  if (problem !== undefined) yield obstacle(problem, NAME_THE_STANDBYS);
  if (facts.awaitedStandbys.length > 0)
    yield obstacle(awaitedStandbysProblem(facts.awaitedStandbys), START_THE_STANDBYS);
  if (facts.incomparablePositions !== undefined) {
    const message = `the server's WAL positions cannot be compared: ${facts.incomparablePositions}`;
    yield obstacle(message, 'use "strata import --from" instead');
  }
}

/** Only creating a slot shows for certain that the plugin is installed, and the check creates nothing. */
function* pluginFindings({ provider, allowedPlugins, hasContrib }: SourceFacts): Generator<FollowFinding> {
  const askForIt = `ask your provider's support for the plugin, or import the database instead`;
  if (allowedPlugins?.split(/[\s,"]+/).includes(PLUGIN) === false) {
    const fix = `add it to output_plugin_libraries${provider === 'own' ? '' : `; if you cannot, ${askForIt}`}`;
    yield obstacle(`the server does not allow the output plugin ${PLUGIN}`, fix);
  } else if (!isKnownService(provider)) {
    const message = `the server may lack the output plugin ${PLUGIN}`;
    if (!hasContrib) yield { kind: 'warning', message, fix: INSTALL_THE_PLUGIN };
  } else if (!DOCUMENTS_THE_PLUGIN.includes(provider)) {
    const message = `Strata needs the output plugin ${PLUGIN}, which ${PROVIDER_NAMES[provider]} does not document`;
    yield { kind: 'warning', message, fix: `if the slot cannot be created, ${askForIt}` };
  }
}

function* tableFindings(facts: SourceFacts, tables: readonly SourceTable[]): Generator<FollowFinding> {
  const { role, provider, major, tables: all } = facts;
  const leaveOut = (some: readonly SourceTable[]): string => `leave them out with ${exclusionFlags(all, some)}`;
  const unreadable = tables.filter(({ isReadable }) => !isReadable);
  if (unreadable.length > 0) {
    const fix = `grant it SELECT on them and USAGE on their schemas, or ${leaveOut(unreadable)}`;
    yield obstacle(`role ${role} may not read ${listOf(unreadable)}`, fix);
  }
  const secured = tables.filter(({ hasRowSecurity }) => hasRowSecurity);
  if (secured.length > 0) {
    const bypass = provider === 'azure' && major <= 15 ? '' : `run "ALTER ROLE ${role} BYPASSRLS;", or `;
    const asOwner = `connect as their owner (${ownersOf(secured)}) or its member, unless the policies are forced`;
    const fix = `${bypass}${asOwner}, or ${leaveOut(secured)}`;
    yield obstacle(`row-level security would hide rows from role ${role} in ${listOf(secured)}`, fix);
  }
  const keyless = tables.filter((each) => !each.hasIdentity && !each.isPartitioned && !each.isUnlogged);
  if (keyless.length > 0) {
    yield {
      kind: 'warning',
      message:
        'tables without a replica identity are read again after each update or deletion, while the branch waits at ' +
        `its last consistent moment, so a large one adds lag: ${listOf(keyless)}`,
      fix:
        'add a primary key, or set REPLICA IDENTITY USING INDEX with a unique index, ' +
        `or run: ALTER TABLE ${keyless[0]!.label} REPLICA IDENTITY FULL;`,
    };
  }
  const unlogged = tables.filter(({ isUnlogged }) => isUnlogged);
  if (unlogged.length > 0) {
    yield { kind: 'warning', message: `Postgres does not replicate the rows of unlogged tables: ${listOf(unlogged)}` };
  }
}

function* sequenceFindings(facts: SourceFacts, exclusions: FollowExclusions): Generator<FollowFinding> {
  const followed = new Set(followedTables(facts, exclusions).map(({ label }) => label));
  const sequences = facts.unreadableSequences.filter(
    ({ schema, table }) => !exclusions.schemas.includes(schema) && (table === null || followed.has(table)),
  );
  if (sequences.length === 0) return;
  const names = sequences.slice(0, NAMES_SHOWN).map(({ label }) => label);
  yield obstacle(
    `role ${facts.role} may not read ${formatCount(sequences.length, 'sequence')}, such as ${names.join(', ')}`,
    `for each schema, run: GRANT SELECT ON ALL SEQUENCES IN SCHEMA … TO ${facts.role};`,
  );
}

function* extensionFindings(
  facts: SourceFacts,
  exclusions: FollowExclusions,
  { pgVersion, extensions, builds }: TargetFacts,
): Generator<FollowFinding> {
  for (const { name, schema } of facts.extensions) {
    if (name === 'plpgsql' || exclusions.extensions.includes(name) || exclusions.schemas.includes(schema)) continue;
    const here = extensions.find((each) => each.name === name);
    if (here !== undefined && here.refusal === undefined) continue;
    const leaveOut = `leave it and its objects out with --exclude-extension ${quoteForShell(name)}`;
    const isInstallable =
      here === undefined && builds.some((each) => each.name === name && each.pgVersion === pgVersion);
    yield obstacle(
      here === undefined
        ? `the source uses the extension ${name}, which Strata lacks`
        : `the source uses the extension ${name}, which projects may not create: ${here.refusal}`,
      isInstallable ? `run "${installCommandOf(name, pgVersion)}", or ${leaveOut}` : leaveOut,
    );
  }
}

/** Returns the options that exclude the tables. A schema that has no other tables is excluded as a whole. */
function exclusionFlags(all: readonly SourceTable[], tables: readonly SourceTable[]): string {
  const flags = [...Map.groupBy(tables, ({ schema }) => schema)].flatMap(([schema, some]) =>
    schema !== 'public' && some.length === all.filter((each) => each.schema === schema).length
      ? `--exclude-schema ${quoteForShell(schema)}`
      : some.map(({ label }) => `--exclude-table ${quoteForShell(label)}`),
  );
  return `${flags.slice(0, NAMES_SHOWN).join(' ')}${flags.length > NAMES_SHOWN ? ' and so on' : ''}`;
}

function listOf(tables: readonly SourceTable[]): string {
  const names = tables.slice(0, NAMES_SHOWN).map(({ label }) => label);
  const rest = tables.length - names.length;
  return `${names.join(', ')}${rest > 0 ? ` and ${formatCount(rest, 'other table')}` : ''}`;
}

function obstacle(message: string, fix: string): FollowFinding {
  return { kind: 'obstacle', message, fix };
}
