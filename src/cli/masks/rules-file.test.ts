import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseRules, unreviewedRules, writeRule, writeRules } from '../../api/masks/rules-document.ts';
import type { DocumentRule } from '../../api/masks/rules.ts';
import type { SuggestedTable } from '../../api/v2/masks/masks.ts';
import { draftRules, rulesText } from '../../api/client/rules-draft.ts';
import { RulesFile } from '../../api/client/rules-file.ts';

const HEAD = 'databases:\n  shop:\n    tables:\n      users:\n';
const read = (text: string) => new RulesFile('masks.yaml', text);
const columnsOf = (text: string) =>
  Object.fromEntries(
    parseRules(read(text).document).databases[0]!.tables[0]!.columns.map(({ name, rule }) => [name, rule]),
  );
const lines = (...rules: string[]) => `${HEAD}${rules.map((rule) => `        ${rule}\n`).join('')}`;

test('names and constants in a rules file are not converted to YAML booleans or numbers', () => {
  const text = lines(
    ...['no: Keep', 'null: NULL', '1e3: {constant: 007}', 'gone: ~', 'flag: {constant: "null"}', 'born: shift'],
    ...['died: {shift: 30 days, keep_order: true}', `doc: {json: {'*.a': hash, '"x.y"': null}, others: keep}`],
    ...['age:', '  sql: |', '    least(age, 90) -- old'],
  );
  const expected = {
    no: { kind: 'keep' },
    null: { kind: 'null' },
    '1e3': { kind: 'constant', value: '007' },
    gone: { kind: 'null' },
    flag: { kind: 'constant', value: 'null' },
    born: { kind: 'shift', days: 180 },
    died: { kind: 'shift', days: 30, keepsOrder: true },
    doc: {
      kind: 'json',
      paths: [
        { path: ['*', 'a'], rule: { kind: 'hash' } },
        { path: ['x.y'], rule: { kind: 'null' } },
      ],
      others: 'keep',
    },
    age: { kind: 'sql', expression: 'least(age, 90) -- old' },
  };
  for (const saved of [text, text.replaceAll('\n', '\r\n'), text.replaceAll('\n', '\r'), `---\n${text}`]) {
    assert.deepEqual(columnsOf(saved), expected);
  }
  assert.deepEqual(columnsOf(JSON.stringify(read(text).document, undefined, '\t')), expected);
});

test('an error in a rules file is reported with its line number and a hint', () => {
  for (const [text, pattern] of [
    [lines('id: keep', 'email: emial'), /:6: unknown rule "emial": use keep, null/],
    [lines('id: keep', 'email:'), /:6: email has no rule/],
    [`${HEAD.trimEnd()} {id: keep, email}`, /:4: email has no rule/],
    [lines('id: keep', 'id: hash'), /:6: this name is listed twice/],
    [`${HEAD}\tid: keep\n`, /:5: the line is indented with a tab/],
    [lines('id: keep', 'email:email'), /:6: invalid YAML/],
    [lines('id:\u00a0keep', 'email: email'), /:5: .*non-breaking space/],
    [`\`\`\`yaml\n${HEAD}`, /:1: .*Markdown/],
    [lines('a: {sql: left(a, 3)}'), /:5: unknown key "3\)".*in quotes/],
    [lines('a: {json: {*: hash}}'), /:5: .*in quotes/],
    [lines('a: {json: {*.b: hash}}'), /:5: .*in quotes/],
    [lines('a: {json: {$.b: hash}}'), /:5: invalid JSON path/],
    [lines('a: {constant: null}'), /:5: .*use the rule null/],
    [lines('a: {shift: 1.5}'), /:5: invalid shift/],
    [lines('n\uFFFDm: keep'), /:5: .*UTF-8/],
    [`${HEAD}<<<<<<< HEAD\n`, /:5: the file has a git conflict/],
    [`${HEAD.trimEnd()} keep\n`, /:4: invalid rule "keep" for table users/],
    [`${lines('id: keep')}      public.users: empty\n`, /:6: .*the same table/],
    ['databases:\n  shop:\n    users:\n      id: keep\n', /:3: unknown key "users": use tables/],
    [lines('id: keep', 'a: {json: {b: {constant: 12345678901234567890}}}'), /:6: the number has too many digits/],
    [lines('a: {json: {b: {unless_seed: null}}}'), /:5: a seed document is kept as a whole/],
    [lines('id: keep', 'a: &a [*a]'), /:6: "\*a" is inside its anchor/],
    [lines('id: &a keep', '<<: *a'), /:6: "<<" needs the alias of a mapping/],
    [lines('id: keep', `a: ${'['.repeat(300)}${']'.repeat(300)}`), /:6: the rule is nested too deeply/],
    ['', /:1: there is no key "databases"/],
  ] as const) {
    assert.throws(() => read(text), pattern, text);
  }
  const problem = { kind: 'missing', database: 'shop', schema: 'public', table: 'users', message: 'no rule' } as const;
  assert.equal(read(lines('id: keep')).describe({ ...problem, column: 'id' }), 'masks.yaml:5: no rule');
  assert.equal(read(lines('id: keep')).describe({ ...problem, column: 'note' }), 'masks.yaml:4: no rule');
});

