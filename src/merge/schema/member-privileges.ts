/**
 * Merges the privileges on those objects of extensions that pg-delta does not list, each privilege separately. Also
 * checks the privileges on all objects of extensions after a merge, because schema verification skips these objects.
 */
import type { Client } from 'pg';
import { conflictMessage } from '../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts } from '../core/conflicts.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { readJson } from '../core/tables.ts';

/** An object of an extension, or a column of one. */
interface Member {
  /** The type and the name, such as `table public.t`. */
  readonly object: string;
  /** The same for the column's relation, or null if the object is not a column. */
  readonly whole: string | null;
  /** The words that follow the privilege in a GRANT. Null if this module does not merge the object's privileges. */
  readonly on: string | null;
  readonly current: readonly Privilege[];
  /** The privileges that the extension's script left. */
  readonly initial: readonly Privilege[];
}

interface Privilege {
  readonly privilege: string;
  readonly grantee: string;
  /** The grantee as SQL. */
  readonly whom: string;
  readonly isGrantable: boolean;
}

type Members = ReadonlyMap<string, Member>;
type State = 'not granted' | 'granted' | 'granted with grant option';

interface Change extends Privilege {
  readonly member: Member;
  readonly was: State;
  readonly there: State;
}

const WRAPPER = 'ON FOREIGN DATA WRAPPER ';

const privilegesIn = (acl: string): string => `ARRAY(
  SELECT json_build_object('privilege', privilege_type, 'grantee', COALESCE(rolname, 'PUBLIC'),
    'whom', COALESCE(quote_ident(rolname), 'PUBLIC'), 'isGrantable', bool_or(is_grantable))
  FROM aclexplode((SELECT items FROM COALESCE(${acl}, acldefault(kind::"char", owner)) AS items
      WHERE cardinality(items) > 0))
    LEFT JOIN pg_roles r ON r.oid = grantee
  WHERE grantee <> owner GROUP BY rolname, privilege_type ORDER BY rolname, privilege_type)`;

/** Languages are omitted, because every change to their privileges is reported (catalogs.ts). */
const MEMBERS = `SELECT json_build_object('object', o.type || ' ' || o.identity,
    'whole', CASE WHEN part > 0 THEN (SELECT type || ' ' || identity FROM pg_identify_object(classid, objid, 0)) END,
    'on', words, 'current', ${privilegesIn('acl')}, 'initial', ${privilegesIn('initprivs')})::text
  FROM pg_depend, LATERAL (
      SELECT 0, relacl, CASE relkind WHEN 'S' THEN 's' ELSE 'r' END, relowner,
          CASE relkind WHEN 'f' THEN 'ON TABLE ' || oid::regclass END
        FROM pg_class WHERE classid = 'pg_class'::regclass AND oid = objid
      UNION ALL SELECT attnum, attacl, 'c', relowner, format('(%I) ON TABLE %s', attname, oid::regclass)
        FROM pg_class JOIN pg_attribute ON attrelid = oid
        WHERE classid = 'pg_class'::regclass AND oid = objid AND attnum > 0 AND NOT attisdropped
      UNION ALL SELECT 0, proacl, 'f', proowner, NULL FROM pg_proc WHERE classid = 'pg_proc'::regclass AND oid = objid
      UNION ALL SELECT 0, typacl, 'T', typowner, NULL FROM pg_type WHERE classid = 'pg_type'::regclass AND oid = objid
      UNION ALL SELECT 0, nspacl, 'n', nspowner, NULL
        FROM pg_namespace WHERE classid = 'pg_namespace'::regclass AND oid = objid
      UNION ALL SELECT 0, fdwacl, 'F', fdwowner, '${WRAPPER}' || quote_ident(fdwname)
        FROM pg_foreign_data_wrapper WHERE classid = 'pg_foreign_data_wrapper'::regclass AND oid = objid
      UNION ALL SELECT 0, srvacl, 'S', srvowner, 'ON FOREIGN SERVER ' || quote_ident(srvname)
        FROM pg_foreign_server WHERE classid = 'pg_foreign_server'::regclass AND oid = objid
    ) AS members (part, acl, kind, owner, words)
    LEFT JOIN LATERAL (
      SELECT initprivs FROM pg_init_privs i WHERE (i.objoid, i.classoid, i.objsubid) = (objid, classid, part)
    ) AS initial ON true,
    pg_identify_object(classid, objid, part) AS o
  WHERE refclassid = 'pg_extension'::regclass AND deptype = 'e' ORDER BY o.type, o.identity`;

