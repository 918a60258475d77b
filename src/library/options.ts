/**
 * Validates the options of the public functions, whose callers may not use TypeScript. Error messages never include
 * string values, which may be API keys.
 */
import { StrataError } from '../base/errors.ts';
import { PG_VERSIONS } from '../postgres/version.ts';

type Rule = readonly [expected: string, accepts: (value: unknown) => boolean];

const POOL_SIZE_MAX = 64;

const isText = (value: unknown): boolean => typeof value === 'string' && value !== '';

export const TEXT: Rule = ['a non-empty string', isText];
export const TEXTS: Rule = ['an array of non-empty strings', (value) => Array.isArray(value) && value.every(isText)];
export const BOOLEAN: Rule = ['true or false', (value) => typeof value === 'boolean'];
export const FUNCTION: Rule = ['a function', (value) => typeof value === 'function'];
export const PG_VERSION: Rule = [
  `one of the numbers ${PG_VERSIONS.join(', ')}`,
  (value) => PG_VERSIONS.some((version) => version === value),
];
export const POOL_SIZE: Rule = [
  `an integer from 0 to ${POOL_SIZE_MAX}`,
  (value) => Number.isInteger(value) && Number(value) >= 0 && Number(value) <= POOL_SIZE_MAX,
];

export function checkOptions<Options>(caller: string, options: Options, rules: Record<keyof Options, Rule>): void {
  if (typeof options !== 'object' || options === null || Array.isArray(options)) {
    throw new StrataError('bad-request', `${caller} takes an object of options, not ${describe(options)}`);
  }
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, name)) {
      throw new StrataError('bad-request', `${caller} has no option "${name}": use ${Object.keys(rules).join(', ')}`);
    }
    const [expected, accepts] = rules[name as keyof Options];
    if (value === undefined || accepts(value)) continue;
    throw new StrataError('bad-request', `option "${name}" of ${caller} must be ${expected}, not ${describe(value)}`);
  }
}

function describe(value: unknown): string {
  if (value === '') return 'an empty string';
  if (Array.isArray(value)) return `[${value.map(describe).join(', ')}]`;
  if (value === null || value === undefined || typeof value === 'number') return String(value);
  return typeof value === 'object' ? 'an object' : `a ${typeof value}`;
}
