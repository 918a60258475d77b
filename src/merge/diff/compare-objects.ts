/**
 * Compares the schemas of two clusters' databases object by object, including tables, columns and grants. Renamed
 * objects first get their new name on both sides (apply-renames.ts). A renamed table therefore counts as the same
 * table, and a view on it counts as unchanged.
 *
 * Both sides must be private copies, because the comparison writes to them.
 */
import type { Diagnostic, Fact, FactBase, StableId } from '@supabase/pg-delta/core';
import type { Client } from 'pg';
import type { LazyPages } from '../../api/row-comparison.ts';
import type { Attributes, DatabaseObjects, ObjectDifference } from '../../api/v2/diffs.ts';
import { StrataError } from '../../base/errors.ts';
import { readNamed } from './align-names.ts';
import { AS_REPLICA, type ComparedCluster, readDatabase } from './compare-databases.ts';
import { restrictToChanged } from './diff-scope.ts';
import { extensionVersions } from './extension-versions.ts';
import { differingDatabaseProperties } from './read-database.ts';
import { readFacts } from './read-facts.ts';
import { grantOf, type Holder, readProperties } from './read-properties.ts';
import { isSameSchema } from './same-schema.ts';
import { redacted, Secrets } from './secrets.ts';
import { type RenamedObject, type AppliedRenames, applyRenames } from './apply-renames.ts';
import type { UserPrivileges } from '../core/user-privileges.ts';

export interface ComparedSchemas {
  readonly before: ComparedCluster;
  readonly after: ComparedCluster;
  /**
   * The common ancestor of the two compared Postgres clusters, which is needed to detect renames. The value `either`
   * means that one of the two is itself the ancestor of the other. If undefined, objects are matched by name.
   */
  readonly origin: ComparedCluster | 'either' | undefined;
  readonly pages?: LazyPages | undefined;
}

/** Compares the database `wanted`, or all databases if it is undefined. */
export async function compareObjects(sides: ComparedSchemas, wanted?: string): Promise<DatabaseObjects[]> {
  const { before, after } = sides;
  const names = new Set([...before.databases, ...after.databases].filter((name) => name === (wanted ?? name)));
  if (names.size === 0) {
    throw new StrataError('not-found', `database ${JSON.stringify(wanted)} does not exist on either side`);
  }
  const compared: DatabaseObjects[] = [];
  for (const name of names) {
    if (!after.databases.includes(name)) compared.push({ name, notes: ['the database was dropped'], objects: [] });
    else if (!before.databases.includes(name)) compared.push({ name, notes: ['the database is new'], objects: [] });
    else compared.push(await compareDatabase(name, sides));
  }
  return compared;
}

async function compareDatabase(
  name: string,
  { before, after, origin, pages }: ComparedSchemas,
): Promise<DatabaseObjects> {
  const clients: Client[] = [];
  const clusters = [before, after, ...(typeof origin === 'object' && origin.databases.includes(name) ? [origin] : [])];
  const open = async (cluster: ComparedCluster) => {
    const client = await cluster.open(name);
    clients.push(client);
    const { oid } = await readDatabase(client, 'read write');
    // Prevent event triggers from firing.
    await client.query(AS_REPLICA);
    return { client, oid };
  };
  try {
    const opened = await Promise.all(clusters.map(open));
    const [first, second, third] = opened.map(({ client }) => client) as [Client, Client, Client | undefined];
    const isScoped = pages && (await restrictToChanged([first, second], [opened[0]!.oid, opened[1]!.oid], pages));
    await Promise.all(clusters.map(async ({ rights }, at) => rights?.forAll(opened[at]!.client)));
    const past = third ?? (origin === 'either' ? first : undefined);
    if (past !== undefined && isScoped !== true && (await areSame(past, [first, second], after.rights)))
      return { name, notes: [], objects: [] };
    const common = third && new Set((await readNamed(third)).map(({ id }) => id));
    const isCommon = (id: string): boolean => origin === 'either' || common?.has(id) === true;
    const taken = await applyRenames({ before: first, after: second }, isCommon);
    const secrets = new Secrets();
    const [was, is] = await Promise.all([
      readObjects(first, secrets, before.rights),
      readObjects(second, secrets, after.rights),
    ]);
    const found = JSON.parse(
      redacted(JSON.stringify(differences(withProperties(was, is), withProperties(is, was), taken))),
    ) as ObjectDifference[];
    const unknown = [...was.unknown, ...is.unknown].filter(
      ({ message }) => ![was, is].every((side) => side.unknown.some((each) => each.message === message)),
    );
    const kinds = new Set(unknown.map(({ context }) => String(context?.['kind'])));
    const properties = await differingDatabaseProperties([first, second]);
    return {
      name,
      notes: [
        ...(kinds.size === 0 ? [] : [`not compared, and may differ: ${[...kinds].join(', ')}`]),
        ...(properties.length === 0 ? [] : [`these properties of the database differ: ${properties.join(', ')}`]),
      ],
      objects: taken.restore(found).toSorted(byPlace),
    };
  } finally {
    await Promise.all(clients.map((client) => client.end()));
  }
}

