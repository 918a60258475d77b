import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readScript } from './sql-script.ts';

/** Parses a script that arrives in chunks of `size` bytes, and returns its items as text. */
async function read(script: string, size = 1 << 20): Promise<string[]> {
  const bytes = Buffer.from(script);
  const chunks = async function* (): AsyncGenerator<Buffer> {
    for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size);
  };
  const items: string[] = [];
  for await (const item of readScript(chunks())) {
    if (item.kind === 'entry') items.push(`[${item.entry.kind}|${item.entry.name}|${item.entry.owner}]`);
    else if (item.kind === 'connect') items.push(`-> ${item.database}`);
    else if (item.kind === 'end') items.push('[end]');
    else if (item.kind === 'statement') items.push(item.sql.toString());
    else if (item.kind === 'copy')
      items.push(`${item.sql.toString()} < ${Buffer.concat(await all(item.data)).toString()}`);
  }
  return items;
}

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

test('statements are split at the same places as in psql', async () => {
  const statements = [
    `SELECT ';', "a;b", 'it''s;', E'\\';', $$;$$, $x$;$$;$x$, $1, a$b$c, '\\'`,
    'SELECT (1; 2) /* ; /* ; */ ; */ -- ;\n',
    'CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END; SELECT 2; END',
    'CREATE OR REPLACE PROCEDURE p() BEGIN ATOMIC INSERT INTO t VALUES (1); END',
    'BEGIN',
    "INSERT INTO t VALUES ('ü – ☃;')",
    'COMMIT',
  ];
  for (const size of [1 << 20, 1, 2, 7]) {
    assert.deepEqual(await read(`${statements.join(';')};\n-- no more\n/* ; */`, size), statements);
  }
  assert.deepEqual(await read("SET standard_conforming_strings = off;SELECT '\\';';SELECT 2"), [
    ...['SET standard_conforming_strings = off', "SELECT '\\';'", 'SELECT 2'],
  ]);
});

test('COPY data is read up to its end marker, for any chunk size', async () => {
  const data = "a\t1\n\\\\.\n\\.x\nb\\n\n\\N\n ; ' \\restrict\n";
  for (const size of [1 << 20, 1, 2, 3, 5, 11]) {
    for (const end of ['\n', '\r\n']) {
      const script =
        `COPY public.t (a, b) FROM stdin;\n${data}\\.${end}COPY u ` +
        `FROM stdin WITH (FORMAT csv);\n\\.${end}SELECT 1;`;
      assert.deepEqual(await read(script, size), [
        ...[`COPY public.t (a, b) FROM stdin < ${data}`, 'COPY u FROM stdin WITH (FORMAT csv) < ', 'SELECT 1'],
      ]);
    }
    assert.deepEqual(await read('COPY t FROM stdin;\n1\n\\.', size), ['COPY t FROM stdin < 1\n']);
    await assert.rejects(read('COPY t FROM stdin; \n1 \n\\. \n', size), /has spaces after/);
    await assert.rejects(
      read('COPY t FROM stdin;\n1\n2', size),
      /is incomplete: unexpected end of file in table data at line 3/,
    );
  }
});

test("the script parser turns pg_dump's header comments into dump entries", async () => {
  const script = `--\n-- Name: f(a integer); Type: FUNCTION; Schema: public; Owner: me; Tablespace: x\n--\n
\\restrict abc
CREATE TABLE t ();
-- Data for Name: tä; Type: TABLE DATA; Schema: public; Owner: -
COPY t FROM stdin;
1
\\.
\\unrestrict abc
\\connect -reuse-previous=on "dbname='my shop'"
\\connect shop
`;
  assert.deepEqual(await read(script), [
    ...['[FUNCTION|f(a integer)|me]', 'CREATE TABLE t ()', '[TABLE DATA|tä|]', 'COPY t FROM stdin < 1\n'],
    ...['-> my shop', '-> shop'],
  ]);
  const chunks = async function* (): AsyncGenerator<Buffer> {
    yield Buffer.from(script);
  };
  assert.equal((await all(readScript(chunks()))).length, 6);
});

test('a restore rejects psql meta-commands that reach outside the database, and names them', async () => {
  for (const command of [
    '\\! touch /tmp/x',
    '\\i other.sql',
    '\\copy t from x',
    '\\o | sh',
    '\\g /tmp/x',
    '\\set x `id`',
  ]) {
    if (command.startsWith('\\set')) assert.deepEqual(await read(`${command}\nSELECT 1;`), ['SELECT 1']);
    else
      await assert.rejects(read(`SELECT 1;\n${command}\n`), /line 2 of the dump has the psql command \\\S+,/, command);
  }
  await assert.rejects(read('SELECT 1\n\\gexec\n'), /line 2 of the dump has the psql command \\gexec/);
});

test('the source is stopped when its reader gives up, or the script is rejected or quits', async () => {
  for (const first of ['SELECT 1;', '\\! ls', '\\q']) {
    const stopped = Promise.withResolvers<void>();
    const endless = async function* (): AsyncGenerator<Buffer> {
      try {
        for (;;) yield Buffer.from(`${first}\n`.padEnd(1 << 16));
      } finally {
        stopped.resolve();
      }
    };
    const items = readScript(endless());
    await items.next().catch(() => {});
    await items.return(undefined);
    await stopped.promise;
  }
});
