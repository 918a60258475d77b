/** The sources of an export's pages and Postgres binaries: a platform on this machine, or a cluster. */
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { PlatformFile } from '../../api/control.ts';
import { PageserverClient } from '../../api/pageserver.ts';
import { Issuer } from '../../base/trust/issuer.ts';
import { readSecrets, runDirectoryOf } from '../host/platform-directory.ts';

export interface ExportSource extends AsyncDisposable {
  readonly pageserver: PageserverClient;
  /** The Postgres installation is copied here if the Postgres user cannot access the original. */
  readonly runDir: string;
  readonly file?: PlatformFile;
}

export async function localSource(dataDirectory: string, file: PlatformFile): Promise<ExportSource> {
  const token = await new Issuer({ secret: readSecrets(dataDirectory).platformSecret }).token({ scope: 'control' });
  const pageserver = new PageserverClient({ ...file.pageserver, token });
  return { pageserver, file, runDir: runDirectoryOf(dataDirectory), [Symbol.asyncDispose]: () => pageserver.close() };
}

export function remoteSource(pageserver: PageserverClient): ExportSource {
  const runDir = mkdtempSync(join(tmpdir(), 'strata-export-'));
  chmodSync(runDir, 0o711);
  return { pageserver, runDir, [Symbol.asyncDispose]: async () => rmSync(runDir, { recursive: true, force: true }) };
}