/**
 * Returns true if both compared databases have the same schema as `past`, their common ancestor. `past` may itself be
 * one of the two.
 */
async function areSame(past: Client, sides: readonly Client[], rights: UserPrivileges | undefined): Promise<boolean> {
  for (const side of sides) {
    if (side !== past && !(await isSameSchema([past, side], undefined, rights))) return false;
  }
  return true;
}

type Place = Pick<ObjectDifference, 'kind' | 'schema_name' | 'on' | 'name'>;

interface SchemaObject {
  readonly place: Place;
  readonly attributes: Attributes;
  /** The key under which this object is looked up in the list of renamed objects. */
  readonly key: string;
  /**
   * If this entry is one of the default grants that Postgres gives every new object, the ID of that object. Otherwise
   * undefined.
   */
  readonly impliedBy: string | undefined;
}

interface SchemaObjects {
  readonly objects: ReadonlyMap<string, SchemaObject>;
  /**
   * The objects with properties that the schema diff library pg-delta does not read. `factKey` and `wholeKey` are the
   * keys in `objects` of the object and of its container.
   */
  readonly holders: ReadonlyMap<string, Holder & { readonly factKey: string; readonly wholeKey: string | undefined }>;
  /** pg-delta's diagnostics for the kinds of objects that are not compared. */
  readonly unknown: readonly Diagnostic[];
}

/** Roles and role memberships are not compared, because all databases of a Postgres server share them. */
const NOT_COMPARED: ReadonlySet<string> = new Set(['membership', 'role']);
/** Comments, defaults and security labels are reported as attributes of the object that they describe. */
const ATTRIBUTES: ReadonlySet<string> = new Set(['comment', 'default', 'securityLabel']);

async function readObjects(
  client: Client,
  secrets: Secrets,
  rights: UserPrivileges | undefined,
): Promise<SchemaObjects> {
  const [{ encodeId }, { factBase, diagnostics }, versions] = await Promise.all([
    import('@supabase/pg-delta/core'),
    readFacts(client, secrets, rights, true),
    extensionVersions(client),
  ]);
  const objects = new Map<string, SchemaObject>();
  for (const fact of factBase.facts()) {
    const { id } = fact;
    if (NOT_COMPARED.has(id.kind) || ATTRIBUTES.has(id.kind) || isOfExtension(factBase, fact)) continue;
    // Skip an ACL entry without privileges, which remains when all of a role's default privileges were revoked.
    if (id.kind === 'acl' && (fact.payload['privileges'] as readonly string[]).length === 0) continue;
    const version = id.kind === 'extension' ? { version: versions.get(id.name)! } : {};
    const attributes = { ...attributesOf(factBase, fact), ...version };
    const impliedBy = isImplied(fact) ? encodeId(fact.parent!) : undefined;
    objects.set(encodeId(id), { place: placeOf(factBase, fact), attributes, key: keyOfFact(id), impliedBy });
  }
  const holders = new Map(
    Array.from(await readProperties(client), ([key, holder]) => {
      const wholeKey = holder.whole === null ? undefined : encodeId(holder.whole);
      return [key, { ...holder, factKey: encodeId(holder.id), wholeKey }];
    }),
  );
  return { objects, holders, unknown: diagnostics.filter(({ code }) => code === 'unmodeled_kind') };
}