test("drafting masking rules adds only the missing ones, and leaves the file's other lines unchanged", () => {
  const table = (name: string, ...columns: SuggestedTable['columns']) => ({
    database: 'shop',
    schema: 'public',
    name,
    columns,
  });
  const id = { name: 'id', type: 'int', rule: 'keep' };
  const odd = { name: 'a: #b\n', type: 'jsonb', rule: { json: { '*': 'hash' }, others: 'remove' }, doubt: 'JSON' };
  const tables = [
    table('users', id, odd, { ...id, name: 'no', rule: { shift: 9 } }),
    table('logs', id),
    table('a.b', id),
  ];
  const fresh = draftRules(tables, false);
  assert.match(fresh.text, /others: remove } # REVIEW \(jsonb\): JSON\n/);
  assert.equal(parseRules(read(fresh.text).document).databases[0]!.tables[2]!.name, 'a.b');
  assert.deepEqual(draftRules(tables, false, read(fresh.text)), { text: fresh.text, added: [] });
  assert.deepEqual(JSON.parse(draftRules(tables, true).text), read(fresh.text).document);

  assert.match(draftRules([table('t', { ...id, rule: { constant: '' } })], false).text, /id: { constant: "" }/);

  const edited = `# Ours\n${lines('id: hash # Ann decided this')}\n      logs: empty\n`.replaceAll('\n', '\r\n');
  const { text, added } = draftRules(tables, false, read(edited));
  assert.equal(added.length, 3);
  const kept = edited.split('\r\n');
  assert.deepEqual(
    text.split('\r\n').filter((line) => kept.includes(line)),
    kept,
  );
  assert.deepEqual(Object.keys(columnsOf(text)), ['id', odd.name, 'no']);
});

test('rules that are too large are rejected with the line at which they pass the limit', () => {
  const column = (name: string): string => `        ${name.padEnd(1019, '_')}: keep\n`;
  assert.throws(() => read(HEAD + column('a').repeat(20_000)), /:1028: the rules become too large/);
  assert.throws(() => read(`${HEAD}# ${'x'.repeat(2 ** 23)}`), /:5: the rules become too large/);
  const aliases = Array.from({ length: 2000 }, (_, at) => `      t${at}: *all\n`).join('');
  assert.throws(() => read(`${HEAD.trimEnd()} &all\n${column('a')}${aliases}`), /:10\d\d: the rules become too large/);
});

