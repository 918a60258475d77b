/** Runs the commands of the installed client package that do more than call the API. */
import assert from 'node:assert/strict';
import { copyFileSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { zstdCompressSync } from 'node:zlib';
import { inertProgram } from '../../../tools/cli-reference.ts';
import { slow } from '../../extent.ts';
import type { TestPlatform } from '../../harness/platform.ts';
import { invite, isWindows, Laptop } from './laptop.ts';

const SERVER_COMMANDS = ['start', 'stop', 'run', 'test-platform', 'export', 'backup', 'recover', 'wal'];

describe('the installed client', slow(), () => {
  const laptop = new Laptop();
  let platform: TestPlatform;

  before(async () => {
    platform = await laptop.startPlatform();
    await platform.psql(`
    CREATE TABLE orders (id int PRIMARY KEY, tenant_id int NOT NULL, note text);
    INSERT INTO orders SELECT n, n % 3, 'Größe ' || n FROM generate_series(1, 20000) n`);
    for (const command of await invite(platform, 'ada', 'admin')) await laptop.run(command);
    await laptop.run('strata use first');
  });
  after(() => laptop.destroy());

  const query = (sql: string, branch = 'main') => laptop.run(`strata psql ${branch} -- -At -c "${sql}"`);

  test('every command either exists, or says where to run it', async () => {
    const help = await laptop.run('strata --help');
    const elsewhere = [...help.matchAll(/^ {2}(\S+) +only on the platform's host$/gm)].map(([, name]) => name);
    assert.deepEqual(elsewhere, SERVER_COMMANDS);
    const program = await inertProgram();
    for (const command of program.createHelp().visibleCommands(program)) {
      assert.match(help, new RegExp(`^  ${command.name()}\\b`, 'm'));
    }
    for (const words of ['start --pg-port 1', 'cluster init --help', 'extensions install vector', 'builds install']) {
      const stderr = await laptop.fails(2, `strata ${words}`);
      assert.match(
        stderr,
        /^strata: "strata [a-z ]+" is not part of the client package: run it on the platform's host/,
      );
    }
    assert.match(await laptop.fails(1, 'strata exec --private -- node -v'), /needs the full Strata package on Linux/);
  });

  test('the built-in SQL shell changes a branch, which is then compared and merged', async () => {
    await laptop.run('strata branches create dev');
    laptop.write(
      'my scripts/change.sql',
      "CREATE TABLE plans (name text PRIMARY KEY);\r\nINSERT INTO plans VALUES ('ü');\r\n",
    );
    await laptop.run('strata psql dev -- -v ON_ERROR_STOP=1 -f "my scripts/change.sql"');
    assert.match(await laptop.run('strata psql dev', { input: '\\d plans\n' }), /name +\| text/);
    assert.match(await laptop.fails(1, 'strata psql dev -- -f missing.sql'), /missing\.sql: No such file or directory/);
    assert.match(await laptop.run('strata branches diff dev'), /plans/);
    const lsn = await platform.psql('SELECT pg_current_wal_flush_lsn()');
    await laptop.run('strata branches merge dev');
    assert.equal(await query('TABLE plans'), 'ü');
    assert.equal(await query("SELECT to_regclass('plans') IS NULL", `main --at ${lsn}`), 't');
  });

  test('the built-in SQL shell verifies the platform with a printed connection string', async () => {
    const uri = await laptop.run(`strata connection-string --driver psql --host ${laptop.server}`);
    assert.match(uri, /sslmode=verify-full&sslrootcert=/);
    laptop.write('connect.sql', `\\connect ${uri}\nSELECT count(*) FROM orders;`);
    assert.match(await laptop.run('strata psql -- -At -f connect.sql'), /^20000$/m);
  });

  test('a dump in each format is imported again', async () => {
    const digest = "SELECT md5(string_agg(orders::text, '' ORDER BY id)) FROM orders";
    laptop.write('my dumps/plain.sql', await laptop.run('strata dump -- --table orders --schema-only'));
    assert.match(readFileSync(join(laptop.project, 'my dumps/plain.sql'), 'utf8'), /CREATE TABLE public\.orders/);
    await laptop.run('strata dump --file "my dumps/main.dump" -- --format custom');
    await laptop.run('strata import "my dumps/main.dump" --name copy');
    assert.equal(await query(digest, 'main --project copy'), await platform.psql(digest));

    laptop.write('small.sql.zst', zstdCompressSync('CREATE TABLE small AS SELECT 7;'));
    await laptop.run('strata import small.sql.zst --name small');
    assert.equal(await query('TABLE small', 'main --project small'), '7');
  });

  test('exec runs a script of the system with its arguments, and returns its status', async () => {
    laptop.write('my tools/show.cjs', 'console.log(JSON.stringify(process.argv.slice(2))); process.exitCode = 7;');
    if (isWindows) laptop.write('my tools/show.cmd', '@node "%~dp0show.cjs" %*\r\n');
    else laptop.write('my tools/show', '#!/bin/sh\nexec node "$0.cjs" "$@"\n');
    const args = ['plain', 'two words', 'a&b', 'a|b>c', '', 'say "hi"', 'C:\\my files\\', '!OS!', 'a=ü'];
    // Unlike Windows, Wine expands a batch file's arguments a second time, which no quoting prevents.
    if (!isWindows) args.push('%PATH%', '100%');
    // The arguments do not pass through the test's shell, which would interpret them.
    const line = [laptop.path(join(laptop.package, 'dist/strata.js')), 'exec', '--', './my tools/show', ...args];
    laptop.write(
      'start.cjs',
      `process.exitCode = require('node:child_process')
      .spawnSync(process.execPath, ${JSON.stringify(line)}, { stdio: 'inherit' }).status;`,
    );
    const { status, stdout, stderr } = await laptop.try('node start.cjs');
    assert.deepEqual([stdout.trim(), status], [JSON.stringify(args), 7], stderr);
    assert.match(
      await laptop.fails(127, 'strata exec -- no-such-program'),
      /^strata: program "no-such-program" was not/,
    );
  });

  test('a rehearsal runs an npm script, and keeps its output apart from the report', async () => {
    laptop.write('package.json', JSON.stringify({ scripts: { migrate: 'node migrate.mjs' } }));
    const shell = laptop.path(join(laptop.package, 'dist/cli/shell/main.js'));
    laptop.write(
      'migrate.mjs',
      `import { execFileSync } from 'node:child_process';
    execFileSync(process.execPath, [${JSON.stringify(shell)}, '-c', 'CREATE INDEX ON orders (note)'], { stdio: 'inherit' });`,
    );
    const { status, stdout, stderr } = await laptop.try('strata branches rehearse -o json -- npm run migrate');
    assert.equal(status, 0, stderr);
    assert.match(stderr, /^CREATE INDEX$/m);
    assert.match(JSON.stringify(JSON.parse(stdout)), /CREATE INDEX ON orders/);
  });

  test('the MCP server runs SQL for an agent', async () => {
    const clientInfo = { name: 'test', version: '1' };
    const messages = [
      { id: 1, method: 'initialize', params: { protocolVersion: '2025-06-18', capabilities: {}, clientInfo } },
      { method: 'notifications/initialized' },
      { id: 2, method: 'tools/call', params: { name: 'run_sql', arguments: { sql: 'SELECT count(*) FROM orders' } } },
    ];
    laptop.write(
      'agent.cjs',
      `const server = require('node:child_process').spawn('strata mcp', { shell: true, stdio: ['pipe', 'pipe', 2] });
    for (const each of ${JSON.stringify(messages)}) server.stdin.write(JSON.stringify({ jsonrpc: '2.0', ...each }) + '\\n');
    require('node:readline').createInterface(server.stdout).on('line', (line) => {
      if (JSON.parse(line).id !== 2) return;
      console.log(JSON.stringify(JSON.parse(line).result.structuredContent));
      server.stdin.end();
    });`,
    );
    assert.match(await laptop.run('node agent.cjs'), /"rows":\[\["20000"\]\]/);
  });

  test('the commands that parse SQL, draft rules or inspect the platform work', async () => {
    const check = 'strata shards check --key tenant_id --statement "SELECT * FROM orders WHERE tenant_id = 1"';
    assert.match(await laptop.run(check), /1 sharded/);
    await laptop.run('strata masks suggest --file "my rules.yaml"');
    assert.match(readFileSync(join(laptop.project, 'my rules.yaml'), 'utf8'), /public\.orders:/);
    assert.match(await laptop.run('strata status'), /ready/);
    assert.match(await laptop.run('strata logs -n 1'), /\S/);
    assert.match(await laptop.fails(1, 'strata scrub'), /not a cluster: run the command on its machine/);
  });

  test('a project installs the client as "strata", and imports connectStrata', async () => {
    copyFileSync(join(platform.dataDir, 'tls/cert.pem'), join(laptop.project, 'cert.pem'));
    const url = `https://${laptop.server}:${platform.httpPort}`;
    const env = { NODE_EXTRA_CA_CERTS: 'cert.pem', STRATA_API_URL: url, STRATA_API_KEY: platform.apiKey };
    const file = await laptop.run(`npm pack --silent --allow-remote=all ${url}/client.tgz`, { env });
    await laptop.run(`npm install --save-dev strata@file:${file}`);
    laptop.write(
      'library.mjs',
      `import { createRequire } from 'node:module';
    import { connectStrata, startStrata } from 'strata';
    const strata = await connectStrata({ project: 'first' });
    const lease = await (await strata.template({ files: ['package.json'] })).lease();
    console.log(new URL(lease.url).protocol, (await lease.diff()).tables.length);
    await strata.close();
    console.log(createRequire(import.meta.url)('strata').connectStrata === connectStrata);
    await startStrata().catch(({ message }) => console.log(message));`,
    );
    assert.match(
      await laptop.run('node library.mjs', { env }),
      /^postgresql: 0\ntrue\n.*needs the full Strata package/,
    );
  });

  test('the selected project applies in subdirectories, and a logout ends the login', async () => {
    await laptop.run('strata projects create second');
    await laptop.run('strata use second');
    laptop.write('src/app/main.js', '');
    assert.match(await laptop.run('strata use', { below: 'src/app' }), /the current project is \S+ \(second\)/);
    await laptop.run('strata logout');
    assert.match(await laptop.fails(1, 'strata status'), /not logged in/);
  });
});
