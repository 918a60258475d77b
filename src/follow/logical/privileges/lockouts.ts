/**
 * Recognizes the changes by which an operator locks an application out of the source. A permit is something that a role
 * needs in order to connect and write, and a lockout is the loss of one.
 */
import {
  allowWrites,
  IS_READ_ONLY,
  isEarlier,
  LOCKOUT_NOTE_MS,
  lockoutNote,
  READ_ONLY,
} from '../../../api/follow/access.ts';
import { type Privileges, PUBLIC, type Role, type RoleSetting } from '../../../pg-tools/privileges/catalog.ts';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import type { Permit, StoredPrivileges } from './stored-privileges.ts';

const keyOf = ({ oid, kind }: Permit): string => `${oid} ${kind}`;
const isRecent = ({ lostAtMs }: Permit): boolean => lostAtMs !== undefined && Date.now() - lostAtMs < LOCKOUT_NOTE_MS;

/** Returns the permits to store: those of the source, and those of `previous` that were lost recently. */
export function trackPermits(source: Privileges, previous: readonly Permit[] = []): Permit[] {
  const logins = new Set(source.roles.flatMap(({ oid, canLogIn }) => (canLogIn ? oid : [])));
  const lost = lostPermits(source, previous).map((permit) => ({ lostAtMs: Date.now(), ...permit }));
  for (const { oid } of lost) logins.add(oid);
  const held = permitsOf(source).filter(({ oid, kind }) => kind === 'connect' || logins.has(oid));
  return [...held, ...lost.filter(isRecent)];
}

/** Returns the lockouts that the branch does not have yet. */
export function newLockouts(source: Privileges, stored: readonly Permit[] = []): Permit[] {
  return lostPermits(source, stored).filter(({ lostAtMs }) => lostAtMs === undefined);
}

export function withPermits(source: Privileges, permits: readonly Permit[]): Privileges {
  const names = namesOf(source);
  const find = (role: string, kind: Permit['kind']) =>
    permits.find((each) => each.kind === kind && names.get(each.oid) === role);
  const grantees = permits.flatMap(({ oid, kind }) => (kind === 'connect' ? names.get(oid)! : []));
  return {
    ...source,
    roles: source.roles.map((role) => ({
      ...role,
      canLogIn: role.canLogIn || find(role.name, 'login') !== undefined,
      connectionLimit: find(role.name, 'limit')?.limit ?? role.connectionLimit,
      validUntil: find(role.name, 'password')?.validUntil ?? role.validUntil,
    })),
    settings: source.settings.flatMap((each) => {
      const { config } = (IS_READ_ONLY.test(each.config) && find(each.role, deniedBy(each))) || each;
      return config === undefined ? [] : { ...each, config };
    }),
    owned: source.owned.map((object) => {
      if (object.catalog !== 'pg_database') return object;
      const grant = { grantor: object.owner, privilege: 'CONNECT', isGrantable: false };
      return { ...object, acl: [...object.acl, ...grantees.map((grantee) => ({ ...grant, grantee }))] };
    }),
  };
}

export function lockoutNotes({ permits = [], names }: StoredPrivileges, database: string): string[] {
  const statements = permits.filter(isRecent).map(({ oid, kind, limit, config, validUntil = '' }) => {
    const role = quoteName(names[oid] ?? PUBLIC);
    return {
      login: `ALTER ROLE ${role} LOGIN;`,
      limit: `ALTER ROLE ${role} CONNECTION LIMIT ${limit};`,
      password: `ALTER ROLE ${role} VALID UNTIL ${literal(validUntil)};`,
      write: `ALTER ROLE ${role} ${allowWrites(config !== undefined)};`,
      writeHere: `ALTER ROLE ${role} IN DATABASE ${quoteName(database)} ${allowWrites(config !== undefined)};`,
      connect: `GRANT CONNECT ON DATABASE ${quoteName(database)} TO ${role};`,
    }[kind];
  });
  return lockoutNote(statements);
}

function lostPermits(source: Privileges, previous: readonly Permit[]): Permit[] {
  const [held, names] = [new Set(permitsOf(source).map(keyOf)), namesOf(source)];
  const isHeld = (permit: Permit): boolean => held.has(keyOf(permit)) || held.has(keyOf({ ...permit, oid: 0 }));
  const isPlanned = ({ oid, validUntil }: Permit): boolean =>
    validUntil !== undefined && !isEarlier(source.roles.find((role) => role.oid === oid)!.validUntil, validUntil);
  return previous.filter((each) => names.has(each.oid) && !isHeld(each) && !isPlanned(each));
}

function permitsOf(source: Privileges): Permit[] {
  const readOnly = source.settings.filter(({ config }) => config.startsWith(`${READ_ONLY}=`));
  const ofRole = ({ oid, name, canLogIn, connectionLimit: limit, validUntil, isExpired }: Role): Permit[] => [
    ...(canLogIn ? [{ oid, kind: 'login' as const }] : []),
    ...(limit === 0 ? [] : [{ oid, kind: 'limit' as const, limit }]),
    ...(isExpired ? [] : [{ oid, kind: 'password' as const, validUntil }]),
    ...(['write', 'writeHere'] as const)
      .map((kind) => ({
        oid,
        kind,
        config: readOnly.find((each) => each.role === name && deniedBy(each) === kind)?.config,
      }))
      .filter(({ config = '' }) => !IS_READ_ONLY.test(config)),
  ];
  const { acl } = source.owned.find(({ catalog }) => catalog === 'pg_database')!;
  const grantees = new Set(acl.flatMap(({ grantee, privilege }) => (privilege === 'CONNECT' ? grantee : [])));
  const connecting = [...namesOf(source)].filter(([, name]) => grantees.has(name));
  return [...source.roles.flatMap(ofRole), ...connecting.map(([oid]): Permit => ({ oid, kind: 'connect' }))];
}

function deniedBy({ isInDatabase }: RoleSetting): Permit['kind'] {
  return isInDatabase ? 'writeHere' : 'write';
}

function namesOf({ roles }: Privileges): Map<number, string> {
  return new Map([[0, PUBLIC], ...roles.map(({ oid, name }) => [oid, name] as const)]);
}
