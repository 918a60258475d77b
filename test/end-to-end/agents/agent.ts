/** Simulates an AI agent: the MCP SDK's client, and a team's platform on which it has a sandbox key. */
import assert from 'node:assert/strict';
import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';
import { StdioClientTransport } from '@modelcontextprotocol/client/stdio';
import type { Branch } from '../../../src/api/v2/branches.ts';
import type { ServerMessage, StatementResult } from '../../../src/mcp/sql-output.ts';
import { executable } from '../../harness/cli.ts';
import { cli, type Deployment, startDeployment } from '../platform/deployment.ts';

/** The MCP protocol version: `legacy` is that of 2025, with a handshake, and `modern` that of 2026, without one. */
export type Era = 'legacy' | 'modern';

export interface Answer<Data> {
  readonly isError: boolean;
  readonly message: string;
  readonly truncated: boolean;
  readonly data: Data & { readonly error?: ServerMessage };
}

export interface SqlData {
  readonly results: readonly StatementResult[];
  readonly notices?: readonly ServerMessage[];
}

export interface Team {
  readonly deployment: Deployment;
  readonly key: string;
  readonly stagingUri: string;
}

export const SECRET = 'row-of-production';

export class Agent implements AsyncDisposable {
  readonly client: Client;
  /** The MCP server's process, if it is reached over standard input and output. */
  pid: number | undefined;

  private constructor(era: Era) {
    const mode = era === 'legacy' ? 'legacy' : { pin: '2026-07-28' };
    this.client = new Client({ name: 'test', version: '1' }, { versionNegotiation: { mode } });
  }

  static async overStdio(
    env: Readonly<Record<string, string>>,
    { era = 'legacy' as Era, args = [] as string[], command = executable } = {},
  ): Promise<Agent> {
    const agent = new Agent(era);
    const inherited = process.env as Record<string, string>;
    const transport = new StdioClientTransport({ command, args: ['mcp', ...args], env: { ...inherited, ...env } });
    await agent.client.connect(transport);
    agent.pid = transport.pid!;
    return agent;
  }

  static async overHttp(origin: string, key: string, era: Era = 'legacy'): Promise<Agent> {
    const agent = new Agent(era);
    const requestInit = { headers: { authorization: `Bearer ${key}` } };
    await agent.client.connect(new StreamableHTTPClientTransport(new URL('/mcp', origin), { requestInit }));
    return agent;
  }

  static over(transport: 'stdio' | 'http', { deployment: { origin }, key }: Team, era?: Era): Promise<Agent> {
    if (transport === 'http') return Agent.overHttp(origin, key, era);
    return Agent.overStdio({ STRATA_API_URL: origin, STRATA_API_KEY: key }, era && { era });
  }

  async try<Data = SqlData>(name: string, input: object = {}, signal?: AbortSignal): Promise<Answer<Data>> {
    const result = await this.client.callTool({ name, arguments: { ...input } }, signal && { signal });
    // A call with invalid arguments is rejected by the MCP SDK itself, with plain text instead of structured content.
    const answer = result.structuredContent ?? { message: JSON.stringify(result.content), data: {} };
    return { ...(answer as Answer<Data>), isError: result.isError === true };
  }

  async call<Data = SqlData>(name: string, input: object = {}): Promise<Data> {
    const answer = await this.try<Data>(name, input);
    assert.equal(answer.isError, false, `${name}: ${JSON.stringify(answer)}`);
    return answer.data;
  }

  /** Returns the rows of the last statement. */
  async rows(branchId: string | undefined, sql: string): Promise<StatementResult['rows']> {
    return (await this.call('run_sql', { branchId, sql })).results.at(-1)!.rows;
  }

  async branchNames(): Promise<string[]> {
    const { branches } = await this.call<{ branches: { name: string }[] }>('describe_project');
    return branches.map(({ name }) => name).toSorted();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.client.close();
  }
}

/**
 * Starts a platform for MCP tests. Its restricted branch `main` has a row with SECRET, and the sandbox key creates its
 * branches from `staging`.
 */
export async function startTeam(schema: string): Promise<Team> {
  const deployment = await startDeployment();
  await deployment.psql(schema);
  await cli(deployment, 'branches', 'create', 'staging');
  await deployment.psql(`CREATE TABLE secrets AS SELECT '${SECRET}' AS secret`);
  await cli(deployment, 'branches', 'restrict', 'main', '--keep-open');
  const stagingUri = (await cli(deployment, 'connection-string', 'staging')).trim();
  return { deployment, stagingUri, key: (await createKey(deployment, 'staging')).key };
}

/** Creates a sandbox key whose branches are made from `base`. */
export async function createKey(deployment: Deployment, base: string): Promise<{ id: number; key: string }> {
  const branches = JSON.parse(await cli(deployment, 'branches', 'list', '--output', 'json')) as Branch[];
  const { id, project_id: projectId } = branches.find(({ name }) => name === base)!;
  const request = { key_name: 'agent', project_id: projectId, sandbox: { branch_id: id } };
  const { status, body } = await deployment.api('POST', '/api_keys', request);
  assert(status < 300, JSON.stringify(body));
  return body as { id: number; key: string };
}
