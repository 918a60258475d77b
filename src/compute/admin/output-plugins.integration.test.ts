import assert from 'node:assert/strict';
import { test } from 'node:test';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { checkSettings } from '../process/checked-settings.ts';
import { provideInstallation } from '../process/installation.ts';
import { outputPluginSettings } from './output-plugins.ts';

test('output_plugin_libraries is set only for Postgres releases that support it', async () => {
  const expected = { output_plugin_libraries: 'pgoutput, test_decoding, wal2json' };
  for (const pgVersion of PG_VERSIONS) {
    const installation = await provideInstallation({ pgVersion }, () => {});
    const isAccepted = await checkSettings(installation, expected).then(
      () => true,
      () => false,
    );
    assert.deepEqual(outputPluginSettings(installation, ['wal2json', 'pgoutput']), isAccepted ? expected : {});
    assert.deepEqual(outputPluginSettings(installation), {});
  }
});
