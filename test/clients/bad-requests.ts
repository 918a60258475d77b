/**
 * Generates requests to every API route that are valid except for one extreme value. They are derived from the route
 * schemas.
 */
import type { Route } from '../../src/api/v2/route.ts';
import { ROUTES } from '../../src/api/v2/routes.ts';

export interface BadRequest {
  readonly method: string;
  /** The request's URL, relative to /api/v2. */
  readonly url: string;
  readonly body: string | undefined;
}

/**
 * Valid values for building API requests. Each key is the name of a path parameter, a query parameter or a body field.
 */
export type KnownValues = Readonly<Record<string, unknown>>;

interface Schema {
  readonly type?: string | readonly string[];
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly required?: readonly string[];
  readonly items?: Schema;
  readonly enum?: readonly unknown[];
  readonly minimum?: number;
  readonly anyOf?: readonly Schema[];
  readonly oneOf?: readonly Schema[];
}

const DEEP = `${'['.repeat(10_000)}${']'.repeat(10_000)}`;
const TEXTS = ['a\0b', '', '__proto__', 'é'.repeat(60), '99999999999999999999', '-1'];
const TIMES = ['0000-01-01T00:00:00Z', '9999-12-31T23:59:60-23:59', '+275760-09-13T00:00:00Z', '1969-01-01T00:00:00Z'];
const LSNS = ['FFFFFFFF/FFFFFFFF', '1FFFFF/FFFFFFFF', '0/0'];
const CURSORS = [
  '[]',
  '["x"]',
  '[1e999]',
  '[0.5]',
  '[1e30,"x"]',
  '[1,1]',
  '["\\u0000","x"]',
  '[1,"\\u0000"]',
  '[-1,-1,-1,-1,-1,-1]',
  '[1,1,1e15,1e15,1e15,9,1e15]',
];
const NUMBERS = ['1e999', '1e300', '9007199254740991', '2147483648', '-1', '0'];
const MEMBERS = ['allowed_ips', 'pg_settings', 'preload_libraries', 'quota', '__proto__', 'x\\u0000'];

export function* badRequests(known: KnownValues): Generator<BadRequest> {
  for (const [name, route] of Object.entries<Route>(ROUTES)) {
    const [method, path] = name.split(' ') as [string, string];
    if (path === '/events') continue; // Skip the event stream, whose response never ends.
    const querySchema = (route.query ?? {}) as Schema;
    const bodySchema = route.body as Schema | undefined;
    const query = validValue(querySchema, '', known) as Record<string, string>;
    const body = bodySchema && JSON.stringify(validValue(bodySchema, '', known));
    const urlOf = (parameters: KnownValues, values = query): string => {
      const filled = path.replaceAll(/:(\w+)/g, (_, key: string) =>
        encodeURIComponent(`${(parameters[key] ?? 'x') as string}`),
      );
      return `${filled}?${new URLSearchParams(values).toString()}`;
    };
    for (const [, key] of path.matchAll(/:(\w+)/g)) {
      for (const text of TEXTS) yield { method, url: urlOf({ ...known, [key!]: text }), body };
    }
    for (const key of Object.keys(querySchema.properties ?? {})) {
      for (const text of badTexts(key)) yield { method, url: urlOf(known, { ...query, [key]: text }), body };
    }
    for (const bad of bodySchema === undefined ? [] : badJson(bodySchema, '', known)) {
      yield { method, url: urlOf(known), body: bad };
    }
  }
}

function validValue(schema: Schema, name: string, known: KnownValues): unknown {
  const [first] = schema.anyOf ?? schema.oneOf ?? [];
  if (first !== undefined) return validValue(first, name, known);
  const [type = 'object'] = [schema.type ?? []].flat();
  if (type === 'object') {
    const required = schema.required ?? [];
    return Object.fromEntries(required.map((key) => [key, validValue(schema.properties![key]!, key, known)]));
  }
  if (type === 'array') return [validValue(schema.items!, name, known)];
  if (type === 'string') return schema.enum?.[0] ?? known[name] ?? 'x';
  return type === 'boolean' ? false : (schema.minimum ?? 1);
}

function badTexts(name: string): readonly string[] {
  if (name === 'cursor') return [...TEXTS, ...CURSORS.map((json) => Buffer.from(json).toString('base64url'))];
  if (name.endsWith('lsn')) return [...TEXTS, ...LSNS];
  return /timestamp$|_at$|^from$|^to$/.test(name) ? [...TEXTS, ...TIMES] : TEXTS;
}

/**
 * Returns JSON values of the shape that `schema` describes. Each contains one extreme value, such as a malformed
 * string.
 */
function badJson(schema: Schema, name: string, known: KnownValues): readonly string[] {
  const choices = schema.anyOf ?? schema.oneOf;
  if (choices !== undefined) return choices.flatMap((choice) => badJson(choice, name, known));
  const [type] = [schema.type].flat();
  if (type === 'boolean' || schema.enum !== undefined) return [];
  if (type === 'string') return [...badTexts(name), 'a\ud800'].map((text) => JSON.stringify(text));
  if (type === 'array') return ['[]', ...badJson(schema.items!, name, known).map((item) => `[${item}]`)];
  if (type !== 'object') return NUMBERS;
  const valid = JSON.stringify(validValue(schema, name, known)).slice(1, -1);
  const withMember = (key: string, value: string): string => `{${valid}${valid === '' ? '' : ','}"${key}":${value}}`;
  const anything = ['null', '[null]', '"a\\u0000"', '{"toString":1}', '{"ips":null,"enabled_libraries":[null]}'];
  const members =
    schema.properties === undefined
      ? MEMBERS.flatMap((key) => anything.map((value) => withMember(key, value)))
      : Object.entries(schema.properties).flatMap(([key, member]) =>
          badJson(member, key, known).map((value) => withMember(key, value)),
        );
  return ['null', withMember('x', DEEP), ...members];
}
