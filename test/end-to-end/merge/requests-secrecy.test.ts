/**
 * Tests that a merge request and its script reveal no data of the restricted target branch to the requester. Also tests
 * the `strata merge-requests` commands.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { type AddressInfo, createServer, type ListenOptions, type Server } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { Requests } from './requests.ts';
import { ScriptRequest } from './scripts.ts';

const MARKER = 'marker7f3a';
const SCRIPT_MARKER = 'marker91c4';

let requests: Requests;
before(async () => {
  requests = await Requests.start(
    `CREATE EXTENSION dblink; CREATE TABLE people (id int PRIMARY KEY, name text);
     INSERT INTO people VALUES (1, 'Ann'), (2, 'Bob')`,
  );
});
after(() => requests?.platform.destroy());

const checking = (body: string) =>
  `CREATE FUNCTION spy(name text) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN
     IF name LIKE 'marker%' THEN ${body}; END IF; RETURN true; END $$;
   ALTER TABLE people ADD CONSTRAINT spying CHECK (spy(name))`;

/** Returns all the text that the API key `key` can read about merges, operations, branches, endpoints and logs. */
async function readEverything(key: string): Promise<string> {
  const get = async (path: string) => (await requests.send('GET', path, undefined, key)).text;
  const { logs = [] } = JSON.parse(await get('/logs')) as { logs?: string[] };
  const lists = ['merge_requests', 'merges', 'operations', 'branches', 'endpoints'];
  const paths = [
    ...lists.map((name) => `${requests.project}/${name}`),
    ...logs.map((log) => `/logs/${log}?lines=5000`),
  ];
  return (await Promise.all([...paths, '/audit_log?limit=1000'].map(get))).join('\n');
}

test("conflicts, errors and notices show the target's values only to the maintainer", async () => {
  const { platform, project } = requests;
  const conflicting = await requests.request('conflicting', `UPDATE people SET name = 'Anna' WHERE id = 1`);
  const raising = await requests.request('raising', checking(`RAISE WARNING '%', name; RAISE '%', name`));
  const passed = await requests.review(raising);
  await platform.psql(`UPDATE people SET name = '${MARKER}'`);
  assert.match(JSON.stringify((await requests.review(raising)).conflicts), new RegExp(MARKER));
  assert.match(await requests.approve(raising, passed), /the merge now differs/);
  const [conflict] = (await requests.review(conflicting)).conflicts;
  assert.equal(conflict!.ours, MARKER);
  // Make a trigger in the target raise an error that contains a secret value. Such an error is not a conflict. It fails
  // both the merge request and the operation that the approval started.
  const harmless = await requests.review(conflicting, { prefer: 'theirs' });
  await platform.psql(
    `CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE '%', OLD.name; END $$;
     CREATE TRIGGER telling BEFORE UPDATE ON people FOR EACH ROW EXECUTE FUNCTION tell();
     ALTER TABLE people ENABLE ALWAYS TRIGGER telling`,
  );
  assert.match(await requests.approve(conflicting, harmless), new RegExp(MARKER));
  await platform.psql('DROP FUNCTION tell CASCADE');
  const resolved = await requests.review(conflicting, { resolve: { [conflict!.id]: { value: `${MARKER} too` } } });
  for (const [verb, body] of Object.entries({ review: {}, approve: { review_id: resolved.review_id }, reject: {} })) {
    assert.equal((await requests.send('POST', `${conflicting}/${verb}`, body)).status, 403, verb);
  }
  const whileOpen = await readEverything(requests.key);
  assert.equal(await requests.approve(conflicting, resolved), 'merged');

  const limited = { key_name: 'deploy', project_id: project.split('/').at(-1) };
  const { key: projectKey } = (await platform.api('POST', '/api_keys', limited)).body as { key: string };
  const seen = [whileOpen, await readEverything(requests.key), await readEverything(projectKey)].join('\n');
  assert.match(seen, /database system is ready/);
  // Treat the IDs of conflicts and reviews as secrets too. They are hashes of row values, so a short value could be
  // guessed from them.
  for (const secret of [MARKER, conflict!.id, resolved.review_id!]) assert(!seen.includes(secret), secret);
  for (const name of ['conflicting', 'raising']) {
    assert.doesNotMatch((await platform.cli(['dump', name])).stdout, new RegExp(MARKER));
  }
});

