/** Reports sick nodes (link/diagnosis.ts) and wrong clocks in `strata doctor`, `GET /health` and the metrics. */
import type { Finding } from '../../api/v2/monitoring.ts';
import type { NodeProblem } from '../../api/v2/nodes.ts';
import { gauge, type Metric } from '../../base/metrics.ts';
import { describeOffset, isSkewed } from '../link/clocks.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { Sickness } from '../link/diagnosis.ts';
import type { LinkServer } from '../link/link-server.ts';

/** The name under which the leading control plane's own problems are reported. */
const CONTROL = 'control';
const FLAPPING_LAPSES = 3;
const SET_CLOCK = 'correct the clock of that host, for example with NTP';
const NEXT_STEPS: Readonly<Record<Sickness['kind'], string>> = {
  'disk-full': 'free some space on that disk, or enlarge it',
  'disk-failed': "check the disk and the kernel log of that host or, for EMFILE, the node's limit of open files",
  'object-store': "check the object store, and that host's network path and credentials, which need a restart",
  network: 'check the firewalls and routes between these hosts',
  'wal-stalled': "check the safekeepers' disks, and that large packets (MTU) pass between their hosts and this one",
};

export function problemsOf(node: ClusterNode, link: LinkServer): NodeProblem[] {
  const { row, health, clockOffsetMs } = node;
  const problems = health.sicknesses.map<NodeProblem>(({ kind, text, isDisabling }) => ({
    kind,
    problem: `on host ${row.host}, ${text}${isDisabling ? consequenceFor(node) : ''}`,
    next_step: `${NEXT_STEPS[kind]}${isDisabling ? alternativeFor(node) : ''}`,
  }));
  if (row.role === 'agent' && node.lapseCount >= FLAPPING_LAPSES) {
    const problem = `on host ${row.host}, it went down ${node.lapseCount} times in five minutes, so new wakes avoid it`;
    problems.push({ kind: 'flapping', problem, next_step: "check that host's network link and the agent's log" });
  }
  const errorMs = clockOffsetMs === undefined ? 0 : clockOffsetMs - (link.leader.clockErrorMs ?? 0);
  if (!isSkewed(errorMs) || !isSkewed(clockOffsetMs!)) return problems;
  const problem = `the clock of host ${row.host} is ${describeOffset(errorMs)} the other clocks`;
  return [...problems, { kind: 'clock', problem, next_step: SET_CLOCK }];
}

export function controlProblems({ leader: { clockErrorMs, metadataProblem } }: LinkServer): NodeProblem[] {
  const problems: NodeProblem[] = [];
  if (clockErrorMs !== undefined) {
    const problem = `the leader's clock is ${describeOffset(-clockErrorMs)} the other clocks`;
    problems.push({ kind: 'clock', problem, next_step: `${SET_CLOCK}; or start a standby, which then takes over` });
  }
  if (metadataProblem !== undefined) {
    const next = "check that server's disk space, its synchronous standbys and default_transaction_read_only";
    const problem = `wakes and changes need the metadata database, which ${metadataProblem}`;
    problems.push({ kind: 'metadata', problem, next_step: next });
  }
  return problems;
}

export function examineHealth(link: LinkServer): Finding[] {
  return allProblems(link).map(({ name, problem, next_step }) => ({
    about: name,
    problem,
    next_step,
    is_mended: false,
  }));
}

/** Returns the kinds of problem that the cluster has. They name no node, because `GET /health` needs no key. */
export function problemKinds(link: LinkServer): string[] {
  return [...new Set([...allProblems(link), ...downNodes(link)].map(({ kind }) => kind))].sort();
}

export function healthMetrics(link: LinkServer): Metric[] {
  const distinct = new Map(
    [...allProblems(link), ...downNodes(link)].map((each) => [`${each.name} ${each.kind}`, each]),
  );
  const samples = Array.from(distinct.values(), ({ name, kind }) => ({
    labels: { process: name, problem: kind },
    value: 1,
  }));
  return [gauge('strata_node_problem', '1 for each kind of problem that a node has', samples)];
}

function allProblems(link: LinkServer): (NodeProblem & { readonly name: string })[] {
  return [
    ...controlProblems(link).map((problem) => ({ ...problem, name: CONTROL })),
    ...link.nodes().flatMap((node) => problemsOf(node, link).map((problem) => ({ ...problem, name: node.name }))),
  ];
}

function downNodes(link: LinkServer): { readonly name: string; readonly kind: string }[] {
  return link.nodes().flatMap(({ name, state }) => (state === 'down' ? { name, kind: 'node-down' } : []));
}

function consequenceFor({ row: { role }, health }: ClusterNode): string {
  if (role === 'proxy' && health.isEvacuated) return '; it is not ready, so other proxies take its new clients';
  if (role !== 'agent' && role !== 'pageserver') return '';
  const work = role === 'agent' ? 'endpoints' : 'projects';
  if (health.isEvacuated) return `; other ${role}s take its ${work}`;
  return `; no healthy ${role} can take its ${work} yet, because one must first be healthy for ten seconds`;
}

function alternativeFor({ row: { role }, health }: ClusterNode): string {
  if (role === 'proxy' || health.isEvacuated) return '';
  return `; or start ${role === 'safekeeper' ? 'a spare safekeeper' : `a new ${role}`} on another host`;
}
