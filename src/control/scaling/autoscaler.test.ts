import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Api, type Json } from '../../../test/clients/control-api.ts';
import type { ComputeLoad, ComputeSizes } from '../../api/settings/compute-sizes.ts';
import { Autoscaler } from './autoscaler.ts';
import { IDLE } from './idle-load.test-data.ts';

const STEP_MS = 5000;
const PERIOD_MS = 20;

/** Creates an active endpoint with these size limits, and resolves to its ID. */
async function sized(api: Api, least: number, greatest: number): Promise<string> {
  const limits = { autoscaling_limit_min_cu: least, autoscaling_limit_max_cu: greatest };
  const { endpoints } = await api.ok(201, 'POST', '/projects', { project: limits });
  await api.world.control.operations.idle();
  return (endpoints as Json[])[0]!['id'] as string;
}

/** Simulates one process with periodic CPU bursts, in a cgroup that grants its quota every 20 ms. */
class Bursts implements ComputeSizes {
  readonly refusal = undefined;
  readonly sizes: number[];
  #load = IDLE;
  #wantedMs = 0;
  readonly #burstMs: number;
  readonly #everyMs: number;

  constructor(sizeCu: number, burstMs: number, everyMs: number) {
    this.sizes = [sizeCu];
    this.#burstMs = burstMs;
    this.#everyMs = everyMs;
  }

  async resize(_endpointId: string, sizeCu: number | undefined): Promise<void> {
    this.sizes.push(sizeCu!);
  }

  async load(): Promise<ComputeLoad> {
    let { atMs, cpuSeconds, cpuWaitSeconds } = this.#load;
    const quotaMs = Math.min(1, this.sizes.at(-1)!) * PERIOD_MS;
    for (const untilMs = atMs + STEP_MS; atMs < untilMs; atMs += PERIOD_MS) {
      if (Math.floor(atMs / this.#everyMs) !== Math.floor((atMs - PERIOD_MS) / this.#everyMs)) {
        this.#wantedMs += this.#burstMs;
      }
      const usedMs = Math.min(quotaMs, this.#wantedMs);
      this.#wantedMs -= usedMs;
      cpuSeconds += usedMs / 1000;
      if (this.#wantedMs > 0) cpuWaitSeconds += (PERIOD_MS - quotaMs) / 1000;
    }
    return (this.#load = { ...this.#load, atMs, cpuSeconds, cpuWaitSeconds });
  }
}

test('autoscaling does not return for an hour to a size that throttled a bursty load', async () => {
  await using api = new Api();
  const { control } = api.world;
  await sized(api, 0.25, 2);
  const bursts = new Bursts(2, 100, 350);
  control.endpoints.lifecycle.sizes = bursts;
  const autoscaler = new Autoscaler(control.context, control.endpoints);
  for (let atMs = 0; atMs < 3_600_000; atMs += STEP_MS) await autoscaler.poll();
  assert.deepEqual(bursts.sizes, [2, 1, 0.5, 1, 0.75]);
  for (let atMs = 0; atMs < 600_000; atMs += STEP_MS) await autoscaler.poll();
  assert.deepEqual(bursts.sizes, [2, 1, 0.5, 1, 0.75, 0.5, 1, 0.75]);
});

test('an unresponsive compute does not delay the autoscaling of other computes', async () => {
  await using api = new Api();
  const { control } = api.world;
  const silent = await sized(api, 0.25, 2);
  await sized(api, 0.25, 2);
  const bursts = new Bursts(2, 0, 350);
  const answer = Promise.withResolvers<undefined>();
  let asked = 0;
  control.endpoints.lifecycle.sizes = {
    refusal: undefined,
    resize: (id, sizeCu) => bursts.resize(id, sizeCu),
    load: (id) => (id === silent ? (asked++, answer.promise) : bursts.load()),
  };
  const autoscaler = new Autoscaler(control.context, control.endpoints);
  const first = autoscaler.poll();
  await new Promise(setImmediate);
  for (let atMs = 0; atMs < 600_000; atMs += STEP_MS) await autoscaler.poll();
  assert.deepEqual(bursts.sizes, [2, 1, 0.5, 0.25]);
  assert.equal(asked, 1);
  answer.resolve(undefined);
  await first;
});
