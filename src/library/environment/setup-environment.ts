/**
 * Points `process.env` at a template's database while its `setup` function runs, so that the migration tools that it
 * starts inherit nothing else.
 */
import { PLATFORM_SECRETS, programEnvironment } from './program-environment.ts';
import type { Variables } from './variable-groups.ts';

/** While setups overlap, no database is right for all of them, so the variables name a host that cannot exist. */
const NO_DATABASE = 'postgresql://strata:none@several-setups-are-running.invalid:5432/none';

const running = new Set<string>();
let changes: { readonly name: string; readonly before: string | undefined; readonly after: string | undefined }[] = [];

export async function runSetup(setup: (url: string) => unknown, url: string): Promise<void> {
  running.add(url);
  try {
    // Until its first `await`, a setup runs alone.
    pointAt(url);
    const finished = setup(url);
    if (running.size > 1) pointAt(NO_DATABASE);
    await finished;
  } finally {
    running.delete(url);
    pointAt(running.size > 1 ? NO_DATABASE : [...running][0]);
  }
}

function pointAt(url: string | undefined): void {
  // A value that the program has set meanwhile stays.
  for (const { name, before, after } of changes) if (process.env[name] === after) set(name, before);
  changes = [];
  if (url === undefined) return;
  const wanted: Variables = programEnvironment(url, process.env, { keepsParameters: false });
  changes = Object.keys({ ...process.env, ...wanted })
    .map((name) => ({ name, before: process.env[name], after: wanted[name] }))
    // This process may still call connectStrata.
    .filter(({ name, before, after }) => before !== after && !PLATFORM_SECRETS.test(name));
  for (const { name, after } of changes) set(name, after);
}

function set(name: string, value: string | undefined): void {
  if (value === undefined) delete process.env[name];
  else process.env[name] = value;
}
