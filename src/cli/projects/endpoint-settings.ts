/** `strata endpoints update`. */
import { type Command, InvalidArgumentError, Option } from 'commander';
import { REPLICAS } from '../../api/settings/read-only-settings.ts';
import type { EndpointSettings, RequestedSizeLimits } from '../../api/v2/endpoints.ts';
import { describeBuffers, describeTimeout } from './compute-settings.ts';
import { describeSize, sizeOption } from './compute-size.ts';
import { type CliContext, openProject, type ProjectOptions, projectCommand, show } from '../client/context.ts';
import { findEndpoint } from '../client/find-endpoint.ts';
import { assertOneTarget, withBranchOption } from '../client/branch-option.ts';
import { CliError } from '../../base/cli-error.ts';
import { formatFields, formatTable } from '../../base/format.ts';

interface UpdateOptions extends ProjectOptions {
  readonly branch?: string;
  readonly all?: true;
  readonly cu?: RequestedSizeLimits;
  readonly replicas?: string;
  readonly suspendTimeout?: number;
}

export function updateCommand(context: CliContext): Command {
  return withBranchOption(
    projectCommand(
      'update',
      'set or show the Postgres settings of an endpoint, or set its size or suspend timeout',
      'endpoints update main work_mem=64MB',
    ),
  )
    .argument(
      '[endpoint|setting=value...]',
      'endpoint ID or branch (default: the default branch), then the settings to change; ' +
        'setting=default resets a setting',
    )
    .option(
      '--all',
      'apply the settings to all current and future endpoints of the project; ' +
        'the settings of an individual endpoint take precedence',
    )
    .addOption(sizeOption('of the endpoint'))
    .addOption(
      new Option(
        '--suspend-timeout <seconds>',
        'suspend the endpoint after this many seconds without connections; ' +
          "-1 means never, and default means the platform's timeout",
      )
        .argParser(suspendSeconds)
        .conflicts('all'),
    )
    .option(
      '--replicas <number>',
      'number of read replicas behind a read-only endpoint: a count such as 2, or an autoscaling range such as 1-3',
    )
    .action(async (words: readonly string[], options: UpdateOptions) => {
      const { target: argument, changes } = readWords(words);
      assertOneTarget(argument, options.branch);
      const target = argument ?? options.branch;
      if (options.replicas !== undefined) changes.push([REPLICAS, options.replicas]);
      if (options.all && target !== undefined)
        throw new CliError(`--all cannot be used with an endpoint: omit ${target}`, 2);
      if (options.all && options.cu !== undefined) {
        throw new CliError(
          '--cu cannot be used with --all; to set the size of future endpoints: ' +
            'strata projects update PROJECT --cu SIZE',
          2,
        );
      }
      const scope = await openProject(context, options);
      const { api, project } = scope;
      const id = options.all ? undefined : (await findEndpoint(scope, target)).id;
      const params = id === undefined ? undefined : { project: project.id, endpoint: id };
      const readEndpoint = async () =>
        params && (await api.request('GET /projects/:project/endpoints/:endpoint', params)).endpoint;
      const { cu, suspendTimeout: seconds } = options;
      const fields = { ...cu, suspend_timeout_seconds: seconds };
      if (params !== undefined && (cu ?? seconds) !== undefined && changes.length === 0) {
        const { endpoint } = await api.request('PATCH /projects/:project/endpoints/:endpoint', {
          ...params,
          body: { endpoint: fields },
        });
        const buffers = options.output === 'json' ? [] : describeBuffers(await readEndpoint());
        return show(context, options, endpoint, () =>
          formatFields([
            ['endpoint', endpoint.id],
            ...describeSize(endpoint),
            ...describeTimeout(endpoint),
            ...buffers,
          ]),
        );
      }
      const read = async (): Promise<EndpointSettings> => {
        if (params === undefined) {
          const response = await api.request('GET /projects/:project', { project: project.id });
          return response.project.default_endpoint_settings;
        }
        return (await readEndpoint())!.settings;
      };
      let settings = await read();
      if (changes.length > 0) {
        const pgSettings = new Map(Object.entries(settings.pg_settings ?? {}));
        for (const [name, value] of changes) {
          if (value.toLowerCase() === 'default') pgSettings.delete(name);
          else pgSettings.set(name, value);
        }
        const asked = { ...settings, pg_settings: Object.fromEntries(pgSettings) };
        const { operations } =
          params === undefined
            ? await api.request('PATCH /projects/:project', {
                project: project.id,
                body: { project: { default_endpoint_settings: asked } },
              })
            : await api.request('PATCH /projects/:project/endpoints/:endpoint', {
                ...params,
                body: { endpoint: { settings: asked, ...fields } },
              });
        await api.waitFor(operations);
        settings = await read();
        if (options.output !== 'json' && changes.some(([name]) => name === 'shared_buffers')) {
          const isRestarted = operations.some(({ action }) => action === 'start_compute');
          const [running] = describeBuffers(await readEndpoint());
          const restart = params === undefined ? 'the active endpoints were' : 'the endpoint was';
          context.printError(
            `shared_buffers takes effect when an endpoint starts${isRestarted ? `, so ${restart} restarted` : ''}` +
              (running === undefined ? '' : `; it is now ${running[1]}`),
          );
        }
      }
      const rows = Object.entries(settings.pg_settings ?? {});
      show(context, options, settings.pg_settings ?? {}, () =>
        rows.length === 0 ? 'no custom settings' : formatTable(['SETTING', 'VALUE'], rows),
      );
    });
}

/** The API has 0 for the platform's default. The CLI rejects 0, which a user would take for "at once" or "never". */
function suspendSeconds(text: string): number {
  if (text === 'default') return 0;
  if (/^(-1|[1-9]\d*)$/.test(text)) return Number(text);
  throw new InvalidArgumentError('It must be 1 or more, -1 for never, or default.');
}

function readWords(words: readonly string[]): { target: string | undefined; changes: [string, string][] } {
  const isTarget = words[0] !== undefined && !words[0].includes('=');
  const changes = words.slice(isTarget ? 1 : 0).map((word): [string, string] => {
    const at = word.indexOf('=');
    if (at <= 0 || at === word.length - 1) {
      throw new CliError(`invalid setting ${JSON.stringify(word)}: use the form work_mem=64MB or work_mem=default`, 2);
    }
    return [word.slice(0, at), word.slice(at + 1)];
  });
  return { target: isTarget ? words[0] : undefined, changes };
}
