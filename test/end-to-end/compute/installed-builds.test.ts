/** Tests Strata with Debian's and conda-forge's builds of Postgres, selected with --pg-bin-dir. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { existsSync, readlinkSync, realpathSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { CONDA_BIN_DIR, DEBIAN_BIN_DIR, noCondaPostgres, noDebianPostgres, noPsql } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { NetworkNamespace } from '../../harness/network-namespace.ts';
import { QUORUM, TestPlatform } from '../../harness/platform.ts';
import { checkVersion, placeOf } from './version-workload.ts';

const INSTALLED = [
  { name: "Debian's", binDir: DEBIAN_BIN_DIR, pgVersion: 15, skip: noDebianPostgres, hostNumber: 15 },
  { name: "conda-forge's", binDir: CONDA_BIN_DIR, pgVersion: 18, skip: noCondaPostgres, hostNumber: 18 },
] as const;

for (const { name, binDir, pgVersion, skip, hostNumber } of INSTALLED) {
  describe(`Strata runs on ${name} build of Postgres, selected with --pg-bin-dir`, slow(skip), () => {
    let platform: TestPlatform;

    before(async () => {
      platform = await TestPlatform.start({ args: [...QUORUM, '--pg-bin-dir', binDir, '--host', '0.0.0.0'] });
    });
    after(async () => {
      await platform.destroy();
    });

    test('new projects use the system-installed Postgres by default, and work on it', async () => {
      const [project] = await platform.cliJson<{ id: string; pg_version: number }[]>(['projects', 'list']);
      assert.equal(project?.pg_version, pgVersion);
      const place = await placeOf(platform, project.id, platform.connectionString);
      assert.equal(
        platform.postmasters().every(({ dataDir }) => existsSync(dataDir)),
        true,
      );
      await checkVersion(place, pgVersion);
      const [postmaster] = platform.postmasters();
      assert.equal(readlinkSync(`/proc/${postmaster!.pid}/exe`), realpathSync(join(binDir, 'postgres')));
    });

    test('a system-installed Postgres terminates TLS itself for remote clients', { skip: noPsql }, async (context) => {
      const machine = new NetworkNamespace(hostNumber, () => platform.pgPort);
      context.after(() => machine.close());
      await machine.start();
      const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
      const url = new URL(platform.connectionString);
      url.hostname = `${endpoint!.id}.db.example.com`;
      url.search = `?hostaddr=${machine.gateway}&sslmode=require&channel_binding=require`;
      const query = 'SELECT inet_client_addr(), ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()';
      const [file, ...args] = [...machine.prefix, 'psql', '-X', '-A', '-t', '-c', query, url.href];
      const { stdout } = await promisify(execFile)(file!, args);
      assert.equal(stdout.trimEnd(), `${machine.host}|t`);
    });
  });
}
