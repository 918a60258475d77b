/** A Helm release of Strata on the test cluster, reached as its users reach it: through its Services. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import type { IncomingMessage } from 'node:http';
import { request } from 'node:https';
import { createConnection } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { after, afterEach, before } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { setDefaultCACertificates } from 'node:tls';
import { CreateBucketCommand, S3Client } from '@aws-sdk/client-s3';
import { Client, type ClientConfig } from 'pg';
import type { BranchCreated } from '../../src/api/v2/branches.ts';
import type { EndpointList, EndpointResponse } from '../../src/api/v2/endpoints.ts';
import type { DoctorReport } from '../../src/api/v2/monitoring.ts';
import type { ClusterNodeStatus, NodeList } from '../../src/api/v2/nodes.ts';
import type { ProjectCreated, ProjectList } from '../../src/api/v2/projects.ts';
import type { SafekeeperList } from '../../src/api/v2/safekeepers.ts';
import { executable } from '../harness/cli.ts';
import { eventually, HUB_HOST, ROOT, run } from './commands.ts';

export const CHART = join(ROOT, 'deploy/chart');
export const VALUES = join(import.meta.dirname, 'values.yaml');
const LOG_LINES = 25;
const PROBE_INTERVAL_MS = 200;
/** Longer than a change of leader may delay a request. */
const TIMEOUT_MS = 60_000;

export type Component = 'control' | 'proxy' | 'compute' | 'pageserver' | 'safekeeper';

type Resources = Partial<Record<'requests' | 'limits', Partial<Record<'cpu' | 'memory', string>>>>;

export interface Pod {
  readonly metadata: {
    readonly name: string;
    readonly uid: string;
    readonly labels: Readonly<Record<string, string>>;
    readonly creationTimestamp: string;
    readonly deletionTimestamp?: string;
  };
  readonly spec: {
    readonly nodeName: string;
    readonly containers: readonly { readonly image: string }[];
    readonly volumes: readonly { readonly persistentVolumeClaim?: { readonly claimName: string } }[];
  };
  readonly status: {
    readonly phase: string;
    readonly podIP?: string;
    readonly conditions?: readonly { readonly type: string; readonly status: string }[];
    readonly containerStatuses?: readonly { readonly restartCount: number; readonly resources?: Resources }[];
  };
}

interface Workload {
  readonly metadata: { readonly name: string; readonly generation: number };
  readonly spec: { readonly replicas: number };
  readonly status: Partial<Record<'observedGeneration' | 'replicas' | 'availableReplicas' | 'updatedReplicas', number>>;
}

/** A branch with its read-write endpoint. */
export interface Database {
  readonly projectId: string;
  readonly branchId: string;
  readonly endpointId: string;
  readonly uri: string;
}

export interface Storage {
  /** The environment variables that `strata cluster load` needs to restore a backup into this storage. */
  readonly environment: NodeJS.ProcessEnv;
  readonly helmArgs: readonly string[];
}

/** Registers the hooks of a test file that uses the release in production mode. Installs the release if needed. */
export function useProductionRelease(): Release {
  const release = new Release('strata');
  before(async () => {
    if ((await release.helm('list', '--short')) === '')
      await release.install(...(await createStorage(release)).helmArgs);
    await release.signIn();
    await release.settle();
  });
  printLogsOfFailures(release);
  after(() => release.suspendAll());
  return release;
}

export function printLogsOfFailures(release: Release): void {
  afterEach(async (context) => {
    if ('passed' in context && context.passed === false) console.error(await release.logs().catch(String));
  });
}

