/**
 * Finds the agents that have the extensions which a project uses. The agents report the control files and libraries
 * that their computes have used, which are stored for each project and major. Preloaded libraries count too.
 *
 * If no agent of the cluster has them all, the endpoint starts anyway, as on a single machine: its other data must stay
 * readable. If only an agent that is down can have them, the endpoint waits for that agent.
 */
import type { ComputeSpec } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { within } from '../../base/time-limit.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { ClusterNode, NodeSession } from '../link/cluster-node.ts';
import type { AgentService, UsedExtensions } from './agent-service.ts';

const ANSWER_WAIT_MS = 2_000;
/** How long an agent that has a project's files is not asked again. */
const TRUST_MS = 60_000;
const FILES_MAX = 500;

export class ExtensionPlacement {
  readonly #metadata: Metadata;
  /** A copy of the stored lists, because every report repeats them. */
  readonly #used = new Map<string, readonly string[]>();
  /** When an agent last confirmed a build's files. */
  readonly #confirmed = new WeakMap<NodeSession, Map<string, number>>();

  constructor(metadata: Metadata) {
    this.#metadata = metadata;
  }

  record(uses: readonly UsedExtensions[]): void {
    for (const use of uses) {
      const known = this.#filesOf(use);
      if (known.length < FILES_MAX && use.files.some((file) => !known.includes(file)))
        this.#store(use, [...new Set([...known, ...use.files])].sort());
    }
  }

  /** Returns those of the `able` agents that may run the compute. `absent` are the agents that take no computes now. */
  async narrow(
    spec: ComputeSpec,
    able: readonly ClusterNode[],
    absent: readonly ClusterNode[],
  ): Promise<readonly ClusterNode[]> {
    if (able.length + absent.length < 2) return able;
    const used = this.#filesOf(spec);
    const files = [...new Set([...used, ...(spec.preloadLibraries ?? []).map((name) => `${name}.so`)])];
    if (files.length === 0) return able;
    const missing = await Promise.all(able.map((node) => this.#missingOn(node, spec, files)));
    const lacking = (count: number | undefined) => able.filter((_, index) => missing[index]?.length === count);
    if (lacking(0).length > 0) return lacking(0);
    if (lacking(undefined).length > 0) return lacking(undefined);
    if (absent.length > 0) {
      const names = [...new Set(missing.flatMap((each) => each!.map((file) => file.replace(/\.\w+$/, ''))))];
      throw new StrataError(
        'unavailable',
        `no agent that is up has the project's extensions (missing: ${names.join(', ')}): install them on another ` +
          `agent's host, or start or remove ${absent.map(({ name }) => name).join(', ')}`,
      );
    }
    // Forget what no agent has, so that a later failure of an agent does not block the endpoint.
    const kept = used.filter((file) => missing.some((each) => !each!.includes(file)));
    if (kept.length < used.length) this.#store(spec, kept);
    return lacking(Math.min(...missing.map((each) => each!.length)));
  }

  /** Resolves to undefined if the agent does not answer. */
  async #missingOn(node: ClusterNode, spec: ComputeSpec, files: readonly string[]): Promise<string[] | undefined> {
    const { session } = node;
    if (session === undefined) return undefined;
    const confirmed = this.#confirmed.get(session) ?? new Map<string, number>();
    this.#confirmed.set(session, confirmed);
    const keyOf = (file: string): string => `${spec.pgVersion} ${spec.pgBuild} ${file}`;
    if (files.every((file) => performance.now() - (confirmed.get(keyOf(file)) ?? -Infinity) < TRUST_MS)) return [];
    const asked = node.invocations.service<AgentService>('host').missingExtensions(spec.pgVersion, spec.pgBuild, files);
    const missing = await within(ANSWER_WAIT_MS, asked).catch(() => undefined);
    for (const file of files) if (missing?.includes(file) === false) confirmed.set(keyOf(file), performance.now());
    return missing;
  }

  #filesOf(project: Project): readonly string[] {
    const name = settingOf(project);
    if (!this.#used.has(name))
      this.#used.set(name, JSON.parse(new Settings(this.#metadata).get(name) ?? '[]') as string[]);
    return this.#used.get(name)!;
  }

  #store(project: Project, files: readonly string[]): void {
    new Settings(this.#metadata).set(settingOf(project), JSON.stringify(files));
    this.#used.set(settingOf(project), files);
  }
}

type Project = Omit<UsedExtensions, 'files'>;

function settingOf({ projectId, pgVersion }: Project): `used-extensions-${string}` {
  return `used-extensions-${projectId}-${pgVersion}`;
}
