import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';

type LockedPackage = Partial<Record<'bin' | 'dependencies' | 'optionalDependencies' | 'peerDependencies', object>>;

// Check indirect dependencies too, because npm and Yarn 1 also link their executables.
test('no dependency of Strata installs an executable', () => {
  const { packages } = JSON.parse(readFileSync(join(import.meta.dirname, '../package-lock.json'), 'utf8')) as {
    packages: Record<string, LockedPackage>;
  };
  const installed = new Set(['']);
  for (const path of installed) {
    const { dependencies, optionalDependencies, peerDependencies } = packages[path]!;
    for (const name of Object.keys({ ...dependencies, ...optionalDependencies, ...peerDependencies })) {
      const nested = `${path}/node_modules/${name}`;
      installed.add(nested in packages ? nested : `node_modules/${name}`);
    }
  }
  assert.deepEqual(
    [...installed].flatMap((path) => Object.keys(packages[path]!.bin ?? {})),
    ['strata'],
  );
});
