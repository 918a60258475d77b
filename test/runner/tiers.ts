/** Lists the test files and assigns each a tier. CONTRIBUTING.md describes the tiers. */
import { globSync } from 'node:fs';

export const TIERS = ['unit', 'integration', 'simulation', 'end-to-end'] as const;
export type Tier = (typeof TIERS)[number];

/** Returns the tier of a test file. `file` is relative to the root of the repository. */
export function tierOf(file: string): Tier {
  if (file.startsWith('test/end-to-end/')) return 'end-to-end';
  if (file.startsWith('test/simulation/')) return 'simulation';
  return file.endsWith('.integration.test.ts') ? 'integration' : 'unit';
}

/** The files of `npm run test:all`. The application, Kubernetes and virtual machine tests have their own commands. */
export function allFiles(): string[] {
  return globSync('{src,test,tools,bench}/**/*.test.ts', {
    exclude: ['test/node_modules', 'test/applications', 'test/kubernetes', 'test/vm'],
  }).sort();
}

/**
 * Returns the files of the given tiers whose path contains one of `areas`. An empty list of tiers or areas matches all.
 */
export function filterFiles(files: readonly string[], tiers: readonly string[], areas: readonly string[]): string[] {
  const unknown = tiers.find((tier) => !TIERS.includes(tier as Tier));
  if (unknown !== undefined) throw new Error(`unknown tier "${unknown}": use one of ${TIERS.join(', ')}`);
  const ofTiers = files.filter((file) => tiers.length === 0 || tiers.includes(tierOf(file)));
  const unmatched = areas.find((area) => !ofTiers.some((file) => file.includes(area)));
  if (unmatched !== undefined) throw new Error(`no test file has "${unmatched}" in its path`);
  return ofTiers.filter((file) => areas.length === 0 || areas.some((area) => file.includes(area)));
}
