/** The token scopes that may call each pageserver method. Omitting a method here is a type error. */
import type { RpcHandler, RpcMethod } from '../../base/net/rpc.ts';
import { type Scopes, TIMELINE_READERS } from '../../base/trust/scopes.ts';

const CONTROL = ['control'] as const;

/**
 * The scopes of each RPC method. A method that allows TIMELINE_READERS must access only `params.timelineId` and the
 * history that this timeline inherits.
 */
const SCOPES = {
  timelineIdentity: TIMELINE_READERS,
  timelineStatus: TIMELINE_READERS,
  waitLsn: TIMELINE_READERS,
  standbyStart: TIMELINE_READERS,
  basebackup: TIMELINE_READERS,
  chooseBase: TIMELINE_READERS,
  dataSize: TIMELINE_READERS,
  leaseLsn: TIMELINE_READERS,
  releaseLsn: TIMELINE_READERS,
  createTimeline: CONTROL,
  setSafekeepers: CONTROL,
  inspectImport: CONTROL,
  importTimeline: CONTROL,
  importUpgrade: CONTROL,
  receiveBackup: CONTROL,
  importBackup: CONTROL,
  discardBackup: CONTROL,
  importProgress: CONTROL,
  cancelImport: CONTROL,
  deleteTimeline: CONTROL,
  listTimelines: CONTROL,
  resolveLsn: CONTROL,
  lsnForTimestamp: CONTROL,
  timestampOfLsn: CONTROL,
  lastCommitLsn: CONTROL,
  getPages: TIMELINE_READERS,
  setRetention: CONTROL,
  collectGarbage: CONTROL,
  changes: CONTROL,
  changedRows: CONTROL,
  commonLsn: CONTROL,
  openSince: CONTROL,
  listCommits: CONTROL,
  countWrites: CONTROL,
  findCommit: CONTROL,
  findRemoval: CONTROL,
  stopSearch: CONTROL,
  storageSizes: CONTROL,
  objectStoreStatus: CONTROL,
  repairLayer: CONTROL,
  restoreObjects: CONTROL,
  flush: CONTROL,
} as const satisfies Record<string, Scopes>;

export type PageserverMethod = keyof typeof SCOPES;
export const PAGESERVER_METHODS = Object.keys(SCOPES) as readonly PageserverMethod[];

export function withScopes(handlers: Readonly<Record<PageserverMethod, RpcHandler>>): Record<string, RpcMethod> {
  return Object.fromEntries(PAGESERVER_METHODS.map((name) => [name, { scopes: SCOPES[name], handle: handlers[name] }]));
}
