import assert from 'node:assert/strict';
import { existsSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';

import { Cluster } from '../../../test/ingest/cluster.ts';
import { crc32c } from '../../base/crc32c.ts';
import {
  CONTROL_FILE_PATH,
  DB_IN_PRODUCTION,
  DB_SHUTDOWNED_IN_RECOVERY,
  decodeControlFile,
  encodeControlFile,
} from '../../postgres/control-file.ts';
import type { ControlFile } from '../../postgres/control-file.ts';
import { parseLsn, readLsn } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { encodeOriginsFile, ORIGINS_FILE_PATH } from '../../postgres/replication-origin.ts';
import { importDataDirectory } from './import.ts';
import { ImportError, inspectDataDirectory } from './import-check.ts';
import { KEY_KIND, compareKeys } from '../key.ts';
import type { Key } from '../key.ts';

const cluster = new Cluster();

before(() => cluster.initdb());
after(() => cluster[Symbol.asyncDispose]());

test('import emits each key once, in key order, at the end of the shutdown checkpoint', async () => {
  const keys: Key[] = [];
  const sizes = new Map<string, number>();
  let drains = 0;
  const imported = await importDataDirectory(cluster.dataDir, {
    put(key, image) {
      keys.push(key);
      const fork = `${key.spc}/${key.db}/${key.rel}/${key.fork}`;
      if (key.kind === KEY_KIND.relationSize) sizes.set(fork, Buffer.from(image).readUInt32LE(0));
      if (key.kind === KEY_KIND.relationBlock) {
        assert.equal(image.length, 8192);
        assert.ok(key.blk < sizes.get(fork)!, `block ${key.blk} of ${fork}`);
      }
    },
    drain() {
      drains++;
      return Promise.resolve();
    },
  });
  for (let i = 1; i < keys.length; i++) assert.ok(compareKeys(keys[i - 1]!, keys[i]!) < 0);
  const control = decodeControlFile(readFileSync(join(cluster.dataDir, CONTROL_FILE_PATH)));
  assert.equal(imported.recordStartLsn, control.checkPoint);
  assert.equal(imported.lsn, control.checkPoint + 120);
  assert.equal(imported.systemId, control.systemId);
  assert.deepEqual(inspectDataDirectory(cluster.dataDir), imported);
  assert.ok(keys.length > 2000 && drains > 30);
  const absent: number[] = [KEY_KIND.twoPhase, KEY_KIND.origin, KEY_KIND.decodingFile];
  for (const kind of Object.values(KEY_KIND)) {
    assert.equal(
      keys.some((key) => key.kind === kind),
      !absent.includes(kind),
      `kind ${kind}`,
    );
  }
});

test('import preserves the progress of replication origins', async () => {
  const path = join(cluster.dataDir, ORIGINS_FILE_PATH);
  const before = readFileSync(path);
  const progress = new Map([
    [7, parseLsn('A/B0')],
    [3, parseLsn('0/3000')],
  ]);
  writeFileSync(path, encodeOriginsFile(progress));
  const imported = new Map<number, Lsn>();
  await importDataDirectory(cluster.dataDir, {
    put: ({ kind, rel }, image) => {
      if (kind === KEY_KIND.origin) imported.set(rel, readLsn(Buffer.from(image), 0));
    },
    drain: () => Promise.resolve(),
  }).finally(() => writeFileSync(path, before));
  assert.deepEqual(imported, progress);
});

test('an unimportable directory is rejected with the reason and a remedy', async () => {
  const path = join(cluster.dataDir, CONTROL_FILE_PATH);
  const original = readFileSync(path);
  const sink = { put: () => {}, drain: () => Promise.resolve() };
  const refusedNow = (reason: RegExp): Promise<void> =>
    assert.rejects(importDataDirectory(cluster.dataDir, sink), (error) => {
      return error instanceof ImportError && reason.test(error.message);
    });
  const refused = async (change: Partial<ControlFile>, reason: RegExp): Promise<void> => {
    writeFileSync(path, encodeControlFile({ ...decodeControlFile(original), ...change }));
    await refusedNow(reason).finally(() => writeFileSync(path, original));
  };
  const refusedWith = async (name: string, content: string | Buffer, reason: RegExp): Promise<void> => {
    const file = join(cluster.dataDir, name);
    const before = existsSync(file) ? readFileSync(file) : undefined;
    writeFileSync(file, content);
    await refusedNow(reason);
    if (before === undefined) rmSync(file);
    else writeFileSync(file, before);
  };
  await refused({ state: DB_IN_PRODUCTION }, /was not stopped cleanly .*state 6.*: start it once .*pg_ctl stop/);
  await refused({ state: DB_SHUTDOWNED_IN_RECOVERY }, /is a standby: promote it/);
  await refused({ dataChecksumVersion: 1 }, /base\/1\/\d+ is corrupt: checksum mismatch in block 0/);
  await refusedWith('PG_VERSION', '14\n', /is a Postgres 14 data directory; only versions 15, 16, 17, 18, 19 .*--from/);
  await refusedWith('postmaster.pid', `${process.pid}\n`, /Postgres is running on .* stop it first/);
  await refusedWith('postmaster.pid', '4194304\n', /postmaster.pid of process 4194304, which no longer exists/);
  await refusedWith('backup_label', 'START WAL LOCATION', /contains the file backup_label/);
  await refusedWith(ORIGINS_FILE_PATH, Buffer.alloc(24), /replorigin_checkpoint is corrupt/);
  await refusedWith('base/1/112', Buffer.alloc(1000), /base\/1\/112 is not a multiple of the page size/);
  const databases = readFileSync(join(cluster.dataDir, 'global/1262'));
  // Change LC_COLLATE in the first row, which is template1's.
  databases.write('Q', databases.lastIndexOf('\x05C\x05C') + 1);
  await refusedWith('global/1262', databases, /needs the locale Q \(databases template1\), which .*: install it/);
  const damaged = Buffer.from(original);
  damaged[100]! ^= 1;
  await refusedWith(CONTROL_FILE_PATH, damaged, /control file has CRC/);
  const otherSegments = Buffer.from(original);
  otherSegments.writeUInt32LE(64 << 20, cluster.version >= 19 ? 240 : 228);
  const crcAt = cluster.version >= 19 ? 308 : cluster.version >= 18 ? 292 : 288;
  otherSegments.writeUInt32LE(crc32c(otherSegments, 0, crcAt), crcAt);
  await refusedWith(CONTROL_FILE_PATH, otherSegments, /WAL segment size is 67108864 in this build/);
  const tablespace = join(cluster.dataDir, 'pg_tblspc', '16999');
  symlinkSync('/somewhere/fast', tablespace);
  await refused({}, /user-defined tablespaces \(16999 in \/somewhere\/fast\).* SET TABLESPACE/);
  rmSync(tablespace);
  assert.throws(() => inspectDataDirectory('/nowhere'), /directory \/nowhere does not exist/);
  assert.throws(() => inspectDataDirectory(join(cluster.dataDir, 'base')), /is not a Postgres data directory/);
  inspectDataDirectory(cluster.dataDir);
});
