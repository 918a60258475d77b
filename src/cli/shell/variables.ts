/** Substitution of psql variables in statements: `:name`, `:'name'` and `:"name"`. */
import { escapeIdentifier, escapeLiteral } from 'pg';
import type { ReadVariable } from '../../postgres/query-buffer.ts';

const QUOTE = { text: (value: string) => value, literal: escapeLiteral, identifier: escapeIdentifier };

export function readerOf(variables: ReadonlyMap<string, string>): ReadVariable {
  return (name, as) => {
    const value = variables.get(name);
    return value === undefined ? undefined : QUOTE[as](value);
  };
}
