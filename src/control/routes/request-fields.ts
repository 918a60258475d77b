/**
 * Lists the fields of Neon's requests that Strata implements. For the other fields, it lists the no-op values that
 * clients send and that are accepted. Any other value is rejected with the field's name, so that an unsupported request
 * never succeeds silently. Like Neon, Strata ignores unknown fields, unless one looks like a misspelt or misplaced
 * known field.
 *
 * docs/reference/api.md has the same information for users.
 */
import type { TSchema } from 'typebox';
import { QUOTA_FIELDS } from '../../api/settings/quotas.ts';
import { branchCreateBody } from '../../api/v2/branches.ts';
import { StrataError } from '../../base/errors.ts';

export interface Fields {
  readonly [name: string]: Field;
}

/**
 * How the API treats a request field. `served` means that the route's handler validates the field, and implements or
 * stores it.
 */
type Field = 'served' | Fields | UnsupportedField;

interface UnsupportedField {
  /** Returns true if the value of an unsupported request field asks for what Strata does anyway. */
  readonly isHarmless: (value: unknown, current: unknown) => boolean;
  /** The advice that the API's error message gives when it rejects an unsupported value of this field. */
  readonly advice: string;
}

type UnknownField = { readonly name: string; readonly at: string };

const LONGEST_VALUE = 100;
/** Limits the unknown fields in a request, because each is compared with all known field names. */
const UNKNOWN_FIELDS_MAX = 1000;
const LEAVE_OUT = 'omit this field';

const provisioner = only(['k8s-pod', 'k8s-neonvm', 'serverless-platform'], 'Strata has only one kind of compute');
const pgbouncerSettings = unserved(isNothing, 'the connection pooler has no settings');
const preloadLibraries = {
  use_defaults: 'served', // Any value of `use_defaults` is accepted, because Strata preloads no libraries by default.
  enabled_libraries: unserved(isNothing, 'set settings.preload_libraries on the project instead'),
} as const;
const endpointSettings = {
  pg_settings: 'served',
  pgbouncer_settings: pgbouncerSettings,
  preload_libraries: preloadLibraries,
} as const;
const computeSize = { autoscaling_limit_min_cu: 'served', autoscaling_limit_max_cu: 'served' } as const;

const projectSettings = {
  quota: unserved(hasOnlyServedLimits, `a quota can limit only ${QUOTA_FIELDS.join(', ')}; use 0 for the other fields`),
  allowed_ips: 'served',
  enable_logical_replication: unserved(
    (value, current) => value === true || (value === false && current !== true),
    'logical replication stays on once enabled, because replication slots may depend on it',
  ),
  // Any maintenance window is accepted, because Strata has no maintenance that ends connections.
  maintenance_window: 'served',
  block_public_connections: only([false], 'the addresses that Strata listens on determine which clients can connect'),
  // Any value of the setting that blocks VPC connections is accepted, because Strata has no such connections.
  block_vpc_connections: 'served',
  audit_log_level: unserved(isNothing, 'Strata has no audit log levels'),
  hipaa: only([false], 'Strata has no HIPAA mode'),
  preload_libraries: { ...preloadLibraries, enabled_libraries: 'served' },
} as const;

const projectChanges = {
  name: 'served',
  settings: projectSettings,
  default_endpoint_settings: { ...endpointSettings, ...computeSize, suspend_timeout_seconds: 'served' },
  history_retention_seconds: 'served',
} as const;

const endpointFields = {
  ...fieldsOf(branchCreateBody.properties.endpoints.items),
  settings: endpointSettings,
  provisioner,
  pooler_enabled: only([false], 'every endpoint has a connection pooler; use the pooled connection string'),
  pooler_mode: only(['transaction'], LEAVE_OUT),
  passwordless_access: only([false], 'clients must authenticate with a password'),
} as const;

export const projectCreateFields: Fields = {
  project: {
    ...projectChanges,
    ...computeSize,
    branch: {
      name: 'served',
      role_name: 'served',
      database_name: 'served',
      annotations: 'served',
      outbound_connections: 'served',
    },
    pg_version: 'served',
    pg_build: 'served',
    store_passwords: 'served',
    provisioner,
    region_id: 'served', // There is only one region, so any region ID is accepted.
    org_id: 'served', // Any organization ID is accepted, because there is only one organization.
  },
};

export const projectUpdateFields: Fields = {
  project: {
    ...projectChanges,
    settings: { ...projectSettings, development_base_id: 'served' },
    pg_version: fixed('upgrade the default branch with "strata branches upgrade"'),
    pg_build: fixed('change it with "strata builds change"'),
    restricted_branching: 'served',
    strict_restriction: 'served',
    store_passwords: fixed('it can be set only when a project is created'),
  },
};

export const branchCreateFields: Fields = {
  branch: fieldsOf(branchCreateBody.properties.branch),
  endpoints: endpointFields,
  annotation_value: 'served',
};

export const schemaResetFields: Fields = {
  source_branch_id: 'served',
  source_lsn: fixed('a reset copies the current schema'),
  source_timestamp: fixed('a reset copies the current schema'),
  preserve_under_name: 'served',
};

