import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { ENDPOINT_SETTINGS, settingsForVersion } from '../../api/settings/endpoint-settings.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { installationEnvironment, provideInstallation } from './installation.ts';

test('each Postgres major is given exactly the endpoint settings that it supports', async () => {
  const names = [...ENDPOINT_SETTINGS].filter((name) => !name.includes('.'));
  for (const pgVersion of PG_VERSIONS) {
    const installation = await provideInstallation({ pgVersion }, () => {});
    const options = { env: installationEnvironment(installation), encoding: 'utf8' } as const;
    const described = execFileSync(`${installation.binDir}/postgres`, ['--describe-config'], options);
    const known = new Set(described.match(/^\w+/gm));
    assert.deepEqual(
      Object.keys(settingsForVersion(Object.fromEntries(names.map((name) => [name, '1'])), pgVersion)),
      names.filter((name) => known.has(name)),
    );
  }
});
