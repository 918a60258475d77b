import assert from 'node:assert/strict';
import { copyFileSync, globSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import type { Client } from 'pg';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { STATISTICS_BYTES_MAX } from '../../api/files/saved-statistics.ts';
import { checkPointSize } from '../../postgres/checkpoint.ts';
import {
  CONTROL_FILE_PATH,
  DB_IN_PRODUCTION,
  decodeControlFile,
  encodeControlFile,
} from '../../postgres/control-file.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { FORK_FSM, parseRelationPath } from '../../postgres/relation.ts';
import { decodeWalRecord } from '../../postgres/wal/record.ts';
import { encodeRecordAt } from '../../postgres/wal/writer.ts';
import { restoreImage } from '../../pageserver/redo/image.ts';
import { controlFileOf } from '../pgdata/data-directory.ts';
import { writeChecksums } from '../pgdata/page-checksums.ts';
import { createPageMap } from '../pgdata/page-map.ts';
import { readShutdownState, ShutdownEncoder } from './shutdown-state.ts';

for (const version of [15, 18, 19]) {
  test(`stock Postgres ${version} can replay the WAL that Strata appends after a shutdown`, async () => {
    await using postgres = new VanillaPostgres(version);
    await postgres.initdb(['--no-data-checksums'].slice(0, version >= 18 ? 1 : 0));
    await postgres.start({ autovacuum: 'off' });
    const client = await postgres.connect();
    await client.query('CREATE EXTENSION pg_freespacemap; CREATE SEQUENCE numbers');
    await client.query("SELECT nextval('numbers')");
    await client.query('CREATE TABLE room AS SELECT i AS id FROM generate_series(1, 10000) AS i');
    await client.query('DELETE FROM room WHERE id % 2 = 0');
    await client.query('VACUUM room');
    const expected = await answers(client);
    assert(expected.room > 100_000 && expected.log_cnt === '32', JSON.stringify(expected));
    const { rows } = await client.query<{ path: string; sequence: string }>(
      "SELECT pg_relation_filepath('room') AS path, pg_relation_filepath('numbers') AS sequence",
    );
    await postgres.stop();

    // Add the files that a compute has next to its data directory: a page map, here with no absent page, and the
    // control file.
    const instanceDir = dirname(postgres.dataDir);
    const pageMap = join(instanceDir, 'pages.map');
    createPageMap(pageMap, { startLsn: 0, timelineId: '0'.repeat(32), relations: [] });
    for (const path of [rows[0]!.sequence, ...globSync('**/*_fsm', { cwd: postgres.dataDir })]) {
      await writeChecksums(pageMap, parseRelationPath(path)!, join(postgres.dataDir, path));
    }
    copyFileSync(join(postgres.dataDir, CONTROL_FILE_PATH), controlFileOf(instanceDir));
    const controlFile = decodeControlFile(readFileSync(controlFileOf(instanceDir)));
    const state = await readShutdownState(instanceDir, '0'.repeat(32), 0, postgres.installation.fullVersion);
    const probe = { lsn: controlFile.checkPoint, prevLsn: 0, rmid: 0, info: 0, xid: 0, systemId: 0n };
    const { endLsn } = encodeRecordAt({
      ...probe,
      version: controlFile.version,
      mainData: Buffer.alloc(checkPointSize(controlFile.version)),
    });
    assert.throws(() => new ShutdownEncoder(instanceDir, endLsn + 8), /the WAL ends at/);
    const { bytes } = new ShutdownEncoder(instanceDir, endLsn).finish(state);

    // Delete the free space map, append Strata's WAL, and force crash recovery. Replaying that WAL must recreate the
    // map.
    rmSync(join(postgres.dataDir, `${rows[0]!.path}_fsm`));
    const segment = join(postgres.dataDir, 'pg_wal/000000010000000000000001');
    const wal = readFileSync(segment);
    bytes.copy(wal, endLsn % wal.length);
    writeFileSync(segment, wal);
    const crashed = encodeControlFile({ ...controlFile, state: DB_IN_PRODUCTION });
    writeFileSync(join(postgres.dataDir, CONTROL_FILE_PATH), crashed);
    await postgres.start({ autovacuum: 'off' });
    assert.deepEqual(await answers(await postgres.connect()), expected);
  });
}

async function answers(client: Client): Promise<{ room: number; log_cnt: string }> {
  const { rows } = await client.query<{ room: number; log_cnt: string }>(
    "SELECT (SELECT sum(avail)::int FROM pg_freespace('room')) AS room, last_value, log_cnt, is_called FROM numbers",
  );
  return rows[0]!;
}

test('oversized Postgres statistics are left out of the WAL appended after a shutdown', async () => {
  await using postgres = new VanillaPostgres(17);
  await postgres.initdb();
  const instanceDir = dirname(postgres.dataDir);
  copyFileSync(join(postgres.dataDir, CONTROL_FILE_PATH), controlFileOf(instanceDir));
  const { checkPoint, version } = decodeControlFile(readFileSync(controlFileOf(instanceDir)));
  const probe = { lsn: checkPoint, prevLsn: 0, rmid: 0, info: 0, xid: 0, systemId: 0n, version };
  const { endLsn } = encodeRecordAt({ ...probe, mainData: Buffer.alloc(88) });
  const lengthWith = (statistics: Buffer | undefined): number =>
    new ShutdownEncoder(instanceDir, endLsn).finish({ pages: [], statistics, files: [], stampsAt: () => [] }).bytes
      .length;
  assert.equal(lengthWith(Buffer.alloc(STATISTICS_BYTES_MAX + 1)), lengthWith(undefined));
  assert.ok(lengthWith(Buffer.alloc(1000)) > lengthWith(undefined));
});

test('a page image survives encoding as a WAL record, wherever its run of zero bytes is', () => {
  const pages = [
    Buffer.alloc(BLOCK_SIZE),
    Buffer.alloc(BLOCK_SIZE, 1),
    Buffer.concat([Buffer.alloc(4000), Buffer.alloc(192, 7), Buffer.alloc(4000)]),
    Buffer.concat([Buffer.alloc(1, 1), Buffer.alloc(8190), Buffer.alloc(1, 1)]),
    Buffer.concat([Buffer.alloc(8000, 9), Buffer.alloc(192)]),
  ];
  const images = pages.map((page, blk) => ({ spc: 1663, db: 5, rel: 16384, fork: FORK_FSM, blk, page }));
  const common = { lsn: 80, prevLsn: 40, rmid: 0, info: 0xb0, xid: 0, version: 17, systemId: 1n } as const;
  const { bytes, startLsn, endLsn } = encodeRecordAt({ ...common, mainData: Buffer.from('end'), images });
  // Strip the WAL page headers from the record.
  const parts: Buffer[] = [];
  for (let at = 0; at < bytes.length;) {
    const inPage = (startLsn + at) % BLOCK_SIZE;
    if (inPage === 0) at += 24;
    const take = BLOCK_SIZE - ((startLsn + at) % BLOCK_SIZE);
    parts.push(bytes.subarray(at, at + take));
    at += take;
  }
  const whole = Buffer.concat(parts);
  const record = decodeWalRecord(whole.subarray(0, whole.readUInt32LE(0)), startLsn, endLsn);
  assert.deepEqual(
    record.blocks.map(({ fork, blk }) => [fork, blk]),
    pages.map((_, blk) => [FORK_FSM, blk]),
  );
  record.blocks.forEach((block, i) => {
    const page = Buffer.alloc(BLOCK_SIZE, 3);
    restoreImage(page, record, block);
    assert.ok(page.equals(pages[i]!), `page ${i}`);
  });
});
