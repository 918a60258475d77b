/** Plans the statements that control the transaction or the session. */
import type { Node, TransactionStmt, VariableSetStmt } from 'libpg-query';
import { Rejection } from '../rejection.ts';

export interface SessionPlan {
  readonly route: 'session';
  readonly action:
    | 'begin'
    | 'commit'
    | 'rollback'
    | 'rollback-to'
    | 'set' // changes session state, so every shard of the transaction must repeat it
    | 'local' // Any single shard can run the statement.
    | 'discard';
  /** The cursor that FETCH, MOVE or CLOSE names. */
  readonly cursor?: string;
  /** Set for CLOSE. If `cursor` is absent, the statement closes all cursors. */
  readonly closes?: true;
  /** Set for SET CONSTRAINTS, which can fire other triggers on each shard. */
  readonly firesTriggers?: true;
  /** Set for DEALLOCATE. The statements of PREPARE are on the home shard. */
  readonly deallocates?: true;
  /**
   * Set if Postgres rejects the statement outside a transaction block. The value is the statement's name for the error
   * message.
   */
  readonly needsBlock?: string;
}

const ROUTER_SETTINGS = [
  'strata.scatter',
  'strata.multi_shard',
  'strata.consistent_reads',
  'strata.require_key',
  'strata.outbound',
];
const ACTIONS: Readonly<Record<string, SessionPlan['action']>> = {
  TRANS_STMT_BEGIN: 'begin',
  TRANS_STMT_START: 'begin',
  TRANS_STMT_COMMIT: 'commit',
  TRANS_STMT_ROLLBACK: 'rollback',
  TRANS_STMT_ROLLBACK_TO: 'rollback-to',
  TRANS_STMT_SAVEPOINT: 'set',
  TRANS_STMT_RELEASE: 'set',
};
const NEED_BLOCK: Readonly<Record<string, string>> = {
  TRANS_STMT_SAVEPOINT: 'SAVEPOINT',
  TRANS_STMT_RELEASE: 'RELEASE SAVEPOINT',
  TRANS_STMT_ROLLBACK_TO: 'ROLLBACK TO SAVEPOINT',
};

/** Plans a transaction control or session statement. Returns undefined for any other statement. */
export function planSession(statement: Node): SessionPlan | undefined {
  const route = 'session';
  if ('TransactionStmt' in statement) {
    const needsBlock = NEED_BLOCK[statement.TransactionStmt.kind ?? ''];
    return { route, action: transactionAction(statement.TransactionStmt), ...(needsBlock && { needsBlock }) };
  }
  if ('VariableSetStmt' in statement) checkSetting(statement.VariableSetStmt);
  if ('VariableSetStmt' in statement) return { route, action: 'set' };
  if ('ConstraintsSetStmt' in statement) return { route, action: 'set', firesTriggers: true };
  if ('VariableShowStmt' in statement) return { route, action: 'local' };
  if ('DeallocateStmt' in statement) return { route, action: 'local', deallocates: true };
  if ('DiscardStmt' in statement) {
    return { route, action: statement.DiscardStmt.target === 'DISCARD_ALL' ? 'discard' : 'local' };
  }
  const portal =
    'FetchStmt' in statement ? statement.FetchStmt : 'ClosePortalStmt' in statement && statement.ClosePortalStmt;
  if (portal === false) return undefined;
  if (portal.portalname === undefined) return { route, action: 'set', closes: true };
  return { route, action: 'local', cursor: portal.portalname, ...('ClosePortalStmt' in statement && { closes: true }) };
}

/** Parses a Boolean setting as Postgres does, except for abbreviations. Returns undefined for any other text. */
export function booleanOf(text: string): boolean | undefined {
  if (/^(?:on|true|yes|1)$/i.test(text)) return true;
  return /^(?:off|false|no|0|)$/i.test(text) ? false : undefined;
}

function transactionAction({
  kind = '',
  chain,
}: Omit<TransactionStmt, 'kind'> & { kind?: string }): SessionPlan['action'] {
  const action = ACTIONS[kind];
  if (action === undefined) throw new Rejection('ST-S011', 'prepared transactions are not supported');
  if (chain === true) throw new Rejection('ST-S011', 'AND CHAIN is not supported');
  return action;
}

/**
 * Rejects unknown `strata.*` settings. Postgres accepts any name with a dot, so a misspelled one would silently have no
 * effect.
 */
export function checkSetting({ name = '', args = [] }: VariableSetStmt): void {
  if (!/^strata\./i.test(name)) return;
  if (!ROUTER_SETTINGS.includes(name.toLowerCase())) {
    throw new Rejection('ST-S011', `setting ${name} does not exist: the router has ${ROUTER_SETTINGS.join(', ')}`);
  }
  for (const value of args) {
    const { sval, ival } = 'A_Const' in value ? value.A_Const : {};
    const text = sval?.sval ?? String(ival === undefined ? '?' : (ival.ival ?? 0));
    if (booleanOf(text) === undefined) throw new Rejection('ST-S011', `${name} must be on or off, not "${text}"`);
  }
}
