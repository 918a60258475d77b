/** Keeps each agent's copy of the stored list of allowed extensions current. */
import type { ComputeAdmin } from '../../api/agent.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { ClusterNode, NodeSession } from '../link/cluster-node.ts';

const sent = new WeakMap<NodeSession, { readonly text: string; readonly done: Promise<void> }>();

/**
 * Resolves when the agent has the current list. Sends it once for each connection and change. A list is stored only in
 * a cluster whose agents all accept it.
 */
export function sendAllowedExtensions(metadata: Metadata, node: ClusterNode): Promise<void> {
  const text = new Settings(metadata).get('allowed-extensions');
  const { session } = node;
  if (text === undefined || session === undefined) return Promise.resolve();
  const last = sent.get(session);
  if (last?.text === text) return last.done;
  const done = node.invocations.service<ComputeAdmin>('computeAdmin').allowExtensions(JSON.parse(text) as string[]);
  sent.set(session, { text, done });
  done.catch(() => sent.delete(session));
  return done;
}