test('the rules of a masked branch are written as a file that gives the same rules', () => {
  const text = `reference: "007"\n${lines(
    ...['null: null', 'no: {constant: 1.50}', 'off: &off {constant: false}', 'gone: {unless_seed: null}'],
    ...['born: {shift: 3, keep_order: true}', 'pw: {password: "123"}', 'x: {sql: "a\\n|| \'#\'", mask: hash}'],
    'state: {unless_seed: [{when: "a = 1", then: keep}, {constant: "null"}]}',
    `doc: {json: {a: *off, b: {constant: "false"}, c: {constant: [0.0, "1", ~]}, '"d[0]"': {constant: 007}}}`,
  )}      'public."a.b"': empty\n      keys:\n    filters: {users: "true"}\n    comments: keep\n    new_columns: blank
    reviewed_objects: [VIEW public.v]\n`;
  const rules = parseRules(read(text).document);
  assert.deepEqual(
    (columnsOf(text)['doc'] as DocumentRule).paths.map(({ rule }) => writeRule(rule)),
    [false, 'false', [0, '1', null], '007'].map((constant) => ({ constant })),
  );
  for (const isJson of [false, true]) {
    const file = read(rulesText(writeRules(rules), isJson));
    assert.equal(JSON.stringify(parseRules(file.document)), JSON.stringify(rules));
    const table = { database: 'shop', schema: 'public', name: 'z', columns: [], is_empty: true };
    const extended = parseRules(read(draftRules([table], isJson, file).text).document);
    assert.deepEqual(extended.databases[0]!.tables[0], rules.databases[0]!.tables[0]);
  }
});

test('a new reference makes the drafted rules of a file keep seeds, but not the rules that a user has chosen', () => {
  const column = (name: string) => ({ name, type: 'bool', rule: { unless_seed: { constant: 'false' } } });
  const tables = [{ database: 'shop', schema: 'public', name: 'users', columns: ['a', 'b'].map(column) }];
  const file = read(lines('a: {constant: false} # REVIEW (bool): a guess', 'b: {constant: true}'));
  const { text } = draftRules(tables, false, file, 'seeds');
  assert.match(text, /a: { unless_seed: { constant: false } } # REVIEW.*\n +b: { constant: true }/);
  assert.equal(draftRules(tables, false, read(`reference: seeds\n${file.text}`), 'seeds').added.length, 0);
});

test('all rules that cannot be read are reported at once, or skipped for a check', () => {
  const text = lines('id: keep', 'name: nmae', 'email: emial');
  assert.throws(() => read(text), /:6: unknown rule "nmae".*\nmasks.yaml:7: unknown rule "emial"/);
  assert.throws(() => read(`${text}    comments: all\n`), /"nmae".*\n.*"emial".*\n.*:8: invalid value "all"/);
  const file = new RulesFile('masks.yaml', text, { skipsBadRules: true });
  assert.equal(file.mistakes.length, 2);
  assert.deepEqual(file.document, { databases: { shop: { tables: { users: { id: 'keep' } } } } });
  const problem = { database: 'shop', schema: 'public', table: 'users', message: 'no rule' };
  assert.deepEqual(
    ['name', 'born'].map((column) => file.isOfBadRule({ ...problem, column })),
    [true, false],
  );
});

test('the comment of an earlier draft marks a doubtful copy, but no mask and no rule that the user has chosen', () => {
  const text = lines(
    'ward: keep # REVIEW (text): kept, because the schema lists its values; mask it if they describe a person',
    'code: keep # REVIEW (text): seems to be joined with a.b, whose rule may not fit; give both the same rule',
    'data: scramble # REVIEW (jsonb): unknown keys are copied, as are paths with "keep"; use null for those',
    'day: {sql: day} # REVIEW (date): a partition key, so only the day is removed',
    'level: hash # REVIEW (integer): kept, because a small number is usually a state',
    'team: keep # REVIEW (text): masked, but perhaps a code; keep it if the application defines all of its values',
    'value: scramble # REVIEW (text): settings: switches are kept, and other values are masked',
  );
  const marked = unreviewedRules(read(text).document).map(({ column }) => column);
  assert.deepEqual(marked, ['ward', 'code', 'data', 'day']);
});
