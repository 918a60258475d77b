/**
 * Ends the Postgres access of a user or an API key that has lost rights: withdraws the passwords that it knows
 * (access/withdrawn-passwords.ts), and stops the computes that accept them, which ends the open sessions.
 *
 * A new password stops production's application, so the request must choose between that and keeping the password.
 * Without a request, production keeps it, and `strata doctor` reports it.
 */
import type { SeenPassword, Withdrawal } from '../api/v2/team/users.ts';
import { forEachLimited } from '../base/concurrency/all-done.ts';
import type { Access } from './access/access.ts';
import { type Holder, knowledgeOf, type Login } from './access/known-passwords.ts';
import { mayConnect, nameOfKey, recordKnown } from './access/seen-passwords.ts';
import { withdrawPassword } from './access/withdrawn-passwords.ts';
import { isSessionKey } from './core/api-keys.ts';
import { requireAccepted, takeIfAccepted } from './core/consent.ts';
import type { ControlContext } from './core/context.ts';
import { isProductionHome } from './core/production.ts';
import type { Catalog } from './endpoints/catalog.ts';
import type { Endpoints } from './endpoints/endpoints.ts';
import { isTestBranch } from './endpoints/isolation.ts';
import type { BranchRow, EndpointRow } from './metadata/metadata.ts';
import { db } from './metadata/query.ts';
import { servingShards } from './metadata/shard-layouts.ts';

const CONCURRENCY = 8;
const RETRY_MS = 30_000;
const UPLOAD_TIMEOUT_MS = 10_000;
const NAMES_SHOWN = 20;

export interface WithdrawalRequest {
  readonly access: Access;
  /** The projects that the change concerns. Undefined means all. */
  readonly projectIds?: readonly string[] | undefined;
  /** Set if replacing the passwords is the purpose of the request. */
  readonly isRotation?: true;
}

interface WithdrawalParts {
  readonly context: ControlContext;
  readonly catalog: Pick<Catalog, 'hasWithdrawn'>;
  readonly endpoints: Endpoints;
}

export class Withdrawals {
  readonly #parts: WithdrawalParts;
  readonly #pending = new Set<Promise<void>>();

  constructor(parts: WithdrawalParts) {
    this.#parts = parts;
  }

  /** Withdraws what the users' current roles no longer allow. Call it in the transaction that lowers the roles. */
  ofUsers(userIds: readonly string[], request?: WithdrawalRequest): Withdrawal {
    return this.of(this.holdersOf(userIds), request);
  }

  holdersOf(userIds: readonly string[]): Holder[] {
    const { metadata } = this.#parts.context;
    return [...new Set(userIds)].map((id) => {
      const user = metadata.byId('users', id)!;
      return { name: user.name, keeps: (branch) => mayConnect(metadata, user, branch) };
    });
  }

