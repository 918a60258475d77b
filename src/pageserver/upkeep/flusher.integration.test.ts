import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, mock, test } from 'node:test';
import type { Worker } from 'node:worker_threads';
import { silent } from '../../../test/pageserver/node.ts';
import { relationBlockKey } from '../key.ts';
import { layerPath } from '../layers/layer-format.ts';
import { MemoryLayer } from '../layers/memory-layer.ts';
import { flushMemoryLayer, type FlushOptions } from '../timeline/flush.ts';
import { encodeImage } from '../value.ts';
import { ThreadFlusher } from './flusher.ts';

const LSN = 2 ** 32 - 40_000;
const root = mkdtempSync(join(tmpdir(), 'strata-flusher-'));
const flusher = new ThreadFlusher(silent, 2, 0);
after(async () => {
  await flusher.rest();
  rmSync(root, { recursive: true });
});

/** Returns a layer with many forks and arenas, one value that is larger than an arena, and discarded entries. */
function makeLayer(count: number): MemoryLayer {
  const layer = new MemoryLayer(LSN, 0);
  for (let i = 0; i < count; i++) {
    const key = relationBlockKey(1663, 5, 200 - (i % 101), i % 2, (i * 7919) % 300);
    layer.put(key, LSN + i * 8, encodeImage(Buffer.alloc(i === 500 ? 5_000_001 : i % 999, i)));
    if (i % 1000 === 999) layer.discardAbove(LSN + (i - 3) * 8);
  }
  return layer;
}

function optionsIn(name: string): FlushOptions {
  const directory = join(root, name);
  mkdirSync(directory);
  return { directory, timelineId: 'a'.repeat(32), lsnEnd: LSN + 1_000_000, bulk: [] };
}

/** Asserts that `flusher` writes exactly the file that the main thread writes afterwards from the same layer. */
async function assertSameFile(layer: MemoryLayer, name: string, isThreaded: boolean): Promise<void> {
  const [threaded, inline] = [optionsIn(name), optionsIn(`${name}-inline`)];
  const inOrder = mock.method(layer, 'inOrder');
  const written = await flusher.flush(layer, threaded);
  assert.equal(inOrder.mock.callCount(), isThreaded ? 0 : 1);
  inOrder.mock.restore();
  assert.deepEqual(written, await flushMemoryLayer(layer, inline));
  const [ours, expected] = [threaded, inline].map(({ directory }) => readFileSync(layerPath(directory, written[0]!)));
  assert(ours!.equals(expected!));
  assert.equal(readdirSync(threaded.directory).length, 1);
}

test('concurrent flushes in the worker thread write the same layer files as the main thread', async () => {
  await Promise.all([1, 700, 12_000, 20_000].map((count) => assertSameFile(makeLayer(count), `${count}`, true)));
});

test('a flush that fails in the worker thread rejects with the error of the file system', async () => {
  const options = { ...optionsIn('failing'), directory: join(root, 'missing') };
  await assert.rejects(flusher.flush(makeLayer(10), options), { code: 'ENOENT' });
});

test('if the worker thread dies, the main thread flushes the layer, and the next flush starts a new thread', async () => {
  await flusher.rest();
  process.once('worker', (worker: Worker) => void worker.terminate());
  await assertSameFile(makeLayer(700), 'died', false);
  await assertSameFile(makeLayer(700), 'restarted', true);
});