/**
 * Adds the properties that the schema diff library pg-delta does not read to the schema objects in `own`. pg-delta
 * omits some objects altogether, such as a view's columns. Such an object is added if it has properties in either
 * compared database.
 */
function withProperties(own: SchemaObjects, other: SchemaObjects): SchemaObjects {
  const objects = new Map(own.objects);
  for (const [key, { id, whole, properties, factKey, wholeKey }] of own.holders) {
    // Skip a column or other part of an object that belongs to an extension, because such objects are not compared.
    if (wholeKey !== undefined && !own.objects.has(wholeKey)) continue;
    const on = whole === null ? undefined : { kind: kindOf(whole), name: nameOf(whole) };
    const place = { kind: kindOf(id), schema_name: schemaOf(id)!, ...(on && { on }), name: nameOf(id) };
    const attributes = attributesAmong(properties);
    const fact = own.objects.get(factKey);
    if (fact !== undefined) {
      objects.set(factKey, { ...fact, attributes: { ...attributes, ...fact.attributes } });
    } else if (
      Object.keys({ ...attributes, ...attributesAmong(other.holders.get(key)?.properties ?? {}) }).length > 0
    ) {
      objects.set(key, { place, attributes, key: keyOfFact(id), impliedBy: undefined });
    }
    const grants = Object.values(properties).flatMap((property) => grantOf(property) ?? []);
    for (const [name, some] of Map.groupBy(grants, ({ grantee }) => grantee)) {
      const [privileges, grantable] = [some, some.filter(({ isGrantable }) => isGrantable)].map((each) =>
        each.map(({ privilege }) => privilege),
      );
      const granted = on === undefined ? { kind: place.kind, name: place.name } : { ...on, column: place.name };
      objects.set(`${key} ${name}`, {
        ...{ place: { ...place, kind: 'grant', on: granted, name }, attributes: { privileges, grantable } },
        ...{ key: '', impliedBy: undefined },
      });
    }
  }
  return { ...own, objects };
}

/** Converts an object's catalog properties to the attributes that the schema diff reports, omitting grants. */
function attributesAmong(properties: Holder['properties']): Attributes {
  return Object.fromEntries(
    Object.entries(properties).flatMap(([name, { value }]) =>
      typeof value === 'object' ? [] : [[name, WORDS[name]?.[String(value)] ?? value]],
    ),
  );
}

/**
 * Returns true for a default grant: all privileges for the owner, and EXECUTE on functions or USAGE on types for
 * PUBLIC.
 */
function isImplied({ id, payload }: Fact): boolean {
  if (id.kind !== 'acl' || id.column !== undefined) return false;
  const isOfAll = id.grantee === 'PUBLIC';
  const implied = isOfAll ? IMPLIED_FOR_ALL[id.target.kind] : payload['_ownerDefault'];
  return JSON.stringify(payload['privileges']) === JSON.stringify(implied);
}

const IMPLIED_FOR_ALL: Readonly<Record<string, readonly string[]>> = {
  ...{ function: ['EXECUTE'], procedure: ['EXECUTE'], aggregate: ['EXECUTE'], type: ['USAGE'], domain: ['USAGE'] },
};

/**
 * Returns true if the pg-delta fact (a schema object or a part of one) belongs to an extension. Grants on an
 * extension's objects count as the user's.
 */
export function isOfExtension(facts: FactBase, { id, parent }: Fact): boolean {
  if (id.kind === 'acl') return false;
  if (facts.outgoingEdges(id).some(({ kind }) => kind === 'memberOfExtension')) return true;
  const whole = parent && facts.get(parent);
  return whole !== undefined && isOfExtension(facts, whole);
}

