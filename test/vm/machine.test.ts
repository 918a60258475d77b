/**
 * Tests Strata as a systemd service in a virtual machine (see ./run). The tests run in order, on one installation. The
 * virtual machine is tens of times slower than a real one, so they also show that no operation fails merely because it
 * is slow.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { shellBlocks } from '../harness/shell-blocks.ts';
import { type Architecture, Guest } from './guest.ts';

const architecture = process.env['STRATA_TEST_VM'] as Architecture;
const guest = new Guest(architecture, join(process.env['STRATA_TEST_VM_DIR']!, architecture));
const GIGABYTE = 2 ** 30;
/**
 * The environment of the commands in the guest. It names a writable Node compile cache, without which each command
 * takes most of a minute.
 */
const ENVIRONMENT = 'STRATA_DATA_DIR=/var/lib/strata NODE_COMPILE_CACHE=/var/cache/strata/node';
const REGISTRY_PORT = 4873;
const GROUPS = '/sys/fs/cgroup/system.slice/strata.service/compute-*';
const WRITERS = [1, 2, 3, 4];

const quoted = (text: string): string => `'${text.replaceAll("'", `'\\''`)}'`;
const asServiceUser = (script: string): string =>
  `cd /opt/strata && runuser -u strata -- env ${ENVIRONMENT} bash -ec ${quoted(script)}`;
const strata = (args: string): Promise<string> => guest.run(asServiceUser(`bin/strata ${args}`));
const psql = (url: string, ...statements: string[]): string =>
  `psql -XAtq -v VERBOSITY=verbose ${quoted(url)} ${statements.map((sql) => `-c ${quoted(sql)}`).join(' ')}`;
const query = (url: string, ...statements: string[]): Promise<string> =>
  guest.run(`${psql(url, ...statements)} -v ON_ERROR_STOP=1`);
/** Generate the large value at run time, because the planner would copy a constant. */
const text = (kilobytes: number, variable = 'pg_backend_pid()'): string =>
  `repeat(repeat('x', 1000), ${kilobytes} + 0 * ${variable})`;
const waitUntil = (condition: string): string =>
  `timeout 900 bash -c ${quoted(`until ${condition}; do sleep 1; done`)}`;
const connectionString = async (args: string): Promise<string> =>
  /^postgresql:\S+$/m.exec(await strata(`connection-string ${args}`))![0];

/**
 * Runs the script, and cuts the virtual machine's power when it prints a matching line. Resolves to the printed lines
 * once systemd has started Strata again.
 */
async function cutPowerAt(pattern: RegExp, script: string): Promise<string[]> {
  const lines = await guest.cutPowerAt(pattern, script);
  // Waits for the start of the systemd unit that the boot has already queued.
  await guest.run('systemctl start strata');
  assert.equal(await guest.run('systemctl show strata -P NRestarts; systemctl is-enabled strata'), '0\nenabled');
  return lines;
}

describe(`Strata runs under systemd on Debian 12 (${architecture})`, { timeout: 3 * 3_600_000 }, () => {
  let main: string;
  let dev: string;

  before(() => guest.boot());
  after(() => guest.stop());

  test('the systemd unit starts as documented, using the precompiled native libraries', async () => {
    assert.equal(await guest.run('node -p process.arch; stat -fc %T /sys/fs/cgroup'), `${architecture}\ncgroup2fs`);
    const [setup] = shellBlocks('docs/operations/deployment.md', 'Run as a systemd service');
    // The host has already compiled the native libraries (./build). The virtual machine has no compiler, so the systemd
    // unit cannot compile them again.
    const install = 'npm ci && npm prune --omit=dev';
    assert(setup!.includes(install));
    const output = await guest.run(`export ${ENVIRONMENT}\n${setup!.replace(install, 'true')}`);
    main = /^postgresql:\S+$/m.exec(output)![0];
    assert.equal(await query(main, 'SELECT 6 * 7'), '42');
    assert.equal(await guest.run('systemctl show strata -P NRestarts'), '0');
    assert(!(await guest.run('journalctl -u strata')).includes(new URL(main).password));
    await guest.run('sync');
  });

  test("the README's tour runs verbatim", async () => {
    const output = await guest.run(asServiceUser(shellBlocks('README.md', 'Branch, change, diff and merge').join('')));
    assert.match(output, /^merged dev into main$/m);
    assert.equal(await query(main, 'SELECT * FROM plans ORDER BY name'), 'free|0\npro|25');
    dev = await connectionString('dev');
  });

  test("Debian 12's kernel confines Postgres with namespaces", async (t) => {
    const { confinement } = JSON.parse(await strata('status -o json'));
    t.diagnostic(`${await guest.run('uname -r')}: ${JSON.stringify(confinement)}`);
    assert.equal(confinement.level, 'namespaces');
    await query(main, 'SELECT 1');
    const root = await guest.run('ls /proc/$(pgrep -of "postgres -D")/root/etc');
    assert.match(root, /^passwd$/m);
    assert.doesNotMatch(root, /^shadow$/m);
  });

  test('a client connects with TLS', async () => {
    assert.match(await query(`${main}?sslmode=require`, '\\conninfo'), /^SSL connection \(protocol: TLSv1\.3/m);
  });

  test('pooled clients share server connections, and each keeps its own session state', async () => {
    const pooled = await connectionString('main --pooled');
    await query(main, 'CREATE TABLE visits (client int, setting text, id int, pid int); CREATE SEQUENCE visit_ids');
    const clients = Array.from({ length: 8 }, (_, client) => {
      const values = `${client}, current_setting('app.client'), currval('visit_ids'), pg_backend_pid()`;
      const visits = Array<string>(5).fill(`INSERT INTO visits VALUES (${values})`);
      return psql(pooled, `SET app.client = ${client}`, `SELECT nextval('visit_ids')`, ...visits);
    });
    await guest.run(`${clients.slice(0, 4).join(' &\n')} &\nwait\n${clients.slice(4).join('\n')}`);
    const summary = `SELECT count(*), bool_and(setting = client::text), count(DISTINCT id),
      count(DISTINCT (client, id)), count(DISTINCT pid) < 8 FROM visits`;
    assert.equal(await query(main, summary), '40|t|8|8|t');
    const suspend = `\\! ${asServiceUser('bin/strata endpoints suspend main')} >/dev/null`;
    const started = 'SELECT pg_postmaster_start_time()';
    const lines = (await query(pooled, "SET app.client = 'kept'", started, suspend, started, 'SHOW app.client')).split(
      '\n',
    );
    assert.notEqual(lines[0], lines.at(-2));
    assert.equal(lines.at(-1), 'kept');
  });

  test('a compute with a size limit starts in its own cgroup', async () => {
    const endpoint = JSON.parse(await strata('endpoints update main --cu 0.25 --output json'));
    assert.equal(endpoint.size_refusal, undefined);
    await strata('endpoints suspend main');
    const group = `/sys/fs/cgroup/system.slice/strata.service/compute-${endpoint.id}`;
    const checkpointer = await query(main, `SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'`);
    const status = await guest.run(`cat /proc/$(ps -o ppid= ${checkpointer} | tr -d ' ')/{cgroup,status}`);
    assert(status.startsWith(`0::${group.replace('/sys/fs/cgroup', '')}\n`), status);
    const limits = await guest.run(`cd ${group}; ${waitUntil('grep -q ^5000 cpu.max')}; cat cpu.max memory.max`);
    assert.equal(limits, `5000 20000\n${GIGABYTE}`);
    // Check that Postgres' shared memory is charged to the compute's cgroup. Linux charges memory to the cgroup in
    // which a process first used it, even if the process moves later.
    const sharedBytes = Number(await guest.run(`sed -n 's/^shmem //p' ${group}/memory.stat`));
    assert(sharedBytes >= 0.9 * 1024 * Number(/^RssShmem:\s+(\d+)/m.exec(status)![1]), `${sharedBytes}\n${status}`);
  });

  test('a query over the memory limit fails, and its session and all computes continue', async () => {
    const started = 'SELECT pg_postmaster_start_time()';
    const startTimes = [await query(main, started), await query(dev, started)];
    const collect = `SELECT cardinality(array_agg(${text(100, 'i')})) FROM generate_series(1, 20000) i`;
    // Remove the CPU limit, because a quarter of an emulated CPU would need minutes to fill the memory.
    const output = await guest.run(`echo max >${GROUPS}/cpu.max; ${psql(main, collect, `SELECT 'continues'`)}`);
    assert.match(
      output,
      /ERROR: {2}53200: out of memory\n[^]*HINT: {2}The compute has reached its memory limit of 1024 MB/,
    );
    assert.match(output, /^continues$/m);
    const together = await guest.run(`${WRITERS.map(() => `${psql(main, collect)} &`).join('\n')}\nwait`);
    assert.equal(together.match(/53200: out of memory/g)?.length, WRITERS.length, together);
    assert.deepEqual([await query(main, started), await query(dev, started)], startTimes);
    assert.match(await guest.run(`cat ${GROUPS}/memory.events`), /^high 0$[^]*^oom_kill 0$/m);
  });

  test('an autoscaling compute grows when it needs memory, and shrinking ends no session', async () => {
    const resize = (size: string) => `\\! ${asServiceUser(`bin/strata endpoints update main --cu ${size}`)} >/dev/null`;
    const kept = `(SELECT ${text(550_000)} a, ${text(550_000)} b OFFSET 0) t`;
    const cursor = `BEGIN; DECLARE c CURSOR FOR
      SELECT octet_length(a) + octet_length(b), generate_series(1, 2) FROM ${kept}`;
    // Remove the CPU limit, so that only the use of memory can make the compute grow.
    const grow = [resize('0.25-0.5'), `\\! echo max | tee ${GROUPS}/cpu.max >/dev/null`, cursor, 'FETCH c'];
    const grown = `\\! ${waitUntil(`grep -q ^10000 ${GROUPS}/cpu.max`)}; cat ${GROUPS}/memory.max`;
    const output = await query(main, ...grow, grown, resize('0.25'), 'FETCH c');
    assert.equal(output, `1100000000|1\n${2 * GIGABYTE}\n1100000000|2`);
    assert.match(await strata('logs main'), /size 0\.5 CU: its processes waited for memory \d+% of the time/);
    await guest.run(waitUntil(`grep -qx ${GIGABYTE} ${GROUPS}/memory.max`));
    await strata('endpoints update main --cu none');
  });

  test('every acknowledged commit survives a power cut under writes', async () => {
    await query(main, 'CREATE TABLE ledger (id int PRIMARY KEY, body text)');
    // psql prints the RETURNING value only after the commit, so each printed ID is an acknowledged commit.
    const insert = `INSERT INTO ledger VALUES (&, repeat(md5('&'), 20)) RETURNING 'committed ' || id || '.';`;
    const writers = WRITERS.map((n) => `seq ${n}00000 ${n}99999 | sed "s/.*/${insert}/" | ${psql(main)} &`);
    const lines = await cutPowerAt(/^committed 100250\./, `${writers.join('\n')}\nwait`);
    assert.doesNotMatch(lines.join('\n'), /ERROR|FATAL/);
    const acknowledged = lines.flatMap((line) => /^committed (\d+)\.$/.exec(line)?.[1] ?? []);
    assert(acknowledged.length > 250);
    const intact = await query(main, 'SELECT id FROM ledger WHERE body = repeat(md5(id::text), 20)');
    const stored = intact.split('\n');
    assert.equal(acknowledged.filter((id) => !stored.includes(id)).join(), '');
    const indexed = await query(main, 'SET enable_seqscan = off', 'SELECT count(*) FROM ledger WHERE id > 0');
    assert.equal(Number(indexed), stored.length);
  });

  test('a branch survives a power cut right after its creation, with the last commit of its parent', async () => {
    const insert = psql(main, `INSERT INTO plans VALUES ('last', 1)`);
    await cutPowerAt(
      /^created$/,
      asServiceUser(`${insert}; bin/strata branches create fresh; echo created; sleep 600`),
    );
    const fresh = await connectionString('fresh');
    await query(fresh, `DELETE FROM plans WHERE name = 'free'`);
    const names = `SELECT string_agg(name, ' ' ORDER BY name) FROM plans`;
    assert.deepEqual([await query(fresh, names), await query(main, names)], ['last pro', 'free last pro']);
  });

  test('a downloaded Postgres survives a power cut right after its rename into place', async () => {
    await guest.run(`echo registry=http://127.0.0.1:${REGISTRY_PORT} >/var/lib/strata/.npmrc
      systemd-run --quiet node /opt/registry/server.mjs ${REGISTRY_PORT}
      ${waitUntil(`(: </dev/tcp/127.0.0.1/${REGISTRY_PORT}) 2>/dev/null`)}`);
    const target = `/var/cache/strata/postgres/16.*-${architecture}`;
    // Sync an unrelated file to commit the file system's journal. That makes the rename durable, but not the contents
    // of unflushed files. The loop sleeps with `read`, because starting a process is expensive in the virtual machine.
    const script = `exec 3<> <(:)
      (${asServiceUser('bin/strata projects create interrupted --pg-version 16')}) &
      until [ -d ${target} ]; do kill -0 $!; read -t 0.2 <&3 || true; done
      touch /var/cache/mark; sync /var/cache/mark; echo renamed; sleep 600`;
    await cutPowerAt(/^renamed$/, script);
    const sums = 'find . -type f -exec md5sum {} + | sort -k 2';
    await guest.run(`cd "$(mktemp -d)"; tar -xf /opt/registry/*.tgz; cd package; ${sums} >../sums
      cd ${target}; md5sum --quiet -c "$OLDPWD/../sums"`);
    // The test's npm registry is no longer running, so Postgres cannot be downloaded again.
    await strata('projects create old --pg-version 16');
    assert.match(await query(await connectionString('--project old'), 'SHOW server_version'), /^16\./);
  });

  test('doctor finds no problem, and the unit stops cleanly', async () => {
    await strata('doctor');
    assert.equal(await guest.run('systemctl stop strata; systemctl show strata -P Result'), 'success');
    assert.equal(await guest.run('pgrep -lu strata || true'), '');
  });
});
