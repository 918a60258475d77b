/**
 * The metadata's copy of a branch's roles and databases, as last read from the branch's Postgres (`store`). Postgres is
 * the source of truth: the copy follows every change made with SQL, and nothing that was dropped with SQL is recreated.
 *
 * Only pending changes flow from the metadata to Postgres: a project's initial role, database and password, and new
 * passwords (`password_is_asked`). A starting compute applies them (`spec`). This is idempotent, so a crash between
 * storing and applying a change loses nothing.
 *
 * Passwords that Strata generated are looked up by their SCRAM verifier. A password that was set with SQL is unknown to
 * Strata and left alone. A project can also opt out of storing passwords.
 */
import { expressionBuilder } from 'kysely';
import { type CatalogSpec, type ClusterCatalog, type InheritedSecrets } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { DISCARDED_VERIFIER, isDiscarded, newPassword, scramVerifier } from '../../postgres/auth/passwords.ts';
import { mayBeSetWithSql, recordFormerPassword, withdrawUnread } from '../access/known-passwords.ts';
import { isWithdrawn, withdrawnRoles, withdrawPassword } from '../access/withdrawn-passwords.ts';
import type { ControlContext } from '../core/context.ts';
import { DEFAULT_ROLE_NAME } from '../core/identifiers.ts';
import { PasswordTrace } from '../core/password-trace.ts';
import { applicationOf, lastFollowOf } from '../metadata/follows.ts';
import { db, lit, type Parameter, prepared } from '../metadata/query.ts';
import type { BranchRow, DatabaseRow, RoleRow } from '../metadata/metadata.ts';
import { retainedShards } from '../metadata/shard-layouts.ts';
import type { Tables } from '../metadata/tables.ts';
import { type CopiedPoint, isTestBranch, secretsAt, secretsBetween, widerOf } from './isolation.ts';
import { adoptingOwnerOf } from './adoption-notes.ts';

export interface NewRole {
  readonly name: string;
  readonly password: string;
  readonly verifier: string;
}

export interface ListedDatabase extends DatabaseRow {
  /**
   * The default role for connections to the database. This is the owner, unless the owner cannot log in or never had a
   * password known to Strata. In that case it is the oldest role with a known password. For a database that the
   * logical method has copied, it stays the project's role, whichever role of the source owns the database.
   */
  readonly login_role: string;
  /**
   * Present for a copy of a followed database that relies on row-level security, which `login_role` would bypass. It
   * has the login roles to which the policies apply, the likeliest first.
   */
  readonly application_roles?: readonly string[];
}

/** Returns the role of the connection string that an application gets, unless the user must choose one. */
export function applicationRoleOf({ login_role: role, application_roles: roles }: ListedDatabase): string | undefined {
  return roles === undefined ? role : roles[0];
}

/**
 * Generates a random password and its verifier, without storing them. Computing the verifier takes milliseconds and is
 * asynchronous, so it cannot happen in a transaction.
 */
export async function prepareRole(name: string, password = newPassword()): Promise<NewRole> {
  const verifier = await scramVerifier(password);
  PasswordTrace.note(password, verifier);
  return { name, password, verifier };
}

export function lacksPassword({ scram_verifier: verifier, can_log_in: canLogIn }: RoleRow): boolean {
  return canLogIn === 1 && (verifier === '' || isDiscarded(verifier));
}

const rolesOf = prepared((branchId: Parameter<string>) =>
  db.selectFrom('roles').selectAll().where('branch_id', '=', branchId).orderBy('name'),
);

const passwordOf = prepared((branchId: Parameter<string>, verifier: Parameter<string>) =>
  db
    .selectFrom('passwords')
    .innerJoin('branches', 'branches.project_id', 'passwords.project_id')
    .selectAll('passwords')
    .where('branches.id', '=', branchId)
    .where('scram_verifier', '=', verifier),
);

const databasesOf = prepared((branchId: Parameter<string>) =>
  db.selectFrom('databases').selectAll().where('branch_id', '=', branchId).orderBy('position').orderBy('id'),
);

