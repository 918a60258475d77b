import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { uploadService } from './upload-service.ts';

test('an uploaded file that conflicts with earlier ones is rejected without leaking host paths', async (context) => {
  const root = mkdtempSync(join(tmpdir(), 'strata-uploads-'));
  context.after(() => rmSync(root, { recursive: true, force: true }));
  const service = uploadService(root);
  await service.hold('id', async () => {
    await service.write('id', [{ path: 'base' }, { path: 'base/1', data: '' }]);
    for (const entry of [
      { path: 'base' },
      { path: 'base', data: '' },
      { path: 'global/1' },
      { path: 'global/1', data: '' },
      { path: 'base/1/2', data: '' },
      { path: 'x'.repeat(300) },
      { path: 'a\0b' },
    ]) {
      await assert.rejects(service.write('id', [entry]), { code: 'bad-request', message: /^cannot upload "[^/]/ });
    }
  });
});
