import assert from 'node:assert/strict';
import { test } from 'node:test';
import { StatementScanner } from './statement-scanner.ts';

const STATEMENTS = [
  `SELECT $body$;$body$, $$;$$, $1, a$b$c`,
  `SELECT E'it''s \\';', E'\\\\', '\\', "a"";"`,
  `SELECT E'a'\n'\\';'`,
  'SELECT (1; 2) /* ; /* ; */ ; */ - 1 / 2 -- ;\n',
  'CREATE OR REPLACE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT 2; END',
];

test('the SQL scanner ends a statement at the same semicolon however the text is chunked', () => {
  for (const statement of STATEMENTS) {
    const text = `${statement}; SELECT 1;`;
    for (let length = 0; length <= statement.length; length++) {
      const scanner = new StatementScanner();
      const first = scanner.scan(text.slice(0, length), 0, true);
      assert.equal(first.kind, 'end');
      assert.deepEqual(
        scanner.scan(text, first.at),
        { kind: 'semicolon', at: statement.length },
        text.slice(0, length),
      );
    }
  }
});
