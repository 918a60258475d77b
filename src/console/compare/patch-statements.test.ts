import assert from 'node:assert/strict';
import { test } from 'node:test';
import { chooseStatements } from './patch-statements.ts';

test("chooseStatements keeps a SQL patch's SET statements and the selected kinds of change", () => {
  const insert =
    'INSERT INTO "public"."a" ("note") OVERRIDING SYSTEM VALUE ' + `VALUES\n  ('one; DELETE FROM b'),\n  (NULL);`;
  const update = `UPDATE "public"."a" SET "note" = 'x' WHERE "id" = '1';`;
  const remove = `DELETE FROM "public"."a" WHERE ("id") IN (\n  ('2'));`;
  const patch =
    `BEGIN;\nSET LOCAL TimeZone = 'UTC';\n-- public.a: ` +
    `a note\n${insert}\n${update}\nSELECT pg_catalog.setval('"public"."s"', 7, true);\n${remove}\nCOMMIT;\n`;
  const chosen = (INSERT: boolean, UPDATE: boolean, DELETE: boolean) =>
    chooseStatements(patch, { INSERT, UPDATE, DELETE })
      .slice(1)
      .map((statement) => statement.replace(/^--.*\n/, ''));
  assert.deepEqual(chosen(true, false, false), [insert]);
  assert.deepEqual(chosen(false, true, true), [update, remove]);
  const cascades = 'SELECT (conname)::boolean AS cascades FROM pg_constraint;';
  for (const DELETE of [false, true])
    assert.deepEqual(chooseStatements(cascades, { INSERT: true, UPDATE: true, DELETE }), DELETE ? [cascades] : []);
  const check = 'DO $patch$\nBEGIN PERFORM 1; END $patch$;';
  assert.deepEqual(chooseStatements(`${check}\n${update}`, { INSERT: false, UPDATE: true, DELETE: false }), [
    check,
    update,
  ]);
});
