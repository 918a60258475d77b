/**
 * Formats metrics in Prometheus' text format:
 * https://prometheus.io/docs/instrumenting/exposition_formats/#text-based-format
 */
import type { Metric, Sample } from './metrics.ts';

export const METRICS_CONTENT_TYPE = 'text/plain; version=0.0.4; charset=utf-8';

/**
 * Formats metrics as Prometheus text. Metrics with the same name, such as those from several processes, are grouped
 * together.
 */
export function formatMetrics(metrics: readonly Metric[]): string {
  const byName = new Map<string, Metric[]>();
  for (const metric of metrics) {
    const known = byName.get(metric.name);
    if (known === undefined) byName.set(metric.name, [metric]);
    else known.push(metric);
  }
  let text = '';
  for (const [name, alike] of byName) {
    const { help, type } = alike[0]!;
    text += `# HELP ${name} ${escape(help)}\n# TYPE ${name} ${type}\n`;
    for (const sample of alike.flatMap((metric) => metric.samples)) text += formatSample(name, sample);
  }
  return text;
}

function formatSample(name: string, { suffix = '', labels, value }: Sample): string {
  const pairs = Object.entries(labels).map(([label, text]) => `${label}="${escape(text).replaceAll('"', '\\"')}"`);
  return `${name}${suffix}${pairs.length === 0 ? '' : `{${pairs.join(',')}}`} ${value}\n`;
}

function escape(text: string): string {
  return text.replaceAll('\\', '\\\\').replaceAll('\n', '\\n');
}