export const endpointCreateFields: Fields = {
  endpoint: { branch_id: 'served', region_id: 'served', ...endpointFields },
};
export const endpointUpdateFields: Fields = {
  endpoint: { branch_id: 'served', ...endpointFields, type: fixed('create an endpoint of that type') },
};

/** Returns the fields that an object's schema describes, at any depth. They all count as served. */
export function fieldsOf(schema: TSchema): Fields {
  const { properties } = schema as { readonly properties: Readonly<Record<string, TSchema>> };
  return Object.fromEntries(
    Object.entries(properties).map(([name, field]) => [name, 'properties' in field ? fieldsOf(field) : 'served']),
  );
}

/**
 * Rejects a request body that asks for something that Strata does not support, naming the first such field. For an
 * update, `current` has the object's present state as the API shows it, nested under the same key as in `body`.
 */
export function rejectUnsupportedFields(body: unknown, fields: Fields, current?: unknown): void {
  let unknownCount = 0;
  let paths: readonly string[] | undefined;
  for (const { name, at } of checkKnownFields(body, fields, current, '')) {
    if (++unknownCount > UNKNOWN_FIELDS_MAX) {
      throw new StrataError('bad-request', `the body has more than ${UNKNOWN_FIELDS_MAX} unknown fields: omit them`);
    }
    if (name.length > LONGEST_VALUE) continue;
    paths ??= pathsOf(fields, '');
    const meant = paths.find((path) => isLike(name, path.slice(path.lastIndexOf('.') + 1)));
    if (meant !== undefined) throw new StrataError('bad-request', `unknown field ${at}: did you mean ${meant}?`);
  }
}

/** Throws for the first unsupported field in `value`, and yields the unknown fields before it. */
function* checkKnownFields(value: unknown, fields: Fields, current: unknown, path: string): Generator<UnknownField> {
  if (Array.isArray(value)) {
    for (const [index, item] of value.entries()) yield* checkKnownFields(item, fields, undefined, `${path}${index}.`);
    return;
  }
  if (typeof value !== 'object' || value === null) return;
  for (const [name, given] of Object.entries(value)) {
    const field = Object.hasOwn(fields, name) ? fields[name] : undefined;
    const at = `${path}${name}`;
    const now = (current as Record<string, unknown> | undefined)?.[name];
    if (field === undefined) {
      yield { name, at };
    } else if (isUnserved(field)) {
      if (given === null || field.isHarmless(given, now)) continue;
      throw new StrataError('not-implemented', `${at}: ${abbreviate(given)} is not supported: ${field.advice}`);
    } else if (field !== 'served') {
      if (typeof given !== 'object') {
        throw new StrataError('bad-request', `${at} must be an object, not ${abbreviate(given)}`);
      }
      yield* checkKnownFields(given, field, now, `${at}.`);
    }
  }
}

function pathsOf(fields: Fields, prefix: string): string[] {
  return Object.entries(fields).flatMap(([name, field]) => [
    `${prefix}${name}`,
    ...(field === 'served' || isUnserved(field) ? [] : pathsOf(field, `${prefix}${name}.`)),
  ]);
}

/** Returns true if the names are equal apart from case, underscores and up to one edit per six letters. */
function isLike(name: string, known: string): boolean {
  const [a, b] = [name, known].map((text) => text.toLowerCase().replaceAll(/[^a-z]/g, '')) as [string, string];
  return Math.abs(a.length - b.length) <= b.length / 6 && editDistance(a, b) <= b.length / 6;
}

/** Computes the Levenshtein distance, one matrix row at a time. */
function editDistance(a: string, b: string): number {
  let row = Array.from({ length: b.length + 1 }, (_, index) => index);
  for (let i = 1; i <= a.length; i++) {
    const next = [i];
    for (let j = 1; j <= b.length; j++) {
      const change = row[j - 1]! + (a[i - 1] === b[j - 1] ? 0 : 1);
      next.push(Math.min(change, row[j]! + 1, next[j - 1]! + 1));
    }
    row = next;
  }
  return row[b.length]!;
}

function unserved(isHarmless: UnsupportedField['isHarmless'], advice: string): UnsupportedField {
  return { isHarmless, advice };
}

function only(values: readonly unknown[], advice: string): UnsupportedField {
  return unserved((value) => values.includes(value), advice);
}

function fixed(advice: string): UnsupportedField {
  return unserved((value, current) => value === current, advice);
}

/**
 * Returns true if a request field's value is effectively unset: null, zero, or an object or array that contains only
 * such values.
 */
function isNothing(value: unknown): boolean {
  return typeof value === 'object' && value !== null
    ? Object.values(value).every(isNothing)
    : value === null || value === 0;
}

function hasOnlyServedLimits(quota: unknown): boolean {
  if (typeof quota !== 'object' || quota === null) return isNothing(quota);
  return Object.entries(quota).every(([name, value]) => QUOTA_FIELDS.some((each) => each === name) || isNothing(value));
}

function isUnserved(field: Field): field is UnsupportedField {
  return typeof field === 'object' && typeof field['isHarmless'] === 'function';
}

export function abbreviate(value: unknown): string {
  const text = JSON.stringify(value) ?? 'nothing';
  return text.length > LONGEST_VALUE ? `${text.slice(0, LONGEST_VALUE)}…` : text;
}
