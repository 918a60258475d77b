/**
 * Finds a client's target endpoint, role and database in its startup message. See StartupMessage in
 * https://www.postgresql.org/docs/17/protocol-message-formats.html, and libpq's `options` parameter.
 */
import { parseLoginName } from '../../api/access/login-names.ts';
import { POINT_IN_TIME_OPTIONS } from '../../api/settings/read-only-settings.ts';
import { type HistoryPoint, POOLER_SUFFIX } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';

export interface Target {
  readonly endpointId: string | undefined;
  readonly at: HistoryPoint | undefined;
  /** The role, without the suffixes of the user name. */
  readonly user: string;
  /** The holder of a personal login. */
  readonly holder: string | undefined;
  readonly database: string;
  /** True if the endpoint was named with the `-pooler` suffix. */
  readonly isPooled: boolean;
  /** The startup parameters to send to Postgres: the client's, without those meant for the proxy. */
  readonly parameters: ReadonlyMap<string, string>;
}

/** The hint for a wrong password of a client that has named no endpoint. The shim has a copy (error-hints.c). */
export const NO_ENDPOINT_HINT =
  'The connection names no endpoint, so it has reached the default branch. Each branch has its own passwords. ' +
  'For another branch, pass the "options" parameter of its connection string.';

const ENDPOINT_ID = /^[a-z0-9-]{1,60}$/;
/**
 * Matches a host name that starts with a branch ID. neonctl puts the branch ID in place of the endpoint ID when it
 * connects to a point in time.
 */
const BRANCH_HOST = /^(br-[a-z]+-[a-z]+-[a-z0-9]+)\./;

/**
 * Determines the endpoint, role and database that a client's startup parameters ask for. `serverName` is the TLS server
 * name, if any. Throws `bad-request` if endpoint names conflict or are malformed.
 */
export function findTarget(parameters: ReadonlyMap<string, string>, serverName: string | undefined): Target {
  const { role: user, holder, endpointId: fromUser, isPast } = parseLoginName(parameters.get('user') ?? '');
  if (user === '') throw new StrataError('bad-request', 'no user name specified in startup packet');
  const { endpointId: namedByOptions, at, rest } = splitOptions(parameters.get('options') ?? '');
  const { endpointId: fromName, isPooled } = endpointOfServerName(serverName);
  const fromOptions = withoutPooler(namedByOptions);
  if (fromOptions !== undefined && fromName !== undefined && fromOptions !== fromName) {
    throw new StrataError(
      'bad-request',
      `the options specify endpoint "${fromOptions}", but the host name specifies "${fromName}"`,
    );
  }
  const named = fromOptions ?? fromName;
  if (fromUser !== undefined && named !== undefined && fromUser !== named) {
    throw new StrataError(
      'bad-request',
      `the user name specifies endpoint "${fromUser}", but the options or the host name specify "${named}"`,
    );
  }
  if (isPast === true && at === undefined) {
    throw new StrataError(
      'bad-request',
      'the user name is for a past state, but the connection specifies no point in time: ' +
        'pass the "options" parameter of the connection string',
    );
  }
  const passed = new Map(parameters).set('user', user);
  passed.delete('options');
  if (rest !== '') passed.set('options', rest);
  return {
    endpointId: named ?? fromUser ?? (at && BRANCH_HOST.exec(serverName ?? '')?.[1]),
    at,
    user,
    holder,
    database: parameters.get('database') ?? user,
    isPooled: isPooled || namedByOptions?.endsWith(POOLER_SUFFIX) === true,
    parameters: passed,
  };
}

/**
 * Extracts the proxy's options from libpq's `options` string, whose words may contain backslash escapes. They are
 * `endpoint=<id>` (also `-c endpoint=<id>` or `project=<id>`), and `neon_lsn:<LSN>` or `neon_timestamp:<time>`.
 */
function splitOptions(options: string): {
  endpointId: string | undefined;
  at: HistoryPoint | undefined;
  rest: string;
} {
  const words = options.match(/(?:\\.|[^\s\\])+/g) ?? [];
  const rest: string[] = [];
  let endpointId: string | undefined;
  let at: HistoryPoint | undefined;
  for (const word of words) {
    const point = /^neon_(lsn|timestamp):(.+)$/.exec(word);
    if (point !== null) {
      if (at !== undefined) throw new StrataError('bad-request', 'the options specify more than one point in time');
      at = { [point[1]!]: point[2]!.replace(/\\(.)/g, '$1') };
      continue;
    }
    const match = /^(?:-c)?(?:endpoint|project)=(.*)$/.exec(word);
    if (match === null) {
      rest.push(word);
      continue;
    }
    if (rest.at(-1) === '-c') rest.pop();
    const id = match[1] ?? '';
    if (!ENDPOINT_ID.test(id)) throw new StrataError('bad-request', `"${id}" is not a valid endpoint ID`);
    if (endpointId !== undefined && withoutPooler(endpointId) !== withoutPooler(id)) {
      throw new StrataError('bad-request', `the options specify two endpoints, "${endpointId}" and "${id}"`);
    }
    if (endpointId?.endsWith(POOLER_SUFFIX) !== true) endpointId = id;
  }
  if (at !== undefined) rest.push(POINT_IN_TIME_OPTIONS);
  return { endpointId, at, rest: rest.join(' ') };
}

/** Extracts the endpoint from a host name whose first label is an endpoint ID. */
export function endpointOfServerName(serverName: string | undefined): Pick<Target, 'endpointId' | 'isPooled'> {
  const label = /^(ep-[^.]*)\./.exec(serverName ?? '')?.[1];
  return { endpointId: withoutPooler(label), isPooled: label?.endsWith(POOLER_SUFFIX) === true };
}

function withoutPooler(name: string | undefined): string | undefined {
  return name?.endsWith(POOLER_SUFFIX) ? name.slice(0, -POOLER_SUFFIX.length) : name;
}
