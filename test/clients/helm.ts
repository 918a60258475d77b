/** Lints and renders the Helm chart without a cluster. The types have only the fields that tests read. */
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parse, parseAllDocuments } from 'yaml';
import { HELM } from './programs.ts';

export type Values = Readonly<Record<string, unknown>>;
export type Labels = Readonly<Record<string, string>>;

export interface Manifest {
  readonly kind: string;
  readonly metadata: { readonly name: string; readonly namespace: string; readonly annotations?: Labels };
  readonly data?: Labels;
  readonly rules?: readonly Readonly<Record<'resources' | 'verbs' | 'resourceNames', string[] | undefined>>[];
  readonly spec?: Values & { readonly template?: Pod };
}

export interface Pod {
  readonly metadata: { readonly labels: Labels; readonly annotations?: Labels };
  readonly spec: Values & {
    readonly securityContext: Values;
    readonly affinity?: { readonly podAntiAffinity: Values };
    readonly volumes: readonly Values[];
    readonly containers: readonly (Values & { readonly env?: readonly { name: string; value?: string }[] })[];
  };
}

const CHART = join(import.meta.dirname, '../../deploy/chart');

export function readChartFile(name: string): Values {
  return parse(readFileSync(join(CHART, name), 'utf8')) as Values;
}

/** Throws Helm's output if it has a warning or an error. */
export function lintChart(values: Values): void {
  helm(['lint', '--strict'], values);
}

/** The Kubernetes objects of a Helm release in the namespace `db`. Throws Helm's output if it rejects the values. */
export function renderChart(values: Values, release = 'strata'): Manifest[] {
  return parseAllDocuments(helm(['template', release], values)).flatMap((document) => {
    if (document.errors[0] !== undefined) throw document.errors[0];
    return (document.toJS() as Manifest | null) ?? [];
  });
}

function helm(command: readonly string[], values: Values): string {
  const args = [...command, CHART, '--namespace', 'db', '--kube-version', '1.34.0', '--values', '-'];
  const { status, stdout, stderr } = spawnSync(HELM, args, { input: JSON.stringify(values), encoding: 'utf8' });
  if (status !== 0) throw new Error(stderr + stdout);
  return stdout;
}