/**
 * Selects the roles that can log in. Those whose password is stored come first. `is_named` says that a user has
 * requested a password for the role, which a replacement of an inherited password does not imply.
 */
const loginRolesOf = prepared((branchId: Parameter<string>) => {
  const passwords = expressionBuilder<Tables, 'roles' | 'branches'>()
    .selectFrom('passwords')
    .select(lit(1).as('found'))
    .whereRef('passwords.project_id', '=', 'branches.project_id');
  const current = passwords.whereRef('passwords.scram_verifier', '=', 'roles.scram_verifier');
  return db
    .selectFrom('roles')
    .innerJoin('branches', 'branches.id', 'roles.branch_id')
    .select((eb) => [
      'roles.name',
      'roles.scram_verifier',
      eb.exists(current).as('is_known'),
      eb
        .or([
          eb.exists(passwords.whereRef('passwords.role_name', '=', 'roles.name')),
          eb.exists(current.where('passwords.role_name', '<>', lit(''))),
        ])
        .as('is_named'),
    ])
    .where('branch_id', '=', branchId)
    .where('can_log_in', '=', lit(1))
    .orderBy('is_known', 'desc')
    .orderBy('roles.created_at')
    .orderBy('roles.name');
});

const copyRoles = prepared(
  (parentId: Parameter<string>, childId: Parameter<string>, isHead: Parameter<number>, at: Parameter<number>) =>
    db
      .insertInto('roles')
      .columns([
        'branch_id',
        'name',
        'scram_verifier',
        'password_is_asked',
        'can_log_in',
        'protected',
        'created_at',
        'updated_at',
      ])
      .expression(
        db
          .selectFrom('roles')
          .select((eb) => [
            childId.as('branch_id'),
            'name',
            'scram_verifier',
            eb('password_is_asked', '*', isHead).as('password_is_asked'),
            'can_log_in',
            'protected',
            at.as('created_at'),
            at.as('updated_at'),
          ])
          .where('branch_id', '=', parentId),
      ),
);

const discardPassword = prepared((branchId: Parameter<string>, name: Parameter<string>) =>
  db
    .updateTable('roles')
    .set({ scram_verifier: lit(DISCARDED_VERIFIER), password_is_asked: lit(0) })
    .where('branch_id', '=', branchId)
    .where('name', '=', name),
);

const copyDatabases = prepared((parentId: Parameter<string>, childId: Parameter<string>, at: Parameter<number>) =>
  db
    .insertInto('databases')
    .columns(['branch_id', 'name', 'owner_name', 'position', 'created_at', 'updated_at'])
    .expression(
      db
        .selectFrom('databases')
        .select([childId.as('branch_id'), 'name', 'owner_name', 'position', at.as('created_at'), at.as('updated_at')])
        .where('branch_id', '=', parentId)
        .orderBy('position')
        .orderBy('id'),
    ),
);

function sealedFor(branchId: string, roleName: string): string {
  return `role password ${branchId} ${roleName}`;
}

export class Catalog {
  readonly #context: ControlContext;

  constructor(context: ControlContext) {
    this.#context = context;
  }

  roles(branchId: string): RoleRow[] {
    return this.#context.metadata.all(rolesOf(branchId));
  }

  role(branchId: string, name: string): RoleRow {
    const roles = this.roles(branchId);
    const row = roles.find((role) => role.name === name);
    if (row !== undefined) return row;
    const names = roles.map((role) => role.name).join(', ');
    throw new StrataError(
      'not-found',
      `branch ${branchId} has no role ${JSON.stringify(name)} (existing roles, including those created ` +
        `with SQL: ${names})`,
    );
  }

  /** Like `role()`, but throws `conflict` if the role cannot log in. */
  loginRole(branchId: string, name: string): RoleRow {
    const row = this.role(branchId, name);
    if (row.can_log_in === 1) return row;
    const quoted = `"${name.replaceAll('"', '""')}"`;
    throw new StrataError('conflict', `role ${quoted} is not permitted to log in: run ALTER ROLE ${quoted} LOGIN`);
  }

