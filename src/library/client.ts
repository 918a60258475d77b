/**
 * Implements the test library's public objects on top of a broker session. The broker runs in this process for a shared
 * platform, and in the platform's process for a private one.
 */
import type { RowDifference } from '../api/v2/diffs.ts';
import { StrataError } from '../base/errors.ts';
import type { Database, Session } from './broker/session.ts';
import type { Diff, Lease, Strata, TemplateOptions } from './contract.ts';
import { diffText } from './diff-text.ts';
import { runSetup } from './environment/setup-environment.ts';
import { BOOLEAN, checkOptions, FUNCTION, POOL_SIZE, TEXT, TEXTS } from './options.ts';
import { templateHash } from './template-hash.ts';

const BUILD_ATTEMPTS = 3;

export function strataOf(session: Session, defaultPoolSize: number): Strata {
  let closing: Promise<void> | undefined;
  const isClosed = (): boolean => closing !== undefined;
  const open = (): Session => {
    if (!isClosed()) return session;
    throw new StrataError('conflict', 'this Strata object is closed: call close() only after the last test');
  };
  const close = (): Promise<void> => (closing ??= session.close());
  return {
    async template(options = {}) {
      const rules = { files: TEXTS, key: TEXT, setup: FUNCTION, superuser: BOOLEAN, poolSize: POOL_SIZE };
      checkOptions('template', options, rules);
      const { poolSize = defaultPoolSize } = options;
      const templateId = await provideTemplate(open(), options);
      await open().fillPool(templateId, poolSize);
      return { lease: async () => leaseOf(session, await open().lease(templateId), isClosed) };
    },
    close,
    [Symbol.asyncDispose]: close,
  };
}

export function leaseOf(session: Session, { id, url }: Database, isClosed = () => false): Lease {
  let keeping: Promise<string> | undefined;
  let releasing: Promise<void> | undefined;
  const held = (method: string): string => {
    if (releasing === undefined && !isClosed()) return id;
    throw new StrataError('conflict', `this lease has been released: call ${method}() before the release`);
  };
  const release = async (): Promise<void> => {
    if (keeping !== undefined) await keeping.catch(() => {});
    if (keeping === undefined && !isClosed()) await (releasing ??= session.release(id));
  };
  const forgetKeeping = (error: unknown): never => {
    keeping = undefined;
    throw error;
  };
  return {
    url,
    diff: async () => diffOf(await session.diff(held('diff')), decodeURIComponent(new URL(url).pathname.slice(1))),
    keep: async () => (keeping ??= session.keep(held('keep')).catch(forgetKeeping)),
    release,
    [Symbol.asyncDispose]: release,
  };
}

/** Finds or builds a template. A build is accepted only if its input files did not change during the setup. */
async function provideTemplate(session: Session, options: TemplateOptions): Promise<string> {
  for (let attempt = 0; attempt < BUILD_ATTEMPTS; attempt++) {
    const hash = await templateHash(options);
    const claim = await session.claimTemplate(hash, { superuser: options.superuser });
    if (claim.kind === 'built') return claim.id;
    const isUnchanged = async (): Promise<boolean> => (await templateHash(options)) === hash;
    let isValid = false;
    try {
      if (await isUnchanged()) {
        if (options.setup !== undefined) await runSetup(options.setup, claim.url);
        isValid = await isUnchanged();
      }
    } catch (error) {
      // Read `message` without checking `instanceof Error`. Under Jest, errors from Node's built-in modules fail that
      // check, because they come from another JavaScript realm.
      const message = String((error as Error | undefined)?.message ?? error);
      // Ignore an error from `failTemplate`, so that it does not mask the setup's error.
      await session.failTemplate(claim.id, message).catch(() => {});
      throw error;
    }
    if (isValid) return session.finishTemplate(claim.id);
    await session.release(claim.id);
  }
  const next = 'exclude the files that the setup writes, with a pattern that starts with "!"';
  throw new StrataError(
    'conflict',
    `the files of the template changed during each of ${BUILD_ATTEMPTS} builds: ${next}`,
  );
}

function diffOf(difference: RowDifference, ownDatabase: string): Diff {
  const tables = difference.databases.flatMap((database) =>
    database.tables.map((table) => ({
      database: database.name,
      schema: table.schema_name,
      name: table.name,
      inserted: table.inserted_rows,
      updated: table.updated_rows,
      deleted: table.deleted_rows,
      rows: table.rows,
    })),
  );
  // List databases other than the test's own only if they changed, so that the diff text normally needs no database
  // names. Sequences are omitted: the WAL logs them up to 32 values ahead, which would look like rows that the test
  // inserted.
  const databases = difference.databases
    .filter((database) => database.name === ownDatabase || database.tables.length + database.notes.length > 0)
    .map((database) => ({ ...database, sequences: [] }));
  return { tables, text: diffText({ ...difference, databases }) };
}
