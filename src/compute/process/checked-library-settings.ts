/** Validates the settings of extensions' libraries. Postgres knows them only once it has loaded the library. */
import { basename } from 'node:path';
import type { PgSettings } from '../../api/settings/endpoint-settings.ts';
import { type LibrarySetting, NO_LIBRARY, settingRisk } from '../../api/settings/library-settings.ts';
import { StrataError } from '../../base/errors.ts';
import { type ScratchHost, withScratchCluster } from './scratch-cluster.ts';
import { preloading, runSingleUser, type SingleUserOptions } from './single-user.ts';

const DEFINED = `SELECT encode(convert_to(json_build_object('name', lower(name), 'vartype', vartype,
    'description', concat_ws(' ', short_desc, extra_desc))::text, 'UTF8'), 'hex') AS setting
  FROM pg_settings WHERE name ~ '[.]' AND context <> 'internal'`;

/**
 * Throws `bad-request` unless one of the `libraries`, which are paths, defines each setting and accepts its value, and
 * a project may change it. `allowed` can name settings that the operator has opened.
 */
export function checkLibrarySettings(
  host: ScratchHost,
  libraries: readonly string[],
  allowed: readonly string[],
  settings: PgSettings,
): Promise<void> {
  const [first = ''] = Object.keys(settings);
  if (libraries.length === 0) return Promise.reject(unknownSetting(first));
  return withScratchCluster(host, async (session) => {
    const defined = new Map<string, LibrarySetting[]>();
    for (const [name, value] of Object.entries(settings)) {
      const isNamesake = (path: string): number => Number(basename(path).includes(name.split('.')[0]!));
      let found: { library: string; setting: LibrarySetting } | undefined;
      for (const library of libraries.toSorted((a, b) => isNamesake(b) - isNamesake(a))) {
        if (!defined.has(library)) defined.set(library, await settingsOf(session, library));
        const setting = defined.get(library)!.find((each) => each.name === name);
        if ((found = setting && { library, setting })) break;
      }
      if (found === undefined) throw unknownSetting(name);
      const risk = allowed.includes(name) ? undefined : settingRisk(found.setting, value);
      if (risk !== undefined) {
        const step = `the platform's operator can open the setting with "strata extensions allow ${name}"`;
        throw new StrataError('bad-request', `cannot set ${name} to ${value}, because ${risk}: ${step}`);
      }
      await checkValue(session, found.library, name, value);
    }
  });
}

function unknownSetting(name: string): StrataError {
  return new StrataError(
    'bad-request',
    `${name} cannot be set for an endpoint, because ${NO_LIBRARY}. Allow its extension with ` +
      `"strata extensions allow", or set a parameter of your application with ALTER DATABASE … SET ${name} = …`,
  );
}

/** A library that cannot be preloaded defines nothing. */
async function settingsOf(session: SingleUserOptions, library: string): Promise<LibrarySetting[]> {
  const output = await runSingleUser({ ...session, settings: preloading(library) }, [DEFINED]).catch(() => {});
  session.signal?.throwIfAborted();
  return (output?.values ?? []).map(([, hex]) => JSON.parse(Buffer.from(hex, 'hex').toString()) as LibrarySetting);
}

/** Postgres only warns if a library rejects a value that was set before the library was loaded. */
async function checkValue(session: SingleUserOptions, library: string, name: string, value: string): Promise<void> {
  const complaint = await runSingleUser({ ...session, settings: { ...preloading(library), [name]: value } }, []).then(
    ({ complaints }) => complaints.find((line) => line.toLowerCase().includes(name)),
    (error: Error) => error.message,
  );
  session.signal?.throwIfAborted();
  if (complaint === undefined) return;
  const said = complaint.replace(/^.*?(?:WARNING|ERROR|FATAL): +/s, '');
  throw new StrataError(
    'bad-request',
    `Postgres ${session.installation.fullVersion} rejects ${name} = ${value}: ${said}`,
  );
}
