/** The contract tests for object stores. The test file of each implementation runs this suite. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { crc32 } from 'node:zlib';
import * as fc from 'fast-check';
import { ObjectSeries } from './object-series.ts';
import { isObjectError, listAll, ObjectStoreError, storeTimeMs } from './object-store.ts';
import type { ObjectStore } from './object-store.ts';

export interface ContractSubject {
  /** Opens an empty store. */
  open(): Promise<{
    readonly store: ObjectStore;
    close(): Promise<void>;
    /** Adds an empty entry as another program would. A key that is empty or ends with a slash is a folder. */
    plant?(key: string): Promise<void>;
  }>;
  /** An object size that is large enough for the store under test to transfer it in several pieces. */
  readonly largeSizeBytes: number;
  readonly propertyRuns: number;
}

export function testObjectStore(title: string, subject: ContractSubject): void {
  describe(`an object store meets the ObjectStore contract: ${title}`, () => {
    let store: ObjectStore;
    let opened: Awaited<ReturnType<ContractSubject['open']>>;
    let directory: string;
    before(async () => {
      opened = await subject.open();
      store = opened.store;
      directory = mkdtempSync(join(tmpdir(), 'strata-object-store-'));
    });
    after(async () => {
      await opened.close();
      rmSync(directory, { recursive: true });
    });

    test('an object can be written, read, replaced and deleted', async () => {
      const name = 'whole/object';
      await store.put(name, Buffer.from('first'));
      assert.equal(String(await store.get(name)), 'first');
      await store.put(name, Buffer.from('the second one'));
      assert.equal(String(await store.get(name)), 'the second one');
      const info = await store.head(name);
      assert.equal(info.sizeBytes, 14);
      assert.ok(Math.abs(info.modifiedMs - Date.now()) < 120_000, `modified at ${info.modifiedMs}`);
      if (info.crc32 !== undefined) assert.equal(info.crc32, crc32(Buffer.from('the second one')));
      await store.delete(name);
      await rejectsWith(store.get(name), 'not-found');
      await store.delete(name); // Repeat the deletion, as a caller would after a lost response.
    });

    test('an empty object can be written and read', async () => {
      await store.put('empty/object', Buffer.alloc(0));
      assert.equal((await store.get('empty/object')).length, 0);
      assert.equal((await store.head('empty/object')).sizeBytes, 0);
      const path = join(directory, 'empty');
      assert.deepEqual(await store.getToFile('empty/object', path), { sizeBytes: 0, crc32: crc32(Buffer.alloc(0)) });
      assert.equal(readFileSync(path).length, 0);
    });

    test('every read of a missing object fails with not-found', async () => {
      const path = join(directory, 'absent');
      await rejectsWith(store.get('absent/object'), 'not-found');
      await rejectsWith(store.head('absent/object'), 'not-found');
      await rejectsWith(store.getRange('absent/object', 0, 1), 'not-found');
      await rejectsWith(store.getToFile('absent/object', path), 'not-found');
      assert.equal(existsSync(path), false);
      assert.deepEqual(await store.list('absent/'), { objects: [], next: undefined });
      await store.put('folder/object', Buffer.from('x'));
      await rejectsWith(store.get('folder'), 'not-found');
      await rejectsWith(store.head('folder'), 'not-found');
      await store.delete('folder');
      assert.equal(String(await store.get('folder/object')), 'x');
    });

    test('a range read is exact, and a range past the end is reported as corruption', async () => {
      const bytes = Buffer.from(Array.from({ length: 1000 }, (_, index) => index & 255));
      await store.put('range/object', bytes);
      const ranges: [number, number][] = [
        [0, 1],
        [0, 1000],
        [1, 2],
        [999, 1000],
        [100, 900],
        [5, 5],
        [1000, 1000],
      ];
      for (const [start, end] of ranges) {
        const range = await store.getRange('range/object', start, end);
        assert.deepEqual(range, bytes.subarray(start, end), `[${start}, ${end})`);
      }
      await rejectsWith(store.getRange('range/object', 990, 1001), 'damaged');
      await rejectsWith(store.getRange('range/object', 1000, 1001), 'damaged');
      await rejectsWith(store.getRange('range/object', 5, 4), 'rejected');
      await rejectsWith(store.getRange('range/object', -1, 4), 'rejected');
    });

    test('small and large files round-trip, and a download replaces the target file', async () => {
      for (const sizeBytes of [0, 1, 4096, subject.largeSizeBytes, subject.largeSizeBytes + 1]) {
        const bytes = patternOf(sizeBytes);
        const [from, to] = [join(directory, 'from'), join(directory, 'to')];
        writeFileSync(from, bytes);
        writeFileSync(to, 'something else that is replaced');
        await store.putFile('file/object', from);
        const { sizeBytes: received, crc32: checksum } = await store.getToFile('file/object', to);
        assert.equal(received, sizeBytes);
        assert.equal(checksum, crc32(bytes));
        assert.ok(readFileSync(to).equals(bytes), `${sizeBytes} bytes`);
        assert.equal((await store.head('file/object')).sizeBytes, sizeBytes);
        if (sizeBytes > 4096) {
          const range = await store.getRange('file/object', sizeBytes - 4096, sizeBytes);
          assert.ok(range.equals(bytes.subarray(-4096)));
        }
      }
      await rejectsWith(store.putFile('file/other', join(directory, 'no-such-file')), 'rejected');
      await rejectsWith(store.head('file/other'), 'not-found');
      await rejectsWith(store.getToFile('file/object', join(directory, 'no-such-folder', 'file')), 'rejected');
    });

    test('with `share`, deleting or replacing a file or its object leaves the other intact', async () => {
      const bytes = patternOf(100_000);
      const [from, to] = [join(directory, 'from'), join(directory, 'to')];
      rmSync(from, { force: true });
      writeFileSync(from, bytes);
      await store.putFile('shared/object', from, { share: true });
      // Repeat the object store call, as a caller would after a lost response.
      await store.putFile('shared/object', from, { share: true });
      rmSync(from);
      writeFileSync(to, 'something else that is replaced');
      const { sizeBytes, crc32: checksum } = await store.getToFile('shared/object', to, { share: true });
      assert.deepEqual([sizeBytes, checksum], [bytes.length, crc32(bytes)]);
      assert.ok(readFileSync(to).equals(bytes));
      await store.put('shared/object', Buffer.from('replaced'));
      assert.ok(readFileSync(to).equals(bytes));
      await store.putFile('shared/object', to, { share: true });
      await store.delete('shared/object');
      assert.ok(readFileSync(to).equals(bytes));
      await rejectsWith(store.getToFile('shared/object', to, { share: true }), 'not-found');
      await rejectsWith(store.putFile('shared/other', join(directory, 'no-such-file'), { share: true }), 'rejected');
    });

    test('exactly one of several concurrent conditional puts succeeds', async (context) => {
      if (!store.supportsIfAbsent) {
        await rejectsWith(store.put('first/object', Buffer.from('0'), { ifAbsent: true }), 'unsupported');
        await rejectsWith(store.head('first/object'), 'not-found');
        return context.skip('this server has no conditional puts');
      }
      const attempts = Array.from({ length: 8 }, (_, index) =>
        store.put('first/object', Buffer.from(`by ${index}`), { ifAbsent: true }),
      );
      const results = await Promise.allSettled(attempts);
      const winners = results.flatMap((result, index) => (result.status === 'fulfilled' ? [index] : []));
      assert.equal(winners.length, 1);
      for (const result of results) {
        if (result.status === 'rejected') assert.ok(isObjectError(result.reason, 'exists'), String(result.reason));
      }
      assert.equal(String(await store.get('first/object')), `by ${winners[0]}`);
      const large = join(directory, 'large');
      writeFileSync(large, patternOf(subject.largeSizeBytes));
      await rejectsWith(store.putFile('first/object', large, { ifAbsent: true }), 'exists');
      await store.delete('first/object');
      await store.putFile('first/object', large, { ifAbsent: true });
      assert.equal((await store.head('first/object')).sizeBytes, subject.largeSizeBytes);
    });

    test('names that escape the store or are not portable between stores are rejected', async () => {
      const bad = [
        '',
        '/',
        'a/',
        '/a',
        'a//b',
        '.',
        '..',
        '../a',
        'a/../b',
        'a/./b',
        '.partial/a',
        'a\\b',
        'a\0b',
        'ä',
        'a b',
        '-a',
        'x'.repeat(901),
        `a/${'x'.repeat(256)}`,
      ];
      for (const name of bad) {
        await rejectsWith(store.put(name, Buffer.from('x')), 'rejected');
        await rejectsWith(store.get(name), 'rejected');
        await rejectsWith(store.head(name), 'rejected');
        await rejectsWith(store.getRange(name, 0, 1), 'rejected');
        await rejectsWith(store.delete(name), 'rejected');
        await rejectsWith(store.deleteMany(['good', name]), 'rejected');
      }
      for (const prefix of ['/', '../', 'a/../', '.']) await rejectsWith(store.list(prefix), 'rejected');
      await rejectsWith(store.list('', { limit: 0 }), 'rejected');
      await rejectsWith(store.list('', { limit: 1001 }), 'rejected');
      const long = `${'s'.repeat(200)}/${'t'.repeat(200)}/${'u'.repeat(200)}`;
      await store.put(long, Buffer.from('x'));
      assert.equal((await store.list(long)).objects.length, 1);
      await store.delete(long);
    });

    test('readers see the old object or the new one, never a mixture', async () => {
      const contents = Array.from({ length: 6 }, (_, index) => Buffer.alloc(200_000, index));
      await store.put('atomic/object', contents[0]!);
      let isDone = false;
      const read = async (): Promise<number> => {
        let count = 0;
        for (; !isDone || count === 0; count++) {
          const bytes = await store.get('atomic/object');
          assert.ok(contents.some((content) => content.equals(bytes)));
        }
        return count;
      };
      const readers = [read(), read()];
      for (const content of contents) await store.put('atomic/object', content);
      isDone = true;
      await Promise.all(readers);
    });

    test('an aborted call rejects with the signal’s reason', async () => {
      const reason = new Error('enough');
      const signal = AbortSignal.abort(reason);
      const path = join(directory, 'aborted');
      writeFileSync(path, 'x');
      const calls = [
        store.put('aborted/object', Buffer.from('x'), { signal }),
        store.putFile('aborted/object', path, { signal }),
        store.get('aborted/object', { signal }),
        store.getRange('aborted/object', 0, 1, { signal }),
        store.getToFile('aborted/object', `${path}-to`, { signal }),
        store.head('aborted/object', { signal }),
        store.list('aborted/', { signal }),
        store.delete('aborted/object', { signal }),
        store.deleteMany(['aborted/object'], { signal }),
      ];
      for (const result of await Promise.allSettled(calls)) {
        assert.equal(result.status === 'rejected' && result.reason, reason);
      }
      await rejectsWith(store.head('aborted/object'), 'not-found');
    });

    test('deleteMany deletes many objects and ignores missing ones', async () => {
      const names = Array.from({ length: 60 }, (_, index) => `many/${String(index).padStart(4, '0')}`);
      await Promise.all(names.map((name) => store.put(name, Buffer.from(name))));
      const absent = Array.from({ length: 1000 }, (_, index) => `many/absent-${index}`);
      await store.deleteMany([...names.slice(0, 50), ...absent, ...names.slice(0, 10)]);
      assert.deepEqual(await namesOf(store, 'many/'), names.slice(50));
      await store.deleteMany([]);
      await store.deleteMany(names);
      assert.deepEqual(await namesOf(store, 'many/'), []);
    });

    test('the entries of copy tools are not listed, and make no page short', async (context) => {
      if (opened.plant === undefined) return context.skip('this store wraps another');
      const names = ['marked/a/b/1', 'marked/a/b/2', 'marked/c/3'];
      for (const name of names) await store.put(name, Buffer.from('x'));
      const folders = ['', 'marked/', 'marked/a/', 'marked/a/b/', 'marked/b/', 'marked/c/', 'marked/d/'];
      for (const key of [...folders, 'marked/.bzEmpty', 'marked/a_$folder$', 'marked/b/.keep']) await opened.plant(key);
      for (const limit of [1, 2, 3, 4]) {
        const { objects } = await store.list('marked/', { limit });
        assert.deepEqual(objects.map(({ name }) => name), names.slice(0, limit)); // prettier-ignore
        assert.deepEqual(await Array.fromAsync(listAll(store, 'marked/', { limit }), ({ name }) => name), names);
      }
      assert.equal((await store.list('', { limit: 1 })).objects.length, 1);
      assert.deepEqual(await store.list('marked/b/', { limit: 1 }), { objects: [], next: undefined });
      await rejectsWith(store.head('marked/b'), 'not-found');
    });

    test('a series overwrites no object, leaves few, and continues the object of an earlier release', async () => {
      const read = async () => (await new ObjectSeries(store, 'series/value').read()).map(String);
      assert.deepEqual(await read(), []);
      for (const name of ['series/value', 'series/value-1']) await store.put(name, Buffer.from('earlier'));
      assert.deepEqual(await read(), ['earlier']);
      const newest = new Set<string>();
      for (const count of [7, 2]) {
        const series = new ObjectSeries(store, 'series/value');
        for (let index = 0; index < count; index++) {
          await series.write(Buffer.from(`${count} ${index}`));
          newest.add((await store.list('series/value.', { limit: 1 })).objects[0]!.name);
        }
        assert.deepEqual(await read(), [`${count} ${count - 1}`]);
      }
      assert.equal(newest.size, 9);
      assert.deepEqual(await namesOf(store, 'series/'), ['series/value-1', ...[...newest].slice(-6).reverse()]);
    });

    test('the store tells its time, and looks for unfinished puts with any credentials', async () => {
      await store.put('dated/object', Buffer.from('x'));
      assert.ok((await storeTimeMs(store)) >= (await store.head('dated/object')).modifiedMs);
      assert.deepEqual(await namesOf(store, 'trial'), []);
      assert.equal(await store.removeUnfinished(3_600_000), 0);
    });

    test('after random operations, reads and listings match an in-memory model', async () => {
      // Generate directory names that end in `d` and file names that end in `f`. An object's name is then never also
      // the directory of another object.
      const alphabet = ['a', 'b', 'a-', 'a.b', 'A', '0', '_', 'a-b', 'ab'];
      const folder = fc.constantFrom(...alphabet).map((segment) => `${segment}d`);
      const leaf = fc.constantFrom(...alphabet).map((segment) => `${segment}f`);
      const name = fc
        .tuple(fc.array(folder, { maxLength: 3 }), leaf)
        .map(([directories, last]) => [...directories, last].join('/'));
      const command = fc.oneof(
        { weight: 4, arbitrary: fc.record({ kind: fc.constant('put' as const), name, size: fc.nat(40) }) },
        { weight: 1, arbitrary: fc.record({ kind: fc.constant('put-file' as const), name, size: fc.nat(5000) }) },
        {
          weight: 2,
          arbitrary: fc.record({ kind: fc.constant('delete' as const), names: fc.array(name, { maxLength: 4 }) }),
        },
        {
          weight: 2,
          arbitrary: fc.record({ kind: fc.constant('get' as const), name, start: fc.nat(30), end: fc.nat(60) }),
        },
        {
          weight: 3,
          arbitrary: fc.record({
            kind: fc.constant('list' as const),
            name,
            cut: fc.nat(12),
            limit: fc.integer({ min: 1, max: 5 }),
          }),
        },
      );
      let run = 0;
      const property = fc.property(fc.array(command, { minLength: 5, maxLength: 30 }), async (commands) => {
        const root = `random/${String(run++).padStart(5, '0')}/`;
        const model = new Map<string, Buffer>();
        for (const [step, each] of commands.entries()) {
          if (each.kind === 'put' || each.kind === 'put-file') {
            const bytes = Buffer.alloc(each.size, step + 1);
            const path = join(directory, 'random');
            if (each.kind === 'put') await store.put(root + each.name, bytes);
            else {
              writeFileSync(path, bytes);
              await store.putFile(root + each.name, path);
            }
            model.set(root + each.name, bytes);
          } else if (each.kind === 'delete') {
            const [first] = each.names;
            if (each.names.length === 1 && first !== undefined) await store.delete(root + first);
            else await store.deleteMany(each.names.map((one) => root + one));
            for (const one of each.names) model.delete(root + one);
          } else if (each.kind === 'get') {
            const expected = model.get(root + each.name);
            const [start, end] = [Math.min(each.start, each.end), Math.max(each.start, each.end)];
            if (expected === undefined) await rejectsWith(store.get(root + each.name), 'not-found');
            else {
              assert.deepEqual(await store.get(root + each.name), expected);
              const range = store.getRange(root + each.name, start, end);
              if (start < end && end > expected.length) await rejectsWith(range, 'damaged');
              else assert.deepEqual(await range, expected.subarray(start, end));
            }
          } else {
            const prefix = root + each.name.slice(0, each.cut);
            const expected = [...model.keys()].filter((one) => one.startsWith(prefix)).sort();
            const listed: string[] = [];
            for await (const object of listAll(store, prefix, { limit: each.limit })) {
              assert.equal(object.sizeBytes, model.get(object.name)?.length, object.name);
              listed.push(object.name);
            }
            assert.deepEqual(listed, expected);
            // A listing may start after any name, even one that does not exist.
            const page = await store.list(prefix, { after: root + each.name, limit: each.limit });
            const rest = expected.filter((one) => one > root + each.name);
            assert.deepEqual(page.objects.map((object) => object.name), rest.slice(0, each.limit)); // prettier-ignore
            if (rest.length !== each.limit) assert.equal(page.next !== undefined, rest.length > each.limit);
          }
        }
      });
      await fc.assert(property, { numRuns: subject.propertyRuns });
    });
  });
}

export async function rejectsWith(call: Promise<unknown>, kind: ObjectStoreError['kind']): Promise<void> {
  await assert.rejects(call, (error) => {
    assert.ok(error instanceof ObjectStoreError, `${String(error)} is no ObjectStoreError`);
    assert.equal(error.kind, kind, error.message);
    return true;
  });
}

export async function namesOf(store: ObjectStore, prefix: string): Promise<string[]> {
  const names: string[] = [];
  for await (const { name } of listAll(store, prefix)) names.push(name);
  return names;
}

/** Returns test data without repeating sections, so that misplaced bytes are detected. */
export function patternOf(sizeBytes: number): Buffer {
  const bytes = Buffer.alloc(sizeBytes);
  for (let at = 0; at + 4 <= sizeBytes; at += 4) bytes.writeUInt32LE(Math.imul(at, 0x9e3779b1) >>> 0, at);
  return bytes;
}
