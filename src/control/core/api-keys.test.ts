import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, readFileSync, rmSync, statSync, unlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { openMetadata } from '../../../test/open-metadata.ts';
import { ApiKeys } from './api-keys.ts';

class Keys {
  readonly #directory = mkdtempSync(join(tmpdir(), 'strata-api-keys-'));
  readonly path = join(this.#directory, 'api-key');
  readonly metadata = openMetadata(join(this.#directory, 'state'));
  readonly keys = new ApiKeys(this.metadata, this.path, () => 5);

  get inFile(): string {
    return readFileSync(this.path, 'utf8').trim();
  }

  opens(key: string): boolean {
    try {
      this.keys.authenticate(`Bearer ${key}`, '127.0.0.1');
      return true;
    } catch (error) {
      assert.equal((error as { code?: string }).code, 'unauthorized');
      return false;
    }
  }

  [Symbol.dispose](): void {
    this.metadata.close();
    rmSync(this.#directory, { recursive: true });
  }
}

test('the API key file has mode 0600 and a valid key that survives a restart', () => {
  using world = new Keys();
  world.keys.ensureFileKey();
  const first = world.inFile;
  chmodSync(world.path, 0o644);
  world.keys.ensureFileKey();
  assert.equal(statSync(world.path).mode & 0o777, 0o600);
  assert.equal(world.inFile, first);
  world.keys.authenticate(`bearer ${first}`, '127.0.0.1');
  for (const wrong of [undefined, '', 'Bearer', 'Bearer x', `Basic ${first}`]) {
    assert.throws(() => world.keys.authenticate(wrong, '127.0.0.1'), { code: 'unauthorized' }, String(wrong));
  }
});

test('a missing API key file gets a new key, and the lost key stays valid until revoked', () => {
  using world = new Keys();
  world.keys.ensureFileKey();
  const lost = world.inFile;
  const { key: other } = world.keys.create('deploy');
  unlinkSync(world.path);
  world.keys.ensureFileKey();
  const found = world.inFile;
  assert.notEqual(found, lost);
  assert.deepEqual(
    [lost, other, found].map((key) => world.opens(key)),
    [true, true, true],
  );
  const oldest = world.keys.list().at(-1)!;
  world.keys.revoke(oldest.id);
  world.keys.ensureFileKey();
  assert.deepEqual(
    [lost, other, found].map((key) => world.opens(key)),
    [false, true, true],
  );
  assert.throws(() => world.keys.revoke(oldest.id), { code: 'not-found' });
});

test('a revoked key is replaced in the API key file and stays revoked after a restart', () => {
  using world = new Keys();
  world.keys.ensureFileKey();
  const leaked = world.inFile;
  world.keys.revoke(world.keys.list()[0]!.id);
  world.keys.ensureFileKey();
  assert.equal(world.opens(leaked), false);
  assert.equal(world.opens(world.inFile), true);
  assert.equal(statSync(world.path).mode & 0o777, 0o600);
  assert.equal(world.keys.list().length, 1);
});
