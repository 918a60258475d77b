/**
 * Number of unit test files per process. Files share processes, because loading the modules costs more than most of
 * their tests.
 */
import { writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join, resolve } from 'node:path';
import { describe } from 'node:test';
import type { Job } from './plan.ts';

const FILES_PER_BATCH = 30;

/**
 * Divides the unit test files into batches, each of which runs in one process. Writes a script that runs each batch,
 * and returns them as jobs. Neighbouring files share a batch, because they load the same modules.
 */
export function writeBatches(files: readonly string[], directory: string): Job[] {
  const batches = Map.groupBy(files, (_, index) => Math.floor(index / FILES_PER_BATCH));
  return [...batches].map(([index, batch]) => {
    const entry = join(directory, `unit-tests-${index + 1}.mjs`);
    const load = `import { runBatch } from ${JSON.stringify(import.meta.url)};`;
    writeFileSync(entry, `${load}\nrunBatch(${JSON.stringify(batch)});\n`);
    return { file: entry, members: batch };
  });
}

/**
 * Runs several unit test files in this process. Each file is wrapped in its own suite, so that its hooks apply only to
 * its own tests. node:test assigns tests to that suite only if the file is loaded synchronously. Unit test files
 * therefore cannot use top-level await.
 */
export function runBatch(files: readonly string[]): void {
  const require = createRequire(import.meta.url);
  for (const file of files) void describe(file, () => void require(resolve(file)));
}
