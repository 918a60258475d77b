/**
 * A process's metrics, for `GET /metrics`. Recording a value only adds to a number. Text is produced only on request
 * (metrics-text.ts). Page reads and WAL writes record values, and every process loads this module, so Prometheus'
 * client library is too costly: it takes 60 times as long to record a value, and tens of milliseconds to load.
 *
 * Names follow Prometheus' conventions: the unit comes last, and counters end in `_total`. Label values come from the
 * code, never from clients, so their cardinality is bounded.
 */

export type Labels = Readonly<Record<string, string>>;

export interface Sample {
  /** Appended to the metric's name: `_bucket`, `_sum` or `_count` for a histogram. */
  readonly suffix?: string;
  readonly labels: Labels;
  readonly value: number;
}

export interface Metric {
  readonly name: string;
  readonly help: string;
  readonly type: 'counter' | 'gauge' | 'histogram';
  readonly samples: readonly Sample[];
}

/** Builds a gauge metric from a list of samples, or from a number, which becomes one sample without labels. */
export function gauge(name: string, help: string, value: number | readonly Sample[]): Metric {
  return { name, help, type: 'gauge', samples: typeof value === 'number' ? [{ labels: {}, value }] : value };
}

/** The default histogram buckets, in seconds, from 0.1 ms to 30 s. */
export const DURATION_BOUNDS: readonly number[] = [
  0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.05, 0.1, 0.2, 0.3, 0.5, 1, 3, 10, 30,
];

const families: { read(): Metric }[] = [];
const LOOP_SAMPLE_MS = 500;
let loopTimer: NodeJS.Timeout | undefined;

/** Returns all metrics that this process has recorded since its start, and its CPU and memory use. */
export function readCounted(): Metric[] {
  loopTimer ??= sampleLoopDelay();
  const { user, system } = process.cpuUsage();
  const one = (value: number): readonly Sample[] => [{ labels: {}, value }];
  return [
    ...families.map((family) => family.read()),
    {
      name: 'process_cpu_seconds_total',
      help: 'CPU time of each process',
      type: 'counter',
      samples: one((user + system) / 1e6),
    },
    {
      name: 'process_resident_memory_bytes',
      help: 'Resident memory of each process, including shared memory',
      type: 'gauge',
      samples: one(process.memoryUsage.rss()),
    },
    {
      name: 'process_start_time_seconds',
      help: 'Start time of each process, in seconds since the Unix epoch',
      type: 'gauge',
      samples: one(performance.timeOrigin / 1000),
    },
  ];
}

/** Measures how late a timer fires. It begins with the first reading, so that only services pay for it. */
function sampleLoopDelay(): NodeJS.Timeout {
  const help = 'Delay of the event loop of each process, sampled twice per second';
  const delays = histograms('strata_event_loop_delay_seconds', help).of();
  let sampledAtMs = performance.now();
  return setInterval(() => {
    const elapsedMs = performance.now() - sampledAtMs;
    sampledAtMs += elapsedMs;
    delays.observe(Math.max(0, elapsedMs - LOOP_SAMPLE_MS) / 1000);
  }, LOOP_SAMPLE_MS).unref();
}

/**
 * Registers a family of counters. Call once per name, when a module loads. `of()` returns the counter for given label
 * values.
 */
export function counters(name: string, help: string, labelNames: readonly string[] = []): Family<Counter> {
  return new Family(name, help, 'counter', labelNames, () => new Counter());
}

/** Like `counters`, for histograms. `bounds` are the buckets' upper bounds, in ascending order. */
export function histograms(
  name: string,
  help: string,
  labelNames: readonly string[] = [],
  bounds: readonly number[] = DURATION_BOUNDS,
): Family<Histogram> {
  return new Family(name, help, 'histogram', labelNames, () => new Histogram(bounds));
}

interface Series {
  samples(labels: Labels): readonly Sample[];
}

class Family<T extends Series> {
  readonly #metric: Omit<Metric, 'samples'>;
  readonly #labelNames: readonly string[];
  readonly #make: () => T;
  readonly #series = new Map<string, { readonly labels: Labels; readonly series: T }>();

  constructor(name: string, help: string, type: Metric['type'], labelNames: readonly string[], make: () => T) {
    this.#metric = { name, help, type };
    this.#labelNames = labelNames;
    this.#make = make;
    families.push(this);
  }

  of(...values: readonly string[]): T {
    const key = values.join('\0');
    let known = this.#series.get(key);
    if (known === undefined) {
      const labels = Object.fromEntries(this.#labelNames.map((name, index) => [name, values[index]!]));
      known = { labels, series: this.#make() };
      this.#series.set(key, known);
    }
    return known.series;
  }

  read(): Metric {
    return {
      ...this.#metric,
      samples: [...this.#series.values()].flatMap(({ labels, series }) => series.samples(labels)),
    };
  }
}

export class Counter {
  value = 0;

  samples(labels: Labels): readonly Sample[] {
    return [{ labels, value: this.value }];
  }
}

export class Histogram {
  readonly #bounds: readonly number[];
  /**
   * The number of observed values in each bucket. There is one bucket per upper bound, and a last one for values above
   * all bounds.
   */
  readonly #counts: Float64Array;
  #sum = 0;

  constructor(bounds: readonly number[]) {
    this.#bounds = bounds;
    this.#counts = new Float64Array(bounds.length + 1);
  }

  observe(value: number): void {
    const bounds = this.#bounds;
    let bucket = 0;
    while (bucket < bounds.length && value > bounds[bucket]!) bucket++;
    this.#counts[bucket]!++;
    this.#sum += value;
  }

  samples(labels: Labels): readonly Sample[] {
    let count = 0;
    const buckets = Array.from(this.#counts, (inBucket, index) => {
      count += inBucket;
      const le = String(this.#bounds[index] ?? '+Inf');
      return { suffix: '_bucket', labels: { ...labels, le }, value: count };
    });
    return [...buckets, { suffix: '_sum', labels, value: this.#sum }, { suffix: '_count', labels, value: count }];
  }
}
