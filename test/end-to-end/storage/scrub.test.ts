/** Scrub finds corrupt and missing files, orphans and wrong pages, repairs what it can, and reports nothing else. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { Key } from '../../../src/pageserver/key.ts';
import { LayerCache, LayerFile } from '../../../src/pageserver/layers/layer-file.ts';
import { layerFileName } from '../../../src/pageserver/layers/layer-format.ts';
import { LayerWriter } from '../../../src/pageserver/layers/layer-writer.ts';
import { decodeTimelineIndex, encodeTimelineIndex } from '../../../src/pageserver/timeline/timeline-index.ts';
import { parseLsn } from '../../../src/postgres/lsn.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { startScrubbedPlatform } from './scrubbed-platform.ts';

const {
  platform,
  pageserver,
  timelineId,
  folder: directory,
  isOffloaded,
  stored,
  scrub,
} = await startScrubbedPlatform();
await platform.cli(['branches', 'create', '--name', 'side']);

/** Replaces a file by renaming a new one over it, because the file may be a hard link to an object in the store. */
function replace(path: string, bytes: Buffer): void {
  writeFileSync(`${path}.partial`, bytes);
  renameSync(`${path}.partial`, path);
}

/** Waits until no compaction is running, and returns the path of the largest delta layer. */
async function settledLayer(): Promise<string> {
  for (let before = ''; ;) {
    const names = readdirSync(directory).filter((name) => /__[0-9A-F]{16}-/.test(name));
    const size = (name: string): number => readFileSync(join(directory, name)).length;
    if (names.join() === before) return join(directory, names.sort((a, b) => size(b) - size(a))[0]!);
    before = names.join();
    await new Promise((done) => setTimeout(done, 2_000));
  }
}

test('scrub passes on a healthy platform, and verifies sampled pages against the WAL', async () => {
  const { code, report, error } = await scrub('--seed', '7', '--sample', '600');
  assert.equal(code, 0, `${JSON.stringify(report)} ${error}`);
  assert.deepEqual([report.seed, report.findings, report.differences, report.file_differences], [7, [], [], []]);
  assert(report.local_layers >= 2 && report.object_layers >= 1, JSON.stringify(report));
  const main = report.branches.find(({ branch }) => branch === 'main')!;
  assert(main.compared > 200 && main.from_wal_alone > 100, JSON.stringify(main));
  assert.equal(main.refused, 0);
  assert(main.files > 100, JSON.stringify(main));
  assert.match(report.branches.find(({ branch }) => branch === 'side')!.skipped ?? '', /no history of its own/);
  const again = await scrub('--seed', '7', '--sample', '600', '--branch', 'main');
  assert.equal(again.report.branches[0]?.compared, main.compared, 'a seed gives the same pages');
  const { stdout } = await platform.cli(['scrub', '--sample', '20']);
  assert.match(stdout, /pages of main +\d+ page versions compared with .* of its WAL/);
  assert.match(stdout, /^no corruption found$/m);
});

test('scrub reports a corrupt or missing local layer, and --repair restores it', async () => {
  const path = await settledLayer();
  const bytes = readFileSync(path);
  const damaged = Buffer.from(bytes);
  damaged[Math.floor(bytes.length / 2)]! ^= 255;
  replace(path, damaged);
  const found = await scrub('--sample', '0');
  assert.equal(found.code, 1);
  assert.deepEqual([...new Set(found.report.findings.map(({ name }) => name))], [path]);
  assert.match(found.report.findings[0]!.reason, /checksum/);
  assert.match(found.error, /scrub --repair/);
  const repaired = await scrub('--sample', '0', '--repair');
  assert.equal(repaired.code, 0, JSON.stringify(repaired.report));
  assert(repaired.report.repaired.length > 0);
  assert.deepEqual((await scrub('--sample', '50')).report.findings, []);
  assert(!existsSync(path) || readFileSync(path).equals(bytes));
});