  /** Throws a `RiskError` if the request must choose. Call it in the transaction that takes the access away. */
  of(holders: readonly Holder[], request?: WithdrawalRequest): Withdrawal {
    const { metadata, operations, log, now } = this.#parts.context;
    const found = holders.map((holder) => ({ holder, ...knowledgeOf(metadata, holder, request?.projectIds) }));
    const passwords = new Map(found.flatMap((each) => each.passwords).map((each) => [each.verifier, each]));
    const sessions = found.flatMap((each) => each.sessions);
    const isLive = ({ branch }: Login): boolean =>
      branch.deleted_at === null && metadata.byId('projects', branch.project_id)!.deleted_at === null;
    const mayDecide = ({ branch }: Login): boolean => request?.access.may('branch.connect', branch) === true;
    // Another person may have set this password for the application of a shared branch.
    const mayBeOthers = (login: Login): boolean =>
      passwords.get(login.role.scram_verifier)?.isPresumed === true &&
      mayDecide(login) &&
      isShared(login.branch, holders);
    const isInUse = (login: Login): boolean => isLive(login) && (isProductionHome(login.branch) || mayBeOthers(login));
    const contested = [...[...passwords.values()].map(({ logins }) => logins), ...sessions.map((login) => [login])]
      .map((logins) => logins.filter(isInUse))
      .filter((logins) => logins.every(mayDecide))
      .flat();
    const rotates = request?.isRotation ?? (contested.length > 0 && choosesRotation(holders, contested));
    const keeps = (login: Login): boolean => isInUse(login) && !(rotates && contested.includes(login));
    const logins = [...[...passwords.values()].flatMap((each) => each.logins), ...sessions].filter(isLive);
    metadata.transaction(() => {
      for (const each of found) recordKnown(metadata, each.holder.name, now(), each.passwords);
      for (const { projectId, verifier, logins: opened } of passwords.values()) {
        const kept = opened.filter(keeps);
        const ids = kept.map(({ branch }) => branch.id);
        withdrawPassword(metadata, projectId, verifier, ids, kept.every(mayDecide));
        for (const { branch } of opened) this.#retireIfTemplate(branch.id);
      }
      if (passwords.size + sessions.length === 0) return;
      metadata.afterCommit(() => {
        const ended = new Set(sessions.flatMap((login) => (keeps(login) ? [] : login.branch.id)));
        const stopped = this.#stopAll(this.#parts.endpoints.records.awake(), ended);
        const pending = stopped.finally(() => this.#pending.delete(pending));
        this.#pending.add(pending);
        operations.inBackground('end of the sessions of withdrawn passwords', pending);
        const undecided = listOf(logins.filter((login) => keeps(login) && !mayDecide(login)));
        if (undecided.length > 0)
          log.warn({ roles: undecided }, 'production keeps passwords whose holder has lost access: see strata doctor');
      });
    });
    const shown = logins.filter(mayDecide);
    return { passwords: listOf(shown.filter(keeps)), rotated_passwords: listOf(shown.filter((each) => !keeps(each))) };
  }

  /**
   * Runs `change` in a transaction. Resolves once the sessions have ended, and once the object store has the change, so
   * that a recovery from it cannot undo the change. An unreachable object store does not prevent a withdrawal.
   */
  async commit<T>(change: () => T): Promise<T> {
    const { metadata, storage } = this.#parts.context;
    const { records, catalogSync } = this.#parts.endpoints;
    // A password that Strata has not read by now would be replaced without a choice.
    await Promise.all(records.active().map(({ branch_id: id }) => catalogSync.look(id)));
    const result = metadata.transaction(change);
    await Promise.all([...this.#pending, storage.storeMetadata?.(UPLOAD_TIMEOUT_MS)]);
    return result;
  }

  /** Withdraws the passwords of expired keys, and stops the computes that a crash or a failure has left running. */
  look(): void {
    const { context, endpoints } = this.#parts;
    const { metadata, operations, now } = context;
    for (const key of metadata.all(db.selectFrom('api_keys').selectAll().where('expires_at', '<=', now()))) {
      // The owner of a session that has ended can simply begin another.
      const name = nameOfKey(key.id);
      if (!isSessionKey(key) && metadata.has(unwithdrawnOf(name))) this.of([{ name }]);
    }
    if (this.#pending.size > 0 || !metadata.has(db.selectFrom('withdrawn_passwords').select('kept_on').limit(1)))
      return;
    operations.attempt('end of withdrawn passwords', RETRY_MS, () => this.#stopAll(endpoints.records.active()));
  }

  /**
   * The template of test databases never starts again, so it cannot replace a password. Under another name, the library
   * no longer finds it, and runs the setup again.
   */
  #retireIfTemplate(id: string): void {
    const { metadata } = this.#parts.context;
    const branch = metadata.byId('branches', id)!;
    if (isTestBranch(branch) && this.#parts.endpoints.records.writerOf(id) === undefined && !branch.name.endsWith(id))
      metadata.update('branches', id, { name: `${branch.name}-${id}` });
  }

  #stopAll(awake: readonly EndpointRow[], alsoIds: ReadonlySet<string> = new Set()): Promise<void> {
    const { context, catalog } = this.#parts;
    const branches = new Map<string, BranchRow>();
    for (const { branch_id: id, type } of awake) {
      const branch = context.metadata.byId('branches', id)!;
      // Of the internal branches, only those of point-in-time endpoints have clients.
      const hasClients = branch.kind === 'branch' || type === 'read_only';
      if (hasClients && (alsoIds.has(id) || catalog.hasWithdrawn(branch))) branches.set(id, branch);
    }
    return forEachLimited([...branches.values()], CONCURRENCY, (branch) => this.#stop(branch));
  }

  async #stop(home: BranchRow): Promise<void> {
    const { context, endpoints } = this.#parts;
    const ids = [...servingShards(context.metadata, home), home].map(({ id }) => id);
    await endpoints.lifecycle.changeStopped(ids, () => {});
    // Production can have subscriptions and jobs, which no client would wake.
    const writer = isProductionHome(home) ? endpoints.records.writerOf(home.id) : undefined;
    if (writer !== undefined)
      context.operations.inBackground(`restart of endpoint ${writer.id}`, endpoints.lifecycle.wake(writer.id));
  }
}

/** Returns true for a lasting branch that none of the holders owns. */
function isShared(branch: BranchRow, holders: readonly Holder[]): boolean {
  const owner = branch.owner_key_id === null ? branch.owner_name : nameOfKey(branch.owner_key_id);
  return branch.expires_at === null && holders.every(({ name }) => owner !== name && owner !== `${name} (removed)`);
}

function unwithdrawnOf(name: string) {
  return db
    .selectFrom('seen_passwords as seen')
    .leftJoin('withdrawn_passwords as withdrawn', (join) =>
      join
        .onRef('withdrawn.project_id', '=', 'seen.project_id')
        .onRef('withdrawn.scram_verifier', '=', 'seen.scram_verifier'),
    )
    .select('seen.project_id')
    .where('seen.user_name', '=', name)
    .where('withdrawn.kept_on', 'is', null);
}

/** Returns false if the request keeps production's passwords. Throws if it has not chosen. */
function choosesRotation(holders: readonly Holder[], logins: readonly Login[]): boolean {
  const roles = listOf(logins).map(
    (each) => `role ${each.role_name} on branch ${each.branch_name} of project ${each.project_id}`,
  );
  const more = roles.length > NAMES_SHOWN ? `, and ${roles.length - NAMES_SHOWN} more` : '';
  const who = holders.map(({ name }) => name).join(' or ');
  const known = `${who} can still use ${roles.slice(0, NAMES_SHOWN).join(', ')}${more}`;
  const rotation = {
    name: 'rotate_passwords',
    message:
      `${known}. Replacing these passwords restarts the branch, and applications then need new connection strings. ` +
      'To keep the passwords instead, specify --accept-known-passwords',
  } as const;
  if (takeIfAccepted(rotation)) return true;
  if (!takeIfAccepted({ name: 'accept_known_passwords', message: known })) requireAccepted([rotation]);
  return false;
}

function listOf(logins: readonly Login[]): SeenPassword[] {
  const listed = logins.map(({ branch: { project_id, id, name }, role }) => {
    const password = { project_id, branch_id: id, branch_name: name, role_name: role.name };
    return [`${project_id} ${name} ${role.name}`, password] as const;
  });
  return [...new Map(listed.toSorted(([a], [b]) => Number(a > b) - Number(a < b))).values()];
}