  /** Returns the branch's databases, with the default database first. */
  databases(branchId: string): ListedDatabase[] {
    const rows = this.#databaseRows(branchId);
    const logins = this.#context.metadata.all(loginRolesOf(branchId));
    const named = logins.filter((role) => role.is_named);
    const replaced = logins.filter((role) => role.is_known || isDiscarded(role.scram_verifier));
    // Without stored passwords, a generated password looks like one that was set with SQL.
    const others = () => (this.#storesPasswordsOf(branchId) ? replaced : logins);
    const known = named.length > 0 ? named : others();
    const { metadata } = this.#context;
    const application = applicationOf(metadata, metadata.byId('branches', branchId)?.project_id ?? '');
    const secured = new Map(Object.entries(application?.roles ?? {}));
    const mayLogIn = new Set(
      secured.size === 0 ? [] : this.roles(branchId).flatMap((r) => (r.can_log_in ? r.name : [])),
    );
    return rows.map((row, i) => {
      const roles = secured.get(row.name)?.filter((name) => mayLogIn.has(name));
      const isCopied = i === 0 && row.owner_name !== DEFAULT_ROLE_NAME && this.#isLogicalCopy(branchId);
      const preferred = isCopied ? DEFAULT_ROLE_NAME : row.owner_name;
      const loginRole = (known.find(({ name }) => name === preferred) ?? known[0])?.name ?? row.owner_name;
      const owner = row.owner_name || loginRole;
      return { ...row, owner_name: owner, login_role: loginRole, ...(roles && { application_roles: roles }) };
    });
  }

  database(branchId: string, name: string): ListedDatabase {
    const databases = this.databases(branchId);
    const row = databases.find((database) => database.name === name);
    if (row !== undefined) return row;
    const names = databases.map((database) => database.name).join(', ');
    throw new StrataError(
      'not-found',
      `branch ${branchId} has no database ${JSON.stringify(name)} that accepts connections (existing databases, ` +
        `including those created with SQL: ${names})`,
    );
  }

  /** Returns the role's password, or undefined if Strata did not generate and store it, or if it is withdrawn. */
  password(role: RoleRow): string | undefined {
    const { metadata } = this.#context;
    const row = metadata.get(passwordOf(role.branch_id, role.scram_verifier));
    if (row === undefined) return undefined;
    if (isWithdrawn(metadata, metadata.byId('branches', role.branch_id)!, role.scram_verifier)) return undefined;
    const password = this.#context.secrets.open(row.sealed, row.sealed_for);
    PasswordTrace.note(password, row.scram_verifier);
    return password;
  }

  storesPasswords(projectId: string): boolean {
    return this.#context.metadata.byId('projects', projectId)?.store_passwords === 1;
  }

  /**
   * Stores a generated password in the metadata. Call it before setting the password in Postgres, so that a crash
   * cannot lose it.
   */
  keepPassword({ id, project_id: projectId }: BranchRow, { name, password, verifier }: NewRole): void {
    if (!this.storesPasswords(projectId)) return;
    this.#context.metadata.insert('passwords', {
      project_id: projectId,
      scram_verifier: verifier,
      role_name: name,
      sealed: this.#context.secrets.seal(password, sealedFor(id, name)),
      sealed_for: sealedFor(id, name),
      created_at: this.#context.now(),
    });
  }

  /** Deletes the stored password of a role whose creation failed. */
  forgetPassword({ project_id: projectId }: BranchRow, { verifier }: NewRole): void {
    this.#context.metadata.run(
      db.deleteFrom('passwords').where('project_id', '=', projectId).where('scram_verifier', '=', verifier),
    );
  }

  /**
   * Inserts the metadata row of a role for a project's first branch. The compute's first start creates the role in
   * Postgres.
   */
  insertRole(branch: BranchRow, role: NewRole): void {
    const now = this.#context.now();
    this.keepPassword(branch, role);
    this.#context.metadata.insert('roles', {
      branch_id: branch.id,
      name: role.name,
      scram_verifier: role.verifier,
      password_is_asked: 1,
      original_verifier: null,
      can_log_in: 1,
      protected: 0,
      created_at: now,
      updated_at: now,
    });
  }

  insertDatabase(branchId: string, name: string, ownerName: string): void {
    const now = this.#context.now();
    this.#context.metadata.insert('databases', {
      branch_id: branchId,
      name,
      owner_name: ownerName,
      position: 0,
      created_at: now,
      updated_at: now,
    });
  }

  /**
   * Renames a database in the metadata, and preserves its ID. This is needed because `store()` matches databases by
   * name, and would replace the row with a new one.
   */
  renameDatabase(id: number, name: string): void {
    this.#context.metadata.run(
      db.updateTable('databases').set({ name, updated_at: this.#context.now() }).where('id', '=', id),
    );
  }

  /**
   * Copies the metadata rows of the parent's roles and databases to a child branch. `isHead` is true if the child
   * starts at the parent's head. Only then does the child also inherit the password changes that are still waiting to
   * be applied to Postgres.
   */
  copy(parentId: string, childId: string, isHead: boolean): void {
    const { metadata, now } = this.#context;
    metadata.run(copyRoles(parentId, childId, isHead ? 1 : 0, now()));
    metadata.run(copyDatabases(parentId, childId, now()));
  }

  /**
   * Copies the metadata of roles and databases to a new branch, and marks which inherited credentials it must replace
   * (isolation.ts). The metadata comes from `ancestor`, unless that has credentials of a branch other than `source`.
   * Call it in the transaction that inserts the branch.
   */
  inherit(childId: string, source: BranchRow, point: CopiedPoint, ancestor = source): void {
    const { metadata } = this.#context;
    const [child, current] = [childId, source.id].map((id) => metadata.byId('branches', id)!) as [BranchRow, BranchRow];
    const secrets = child.kind === 'branch' ? secretsBetween(metadata, child, current) : undefined;
    const found = secretsAt(metadata, source, point);
    this.copy((secrets === 'all' || found.inherited_secrets !== null ? source : ancestor).id, childId, point.isHead);
    metadata.update('branches', childId, found);
    if (secrets === 'all') this.isolate(childId, 'all', () => false);
    else if (secrets === undefined) return;
    else if ([child, current].every(isTestBranch)) {
      const isKept = (verifier: string): boolean => !isWithdrawn(metadata, child, verifier);
      if (this.hasWithdrawn(child)) this.isolate(childId, 'passwords', isKept);
    } else if (child.copy_of === null) this.isolate(childId, 'passwords', () => false);
    else this.detach(childId);
  }

  /**
   * Marks a branch so that its next start replaces its inherited credentials. A role keeps the password that the
   * metadata has for it only if `isOwn` returns true for that password's verifier. Only the home shard checks
   * passwords, so the other shards are marked only to remove all credentials.
   */
  isolate(branchId: string, secrets: InheritedSecrets, isOwn: (verifier: string) => boolean = () => true): void {
    const { metadata } = this.#context;
    const branch = metadata.byId('branches', branchId)!;
    const shards = secrets === 'all' ? retainedShards(metadata, branch) : [];
    for (const { id, inherited_secrets: pending } of [branch, ...shards]) {
      metadata.update('branches', id, { inherited_secrets: widerOf(pending, secrets) });
      for (const { name, scram_verifier: verifier } of this.roles(id)) {
        if (verifier !== '' && !isOwn(verifier)) metadata.run(discardPassword(id, name));
      }
    }
  }

  /** Replaces the passwords of a copy, such as a backup, and remembers them for `reclaimPasswords`. */
  detach(copyId: string, isOwn: (verifier: string) => boolean = () => false): void {
    for (const { name, scram_verifier: verifier } of this.roles(copyId)) {
      if (verifier === '' || isOwn(verifier)) continue;
      const role = db.updateTable('roles').where('branch_id', '=', copyId).where('name', '=', name);
      this.#context.metadata.run(role.set({ original_verifier: verifier }));
    }
    this.isolate(copyId, 'passwords', isOwn);
  }

  /**
   * Cleans up after a removed branch: deletes the stored passwords that were generated for it in place of inherited
   * ones. A password stays if another branch of the project uses it.
   */
  forgetPasswordsOf({ id, project_id: projectId }: BranchRow): void {
    const used = db
      .selectFrom('roles')
      .innerJoin('branches', 'branches.id', 'roles.branch_id')
      .select('roles.scram_verifier')
      .where('branches.project_id', '=', projectId);
    this.#context.metadata.run(
      db
        .deleteFrom('passwords')
        .where('project_id', '=', projectId)
        .where('sealed_for', '=', sealedFor(id, ''))
        .where('scram_verifier', 'not in', used),
    );
  }

  /**
   * Marks the passwords of the branch's login roles as not yet applied to Postgres. Call it when the branch's data is
   * replaced. The next compute start then sets the passwords again, so connection strings stay valid.
   */
  markPasswordsPending(branchId: string): void {
    this.#context.metadata.run(
      db
        .updateTable('roles')
        .set({ password_is_asked: 1 })
        .where('branch_id', '=', branchId)
        .where('can_log_in', '=', lit(1))
        .where('scram_verifier', '<>', lit('')),
    );
  }

  /** Gives a prepared password to the default login role of a new branch, if that role needs one. */
  setFirstPassword(branch: BranchRow, prepared: NewRole): void {
    const name = this.databases(branch.id)[0]?.login_role;
    const role = this.roles(branch.id).find((each) => each.name === name && lacksPassword(each));
    if (role !== undefined) this.setPassword(branch, { ...prepared, name: role.name }, true);
  }

  setPassword(branch: BranchRow, role: NewRole, replacesInherited = false): void {
    this.keepPassword(branch, replacesInherited ? { ...role, name: '' } : role);
    this.#context.metadata.run(
      db
        .updateTable('roles')
        .set({ scram_verifier: role.verifier, password_is_asked: 1, updated_at: this.#context.now() })
        .where('branch_id', '=', branch.id)
        .where('name', '=', role.name),
    );
  }

  /**
   * Returns true if the branch's roles and databases have been read from its Postgres cluster, and no change to them is
   * pending.
   */
  isInSync(branch: BranchRow): boolean {
    if (branch.catalog_is_seen === 0 || branch.inherited_secrets !== null) return false;
    return this.#asked(branch.id).length === 0 && !this.hasWithdrawn(branch);
  }

  /** Returns true if the next start of the branch's primary must replace a withdrawn password. */
  hasWithdrawn(branch: BranchRow): boolean {
    return withdrawnRoles(this.#context.metadata, branch).length > 0;
  }

  /**
   * Requests new passwords in place of the withdrawn ones that a starting compute has `found`. Returns false, and
   * changes nothing, if it has none. Otherwise also stores `found`, as `store` does.
   */
  async replaceWithdrawn(branchId: string, found: ClusterCatalog, applied: CatalogSpec): Promise<boolean> {
    const { metadata } = this.#context;
    const branch = metadata.byId('branches', branchId)!;
    const verifiers = found.roles.map((role) => role.scramVerifier);
    const isRestored = branch.catalog_is_seen === 0 && branch.last_reset_at !== null && applied.passwords.length > 0;
    // After a recovery, a withdrawn password shows that the state is older than the withdrawal.
    if (
      isRestored ||
      found.roles.some((role) => !role.cannotLogIn && isWithdrawn(metadata, branch, role.scramVerifier))
    )
      withdrawUnread(metadata, branch, verifiers);
    // The metadata has not followed Postgres since the withdrawal (catalog-observer.ts). So a password that it lacks
    // was set when the holder's sessions were still open.
    const expected = this.roles(branchId).map((role) => role.scram_verifier);
    const isPending = this.hasWithdrawn(branch);
    const isLate = (verifier: string): boolean =>
      isPending && !expected.includes(verifier) && mayBeSetWithSql(metadata, branch.project_id, verifier);
    const ended = found.roles.filter(
      (role) => !role.cannotLogIn && (isWithdrawn(metadata, branch, role.scramVerifier) || isLate(role.scramVerifier)),
    );
    if (ended.length === 0) return false;
    const renewed = await Promise.all(ended.map(({ name }) => prepareRole(name)));
    metadata.transaction(() => {
      this.store(metadata.byId('branches', branchId)!, found, applied);
      for (const [index, { name, scramVerifier: verifier }] of ended.entries()) {
        // A request may have reset the password meanwhile.
        if (this.role(branchId, name).scram_verifier === verifier) this.setPassword(branch, renewed[index]!, true);
        const isUnused = !metadata.has(db.selectFrom('roles').select('name').where('scram_verifier', '=', verifier));
        if (isUnused && isLate(verifier)) withdrawPassword(metadata, branch.project_id, verifier);
      }
    });
    return true;
  }

  /** Like `isInSync`, but also true if the branch has yet to replace inherited credentials, which a child repeats. */
  isRead(branch: BranchRow): boolean {
    return branch.catalog_is_seen === 1 && (branch.inherited_secrets !== null || this.#asked(branch.id).length === 0);
  }

  spec(branchId: string): CatalogSpec {
    const toSpec = (row: RoleRow) => ({ name: row.name, scramVerifier: row.scram_verifier });
    const [database] = this.databases(branchId);
    const roles = this.roles(branchId);
    const owner = roles.find(({ name }) => name === database?.login_role);
    const branch = this.#context.metadata.byId('branches', branchId);
    const mayLogIn = roles.filter((role) => role.can_log_in === 1 && role.scram_verifier !== '');
    const secrets = branch?.inherited_secrets ?? undefined;
    const first = owner && toSpec(owner);
    const hasClients = secrets === 'passwords' && branch?.kind === 'branch';
    const removesSamples = hasClients && branch.restricted === 1 && branch.protected === 0;
    const isPasswordsOnly = hasClients && !removesSamples && branch.catalog_is_seen === 1 && !this.hasWithdrawn(branch);
    // The replacement discards every password that the specification lacks.
    const own = roles.filter((role) => role.password_is_asked === 1 || (secrets && mayLogIn.includes(role)));
    return {
      ...(database === undefined || first === undefined ? {} : { first: { role: first, databaseName: database.name } }),
      ...(secrets && { inheritedSecrets: secrets }),
      ...(isPasswordsOnly && { isPasswordsOnly }),
      ...(removesSamples && { removesSamples }),
      passwords: own.map(toSpec),
      ...(branch?.kind === 'temporary' && { logins: mayLogIn.map(({ name }) => name) }),
    };
  }

  /**
   * Updates the metadata's copy of the branch's roles and databases to match `found`, which was read from the branch's
   * Postgres. `applied` lists the requested changes that the compute has just made, so that they are no longer marked
   * as pending. Call it in a metadata transaction.
   */
  store(branch: BranchRow, found: ClusterCatalog, applied?: CatalogSpec): void {
    const { metadata, now } = this.#context;
    for (const { name, scramVerifier: verifier } of applied?.passwords ?? []) {
      // Clear the pending password only if its SCRAM verifier matches the applied one, because a newer password may
      // have been requested meanwhile.
      metadata.run(
        db
          .updateTable('roles')
          .set({ password_is_asked: 0 })
          .where('branch_id', '=', branch.id)
          .where('name', '=', name)
          .where('scram_verifier', '=', verifier)
          .where('password_is_asked', '=', lit(1)),
      );
    }
    const { isolation } = found;
    const isIsolated = isolation !== undefined && applied?.inheritedSecrets === branch.inherited_secrets;
    if (isIsolated) {
      const all = branch.inherited_secrets === 'all' && { isolated_lsn: isolation.lsn };
      metadata.update('branches', branch.id, { inherited_secrets: null, passwords_lsn: isolation.lsn, ...all });
    }
    if (found.isUnread) return;
    // Check whether the branch still has inherited passwords that must be replaced. Until they are, the password
    // verifiers read from Postgres belong to another branch, and must not be stored in this branch's metadata.
    const isInherited = branch.inherited_secrets !== null && !isIsolated;
    if (branch.catalog_is_seen === 0 && !isInherited) metadata.update('branches', branch.id, { catalog_is_seen: 1 });
    const databases = this.#ofUsers(branch, found);
    const at = now();
    // Write only the role and database rows that changed, because this refresh runs every few seconds.
    const roles = new Map(this.roles(branch.id).map((row) => [row.name, row]));
    const known = new Map(this.#databaseRows(branch.id).map((row) => [row.name, row]));
    const forget = (
      table: 'roles' | 'databases',
      rows: ReadonlyMap<string, unknown>,
      there: readonly { readonly name: string }[],
    ) => {
      const names = new Set(there.map(({ name }) => name));
      for (const name of rows.keys()) {
        if (!names.has(name))
          metadata.run(db.deleteFrom(table).where('branch_id', '=', branch.id).where('name', '=', name));
      }
    };
    const logins = new Set(found.roles.flatMap((role) => (role.cannotLogIn ? [] : role.scramVerifier)));
    for (const row of roles.values()) {
      if (row.can_log_in === 1 && !logins.has(row.scram_verifier)) recordFormerPassword(metadata, branch, row);
    }
    forget('roles', roles, found.roles);
    forget('databases', known, databases);
    for (const { name, scramVerifier, cannotLogIn } of found.roles) {
      const row = roles.get(name);
      const own = row?.scram_verifier ?? (scramVerifier && DISCARDED_VERIFIER);
      const verifier = row?.password_is_asked === 1 || isInherited ? own : scramVerifier;
      const canLogIn = cannotLogIn ? 0 : 1;
      if (row?.scram_verifier === verifier && row.can_log_in === canLogIn) continue;
      const change = { scram_verifier: verifier, can_log_in: canLogIn, updated_at: at };
      metadata.run(
        db
          .insertInto('roles')
          .values({ branch_id: branch.id, name, password_is_asked: 0, protected: 0, created_at: at, ...change })
          .onConflict((conflict) => conflict.columns(['branch_id', 'name']).doUpdateSet(change)),
      );
    }
    for (const [position, { name, ownerName = '' }] of databases.entries()) {
      const row = known.get(name);
      if (row?.owner_name === ownerName && row.position === position) continue;
      const change = { owner_name: ownerName, position, updated_at: at };
      metadata.run(
        db
          .insertInto('databases')
          .values({ branch_id: branch.id, name, created_at: at, ...change })
          .onConflict((conflict) => conflict.columns(['branch_id', 'name']).doUpdateSet(change)),
      );
    }
  }

  #storesPasswordsOf(branchId: string): boolean {
    return this.storesPasswords(this.#context.metadata.byId('branches', branchId)?.project_id ?? '');
  }

  #isLogicalCopy(branchId: string): boolean {
    const { metadata } = this.#context;
    return lastFollowOf(metadata, metadata.byId('branches', branchId)!.project_id)?.method === 'logical';
  }

  #databaseRows(branchId: string): DatabaseRow[] {
    return this.#context.metadata.all(databasesOf(branchId));
  }

  /**
   * Selects, from the databases found in Postgres, those that the API lists. A database that no user's role owns, such
   * as `postgres`, is listed only if the project was imported or has no other database. In a physical copy of a
   * source, the database of the source's connection string comes first, and is therefore the default.
   */
  #ofUsers(branch: BranchRow, { databases }: ClusterCatalog): ClusterCatalog['databases'] {
    const owned = databases.filter(({ ownerName }) => ownerName !== undefined);
    const { metadata } = this.#context;
    if (adoptingOwnerOf(metadata, branch.project_id) === undefined) return owned.length > 0 ? owned : databases;
    const source = lastFollowOf(metadata, branch.project_id)?.source_label ?? '';
    const isNamed = (name: string): number => Number(source.endsWith(`/${name}`));
    return databases.toSorted((a, b) => isNamed(b.name) - isNamed(a.name));
  }

  #asked(branchId: string): RoleRow[] {
    return this.roles(branchId).filter((role) => role.password_is_asked === 1);
  }
}
