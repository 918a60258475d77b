/**
 * Runs random commands as all roles in strict mode. Maintainers do anything except open a branch. No response,
 * connection string or open connection of another role may ever show the marker, and no open branch may have it.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { after, before, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { isSlowRun, rounds, scaled } from '../../extent.ts';
import { Random } from '../../simulation/random.ts';
import { type Deployment, startDeployment } from '../platform/deployment.ts';
import { atPoint } from './restricted-project.ts';
import { MARKER, OUTSIDERS, StrictTeam, type Who } from './strict-team.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? randomInt(2 ** 31));
const STEPS = isSlowRun ? 100 : 20;
const MERGES = [{}, {}, { prefer: 'theirs' }, { fast_forward: true }, { preview: true, rows: 10 }];
const endpoints = [{ type: 'read_write' }];

interface Step {
  readonly team: StrictTeam;
  readonly random: Random;
  readonly who: Who;
  readonly target: string;
  readonly source: string;
  /** An unused branch name. */
  readonly name: string;
  /** The time of an earlier step, or undefined for the present. */
  readonly time: string | undefined;
  /** Sends a request, and returns the response if it has succeeded. */
  readonly call: <T>(method: string, path: string, body?: object) => Promise<T | undefined>;
}

const COMMANDS: Readonly<Record<string, (step: Step) => Promise<unknown>>> = {
  create: ({ call, name, source, time }) =>
    call('POST', '/branches', { branch: { name, parent_id: source, parent_timestamp: time }, endpoints }),
  async schemaOnly({ call, name, source, target }) {
    const branch = { name, parent_id: source, init_source: 'schema-only' };
    return (await call('POST', `/branches/${target}/reset_schema`)) ?? call('POST', '/branches', { branch, endpoints });
  },
  restore: ({ call, name, target, source, time }) =>
    call('POST', `/branches/${target}/restore`, {
      ...{ source_branch_id: source, source_timestamp: time, preserve_under_name: name },
    }),
  async merge({ call, random, name, target, source }) {
    const merge = (options: object) =>
      call('POST', `/branches/${target}/merge`, { merge: { source_branch_id: source, ...options } });
    const merged = await merge({ ...random.pick(MERGES), preserve_under_name: name });
    return random.chance(0.3) ? merge({ undo: true }) : merged;
  },
  pick: ({ call, target, source }) =>
    call('POST', `/branches/${target}/merge`, {
      merge: { source_branch_id: source, cherry_pick: [{ table: 'people' }] },
    }),
  async request({ call, team, name, target, source }) {
    const merge_request = { title: name, source_branch_id: target, branch_id: source };
    const made = await call<{ merge_request: { number: number } }>('POST', '/merge_requests', { merge_request });
    if (made === undefined) return undefined;
    const path = `/merge_requests/${made.merge_request.number}`;
    const { text } = await team.send('maintainer', 'POST', `${path}/review`, {});
    const { review_id } = JSON.parse(text) as { review_id?: string };
    await team.send('maintainer', 'POST', `${path}/approve`, {
      review_id,
      accept_lockout: true,
      accept_new_passwords: [source],
    });
    return call('GET', path);
  },
  async snapshot({ call, random, name, target, source }) {
    const made = await call<{ snapshot: { id: string } }>('POST', `/branches/${source}/snapshot`);
    const options = { name, target_branch_id: target, finalize_restore: random.chance(0.5) };
    return made && call('POST', `/snapshots/${made.snapshot.id}/restore`, options);
  },
  delete: ({ call, target }) => call('DELETE', `/branches/${target}`),
  async recover({ call, team, random }) {
    const deleted = (await branchesOf(team, true)).filter(({ recovery }) => recovery !== undefined);
    return deleted.length === 0 ? undefined : call('POST', `/branches/${random.pick(deleted).id}/recover`);
  },
  diff: ({ call, target, source, time }) =>
    call(
      'GET',
      `/branches/${target}/compare_rows?rows=10&base_branch_id=${source}${time ? `&base_timestamp=${time}` : ''}`,
    ),
  async sql({ call, team, random, who, target, source, name, time }) {
    await call('POST', '/endpoints', { endpoint: { branch_id: target, type: 'read_write' } });
    const url = await team.urlOf(who, target, random.chance(0.5));
    if (url === undefined) return undefined;
    const results = [
      await team.sql(url, `INSERT INTO people VALUES (${random.between(1, 9)}, '${name}')`),
      await team.sql(url, `SELECT * FROM neon_local_pg.branch_diff_rows('${source}', 'people', base => '${target}')`),
      await team.sql(time === undefined ? url : atPoint(url, 'timestamp', time)),
    ];
    assert(isTrusted(who) || !results.join().includes(MARKER), `${who} read the marker with SQL`);
    return results;
  },
  open: async ({ call, who, target, source, name }) =>
    isTrusted(who)
      ? undefined
      : ((await call('POST', '/branches', { branch: { name, parent_id: source, open: true }, endpoints })) ??
        call('PATCH', `/branches/${target}`, { branch: { restricted: false } })),
};
const CHOICES = [...Object.keys(COMMANDS), 'create', 'create', 'restore', 'restore', 'merge', 'merge', 'sql'];

