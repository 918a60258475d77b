import assert from 'node:assert/strict';
import { test } from 'node:test';
import * as fc from 'fast-check';
import { parseConnectionString } from './connection-string.ts';
import { runSliced } from './slices.ts';
import { parseSqlRequest, readSqlRequest } from './sql-request.ts';

function parse(body: string | Buffer, headers: Record<string, string> = {}): ReturnType<typeof parseSqlRequest> {
  return parseSqlRequest(headers, Buffer.from(body));
}

test('the parameters of an HTTP SQL request reach Postgres exactly as they were written', () => {
  const params =
    '[1, 12345678901234567890, 1.10, true, null, "1", "", {"big": 12345678901234567890, "text": ' +
    `"é"}, [1, null, "a\\"b\\\\", [2]]]`;
  const { statements } = parse(`\uFEFF{"query": "SELECT $1", "params": ${params}}`);
  assert.deepEqual(statements[0]?.parameters, [
    ...['1', '12345678901234567890', '1.10', 'true', null, '1', ''],
    '{"big":12345678901234567890,"text":"é"}',
    String.raw`{"1",NULL,"a\"b\\",{"2"}}`,
  ]);
});

test('the body of an HTTP SQL request is parsed as JSON.parse would parse it', async () => {
  const element = (value: unknown): string => {
    if (value === null) return 'NULL';
    if (Array.isArray(value)) return `{${value.map(element).join(',')}}`;
    return `"${(typeof value === 'string' ? value : JSON.stringify(value)).replaceAll(/["\\]/g, '\\$&')}"`;
  };
  const parameter = (value: unknown): string | null =>
    value === null || typeof value === 'string' ? value : Array.isArray(value) ? element(value) : JSON.stringify(value);
  const check = (params: unknown[], indent = 0): void => {
    const body = JSON.stringify({ other: params, params, query: '' }, undefined, indent);
    assert.deepEqual(parse(body).statements[0]?.parameters, params.map(parameter));
  };
  await fc.assert(fc.property(fc.array(fc.jsonValue({ stringUnit: 'binary' })), fc.nat(2), check));
  const long = '😀"\\\n.é'.repeat(40_000);
  check([long, [long, { [long]: long }], { long }]);

  const pieces = fc.constantFrom(...'{}[],:"\\ \n01-.e'.split(''), '"a"', '"a":', 'null', 'true');
  const succeeds = (work: () => unknown): boolean => {
    try {
      work();
      return true;
    } catch {
      return false;
    }
  };
  await fc.assert(
    fc.property(fc.string({ unit: pieces, maxLength: 6 }), (text) => {
      const body = `{"query": "", "other": ${text}}`;
      assert.equal(
        succeeds(() => parse(body)),
        succeeds(() => JSON.parse(body)),
      );
    }),
    { numRuns: 2000 },
  );
});

test('an HTTP SQL request that exceeds a limit is rejected, and the error states the limit', () => {
  const batch = (count: number): string => `{"queries": [${Array(count).fill('{"query":""}').join()}]}`;
  assert.equal(parse(batch(100_000)).statements.length, 100_000);
  assert.throws(() => parse(batch(100_001)), { status: 400, message: /more than 100000 statements/ });
  const nested = (depth: number): string => `{"query": "", "params": [${'['.repeat(depth)}${']'.repeat(depth)}]}`;
  assert.equal(parse(nested(9000)).statements[0]?.parameters[0]?.length, 18_000);
  assert.throws(() => parse(nested(100_000)), { code: 'bad-request', message: /more than 10000 levels/ });
});

test('parsing a long HTTP SQL request yields to the event loop, and can be aborted', async () => {
  const values = Array(200_000).fill('[]').join();
  for (const member of [`"params": [[${values}]]`, `"params": [${values}]`, `"other": [${values}]`]) {
    const work = readSqlRequest({}, Buffer.from(`{"query": "", ${member}}`));
    for (let count = 0; count < 10; count++) assert.equal(work.next().done, false);
    await assert.rejects(async () => runSliced(work, AbortSignal.abort()), { name: 'AbortError' });
  }
});

