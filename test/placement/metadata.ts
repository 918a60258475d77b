/** A metadata database for one test. */
import { mkdtempSync, existsSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { Metadata } from '../../src/control/metadata/metadata.ts';

export function temporaryState(context: TestContext): Metadata {
  const directory = mkdtempSync(join(existsSync('/dev/shm') ? '/dev/shm' : tmpdir(), 'strata-placement-'));
  const metadata = Metadata.open(join(directory, 'state.db'));
  context.after(() => {
    metadata.close();
    rmSync(directory, { recursive: true });
  });
  return metadata;
}