test('scrub reports corrupt and missing objects, and deletes orphans on request', async () => {
  const root = join(platform.dataDir, 'object-store');
  const name = readdirSync(join(root, 'layers'))
    .flatMap((tenant) => readdirSync(join(root, 'layers', tenant)).map((id) => join('layers', tenant, id)))
    .filter((each) => each.endsWith(timelineId))
    .flatMap((each) => readdirSync(join(root, each)).map((layer) => join(each, layer)))
    .sort((a, b) => readFileSync(join(root, b)).length - readFileSync(join(root, a)).length)[0]!;
  const bytes = readFileSync(join(root, name));
  const damaged = Buffer.from(bytes);
  damaged[50]! ^= 1;
  replace(join(root, name), damaged);
  const flipped = await scrub('--sample', '0');
  rmSync(join(root, name));
  const missing = await scrub('--sample', '0');
  const repaired = await scrub('--sample', '0', '--repair');
  assert.equal(repaired.code, 0, JSON.stringify(repaired.report));
  assert.deepEqual(repaired.report.repaired, repaired.report.findings);
  assert.deepEqual((await scrub('--sample', '0')).report.findings, []);
  assert.equal(flipped.code, 1);
  assert(flipped.report.findings.every((finding) => finding.name === name && finding.where === 'object store'));
  assert.equal(missing.code, 1);
  assert.deepEqual(
    missing.report.findings.map(({ reason }) => reason),
    ['the object is missing'],
  );

  const orphan = name.replace(/-[0-9a-f]{8}$/, '-00000000');
  writeFileSync(join(root, orphan), 'nobody names it');
  const found = await scrub('--sample', '0');
  assert.equal(found.code, 0, JSON.stringify(found.report));
  assert(found.report.orphans.some((each) => each.name === orphan));
  const gone = await scrub('--sample', '0', '--delete-orphans');
  assert.equal(gone.report.orphans_deleted, gone.report.orphans.length);
  assert(!existsSync(join(root, orphan)));
});

test('scrub reports corrupt and missing WAL objects, and repairs them from the safekeepers', async () => {
  const root = join(platform.dataDir, 'object-store');
  const list = (): string[] =>
    readdirSync(join(root, 'wal'), { recursive: true, encoding: 'utf8' })
      .filter((name) => name.includes(timelineId) && /[0-9A-F]{16}-[0-9A-F]{16}$/.test(name))
      .map((name) => join('wal', name))
      .sort();
  // New WAL would supersede the object that this test corrupts.
  const endpoints = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  for (const { id } of endpoints) await platform.cli(['endpoints', 'suspend', id]);
  const endLsn = parseLsn((await platform.cliJson<{ lsn: string }>(['branches', 'at'])).lsn);
  const isLast = (name: string): boolean => Number.parseInt(name.slice(-16), 16) >= endLsn;
  await waitUntil(() => existsSync(join(root, 'wal')) && list().some(isLast), 'WAL is offloaded', 120_000);
  await waitUntil(isOffloaded, 'each safekeeper has had its turn', 120_000);
  const superseded = list().filter((name, i, all) => all[i + 1]?.startsWith(name.slice(0, -16)));
  for (const name of superseded) rmSync(join(root, name), { force: true });
  const clean = await scrub('--sample', '0');
  assert.equal(clean.code, 0, JSON.stringify(clean.report));
  assert(clean.report.wal_objects > 0);
  const [name] = list() as [string];
  const bytes = readFileSync(join(root, name));
  const damaged = Buffer.from(bytes);
  damaged[Math.floor(bytes.length / 2)]! ^= 4;
  replace(join(root, name), damaged);
  const flipped = await scrub('--sample', '0');
  assert.deepEqual([flipped.code, flipped.report.findings.map((each) => each.name)], [1, [name]]);
  assert.match(flipped.report.findings[0]!.reason, /CRC/);
  rmSync(join(root, name));
  const missing = await scrub('--sample', '0');
  assert.equal(missing.code, 1);
  assert.match(missing.report.findings[0]!.reason, /no object contains the WAL from/);
  replace(join(root, name), damaged);
  const repaired = await scrub('--sample', '0', '--repair');
  assert.equal(repaired.code, 0, JSON.stringify(repaired.report));
  assert.deepEqual((await scrub('--sample', '0')).report.findings, []);
});

