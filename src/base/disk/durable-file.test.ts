import assert from 'node:assert/strict';
import fs, {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { syncBuiltinESMExports } from 'node:module';
import { tmpdir } from 'node:os';
import { join, relative } from 'node:path';
import { test } from 'node:test';
import { renameDurably, renameDurablySync, writeFileDurably } from './durable-file.ts';

test('a failed durable write leaves no temporary file behind', () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-durable-file-'));
  writeFileDurably(join(directory, 'file'), 'one', 0o600);
  writeFileDurably(join(directory, 'file'), 'two', 0o600);
  assert.equal(readFileSync(join(directory, 'file'), 'utf8'), 'two');
  mkdirSync(join(directory, 'folder'));
  assert.throws(() => writeFileDurably(join(directory, 'folder'), 'a secret', 0o600));
  assert.deepEqual(readdirSync(directory).sort(), ['file', 'folder']);
  rmSync(directory, { recursive: true });
});

const renames: ((from: string, to: string) => Promise<void> | void)[] = [renameDurably, renameDurablySync];
for (const rename of renames) {
  test(`a durable rename fsyncs the files first and the new parent last (${rename.name})`, async (t) => {
    const parent = realpathSync(mkdtempSync(join(tmpdir(), 'strata-durable-file-')));
    t.after(() => rmSync(parent, { recursive: true }));
    mkdirSync(join(parent, 'partial/bin'), { recursive: true });
    writeFileSync(join(parent, 'partial/bin/program'), 'bytes');
    symlinkSync('missing', join(parent, 'partial/link'));
    const flushed: string[] = [];
    const note = (descriptor: number): void => {
      const state = existsSync(join(parent, 'whole')) ? 'after' : 'before';
      flushed.push(`${state} ./${relative(parent, readlinkSync(`/proc/self/fd/${descriptor}`))}`);
    };
    await using handle = await open(parent);
    t.mock.method(Object.getPrototypeOf(handle) as FileHandle, 'sync', async function (this: FileHandle) {
      note(this.fd);
    });
    t.mock.method(fs, 'fsyncSync', note);
    syncBuiltinESMExports();
    try {
      await rename(join(parent, 'partial'), join(parent, 'whole'));
    } finally {
      t.mock.restoreAll();
      syncBuiltinESMExports();
    }
    assert.deepEqual(flushed, ['before ./partial/bin/program', 'before ./partial/bin', 'before ./partial', 'after ./']);
  });
}
