/** Calls the API of following for tests, and validates each response against its route's schema. */
import assert from 'node:assert/strict';
import { Ajv } from 'ajv';
import { encodeRequest, type RequestInput } from '../../../src/api/client/api-client.ts';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { type ResponseOf, type RouteName, findRoute } from '../../../src/api/v2/routes.ts';
import type { CommandResult } from '../../harness/cli.ts';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';

const ajv = new Ajv({ strict: false, validateFormats: false });

/** Rejects with the API's message if the request fails. */
export async function request<Name extends RouteName>(
  platform: TestPlatform,
  name: Name,
  input: NoInfer<RequestInput<Name>>,
): Promise<ResponseOf<Name>> {
  const { method, path, body } = encodeRequest(name, input);
  const response = await platform.api(method, path.replace('/api/v2', ''), body);
  if (response.status >= 300) throw new Error(`${response.status} ${(response.body as Error).message}`);
  if (name.includes('/follow')) assert(ajv.validate(findRoute(name)!.response, response.body), ajv.errorsText());
  return response.body as ResponseOf<Name>;
}

/** Returns the output of a command that must fail. */
export async function failure(command: Promise<CommandResult>): Promise<string> {
  const { stdout, stderr } = await command.then(
    (result) => assert.fail(`the command succeeded: ${result.stdout}`),
    (error: CommandResult) => error,
  );
  return stdout + stderr;
}

/** One project that follows a source. */
export class FollowedProject {
  readonly id: string;
  readonly branchId: string;
  readonly #platform: TestPlatform;

  constructor(platform: TestPlatform, { project_id: id, branch_id: branchId }: Follow) {
    this.#platform = platform;
    this.id = id;
    this.branchId = branchId;
  }

  get params(): { readonly project: string; readonly branch: string } {
    return { project: this.id, branch: this.branchId };
  }

  async status(): Promise<Follow> {
    return (await request(this.#platform, 'GET /projects/:project/follow', { project: this.id })).follow;
  }

  async until(what: string, isSo: (follow: Follow) => boolean): Promise<Follow> {
    let follow: Follow | undefined;
    await waitUntil(async () => isSo((follow = await this.status())), what, 120_000).catch((error: Error) =>
      assert.fail(`${error.message}: ${JSON.stringify(follow)}`),
    );
    return follow!;
  }

  /** Waits until the branch has the source's WAL up to `lsn`. */
  async applied(lsn: string): Promise<void> {
    const position = (text = '0/0') => text.split('/').reduce((sum, half) => sum * 2 ** 32 + parseInt(half, 16), 0);
    await this.until(`the branch has ${lsn}`, (follow) => position(follow.applied_lsn) >= position(lsn));
  }

  /** Creates a child branch, and returns its ID and its connection string for the database `shop`. */
  async child(name: string, at: { parent_lsn?: string; parent_timestamp?: string } = {}) {
    const body = { branch: { name, ...at }, endpoints: [{ type: 'read_write' as const }] };
    const created = await request(this.#platform, 'POST /projects/:project/branches', { project: this.id, body });
    const uri = created.connection_uris!.find((each) => each.connection_parameters.database === 'shop')!;
    return { id: created.branch.id, uri: uri.connection_uri };
  }

  async connectionString(branch: string, ...options: string[]): Promise<string> {
    const args = ['connection-string', branch, '--project', this.id, '--database', 'shop', ...options];
    return (await this.#platform.cli(args)).stdout.trim();
  }
}