export class Release {
  readonly namespace: string;
  readonly #directory = mkdtempSync(join(tmpdir(), 'strata-release-'));
  /** The directory of the chart that `install` and `apply` use. */
  chart = CHART;
  readonly caFile = join(this.#directory, 'ca.crt');
  #apiKey = '';

  constructor(namespace: string) {
    this.namespace = namespace;
    process.once('exit', () => rmSync(this.#directory, { recursive: true, force: true }));
  }

  /** The environment variables that the CLI needs to reach the release. */
  get environment(): NodeJS.ProcessEnv {
    return {
      ...process.env,
      STRATA_API_URL: this.#apiUrl,
      STRATA_API_KEY: this.#apiKey,
      NODE_EXTRA_CA_CERTS: this.caFile,
      XDG_STATE_HOME: this.#directory,
    };
  }

  kubectl(...args: string[]): Promise<string> {
    return run('kubectl', ['--namespace', this.namespace, ...args]);
  }

  async get<T>(...args: string[]): Promise<T> {
    return JSON.parse(await this.kubectl('get', '--output', 'json', ...args)) as T;
  }

  helm(...args: string[]): Promise<string> {
    return run('helm', ['--namespace', this.namespace, ...args]);
  }

  /**
   * Installs the Helm chart without waiting for the pods. Resolves to the output of `helm install`, which has the
   * chart's notes.
   */
  install(...args: string[]): Promise<string> {
    return this.helm('install', 'strata', this.chart, '--values', VALUES, ...args);
  }

  /** Renders the chart without access to the cluster, as Argo CD does. */
  render(...args: string[]): Promise<string> {
    return this.helm('template', 'strata', this.chart, '--kube-version=1.34.0', '--values', VALUES, ...args);
  }

  /** Applies the rendered chart, and deletes the release's objects that it no longer has. */
  async apply(...args: string[]): Promise<string> {
    const prune = ['--prune', '--selector', 'app.kubernetes.io/instance=strata'];
    const input = await this.render('--skip-tests', ...args);
    return run('kubectl', ['--namespace', this.namespace, 'apply', ...prune, '--filename', '-'], { input });
  }

  /** Returns the data of a Secret, or undefined if it is missing or empty. */
  async secret(name: string): Promise<Record<string, string> | undefined> {
    const data = await this.kubectl('get', 'secret', name, '--ignore-not-found', '--output', 'jsonpath={.data}');
    return data === '' ? undefined : (JSON.parse(data) as Record<string, string>);
  }

  /** Waits until `strata doctor` has a finding about this subject whose problem matches. */
  finding(about: string, problem: RegExp): Promise<DoctorReport['findings'][number]> {
    return eventually(`doctor reports ${about}`, async () => {
      const findings = await this.findings();
      const found = findings.find((each) => each.about === about && problem.test(each.problem));
      assert(found !== undefined, JSON.stringify(findings));
      return found;
    });
  }

  async upgrade(setting: string): Promise<void> {
    await this.helm('upgrade', 'strata', CHART, '--reuse-values', '--set', setting, '--wait', '--timeout', '4m');
  }

  /** Reads the API key and the root certificate, which this process then trusts as with NODE_EXTRA_CA_CERTS. */
  async signIn(): Promise<void> {
    type Data = { data?: Record<string, string> };
    const ca = await eventually('control has created its keys', async () => {
      const [keys, trust] = (await this.get<{ items: Data[] }>('secret/strata-keys', 'configmap/strata-trust')).items;
      this.#apiKey = atob(keys!.data?.['api-key'] ?? '').trim();
      return this.#apiKey !== '' && trust!.data?.['ca.crt'];
    });
    writeFileSync(this.caFile, ca);
    setDefaultCACertificates([ca]);
  }

  cli(...args: string[]): Promise<string> {
    return run(executable, args, { env: this.environment });
  }

  /** Calls the API and returns the response body. Rejects unless the status is below 300. */
  async api<T>(method: string, path: string, body?: unknown): Promise<T> {
    const headers = { authorization: `Bearer ${this.#apiKey}`, 'content-type': 'application/json' };
    // Tests poll `/nodes` while the Service still points at a lost host, where a request hangs.
    const signal = AbortSignal.timeout(path === '/nodes' ? 10_000 : TIMEOUT_MS);
    const sent = request(`${this.#apiUrl}/api/v2${path}`, { method, headers, signal, agent: false });
    sent.end(body === undefined ? undefined : JSON.stringify(body));
    const [response] = (await once(sent, 'response')) as [IncomingMessage];
    const content = await text(response);
    assert(response.statusCode! < 300, `${method} ${path}: ${response.statusCode} ${content}`);
    return JSON.parse(content) as T;
  }

  /**
   * Lists the release's pods, including terminating ones. `label` is an additional selector, such as
   * `strata/state=spare`.
   */
  async pods(component?: Component, label?: string): Promise<Pod[]> {
    const selector = ['strata/cluster=strata', component && `app.kubernetes.io/component=${component}`, label];
    return (await this.get<{ items: Pod[] }>('pods', '--selector', selector.filter(Boolean).join())).items;
  }

  spares(): Promise<Pod[]> {
    return this.pods('compute', 'strata/state=spare');
  }

  leader(): Promise<Pod> {
    return eventually('one control pod leads', async () => {
      const pods = await this.pods('control', 'strata/leader=true');
      return pods.length === 1 && pods[0];
    });
  }

  async nodes(): Promise<readonly ClusterNodeStatus[]> {
    return (await this.api<NodeList>('GET', '/nodes')).nodes;
  }

  /** Returns the pod that runs the endpoint, once the control plane has labelled it. */
  podOf({ endpointId }: Pick<Database, 'endpointId'>): Promise<Pod> {
    return eventually(`${endpointId} has a claimed pod`, async () => {
      const node = (await this.nodes()).find((each) => each.state === 'up' && each.endpoint_ids?.includes(endpointId));
      return (await this.pods('compute', 'strata/state=claimed')).find((pod) => pod.metadata.name === node?.pod);
    });
  }

  async waitUntilDeleted({ metadata }: Pod): Promise<void> {
    await this.kubectl('wait', '--for', 'delete', '--timeout', '90s', `pod/${metadata.name}`);
  }

  async safekeepers(): Promise<SafekeeperList['safekeepers']> {
    return (await this.api<SafekeeperList>('GET', '/safekeepers')).safekeepers;
  }

  async findings(): Promise<DoctorReport['findings']> {
    return (await this.api<DoctorReport>('GET', '/doctor')).findings;
  }

  /**
   * Waits until all rollouts are complete, the control plane knows exactly the pods that exist, and all WAL has three
   * copies.
   */
  async settle(): Promise<void> {
    const assertSettled = async (): Promise<true> => {
      const { items } = await this.get<{ items: Workload[] }>('deployments,statefulsets');
      for (const { metadata, spec, status } of items) {
        const counts = [status.replicas, status.availableReplicas, status.updatedReplicas];
        const isCurrent = status.observedGeneration === metadata.generation;
        assert(isCurrent && counts.every((count) => (count ?? 0) === spec.replicas), `${metadata.name} is not ready`);
      }
      const pods = (await this.pods()).filter((pod) => componentOf(pod) !== 'control');
      // The chart of an earlier release has no `minReadySeconds`, so its rollout can be complete before kube-proxy is.
      if (this.chart !== CHART) await assertRouted(pods.filter((pod) => componentOf(pod) === 'proxy'));
      const nodes = await this.nodes();
      assert.deepEqual(
        nodes.map((node) => `${node.pod} ${node.state}`).sort(),
        pods.map(({ metadata }) => `${metadata.name} ${metadata.deletionTimestamp ?? 'up'}`).sort(),
      );
      // Wait until the control plane and the pod labels agree on the number of spares. A pod keeps its spare label for
      // a few seconds after an endpoint has claimed it.
      assert.equal(
        nodes.filter((node) => node.is_spare).length,
        pods.filter(({ metadata }) => metadata.labels['strata/state'] === 'spare').length,
      );
      const { safekeepers, change } = await this.api<SafekeeperList>('GET', '/safekeepers');
      assert.equal(change, undefined);
      assert.equal(safekeepers.length, pods.filter((pod) => componentOf(pod) === 'safekeeper').length);
      for (const members of Map.groupBy(safekeepers, (each) => each.group).values()) {
        const states = members.map((each) => `${each.state} ${each.role} ${each.timeline_count}`);
        assert.deepEqual(states, Array(3).fill(`up member ${members[0]!.timeline_count}`));
      }
      return true;
    };
    await eventually('the release has settled', assertSettled, 180_000);
  }

  /** Runs `work`, and fails if meanwhile the SQL port refuses a connection or, if included, an API request fails. */
  async whileServing(ports: readonly ('api' | 'sql')[], work: () => Promise<unknown>): Promise<void> {
    const probes = {
      api: () => this.projectIds(),
      sql: async () => {
        const socket = createConnection(5432, `strata-proxy.${this.namespace}.svc`);
        await once(socket, 'connect', { signal: AbortSignal.timeout(TIMEOUT_MS) }).finally(() => socket.destroy());
      },
    };
    const failures: string[] = [];
    const done = new AbortController();
    const probing = ports.map(async (port) => {
      for (; !done.signal.aborted; await sleep(PROBE_INTERVAL_MS))
        await probes[port]().catch((error: unknown) =>
          failures.push(`${new Date().toISOString()} ${port}: ${String(error)}`),
        );
    });
    await work().finally(() => (done.abort(), Promise.all(probing)));
    assert.deepEqual(failures, []);
  }

  async createProject(name: string): Promise<Database> {
    const project = { name: `${name}-${randomBytes(3).toString('hex')}` };
    return databaseOf(await this.api<ProjectCreated>('POST', '/projects', { project }));
  }

  async createBranch({ projectId, branchId }: Database): Promise<Database> {
    const body = { branch: { parent_id: branchId }, endpoints: [{ type: 'read_write' }] };
    return databaseOf(await this.api<BranchCreated>('POST', `/projects/${projectId}/branches`, body));
  }

  async deleteBranch({ projectId, branchId }: Database): Promise<void> {
    await this.api('DELETE', `/projects/${projectId}/branches/${branchId}`);
  }

  async projectIds(): Promise<string[]> {
    return (await this.api<ProjectList>('GET', '/projects?limit=100')).projects.map((project) => project.id);
  }

  async suspend({ projectId, endpointId }: Pick<Database, 'projectId' | 'endpointId'>): Promise<void> {
    const path = `/projects/${projectId}/endpoints/${endpointId}`;
    await this.api('POST', `${path}/suspend`, {});
    await eventually(`${endpointId} is suspended`, async () => {
      return (await this.api<EndpointResponse>('GET', path)).endpoint.current_state === 'idle';
    });
  }

  /** Suspends all endpoints, to free the nodes for the next test. */
  async suspendAll(): Promise<void> {
    for (const projectId of await this.projectIds()) {
      const { endpoints } = await this.api<EndpointList>('GET', `/projects/${projectId}/endpoints`);
      const awake = endpoints.filter((endpoint) => endpoint.current_state !== 'idle');
      await Promise.all(awake.map(({ id }) => this.suspend({ projectId, endpointId: id })));
    }
  }

  /** Returns the release's logs, for the output of a failed test. */
  async logs(): Promise<string> {
    const sections = [
      await this.kubectl('get', 'pods', '--output', 'wide', '--label-columns', 'strata/leader,strata/project'),
      await this.kubectl(
        'get',
        'events',
        '--field-selector',
        'type=Warning,reason!=Unhealthy',
        '--sort-by',
        'lastTimestamp',
      ),
    ].map((table) => table.split('\n').slice(-LOG_LINES).join('\n'));
    for (const { metadata } of await this.pods()) {
      const lines = metadata.labels['strata/leader'] === 'true' ? 4 * LOG_LINES : LOG_LINES;
      const log = this.kubectl('logs', metadata.name, `--tail=${lines}`, '--request-timeout=3s');
      sections.push(`--- ${metadata.name}\n${await log.catch(String)}`);
    }
    return sections.join('\n');
  }

  get #apiUrl(): string {
    return `https://strata-api.${this.namespace}.svc:55480`;
  }
}

async function assertRouted(pods: readonly Pod[]): Promise<void> {
  const rules = await run('nft', ['list', 'ruleset']);
  const targets = Array.from(rules.matchAll(/dnat to \[?([\da-f.:]+?)\]?:\d+\s/g), ([, address]) => address);
  for (const { metadata, status } of pods) assert(targets.includes(status.podIP), `${metadata.name} is in no Service`);
}

export function componentOf(pod: Pod): Component {
  return pod.metadata.labels['app.kubernetes.io/component'] as Component;
}

/** Connects and verifies the server's certificate, as node-postgres does for `sslmode=require`. */
export async function connect(uri: string, config: ClientConfig = {}): Promise<Client> {
  const connectionString = uri.replace('sslmode=require', 'sslmode=verify-full');
  const client = new Client({ connectionString, connectionTimeoutMillis: 60_000, query_timeout: 60_000, ...config });
  client.on('error', () => {});
  await client.connect();
  return client;
}

/** Runs SQL on a new connection. Returns the rows of the last statement, one per line, with `|` between columns. */
export async function sql(uri: string, statements: string, config: ClientConfig = {}): Promise<string> {
  const client = await connect(uri, config);
  try {
    const { rows } = [await client.query<unknown[]>({ text: statements, rowMode: 'array' })].flat().at(-1)!;
    return rows.map((row) => row.join('|')).join('\n');
  } finally {
    void client.end();
  }
}

function databaseOf({ branch, endpoints, connection_uris: uris }: BranchCreated | ProjectCreated): Database {
  return {
    projectId: branch.project_id,
    branchId: branch.id,
    endpointId: endpoints[0]!.id,
    uri: uris![0]!.connection_uri,
  };
}

/** Creates an empty bucket and metadata database outside the nodes, and their Secrets in the release's namespace. */
export async function createStorage(release: Release): Promise<Storage> {
  const name = `strata${randomBytes(4).toString('hex')}`;
  const endpoint = `http://${HUB_HOST}:9000`;
  const credentials = { accessKeyId: 'strata', secretAccessKey: 'strata-secret' };
  const s3 = new S3Client({ endpoint, region: 'us-east-1', forcePathStyle: true, credentials });
  await s3.send(new CreateBucketCommand({ Bucket: name }));
  s3.destroy();
  await sql(`postgres://postgres@/postgres?host=${HUB_HOST.replaceAll(/[[\]]/g, '')}`, `CREATE DATABASE ${name}`);
  const aws = { AWS_ACCESS_KEY_ID: credentials.accessKeyId, AWS_SECRET_ACCESS_KEY: credentials.secretAccessKey };
  const [state, store] = [`postgres://postgres@${HUB_HOST}/${name}`, `s3://${name}/cluster?endpoint=${endpoint}`];
  for (const [secret, data] of Object.entries({ metadata: { url: state }, 'object-store': aws })) {
    const entries = Object.entries(data).map(([key, value]) => `--from-literal=${key}=${value}`);
    await release.kubectl('create', 'secret', 'generic', secret, ...entries);
  }
  return {
    environment: { ...aws, STRATA_STATE: state, STRATA_OBJECT_STORE: store },
    helmArgs: [
      `--set-literal=objectStore.url=${store}`,
      '--set=objectStore.existingSecret=object-store,metadata.existingSecret=metadata',
      ...(release.namespace === 'strata' ? ['--set=domain=db.test'] : []),
    ],
  };
}