test("SQL request headers set the transaction mode and each statement's default row format", () => {
  const headers = { 'neon-array-mode': 'true', 'neon-raw-text-output': 'true', 'neon-batch-read-only': 'true' };
  const single = parse('{"query": "SELECT 1", "arrayMode": false}', headers);
  assert.deepEqual([single.begin, single.isRawText, single.statements[0]?.isArrayMode], [undefined, true, false]);
  const batch = parse('{"queries": [{"query": "SELECT 1"}]}', {
    ...headers,
    'neon-batch-isolation-level': 'Serializable',
    'neon-batch-deferrable': 'true',
  });
  assert.equal(batch.begin, 'BEGIN ISOLATION LEVEL SERIALIZABLE READ ONLY DEFERRABLE');
  assert.equal(batch.statements[0]?.isArrayMode, true);
  assert.deepEqual(parse('{"queries": []}').statements, []);
});

test('a malformed HTTP SQL request is rejected with the reason', () => {
  const cases: [string | Buffer, RegExp, Record<string, string>?][] = [
    ['', /JSON/],
    ['SELECT 1', /JSON/],
    ['null', /not a JSON object/],
    ['[{"query": "SELECT 1"}]', /not a JSON object/],
    ['{}', /"query" is not a string/],
    ['{"query": 1}', /"query" is not a string/],
    ['{"queries": {"query": "SELECT 1"}}', /"queries" is not an array/],
    ['{"queries": ["SELECT 1"]}', /"query" is not a string/],
    ['{"query": "SELECT 1", "params": {"a": 1}}', /"params" is not an array/],
    ['{"query": "SELECT 1\\u0000; DROP TABLE t"}', /zero byte/],
    [JSON.stringify({ query: 'SELECT 1', params: Array(65_536).fill('1') }), /65536 parameters/],
    [Buffer.from('{"query": "SELECT \'é\'"}', 'latin1'), /not valid UTF-8/],
    ['{"queries": []}', /invalid isolation level "constructor"/, { 'neon-batch-isolation-level': 'constructor' }],
  ];
  for (const [body, reason, headers] of cases) assert.throws(() => parse(body, headers), reason, String(body));
});

test('a connection string is parsed as Postgres drivers parse it', () => {
  const { host, password, parameters } = parseConnectionString(
    'postgres://r%C3%B6le:p%40ss%2F100%@ep-a-b.db.example.com:5432/my%20db?sslmode=require&options=-c%20statement_timeout%3D5s&application_name=pkg%3Anpm',
  );
  assert.deepEqual([host, password.toString()], ['ep-a-b.db.example.com', 'p@ss/100%']);
  assert.deepEqual(Object.fromEntries(parameters), {
    user: 'röle',
    database: 'my db',
    client_encoding: 'UTF8',
    options: '-c statement_timeout=5s',
    application_name: 'pkg:npm',
  });
  const bare = parseConnectionString(Buffer.from('postgresql://é:ü@[::1]').toString('latin1'));
  assert.deepEqual([bare.host, bare.password.toString(), bare.parameters.get('database')], ['::1', 'ü', 'é']);
  assert.deepEqual(parseConnectionString('postgresql://a:%FFb@localhost').password, Buffer.from([0xff, 0x62]));
});

test('an invalid connection string is rejected without revealing its contents', () => {
  const cases: [string | undefined, RegExp][] = [
    [undefined, /Neon-Connection-String header is missing/],
    ['host=localhost user=secret', /is not a valid connection string/],
    ['mysql://secret:secret@localhost/db', /is not a valid connection string/],
    ['postgresql://secret:secret@local host/db', /is not a valid connection string/],
    ['postgresql://localhost/db', /does not specify a role/],
    ['postgresql://role@localhost/db', /has no password/],
    ['postgresql://%FFrole:secret@localhost/db', /role in .* is not valid percent-encoded UTF-8/],
    ['postgresql://role:secret@localhost/db%00', /zero byte in database/],
  ];
  for (const [text, reason] of cases) {
    assert.throws(
      () => parseConnectionString(text),
      (error: Error) => reason.test(error.message) && !error.message.includes('secret'),
      text,
    );
  }
});
