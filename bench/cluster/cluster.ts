/** Benchmarks for cluster mode. measure-cluster.ts runs in network namespaces, so it needs root. */
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { noCondaPostgres, noMinio } from '../../test/clients/programs.ts';
import type { Row } from '../harness/measure.ts';

export async function cluster({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  if (process.geteuid?.() !== 0 || noMinio || noCondaPostgres) {
    console.error('skipped: the cluster benchmark needs root, and the MinIO and Postgres that .ci/install installs');
    return [];
  }
  const args = [process.execPath, join(import.meta.dirname, 'measure-cluster.ts'), ...(quick ? ['--quick'] : [])];
  const output = execFileSync(join(import.meta.dirname, '../../test/in-namespaces'), args, {
    stdio: ['ignore', 'pipe', 'inherit'],
  });
  return JSON.parse(String(output)) as Row[];
}