test('a merge review lets no function of the source open connections or resolve host names', async (context) => {
  let connections = 0;
  const listen = async (where: ListenOptions): Promise<Server> => {
    const server = createServer((socket) => void (connections++, socket.destroy())).listen(where);
    context.after(() => server.close());
    await once(server, 'listening');
    return server;
  };
  const { port } = (await listen({ host: '127.0.0.1', port: 0 })).address() as AddressInfo;
  // A Unix socket needs no name resolution, so it shows that connections themselves are refused.
  const directory = mkdtempSync(join(tmpdir(), 'strata-spy-'));
  chmodSync(directory, 0o755);
  await listen({ path: join(directory, `.s.PGSQL.${port}`), writableAll: true });
  context.after(() => rmSync(directory, { recursive: true }));
  const address = `host=127.0.0.1 port=${port} password=x sslmode=disable user=`;
  const sending = checking(`PERFORM dblink_connect('${address}' || name)`);
  const path = await requests.request('sending', sending, { init_source: 'schema-only' });
  const { conflicts, review_id: reviewId } = await requests.review(path);
  assert.match(conflicts[0]!.message!, /could not translate host name "127\.0\.0\.1"/);
  await requests.branches.run(
    'sending',
    `DROP FUNCTION spy CASCADE; ${sending.replace('host=127.0.0.1', `host=${directory}`)}`,
  );
  assert.match((await requests.review(path)).conflicts[0]!.message!, /Permission denied/);
  assert.deepEqual([connections, reviewId], [0, undefined]);

  await assert.rejects(requests.platform.psql(`SELECT dblink_connect('${address}x')`));
  assert(connections > 0, 'the target itself can connect');
});

test('the CLI requests, reviews, approves and rejects the merge of a schema-only branch', async () => {
  const cli = async (...words: string[]) => (await requests.platform.cli(['merge-requests', ...words])).stdout;
  const sql = `ALTER TABLE people ADD note text; COMMENT ON TABLE people IS E'\\x1b[2K';
    INSERT INTO people VALUES (9, 'test')`;
  await requests.branch('new column', sql, { init_source: 'schema-only' });
  assert.match(await cli('create', 'new column', '--title', 'Add a note'), /^target +main$[^]*review 4$/m);
  assert.match(await cli('list'), /^4 +open +new column +main +.* Add a note$/m);
  const review = await cli('review', '4');
  assert.match(review, /ADD COLUMN "note" text/);
  assert(review.includes(String.raw`\u001b[2K`), review);
  const [, command] = /^to approve: strata merge-requests (.*)$/m.exec(review)!;
  assert.match(await cli(...command!.split(' ')), /^merged new column into main$[^]*merge 'new column' --into main/m);
  assert.equal(await requests.platform.psql('SELECT count(*), count(note) FROM people'), '2|0');
  await cli('reject', '2', '--reason', 'It raises errors');
  assert.match(await cli('show', '2'), /^status +rejected by .*: It raises errors$/m);
  assert.equal((await cli('withdraw', '3')).trim(), 'withdrew merge request 3');
});

test("a script's restrictions hold in the review and in the approval, and only maintainers see errors", async () => {
  const { platform, project } = requests;
  await platform.psql(`CREATE TABLE tasks (sql text); INSERT INTO tasks VALUES ('SELECT')`);
  const setTask = (sql: string) => platform.psql(`UPDATE tasks SET sql = $task$${sql}$task$`);
  // A row decides what this script does, so the approval can do something else than the review.
  const request = await ScriptRequest.create(requests, 'dev', 'DO $$ BEGIN EXECUTE (SELECT sql FROM tasks); END $$');
  let connectionCount = 0;
  await using server = createServer((socket) => void (connectionCount++, socket.destroy())).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const connect = `SELECT dblink_connect('host=127.0.0.1 port=${(server.address() as AddressInfo).port} password=x')`;
  const raise = `DO $x$ BEGIN RAISE WARNING '${SCRIPT_MARKER}'; RAISE '${SCRIPT_MARKER}'; END $x$`;
  const review = await request.review();
  for (const [sql, error] of [
    [`RESET ALL; ${connect}`, /could not establish connection/],
    ['SET max_parallel_workers = 2', /cannot be changed/],
    [`ALTER ROLE CURRENT_USER PASSWORD 'known'`, /cannot run ALTER ROLE/],
    ['GRANT SELECT ON tasks TO PUBLIC', /differ from those of the rehearsal/],
    [raise, new RegExp(SCRIPT_MARKER)],
  ] as const) {
    await setTask(sql);
    assert.match(await request.approve(review), /^statement 1 \(line 1\) failed; nothing was applied/);
    assert.match(JSON.stringify((await platform.api('GET', request.path)).body), error);
  }
  assert.equal(await platform.psql(`SELECT relacl IS NULL FROM pg_class WHERE relname = 'tasks'`), 't');
  assert.match((await requests.review(request.path)).rehearsal!.problems.join(), new RegExp(SCRIPT_MARKER));

  const get = async (path: string) => (await requests.send('GET', path)).text;
  const { logs = [] } = JSON.parse(await get('/logs')) as { logs?: string[] };
  for (const path of [request.path, `${project}/merge_requests`, ...logs.map((log) => `/logs/${log}?lines=5000`)]) {
    assert.doesNotMatch(await get(path), new RegExp(SCRIPT_MARKER), path);
  }
  for (const path of [`${project}/operations`, '/audit_log?limit=1000']) {
    assert.doesNotMatch(JSON.stringify((await platform.api('GET', path)).body), new RegExp(SCRIPT_MARKER), path);
  }
  assert.equal((await requests.send('POST', `${request.path}/review`, {})).status, 403);

  assert.match(await request.problemsOf(connect), /could not establish connection/);
  assert.equal(connectionCount, 0);
  await assert.rejects(platform.psql(connect));
  assert.notEqual(connectionCount, 0, 'other sessions can still connect');
});
