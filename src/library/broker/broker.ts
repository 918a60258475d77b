/**
 * The test library's broker: builds template databases and leases copies of them to tests, in one project, using only
 * the HTTP API. A private platform runs one broker for all test processes, so they share its pools of spare databases.
 * For a shared platform, each process runs its own.
 */
import { randomBytes } from 'node:crypto';
import { StrataError } from '../../base/errors.ts';
import { type Api, ignoring } from './api.ts';
import { Pool } from './pool.ts';
import type { BrokerHost, Database, Session } from './session.ts';
import { BUILD_PREFIX, claimTemplate, failTemplate, finishTemplate } from './templates.ts';
import { HOUR_MS, TestBranches } from './test-branches.ts';

const LEASE_PREFIX = 'test-lease-';
const KEPT_PREFIX = 'test-kept-';
const KEPT_HOURS = 24;
/**
 * Suspend timeout for the preserved databases of failed tests. Hundreds of tests can fail in one run, and each running
 * compute takes memory.
 */
const KEPT_SUSPEND_SECONDS = 5;
const RENEWAL_INTERVAL_MS = 15_000;

export class Broker {
  readonly #branches: TestBranches;
  readonly #host: BrokerHost;
  /** Pools of spare test databases, by parent branch ID. */
  readonly #pools = new Map<string, Pool>();
  readonly #sessions = new Set<Session>();
  readonly #timer: NodeJS.Timeout;

  constructor(api: Api, projectId: string, host: BrokerHost) {
    this.#branches = new TestBranches(api, projectId, host);
    this.#host = host;
    this.#timer = setInterval(() => {
      for (const pool of this.#pools.values()) pool.drainIfIdle();
      void this.#branches.renewHeld();
    }, RENEWAL_INTERVAL_MS).unref();
  }

  openSession(): Session {
    const branches = this.#branches;
    const owned = new Map<string, Database>();
    const closed = new AbortController();
    const own = async (database: Database): Promise<Database> => {
      if (closed.signal.aborted) await branches.delete(database.id);
      closed.signal.throwIfAborted();
      owned.set(database.id, database);
      return database;
    };
    const disown = (id: string): Database => {
      const database = owned.get(id);
      if (database === undefined) throw new StrataError('conflict', `branch ${id} has already been released`);
      owned.delete(id);
      return database;
    };
    const session: Session = {
      claimTemplate: async (hash, { superuser }) => {
        if (superuser === true && this.#host.prepare === undefined) {
          const next = 'omit the option "superuser", or use startStrata';
          throw new StrataError('bad-request', `a shared platform gives no role superuser privileges: ${next}`);
        }
        // A process gets no template that needed a risk which only another process has accepted.
        const risks = Object.keys(this.#host.acceptance ?? {}).join();
        const claim = await claimTemplate(branches, hash + risks, closed.signal);
        if (claim.kind === 'built') return claim;
        await own(claim);
        await this.#host.prepare?.(claim, superuser ?? true).catch(async (error: Error) => {
          await session.failTemplate(claim.id, error.message);
          throw error;
        });
        return claim;
      },
      finishTemplate: async (id) => {
        const build = disown(id);
        await this.#host.verify?.(build).catch(async (error: Error) => {
          await failTemplate(branches, build, error.message);
          throw error;
        });
        return finishTemplate(branches, build);
      },
      failTemplate: async (id, message) => failTemplate(branches, disown(id), message),
      fillPool: async (templateId, size) => this.#poolOf(templateId).fill(size),
      lease: async (parentId) => {
        const database = await this.#poolOf(parentId).take().catch(ignoring('not-found'));
        if (database === undefined)
          throw new StrataError('not-found', `the template's branch ${parentId} was deleted: call template() again`);
        // Start the compute while the client connects. If that fails, the connection tries again and gets the error.
        this.#host.wake?.(database).catch(() => {});
        return own(database);
      },
      diff: (id) => branches.diff(id),
      keep: async (id) => {
        const database = disown(id);
        return this.#keep(database).catch(async (error: unknown) => {
          await own(database);
          throw error;
        });
      },
      release: async (id) => {
        const database = disown(id);
        const isRecycled = !closed.signal.aborted && [...this.#pools.values()].some((pool) => pool.recycle(database));
        if (!isRecycled) await branches.delete(id);
      },
      close: async () => {
        closed.abort(new StrataError('conflict', 'this Strata object was closed during the request'));
        // Ignore failures, because a branch that cannot be deleted expires anyway.
        await Promise.allSettled([...owned.keys()].map((id) => session.release(id)));
        this.#sessions.delete(session);
      },
    };
    this.#sessions.add(session);
    return session;
  }

  /**
   * Deletes the test databases and unfinished templates that a crashed broker left behind. Safe only if no other broker
   * uses the project.
   */
  async deleteLeftovers(): Promise<void> {
    for (const { id, name, note } of await this.#branches.list()) {
      const wasHeld = note !== undefined && (name.startsWith(LEASE_PREFIX) || name.startsWith(BUILD_PREFIX));
      if (wasHeld) await this.#branches.delete(id).catch(ignoring('conflict', 'locked'));
    }
  }

  async purgeExpired(): Promise<void> {
    await this.#branches.purgeExpired(await this.#branches.list());
  }

  async close(): Promise<void> {
    clearInterval(this.#timer);
    const drained = [...this.#pools.values()].map((pool) => pool.drain());
    await Promise.all([...drained, ...[...this.#sessions].map((session) => session.close())]);
  }

  async #keep(database: Database): Promise<string> {
    const name = database.name.replace(LEASE_PREFIX, KEPT_PREFIX);
    await this.#branches.retain(database.id, name, KEPT_HOURS * HOUR_MS);
    await this.#host.flush?.(database);
    await this.#branches.suspendWhenIdle(database, KEPT_SUSPEND_SECONDS);
    const instructions = this.#host.describeKept({ ...database, name });
    return `The database is kept for up to ${KEPT_HOURS} hours, as branch ${name}:\n${instructions}`;
  }

  #poolOf(parentId: string): Pool {
    const pool =
      this.#pools.get(parentId) ??
      new Pool({
        create: () => this.#branches.hold(parentId, LEASE_PREFIX + randomBytes(6).toString('hex'), this.#host.roleOf),
        wake: (database) => this.#host.wake?.(database) ?? this.#branches.wake(database),
        warm: (database) => this.#host.warm?.(database),
        delete: ({ id }) => this.#branches.delete(id),
        recyclerOf: (database) => this.#host.recyclerOf?.(database),
      });
    this.#pools.set(parentId, pool);
    return pool;
  }
}
