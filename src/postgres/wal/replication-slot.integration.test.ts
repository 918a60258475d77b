import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { scaled } from '../../../test/extent.ts';
import { testsVersion, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { parseLsn } from '../lsn.ts';
import { PG_VERSIONS } from '../version.ts';
import { encodePhysicalSlot } from './replication-slot.ts';

for (const version of PG_VERSIONS) {
  test(
    `a physical slot has the bytes that Postgres ${version} writes`,
    scaled(!testsVersion(version, 17)),
    async () => {
      await using postgres = new VanillaPostgres(version);
      await postgres.initdb();
      await postgres.start({ fsync: 'off' });
      const client = await postgres.connect();
      const { rows } = await client.query<{ lsn: string }>(
        "SELECT lsn FROM pg_create_physical_replication_slot('kept', true)",
      );
      assert.deepEqual(
        encodePhysicalSlot('kept', parseLsn(rows[0]!.lsn), version),
        readFileSync(join(postgres.dataDir, 'pg_replslot/kept/state')),
      );
    },
  );
}