function differences(
  was: SchemaObjects,
  is: SchemaObjects,
  { renamed, newSchemas }: AppliedRenames,
): ObjectDifference[] {
  const formerNames = new Map(renamed.map((each) => [keyOfRenamed(each), each]));
  const found: ObjectDifference[] = [];
  // Postgres gives every object some default grants. Do not report a difference in such a grant if it only results from
  // the object being added, dropped or given a new owner.
  const isNoChange = ({ impliedBy = '' }: SchemaObject, own: SchemaObjects, other: SchemaObjects): boolean => {
    const [here, there] = [own, other].map(({ objects }) => objects.get(impliedBy));
    return here !== undefined && (there === undefined || there.attributes['owner'] !== here.attributes['owner']);
  };
  for (const [id, object] of is.objects) {
    const { place, attributes, key } = object;
    const before = place.kind === 'schema' && newSchemas.has(place.name) ? undefined : was.objects.get(id)?.attributes;
    const former = formerNames.get(key);
    if (before === undefined) {
      if (!isNoChange(object, is, was)) found.push({ change: 'added', ...place, after: attributes });
      continue;
    }
    const names = [...new Set([...Object.keys(before), ...Object.keys(attributes)])].filter(
      (name) => JSON.stringify(before[name]) !== JSON.stringify(attributes[name]),
    );
    if (former === undefined && names.length === 0) continue;
    const pick = (from: Attributes): Attributes =>
      Object.fromEntries(names.map((name) => [name, from[name] ?? null] as const));
    found.push({
      ...(former === undefined
        ? { change: 'changed', ...place }
        : { change: 'renamed', ...place, ...formerly(former) }),
      ...{ before: pick(before), after: pick(attributes) },
    });
  }
  for (const [id, object] of was.objects) {
    if (is.objects.has(id) || isNoChange(object, was, is)) continue;
    found.push({ change: 'removed', ...object.place, before: object.attributes });
  }
  for (const label of renamed.filter(({ kind }) => kind === 'label')) {
    const place = { kind: 'enum_value', schema_name: label.schema, on: { kind: 'type', name: label.whole } };
    found.push({ change: 'renamed', ...place, name: label.name, ...formerly(label), before: {}, after: {} });
  }
  return found;
}

function formerly({ schema, formerSchema, formerName }: RenamedObject): Partial<ObjectDifference> {
  return { former_name: formerName, ...(formerSchema === schema ? {} : { former_schema_name: formerSchema }) };
}

/** Maps pg-delta's names for object kinds to the API's. */
const KINDS: Readonly<Record<string, string>> = {
  acl: 'grant',
  fdw: 'foreign_data_wrapper',
  publicationRel: 'published_table',
  publicationSchema: 'published_schema',
};
const OBJECT_TYPES: Readonly<Record<string, string>> = {
  ...{ r: 'tables', S: 'sequences', f: 'functions', T: 'types', n: 'schemas' },
};

function kindOf({ kind }: StableId): string {
  return KINDS[kind] ?? snakeCase(kind);
}

function placeOf(facts: FactBase, { id, parent }: Fact): Place {
  const schema = schemaOf(id);
  const isPart = parent !== undefined && (parent.kind !== 'schema' || id.kind === 'acl');
  return {
    kind: kindOf(id),
    ...(schema === undefined ? {} : { schema_name: schema }),
    ...(isPart ? { on: wholeOf(facts, parent) } : {}),
    name: nameOf(id),
  };
}

function wholeOf(facts: FactBase, id: StableId): NonNullable<Place['on']> {
  if (id.kind !== 'column') return { kind: kindOf(id), name: nameOf(id) };
  return { kind: kindOf(facts.get(id)!.parent!), name: id.table, column: id.name };
}

function schemaOf(id: StableId): string | undefined {
  if ('target' in id) return schemaOf(id.target);
  return id.kind !== 'publicationSchema' && 'schema' in id ? (id.schema ?? undefined) : undefined;
}

function nameOf(id: StableId): string {
  switch (id.kind) {
    case 'acl':
      return id.grantee;
    case 'publicationRel':
      return id.table;
    case 'publicationSchema':
      return id.schema;
    case 'userMapping':
      return id.role;
    case 'defaultPrivilege':
      return `${OBJECT_TYPES[id.objtype] ?? id.objtype} of ${id.role} to ${id.grantee}`;
    default:
      return 'args' in id ? `${id.name}(${id.args.join(', ')})` : 'name' in id ? id.name : '';
  }
}

