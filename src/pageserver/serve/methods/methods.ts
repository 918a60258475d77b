/** Implements the RPC methods of api/pageserver.ts. */
import type { RpcMethod } from '../../../base/net/rpc.ts';
import { readWithRepair } from '../../timeline/repairing-reads.ts';
import { withScopes } from '../method-scopes.ts';
import type { MethodContext, MethodsOptions } from './context.ts';
import { backupMethods } from './backup-methods.ts';
import { changeMethods } from './change-methods.ts';
import { historyMethods } from './history-methods.ts';
import { importMethods } from './import-methods.ts';
import { lsnMethods } from './lsn-methods.ts';
import { readMethods } from './read-methods.ts';
import { timelineMethods } from './timeline-methods.ts';
import { upkeepMethods } from './upkeep-methods.ts';

export function pageserverMethods(options: MethodsOptions): Record<string, RpcMethod> {
  const context: MethodContext = { ...options, repairing: (read) => readWithRepair(read, options.timelines.repair) };
  return withScopes({
    ...timelineMethods(context),
    ...importMethods(context),
    ...backupMethods(context),
    ...lsnMethods(context),
    ...readMethods(context),
    ...changeMethods(context),
    ...historyMethods(context),
    ...upkeepMethods(context),
  });
}