test('scrub finds a wrong page in a layer with valid checksums by replaying WAL', slow(), async () => {
  // This test edits the timeline's layer index, so the pageserver must not rewrite that file. Suspend all endpoints to
  // stop new WAL, because scrub would make the pageserver flush such WAL and rewrite the index.
  const endpoints = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
  for (const { id } of endpoints) await platform.cli(['endpoints', 'suspend', id]);
  await platform.cli(['branches', 'at']);
  await pageserver.flush(timelineId);
  await settledLayer();
  const indexPath = join(directory, 'index');
  const index = decodeTimelineIndex(readFileSync(indexPath), indexPath);
  const scratch = mkdtempSync(join(tmpdir(), 'strata-scrub-e2e-'));
  const cache = new LayerCache({ blockBytesMax: 1 << 24, openFilesMax: 8 });
  let altered = 0;
  for (const layer of index.layers) {
    if (layer.kind === 'image') continue;
    const path = join(directory, layerFileName(layer));
    const file = new LayerFile(path, layer, cache);
    const entries: { key: Key; lsn: number; value: Buffer }[] = [];
    file.forEachValue((key, lsn, value) => entries.push({ key, lsn, value }));
    if (!entries.some(({ value }) => value.includes('MARKER'))) continue;
    const writer = await LayerWriter.create(scratch, { ...layer, timelineId });
    for (const { key, lsn, value } of entries) {
      const bytes = Buffer.from(value);
      for (let at = bytes.indexOf('MARKER'); at >= 0; at = bytes.indexOf('MARKER', at)) {
        bytes.write('WRONG!', at);
        altered++;
      }
      writer.add(key, lsn, bytes);
      if (writer.isBusy) await writer.drain();
    }
    const written = await writer.finish();
    const whole = { layer: readFileSync(path), index: readFileSync(indexPath) };
    replace(path, readFileSync(join(scratch, layerFileName(written))));
    const layers = index.layers.map((each) => (each === layer ? { ...layer, sizeBytes: written.sizeBytes } : each));
    replace(indexPath, encodeTimelineIndex({ ...index, layers }));
    const { code, report } = await scrub('--sample', '5000', '--seed', '1', '--branch', 'main');
    replace(path, whole.layer);
    replace(indexPath, whole.index);
    assert.equal(code, 1);
    assert.deepEqual(
      report.findings.filter(({ where }) => where === 'local'),
      [],
      'its checksums are right',
    );
    assert(report.differences.length >= 1, JSON.stringify(report));
    assert(report.differences.every(({ reason }) => /bytes differ/.test(reason)));
  }
  rmSync(scratch, { recursive: true });
  assert(altered > 0, 'the record is in a layer');
  const { code } = await scrub('--sample', '500', '--branch', 'main');
  assert.equal(code, 0);
});

test('scrub reports no false positive during writes and flushes', slow(), async () => {
  await platform.fillPgbench(1);
  const scrubs = 3;
  const load = platform.pgbench({ clients: 2, seconds: 5 * scrubs });
  const flushes = (async () => {
    for (let i = 0; i < 4 * scrubs; i++) {
      await pageserver.flush(timelineId);
      await new Promise((done) => setTimeout(done, 500));
    }
  })();
  for (let i = 0; i < scrubs; i++) {
    const { code, report } = await scrub('--sample', '300');
    assert.equal(code, 0, JSON.stringify(report));
  }
  await Promise.all([load, flushes]);
  await stored();
});

test("scrub reports no false positive if a copied database reuses a dropped one's OID", slow(), async () => {
  const url = new URL(platform.connectionString);
  url.pathname = '/first';
  await platform.psql('CREATE DATABASE first OID 70000');
  await platform.psql("CREATE TABLE t AS SELECT i, repeat('x', 500) FROM generate_series(1, 5000) AS i", url.href);
  await platform.psql('CREATE DATABASE kept TEMPLATE first');
  await platform.psql('DROP DATABASE first');
  await platform.psql('CREATE DATABASE first OID 70000 TEMPLATE kept STRATEGY FILE_COPY');
  await stored();
  const { code, report } = await scrub('--sample', '3000', '--branch', 'main');
  assert.equal(code, 0, JSON.stringify(report.differences.slice(0, 3)));
  assert(report.branches[0]!.refused > 100, 'of what is copied no WAL has the pages');
});