/** Maps the one-letter codes in Postgres' catalogs to words. */
const WORDS: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  persistence: { p: 'permanent', u: 'unlogged' },
  replicaIdentity: { d: 'default', n: 'nothing', f: 'full', i: 'index' },
  enabled: { O: 'origin', D: 'disabled', R: 'replica', A: 'always' },
  cmd: { '*': 'all', r: 'select', a: 'insert', w: 'update', d: 'delete' },
};
const NAMES: Readonly<Record<string, string>> = {
  ...{ def: 'definition', cmd: 'command', generatedExpr: 'generated', usingExpr: 'using', checkExpr: 'check' },
  reloptions: 'options',
};
/**
 * If an object has a SQL definition, the schema diff reports only these attributes of it. They are the definition
 * itself and the properties that the definition does not include.
 */
const BESIDE_DEFINITION: ReadonlySet<string> = new Set(['def', 'enabled', 'valid', 'reloptions']);

/** Returns the non-null attributes of a pg-delta fact, which is a schema object or a part of one. */
function attributesOf(facts: FactBase, { id, payload }: Fact): Attributes {
  const own = Object.entries(payload).flatMap(([name, value]) => {
    // A subscription's slot belongs to its branch, and a copy loses it at its first start.
    if (id.kind === 'subscription' && name === 'slotName') return [];
    const isSaid = typeof payload['def'] === 'string' && !BESIDE_DEFINITION.has(name);
    if (name.startsWith('_') || isSaid || value === null || value === undefined) return [];
    return [[NAMES[name] ?? snakeCase(name), (typeof value === 'string' && WORDS[name]?.[value]) || value]];
  });
  const owner = facts.outgoingEdges(id).flatMap(({ kind, to }) => (kind === 'owner' ? [['owner', nameOf(to)]] : []));
  const others = facts.childrenOf(id).flatMap((child) => {
    if (!ATTRIBUTES.has(child.id.kind)) return [];
    const provider = child.id.kind === 'securityLabel' ? `_${child.id.provider}` : '';
    const [value] = ['text', 'expr', 'label'].flatMap((name) => child.payload[name] ?? []);
    return [[`${snakeCase(child.id.kind)}${provider}`, value]];
  });
  return Object.fromEntries([...own, ...owner, ...others]) as Attributes;
}

function snakeCase(text: string): string {
  return text.replaceAll(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}

/**
 * Maps pg-delta's object kinds to the coarser kinds that rename detection uses. For example, tables and views are both
 * `relation`.
 */
const NAMED_KINDS: Readonly<Record<string, RenamedObject['kind']>> = {
  ...{ table: 'relation', view: 'relation', materializedView: 'relation', foreignTable: 'relation' },
  ...{ sequence: 'relation', index: 'relation', type: 'type', domain: 'type', typeAttribute: 'attribute' },
  ...{ function: 'routine', procedure: 'routine', aggregate: 'routine' },
};

function keyOfFact(id: StableId): string {
  const whole = 'table' in id ? id.table : 'type' in id ? id.type : '';
  return JSON.stringify([NAMED_KINDS[id.kind] ?? id.kind, schemaOf(id) ?? '', whole, nameOf(id)]);
}

function keyOfRenamed({ kind, schema, whole, name, args }: RenamedObject): string {
  const isOfDomain = kind === 'check';
  return JSON.stringify([
    ...[isOfDomain ? 'constraint' : kind, schema, whole],
    kind === 'routine' ? `${name}(${args})` : name,
  ]);
}

/** Orders differences by schema and name, with each object's parts after the object. */
function byPlace(a: ObjectDifference, b: ObjectDifference): number {
  const [first, second] = [a, b].map(({ schema_name: schema = '', on, kind, name }) =>
    JSON.stringify([schema, on?.name ?? name, on === undefined ? 0 : 1, kind, name]),
  ) as [string, string];
  return first < second ? -1 : first > second ? 1 : 0;
}
