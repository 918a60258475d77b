/**
 * Tests literal extraction with Postgres' parser as the oracle: substituting the values for the markers must give the
 * original parse tree.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { test } from 'node:test';
import type { A_Const } from 'libpg-query';
import { rounds, scaled } from '../../test/extent.ts';
import { findLiterals, type Literals, withMarkers } from './literals.ts';
import { loadParser, parseStatements } from './parse.ts';
import { seededRandom } from './plan/random-statements.test-data.ts';
import { Rejection } from './rejection.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));

const OPERANDS = [
  ...[
    '0',
    '1',
    '42',
    '007',
    '2147483648',
    '99999999999999999999',
    '1.5',
    '1.',
    '.5',
    '1e5',
    '1e+5',
    '1.e-5',
    '0x1e',
    '0b1',
    '1_000',
  ],
  ...[
    '$1',
    '$12',
    'a',
    'e',
    'u',
    'a1',
    'a$1',
    'é1',
    't.a1',
    '"1"',
    `"a'1"`,
    '"a""1"',
    '"--"',
    'f(1)',
    'a[1:2]',
    '(2)',
    'date ',
  ],
  ...["''", "'a'", "'1'", "'it''s'", "''''", `'"'`, "'é'", "'\uFFFD'", "'--;/*$$'", "'\x01'", "'a\nb'", "'a'::text"],
];
const OPERATORS = [',', ', ', '+', ' - ', '-', '*', '/', '=', '&', '||', ' AND ', '\n<\t'];
const NOISE = ['', ' ', '\n', "'", '"', '.', '$', '$$', '\\', ';', '--', '/*', 'E', 'x', 'U&', '_', '\x01', '\v'];

function literalsOf(text: string | Buffer): Literals | undefined {
  const bytes = Buffer.concat([Buffer.from('u'), Buffer.from(text), Buffer.from("'1")]);
  return findLiterals(bytes, 1, bytes.length - 2);
}

/**
 * Returns the parse tree without locations, and with each constant as its kind and text. Returns undefined for a syntax
 * error.
 */
function treeOf(sql: string, replace: (text: string) => string = (text) => text): string | undefined {
  const constant = ({ ival, fval, sval }: A_Const): string => {
    if (sval !== undefined) return `string ${replace(sval.sval ?? '')}`;
    const [, sign, digits] = /^(-?)(?:0(?=\d))*(.*)$/.exec(fval?.fval ?? String(ival?.ival ?? 0))!;
    const value = replace(digits!);
    return `number ${value === '0' ? '' : sign!}${value}`;
  };
  try {
    return JSON.stringify(parseStatements(sql), (name, value: unknown) => {
      return /location|_start$|_end$/.test(name) ? undefined : name === 'A_Const' ? constant(value as A_Const) : value;
    });
  } catch (error) {
    if (error instanceof Rejection) return undefined;
    throw error;
  }
}

test(`a statement parses the same after its literals are extracted and put back (seed ${SEED})`, scaled(), async () => {
  await loadParser();
  const random = seededRandom(SEED);
  const pick = (items: readonly string[]): string => items[random(items.length)]!;
  const total = rounds(5000, 300_000);
  let compared = 0;
  for (let round = 0; round < total; round++) {
    const parts = Array.from({ length: 1 + 2 * random(4) }, (_, index) => pick(index % 2 ? OPERATORS : OPERANDS));
    const hasNoise = random(2) === 0;
    if (hasNoise) parts.splice(random(parts.length + 1), random(2), pick(NOISE), random(2) ? pick(NOISE) : '');
    const text = `SELECT ${parts.join('')}${pick(['', ';', ' ; '])}`;
    const literals = literalsOf(text);
    assert.ok(literals !== undefined || hasNoise || /u&['"]/.test(text), text);
    if (literals === undefined) continue;
    const { sql, markers } = withMarkers(literals.shape);
    assert.equal(new Set(markers).size, literals.values.length, text);
    const unused = new Set(markers);
    const tree = treeOf(sql, (marker) => (unused.delete(marker) ? literals.values[markers.indexOf(marker)]! : marker));
    assert.equal(tree, treeOf(text), JSON.stringify(text));
    if (tree === undefined) continue;
    assert.equal(unused.size, 0, text);
    compared++;
  }
  assert.ok(compared > total / 3);
});

test('statements that differ only in their literals normalize to the same text', () => {
  const { shape, values } = literalsOf("SELECT a1, 1.5, $1 FROM t WHERE k = 007 AND b = 'it''s';")!;
  assert.deepEqual(values, ['7', "it's"]);
  assert.equal(literalsOf("SELECT a1, 1.5, $1 FROM t WHERE k = 5000000000 AND b = '';")!.shape, shape);
  assert.notEqual(literalsOf("SELECT a1, 1.5, $1 FROM t WHERE k = '7' AND b = '';")!.shape, shape);
});

test('no literals are extracted from text that a simple scanner could misread', () => {
  const strings = [
    "E'a'",
    "n'a'",
    "B'1'",
    "x'1'",
    "U&'a'",
    'u&"a"',
    "'a'\n'b'",
    "'\\'",
    '$$a$$',
    '$a$1$a$',
    "'a",
    '"a',
  ];
  for (const text of [...strings, '1 -- a', '1 /* a */', '1; SELECT 2', '1;;', '1a', '\0', ' '.repeat(4096)]) {
    assert.equal(literalsOf(`SELECT ${text}`), undefined, text);
  }
  for (const text of ["'\xff'", '"\xff"', '\xff']) assert.equal(literalsOf(Buffer.from(text, 'latin1')), undefined);
});
