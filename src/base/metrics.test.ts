import assert from 'node:assert/strict';
import { test } from 'node:test';
import { counters, histograms, type Metric, readCounted } from './metrics.ts';
import { formatMetrics } from './metrics-text.ts';

const read = (name: string): Metric => readCounted().find((metric) => metric.name === name)!;

test('a histogram counts each value in its bucket and in all larger buckets', () => {
  const times = histograms('times_seconds', 'Times', [], [0.1, 1]).of();
  for (const value of [0.05, 0.1, 0.5, 7]) times.observe(value);
  assert.equal(
    formatMetrics([read('times_seconds')]),
    `# HELP times_seconds Times
# TYPE times_seconds histogram
times_seconds_bucket{le="0.1"} 2
times_seconds_bucket{le="1"} 3
times_seconds_bucket{le="+Inf"} 4
times_seconds_sum 7.65
times_seconds_count 4
`,
  );
});

test('metrics with the same name are grouped, and label values are escaped', () => {
  const seen = counters('seen_total', 'What was\nseen', ['what']);
  seen.of('a "\\\n').value += 2;
  const other: Metric = { name: 'other', help: 'Other', type: 'gauge', samples: [{ labels: {}, value: 1 }] };
  assert.equal(
    formatMetrics([read('seen_total'), other, read('seen_total')]),
    `# HELP seen_total What was\\nseen
# TYPE seen_total counter
seen_total{what="a \\"\\\\\\n"} 2
seen_total{what="a \\"\\\\\\n"} 2
# HELP other Other
# TYPE other gauge
other 1
`,
  );
});
