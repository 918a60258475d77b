/** Chooses the Postgres build for the new project of `strata import --from`. */
import { type BuildFeature, completeBuildAdvice } from '../../api/settings/pg-builds.ts';
import type { ImportSource } from '../../pg-tools/import-source.ts';
import type { PlatformClient } from '../client/platform.ts';

interface Needs {
  readonly lz4: boolean;
  readonly icu: boolean;
  readonly extensions: readonly string[];
}

/** to_jsonb reads the columns that earlier majors lack. */
const NEEDS = `SELECT json_build_object(
  'lz4', EXISTS (SELECT FROM pg_attribute AS a WHERE attlen = -1 AND NOT attisdropped
    AND to_jsonb(a) ->> 'attcompression' = 'l'),
  'icu', EXISTS (SELECT FROM pg_collation AS c WHERE to_jsonb(c) ->> 'collprovider' = 'i'
    AND c.oid IN (SELECT attcollation FROM pg_attribute)),
  'extensions', ARRAY(SELECT extname FROM pg_extension))`;

const LZ4_DEFAULT = /^default_toast_compression=lz4$/i;

/** Returns no build if the default fits as well as any other. */
export async function chooseImportBuild(
  api: PlatformClient,
  source: ImportSource,
  pgVersion: number | undefined,
): Promise<{ pgBuild?: string; notes: string[] }> {
  if (source.ask === undefined || pgVersion === undefined) return { notes: [] };
  // Without the list, the import uses the default build.
  const listed = await api
    .request('GET /builds', { query: { pg_version: pgVersion, extensions: true } })
    .catch(() => undefined);
  const builds = (listed?.builds ?? [])
    .filter((build) => build.extensions !== undefined)
    .sort((a, b) => Number(b.is_default) - Number(a.is_default));
  if (builds.length === 0) return { notes: [] };
  // The dump reports a source that cannot be read.
  const needs = (await source.ask(NEEDS).catch(() => undefined)) as Needs | undefined;
  if (needs === undefined) return { notes: [] };
  // These are the settings that the import copies, including those of the server.
  const defaultsToLz4 = source.properties?.settings.some(({ config }) => LZ4_DEFAULT.test(config));
  const has = { lz4: needs.lz4 || defaultsToLz4, icu: needs.icu || source.properties?.provider === 'icu' };
  const features = (['lz4', 'icu'] as const satisfies BuildFeature[]).filter((feature) => has[feature]);
  const [best] = builds
    .map((build) => {
      const lacking = features.filter((feature) => !build.features.includes(feature));
      const missing = needs.extensions.filter((name) => !build.extensions?.includes(name));
      return { build, lacking, faultCount: lacking.length + missing.length };
    })
    .sort((a, b) => a.faultCount - b.faultCount);
  const { build, lacking } = best!;
  const notes = lacking.map(
    (feature) =>
      `the source uses ${feature.toUpperCase()}, which the build ${build.name} of Postgres ${pgVersion} lacks: ` +
      `${completeBuildAdvice(pgVersion)}, and import again`,
  );
  return build.is_default ? { notes } : { pgBuild: build.name, notes };
}
