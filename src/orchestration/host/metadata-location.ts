/**
 * Locates and moves the metadata database. It is `state.db` in the data directory or, if `state.json` exists, the
 * Postgres database that this file names.
 *
 * Only `state.json` decides which copy is current. A move writes or removes it once the new copy is complete. A crash
 * before that leaves an unused copy, which the next attempt replaces. In Postgres, `is_in_use` is 1 while that copy is
 * current, and follows `state.json`.
 *
 * Outdated metadata is rejected: a copy left behind by a move, or one with fewer commits than this platform has seen
 * (commit-count.ts).
 */
import { createHash } from 'node:crypto';
import { existsSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { fsyncDirectory, writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';
import type { PostgresLocation } from '../../control/metadata/leadership.ts';
import { MIGRATIONS } from '../../control/metadata/migrations/schema.ts';
import { withDefaults } from '../../pg-tools/source/connection-defaults.ts';
import { readConnectionString } from '../../pg-tools/source/connection-string.ts';
import { parameterForLibpq } from '../../pg-tools/source/libpq.ts';
import { openSession } from '../../pg-tools/source/source-session.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { Metadata, STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { CommitCount } from '../../control/metadata/commit-count.ts';
import { PostgresDatabase } from '../../control/metadata/postgres-database.ts';
import type { Holder } from '../../control/metadata/postgres-session-thread.ts';

export const METADATA_LOCATION_FILE_NAME = 'state.json';
export const COMMIT_COUNT_FILE_NAME = 'state-commits';
/** The value of `--state` that selects the SQLite file instead of a Postgres connection string. */
const IN_FILE = 'file';

const OF_ANOTHER =
  'holds the metadata of another platform: choose another database (a recovered platform needs an empty one), ' +
  'or restore secrets.json if that file was lost';

/**
 * Checks whether the platform is allowed to store its metadata in Postgres. Each method throws if the platform's
 * configuration forbids that.
 */
export interface PostgresCheck {
  /** Checks that the platform's options allow the metadata to be in Postgres. Called before the metadata is changed. */
  assertOptions(): void;
  assertSettings(settings: Settings): void;
}

export interface MetadataOptions {
  readonly dataDirectory: string;
  /** Where to store the metadata: a connection string, `file`, or undefined for its current location. */
  readonly place: string | undefined;
  readonly postgresCheck: PostgresCheck;
  /**
   * Replaces the default check of the schema version of metadata that is stored in Postgres. The default rejects a
   * schema that is newer than this Strata release. A Strata cluster supplies its own check, so that it can be rolled
   * back to an older release.
   */
  readonly checkVersion?: (unmigrated: Metadata) => void;
  readonly platformSecret: Buffer;
  readonly progress: (text: string) => void;
  /**
   * Called when the metadata database becomes unusable, because another platform has taken it over or the Postgres
   * server that stores it is unreachable.
   */
  readonly onLost: (reason: string) => void;
}

/** Opens the metadata database, first moving it to `options.place` if it is elsewhere. */
export function openMetadata(options: MetadataOptions): Metadata {
  const { dataDirectory, place } = options;
  const path = join(dataDirectory, STATE_FILE_NAME);
  const before = readLocation(dataDirectory);
  if (place !== undefined && place !== IN_FILE) return openPostgres(options, place, before).metadata;
  if (before === undefined) return Metadata.open(path);
  const { metadata, database } = openPostgres(options, before, before);
  if (place === undefined) return metadata;
  options.progress(`moving the metadata database to ${path}`);
  metadata.copyTo(`${path}.partial`);
  renameSync(`${path}.partial`, path);
  fsyncDirectory(dataDirectory);
  database.updateHolder({ is_in_use: 0 });
  rmSync(join(dataDirectory, METADATA_LOCATION_FILE_NAME));
  fsyncDirectory(dataDirectory);
  metadata.close();
  return Metadata.open(path);
}

/** Returns the location of the metadata in Postgres, or undefined if the metadata is in a file. */
export function postgresLocation({
  dataDirectory,
  place = readLocation(dataDirectory),
  platformSecret,
}: Pick<MetadataOptions, 'dataDirectory' | 'place' | 'platformSecret'>): PostgresLocation | undefined {
  if (place === undefined || place === IN_FILE) return undefined;
  return {
    parameters: parametersOf(place),
    platform: createHash('sha256').update('state').update(platformSecret).digest('hex'),
    commitCountPath: join(dataDirectory, COMMIT_COUNT_FILE_NAME),
  };
}

/** Returns true if a platform has stored its metadata in the Postgres database at `place`. Changes nothing. */
export async function holdsMetadata(place: string): Promise<boolean> {
  const parameters = parametersOf(place);
  const client = await openSession(parameters, parameters['dbname']!, "SET statement_timeout = '5s'");
  try {
    if ((await client.query("SELECT WHERE to_regclass('state_holder') IS NOT NULL")).rowCount === 0) return false;
    return (await client.query("SELECT FROM state_holder WHERE platform <> ''")).rowCount !== 0;
  } finally {
    await client.end();
  }
}

function openPostgres(
  options: MetadataOptions,
  place: string,
  before: string | undefined,
): { readonly metadata: Metadata; readonly database: PostgresDatabase } {
  const { dataDirectory, progress, onLost, postgresCheck } = options;
  const isLeaving = options.place === IN_FILE;
  if (!isLeaving) postgresCheck.assertOptions();
  const path = join(dataDirectory, STATE_FILE_NAME);
  const isMove = before === undefined && existsSync(path);
  const { parameters, platform, commitCountPath } = postgresLocation({ ...options, place })!;
  const check = (found: Holder, name: string): void => {
    const isOurs = found.platform === '' || found.platform === platform;
    const refusal = !isOurs
      ? OF_ANOTHER
      : isMove
        ? refusalToFill(found, path)
        : outdatedMetadataReason(found, place, before, commitCountPath);
    if (refusal !== undefined) throw new StrataError('conflict', `${name} ${refusal}`);
  };
  const database = new PostgresDatabase({ parameters, onLost, check, commitCountPath });
  try {
    if (isMove) {
      progress(`moving the metadata database to ${database.name}`);
      Metadata.open(path).close();
      database.updateHolder({ platform });
      database.fill(path, MIGRATIONS);
    }
    const metadata = new Metadata(database, path, options.checkVersion);
    if (!isLeaving) postgresCheck.assertSettings(new Settings(metadata));
    if (place !== before) writeLocation(dataDirectory, place);
    database.updateHolder({ platform, is_in_use: 1 });
    if (existsSync(path)) renameSync(path, `${path}.before-postgres`);
    return { metadata, database };
  } catch (error) {
    database.close();
    throw error;
  }
}

function refusalToFill(found: Holder, path: string): string | undefined {
  if (found.is_in_use === 0) return undefined;
  return `already holds metadata, and so does ${path}: remove the copy that you do not need`;
}

/**
 * Checks that the Postgres database at `place` holds the platform's current metadata. Returns the reason for rejecting
 * it, or undefined if it is acceptable.
 */
function outdatedMetadataReason(
  found: Holder,
  place: string,
  before: string | undefined,
  commitCountPath: string,
): string | undefined {
  if (found.schema_version === 0) {
    // The Postgres database holds no metadata. Accept it only if the platform has not stored its metadata in Postgres
    // so far. Otherwise the metadata is missing, and the operator must restore it.
    if (before === undefined) return undefined;
    return 'holds no metadata: restore it there from a backup, or start without --state to use the previous location';
  }
  if (found.platform !== '' && found.is_in_use === 0 && place !== before) {
    return (
      'holds an outdated copy, left behind when the metadata database was moved: ' +
      'start without --state and STRATA_STATE'
    );
  }
  const seen = new CommitCount(commitCountPath).read();
  if (found.commits >= seen) return undefined;
  return (
    `has ${found.commits} of the ${seen} commits that this platform has made: it is an outdated copy, ` +
    'or was restored to an earlier time. Use the Postgres server that has all commits, ' +
    'recover from the object store if it is external ("strata recover" or "strata cluster recover"), ' +
    `or remove ${commitCountPath} to discard the missing changes permanently`
  );
}

function parametersOf(place: string): Readonly<Record<string, string>> {
  const given = withDefaults(readConnectionString(place), process.env);
  const unknown = parameterForLibpq(given);
  if (unknown !== undefined) {
    throw new StrataError(
      'bad-request',
      `connection parameter ${unknown} is not supported for the metadata database: remove it`,
    );
  }
  const defaults = { dbname: given['user']!, connect_timeout: '5', target_session_attrs: 'read-write' };
  return { ...defaults, application_name: 'strata', ...given };
}

export function isInPostgres(dataDirectory: string): boolean {
  return existsSync(join(dataDirectory, METADATA_LOCATION_FILE_NAME));
}

function readLocation(dataDirectory: string): string | undefined {
  const file = join(dataDirectory, METADATA_LOCATION_FILE_NAME);
  if (!existsSync(file)) return undefined;
  try {
    const { version, postgres } = JSON.parse(readFileSync(file, 'utf8')) as { version: number; postgres: unknown };
    if (version === 1 && typeof postgres === 'string') return postgres;
  } catch {
    // Ignore the error here: the code below reports the file as corrupt.
  }
  throw new StrataError(
    'conflict',
    `${file} is corrupt: remove it, and pass the connection string of the metadata database with --state`,
  );
}

/** Writes `state.json` with mode 0600, because the connection string may contain a password. */
function writeLocation(dataDirectory: string, postgres: string): void {
  const file = join(dataDirectory, METADATA_LOCATION_FILE_NAME);
  writeFileDurably(file, `${JSON.stringify({ version: 1, postgres }, undefined, 2)}\n`, 0o600);
}