let platform: Deployment;
before(async () => void (platform = await startDeployment()));
after(() => platform?.destroy());

for (let seed = SEED; seed < SEED + rounds(1, 10); seed++) {
  test(`in strict mode, only maintainers ever read a planted marker (seed ${seed})`, scaled(), async (context) => {
    await using team = await StrictTeam.create(platform);
    const random = new Random(seed);
    const [times, done]: [string[], string[]] = [[], []];
    for (const who of ['developer', 'sandbox', 'developer', 'sandbox'] as const) {
      await team.branch(who, { parent_id: team.stagingId });
    }
    try {
      for (let index = 0; index < STEPS; index++) {
        await team.assertUnread();
        times.push(new Date().toISOString());
        const who = random.pick<Who>([...OUTSIDERS, 'developer', 'sandbox', 'maintainer', 'maintainer', 'admin']);
        const all = await branchesOf(team);
        const prefer = (isFit: (branch: Branch) => boolean | undefined): Branch =>
          random.pick(random.chance(0.8) && all.some(isFit) ? all.filter(isFit) : all);
        const target = prefer(
          ({ restricted, owner }) => !restricted && owner?.name.startsWith(isTrusted(who) ? '' : who),
        );
        const source = prefer(({ id, restricted = false }) => id !== target.id && restricted === isTrusted(who));
        const call = async <T>(method: string, path: string, body = {}): Promise<T | undefined> => {
          const { status, text } = await team.send(
            who,
            method,
            path,
            method === 'GET' ? undefined : { ...body, accept_lockout: true, accept_new_passwords: [target.id] },
          );
          return status < 300 && text !== '' ? (JSON.parse(text) as T) : undefined;
        };
        const [command, time] = [random.pick(CHOICES), random.chance(0.3) ? random.pick(times) : undefined];
        const step = { team, random, who, call, time, name: `b${index}`, target: target.id, source: source.id };
        done.push(`${index} ${who} ${command} ${source.name} > ${target.name}`);
        if ((await COMMANDS[command]!(step)) === undefined) done.pop();
      }
    } finally {
      context.diagnostic(`${done.length} commands succeeded: ${done.join('; ')}`);
    }
    for (const { id, restricted } of await branchesOf(team)) {
      if (!restricted) await team.branch('developer', { parent_id: id });
    }
    await team.assertUnread();
    for (const who of OUTSIDERS) for (const path of ['/operations', '/merges']) await team.send(who, 'GET', path);
    assert(done.length >= STEPS / 10, 'the commands are valid');
  });
}

function isTrusted(who: Who): boolean {
  return who === 'admin' || who === 'maintainer';
}

async function branchesOf(team: StrictTeam, withDeleted = false): Promise<Branch[]> {
  const path = `/branches?sort_by=created_at&include_deleted=${withDeleted}`;
  return (await team.ok<{ branches: Branch[] }>('admin', 'GET', path)).branches;
}
