/** Tests merge requests with a script and masking rules from the child of a masked branch, with the CLI and MCP. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { slow } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { Agent } from '../agents/agent.ts';
import { FollowedProject } from '../follow/followed-platform.ts';

const SCHEMA = `CREATE TABLE people (id int PRIMARY KEY, name text, code varchar(5) CHECK (code IN ('a', 'b')));
  COMMENT ON TABLE people IS 'not in the masked copy'; INSERT INTO people VALUES (1, 'Zoë Real', 'a')`;
const SCRIPT = `BEGIN;
ALTER TABLE people ADD label text, ALTER code TYPE varchar(9);
UPDATE people SET label = name || ' é';
ALTER TABLE people ALTER label SET NOT NULL;
COMMIT;
`;

let platform: TestPlatform;
let directory: string;

void describe('a merge request with a script and masking rules', slow(), () => {
  before(async () => {
    platform = await TestPlatform.start();
    directory = mkdtempSync(join(tmpdir(), 'strata-scripts-'));
  });
  after(async () => {
    await platform?.destroy();
    rmSync(directory, { recursive: true });
  });

  const rulesOf = (database: string, people: object) => ({ databases: { [database]: { tables: { people } } } });

  function file(name: string, content: Buffer | object): string {
    writeFileSync(join(directory, name), content instanceof Buffer ? content : JSON.stringify(content));
    return join(directory, name);
  }

  /** Creates the masked branch `safe`, and its child `dev` with the migration. */
  async function prepare(database: string, ...project: string[]) {
    const cli = async (...args: string[]) => (await platform.cli([...args, ...project])).stdout;
    const psql = async (branch: string, sql: string) =>
      platform.psql(sql, (await cli('connection-string', branch)).trim());
    const rules = file('rules.json', rulesOf(database, { id: 'keep', name: 'name', code: 'keep' }));
    await cli('branches', 'create', 'safe', '--masked', rules);
    await cli('branches', 'create', 'dev', '--parent', 'safe');
    await psql('dev', SCRIPT);
    const approve = async (number: string) => {
      const review = await cli('merge-requests', 'review', number);
      const id = /--review (\w+)/.exec(review)?.[1] ?? assert.fail(review);
      return review + (await cli('merge-requests', 'approve', number, '--review', id));
    };
    return { cli, psql, approve };
  }

  test('a backfill runs on the real rows, and refreshes and requests continue after it', async () => {
    await platform.psql(SCHEMA);
    const { cli, psql, approve } = await prepare('stratadb');
    const script = file('migration.sql', Buffer.from(`\uFEFF${SCRIPT.replaceAll('\n', '\r\n')}`, 'utf16le'));
    const rules = (people: object) => ['--masking-rules', file('new.json', rulesOf('stratadb', people))];
    await cli('merge-requests', 'create', 'dev', '--title', 'Labels', '--script', script, ...rules({ name: 'keep' }));
    await assert.rejects(cli('merge-requests', 'review', '1'), /people.name is not new/);
    const seeded = file('seeded.json', { reference: 'seeds', databases: {} });
    await cli('merge-requests', 'update', '1', '--masking-rules', seeded);
    await assert.rejects(cli('merge-requests', 'review', '1'), /a merge request cannot change "reference"/);
    await cli('merge-requests', 'update', '1', ...rules({ id: 'keep', label: { constant: 'x' } }));
    const output = await approve('1');
    assert.match(
      output,
      /3 \| UPDATE people[^]*label: {"constant":"x"}[^]*\n2 .* ALTER TABLE people ADD.*\n.*blocks reads/,
    );
    assert.match(output, /applied 5 of 5 statements\nthe point before the script is LSN/);
    assert.equal(await platform.psql('SELECT label FROM people'), 'Zoë Real é');

    await psql('dev', 'CREATE TABLE tags (id int)');
    const empty = file('empty.json', { databases: { stratadb: { tables: { tags: 'empty' } } } });
    await cli('merge-requests', 'create', 'dev', '--title', 'Tags', '--masking-rules', empty);
    assert.doesNotMatch(await approve('2'), /label/);
    await cli('branches', 'refresh', 'safe');
    assert.equal(await psql('safe', 'SELECT label FROM people LEFT JOIN tags USING (id)'), 'x');

    await cli('branches', 'restrict', 'main');
    const [ddl, name] = ['ALTER TABLE people ADD n int;', await psql('dev', 'SELECT name FROM people')];
    await psql('dev', `${ddl} UPDATE people SET n = id`);
    const attach = (sql: string) => ['--script', file('partial.sql', Buffer.from(sql))];
    const copy = `${ddl}\nCOPY people (id, label) FROM stdin;\n2\t${name}\n\\.\n`;
    await cli('merge-requests', 'create', 'dev', '--title', 'Partial', ...attach(copy));
    assert.match(await cli('merge-requests', 'review', '3'), /--resolve \S+=theirs/);
    await cli('merge-requests', 'update', '3', ...attach(ddl));
    await assert.rejects(approve('3'), /but the script changes none[^]*--confirm-unverified/);
  });

  test('for a followed target, the result is the approved script, and its rules wait for the column', async () => {
    await using source = await FollowedSource.create();
    await source.sql(SCHEMA);
    const follow = await platform.cliJson<Follow>(['follow', '--yes', '--from', source.url(), '--name', 'prod']);
    const { cli, psql, approve } = await prepare('shop', '--project', 'prod');
    await using agent = await Agent.overHttp(`http://127.0.0.1:${platform.httpPort}`, platform.apiKey);
    const asked = { projectId: 'prod', branchId: 'dev', title: 'Labels' };
    await agent.call('request_merge', { ...asked, script: 'SELECT' });
    const maskingRules = rulesOf('shop', { label: { constant: 'x' } });
    await agent.call('request_merge', { ...asked, script: SCRIPT, maskingRules });
    assert.match(await cli('merge-requests', 'show', '1', '--sql'), /^-- NOT APPROVED: merge request 1 is open/);
    assert.match(await approve('1'), /Approved. Apply this script/);
    await cli('branches', 'refresh', 'safe');

    const approved = await cli('merge-requests', 'show', '1', '--sql');
    assert.match(approved, /^-- Approved in merge request 1.\nSET ROLE /);
    assert(approved.endsWith(SCRIPT));
    await source.sql(approved);
    await new FollowedProject(platform, follow).applied(await source.sql('SELECT pg_current_wal_lsn()'));
    await cli('branches', 'refresh', 'safe');
    assert.equal(await psql('safe', 'SELECT label FROM people'), 'x');
  });
});