async function readMembers(client: Client): Promise<Members> {
  // Disable JIT, because compiling this query takes longer than running it.
  await client.query('SET LOCAL jit = off');
  const members = await readJson<Member>(client, MEMBERS);
  return new Map(members.map((member) => [member.object, member]));
}

function stateIn(privileges: readonly Privilege[], { privilege, whom }: Privilege): State {
  const found = privileges.find((each) => each.privilege === privilege && each.whom === whom);
  return found === undefined ? 'not granted' : found.isGrantable ? 'granted with grant option' : 'granted';
}

/** Returns the privileges that users changed in the source. The changes of an extension's scripts do not count. */
function changesBetween(base: Members, theirs: Members): Change[] {
  return [...theirs.values()].flatMap((member) => {
    const old = base.get(member.object) ?? { current: member.initial, initial: member.initial };
    const all = new Map([...old.current, ...member.current].map((each) => [`${each.privilege} ${each.whom}`, each]));
    return [...all.values()].flatMap((each) => {
      const [was, there] = [stateIn(old.current, each), stateIn(member.current, each)];
      const isByScript = was === stateIn(old.initial, each) && there === stateIn(member.initial, each);
      return was === there || isByScript ? [] : [{ ...each, member, was, there }];
    });
  });
}

export interface MemberPrivileges {
  /** The grants on foreign-data wrappers. A role needs them before it can become the owner of a server. */
  readonly early: readonly string[];
  /** The statements to run after those of pg-delta. */
  readonly late: readonly string[];
  readonly grantees: readonly string[];
}

export async function mergeMemberPrivileges(sides: MergedSides, conflicts: Conflicts): Promise<MemberPrivileges> {
  const [base, theirs] = await Promise.all([readMembers(sides.base), readMembers(sides.theirs)]);
  const changes = changesBetween(base, theirs);
  const ours: Members = changes.length === 0 ? new Map() : await readMembers(sides.ours);
  const step = { early: [] as string[], late: [] as string[], grantees: [] as string[] };
  // A REVOKE on a relation also revokes the privileges on its columns, so repeat the target's column grants.
  for (const { whole, on, current } of ours.values()) {
    for (const each of current) {
      if (!changes.some(({ member, whom }) => member.object === whole && whom === each.whom)) continue;
      step.late.push(grantOf(each, on!));
    }
  }
  for (const change of changes) {
    const { member, privilege, whom, was, there } = change;
    const { object, on } = member;
    const own = ours.get(object);
    if (on === null || (own === undefined && base.has(object))) continue;
    const here = own === undefined ? was : stateIn(own.current, change);
    if (here === there) continue;
    if (here !== was) {
      const why = conflictMessage('propertyChangedInBoth', `${privilege} of ${whom}`);
      const values = { base: was, ours: here, theirs: there };
      const conflict = { kind: 'schema', schema: '', table: object, ...values, ...why } as const;
      const side = conflicts.sideOf(conflict);
      if (side === undefined) conflicts.add(conflict, BOTH_SIDES);
      if (side !== 'theirs') continue;
    }
    if (there === 'not granted') step.late.push(`REVOKE ${privilege} ${on} FROM ${whom}`);
    else if (here === 'granted with grant option')
      step.late.push(`REVOKE GRANT OPTION FOR ${privilege} ${on} FROM ${whom}`);
    else {
      (on.startsWith(WRAPPER) ? step.early : step.late).push(grantOf(change, on));
      step.grantees.push(change.grantee);
    }
  }
  return step;
}

function grantOf({ privilege, whom, isGrantable }: Privilege, on: string): string {
  return `GRANT ${privilege} ${on} TO ${whom}${isGrantable ? ' WITH GRANT OPTION' : ''}`;
}

/**
 * Reads the source's changes to privileges on the objects of extensions. Call the returned function after the merge's
 * statements. It returns the objects, such as `table public.t`, on which the target lacks one of those changes.
 */
export async function checkMemberPrivileges(sides: MergedSides): Promise<() => Promise<string[]>> {
  const changes = changesBetween(...(await Promise.all([readMembers(sides.base), readMembers(sides.theirs)])));
  return async () => {
    if (changes.length === 0) return [];
    const ours = await readMembers(sides.ours);
    const lacking = changes.filter((each) => stateIn(ours.get(each.member.object)?.current ?? [], each) !== each.there);
    return [...new Set(lacking.map(({ member }) => member.object))];
  };
}
