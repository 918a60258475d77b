/**
 * `strata import --pgdata`: starts the import, polls its progress and reports the result. The platform reads the data
 * directory.
 */
import { resolve } from 'node:path';
import type { DataImportResponse } from '../../api/v2/imports.ts';
import { type CliContext, openPlatform, show } from '../client/context.ts';
import { listProjects } from '../client/entities.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields } from '../../base/format.ts';
import type { ImportOptions } from './import-options.ts';
import { byteProgressPrinter, watchJob } from '../client/progress.ts';
import { notePersonalLogin } from '../projects/remote-uri.ts';
import { withUpload } from './upload-pgdata.ts';

export async function importDataDirectory(
  context: CliContext,
  options: ImportOptions & { readonly pgdata: string },
): Promise<void> {
  const { api, file } = openPlatform(context, options);
  const startedMs = context.now();
  const begin = (dataDirectory: string) =>
    api.request('POST /projects/import', {
      body: {
        import: {
          data_directory: dataDirectory,
          name: options.name,
          pg_build: options.pgBuild,
          role_name: options.role,
          keep: options.keep,
        },
      },
    });
  const directory = resolve(options.pgdata);
  const isCluster = file === undefined && (await api.request('GET /nodes')).nodes.length > 0;
  const begun = await (isCluster ? withUpload(api, directory, byteProgressPrinter(context), begin) : begin(directory));
  const { project } = begun;
  const cancel = () => api.request('DELETE /imports/:import', { import: begun.import.id });
  let answer: DataImportResponse = begun;
  const isInterrupted = await watchJob(context, 'import', cancel, async (print) => {
    const before = answer.import.state;
    answer = await api.request('GET /imports/:import', { import: begun.import.id });
    const { state, done_bytes: doneBytes, total_bytes: totalBytes } = answer.import;
    if (doneBytes !== undefined && totalBytes !== undefined) print({ doneBytes, totalBytes });
    if (state === 'starting' && before === 'importing') context.printError('pages imported; starting the compute');
    return state !== 'importing' && state !== 'starting';
  });
  const { state, error, notes } = answer.import;
  if (state === 'failed') {
    const isLeft = (await listProjects(api)).some(({ id }) => id === project.id);
    const left = isLeft ? `project ${project.id} was kept` : 'the new project was removed';
    throw new CliError(`${isInterrupted ? 'interrupted' : (error ?? 'the import failed')}; ${left}`);
  }
  const uri = answer.connection_uris?.[0]?.connection_uri;
  const value = {
    project_id: project.id,
    name: project.name,
    pg_version: project.pg_version,
    connection_uri: uri,
    notes,
    duration_ms: context.now() - startedMs,
  };
  if (uri !== undefined) notePersonalLogin(context, uri);
  show(context, options, value, () =>
    [
      formatFields([
        ['project', project.name],
        ['id', project.id],
        ['Postgres', String(project.pg_version)],
        ['connection', uri ?? '-'],
      ]),
      ...(notes.length === 0 ? [] : ['', 'Differences from the source:', ...notes.map((note) => `- ${note}`)]),
    ].join('\n'),
  );
}
